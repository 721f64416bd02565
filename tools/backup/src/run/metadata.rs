//! Which metadata a run reads again, and what it forgets of topics and brokers that are gone.

use std::collections::BTreeSet;
use std::time::Duration;

use flowstone_client::{Error, Lineage, Network};

use super::problems::Subject;
use super::{Session, survey};
use crate::CommandError;

/// How often a cluster that has kept its topics is asked for its lineage. Without a quorum, that takes a whole timeout.
const LINEAGE_EVERY: Duration = Duration::from_hours(1);

impl<N: Network> Session<'_, N> {
    /// Reads the cluster's metadata. It reads configs, ACLs and groups too if `all` is set, or if they have a problem.
    pub(super) async fn survey(&mut self, all: bool) -> Result<(), CommandError> {
        let Some(unlisted) = self.metadata().await else { return Ok(()) };
        if !Box::pin(self.check_lineage()).await? {
            return Ok(());
        }
        let options = self.options;
        let now = self.host.wall_clock();
        let is_chosen = |name: &str| options.selection.is_chosen(name);
        let topics = self.writer.manifest().topics.iter();
        let existing = topics.filter(|(_, it)| it.ended.is_none() && is_chosen(&it.name));
        let existing: Vec<u32> = existing.map(|(generation, _)| *generation).collect();
        let generations =
            survey::topics(&self.cluster, &unlisted, &mut self.writer, is_chosen, now);
        let before = std::mem::replace(&mut self.generations, generations?);
        for generation in existing {
            self.check_deletion(generation);
        }
        self.problems.note(Subject::Topics, survey::check_unlisted(&unlisted, is_chosen));
        let current: BTreeSet<u32> = self.generations.values().copied().collect();
        self.goals.retain(|key, _| current.contains(&key.generation));
        self.overdue.retain(|key, _| current.contains(&key.generation));
        self.problems.retain(|subject| match subject {
            Subject::Partition(key) => current.contains(&key.generation),
            Subject::Broker(id) => self.cluster.brokers.contains_key(id),
            _ => true,
        });
        let all = all || before != self.generations;
        if all {
            self.check_selection().await;
        }
        if all || self.problems.has(Subject::Configs) {
            let began = self.now();
            let read =
                survey::configs(&mut self.cluster, &mut self.writer, &self.generations, now).await;
            self.problems.note_request(Subject::Configs, read, self.is_timeout(began));
        }
        // A failure that may pass changes nothing: the last manifest before the loss of a cluster often has one.
        let is_refused = |read: &Result<(), Error>| {
            read.as_ref().is_err_and(|it| matches!(it, Error::Refused { .. }) && !it.may_pass())
        };
        if options.no_acls {
            self.writer.see_lack_of_acls(current.iter().copied(), false);
        } else if all || self.problems.has(Subject::Acls) {
            let began = self.now();
            let read = survey::acls(&mut self.cluster, &mut self.writer).await;
            if is_refused(&read) {
                self.writer.see_lack_of_acls(current.iter().copied(), true);
            }
            self.problems.note_request(Subject::Acls, read, self.is_timeout(began));
        }
        if all || self.problems.has(Subject::Groups) {
            let began = self.now();
            let read =
                survey::groups(&mut self.cluster, &mut self.writer, &self.generations, now).await;
            if read.is_ok() || is_refused(&read) {
                self.writer.see_lack_of_groups(current.iter().copied(), read.is_err());
            }
            self.problems.note_request(Subject::Groups, read, self.is_timeout(began));
        }
        Ok(())
    }

    /// Refuses a cluster that has the backup's id, but has lost its metadata. It would erase the backup's ACLs.
    /// Returns false while a cluster that may have lost it does not answer.
    async fn check_lineage(&mut self) -> Result<bool, CommandError> {
        let id = self.writer.manifest().cluster_id.clone();
        let is_doubtful = survey::lacks_proof(&self.cluster, &self.writer);
        let is_due =
            is_doubtful || self.lineage_at.is_none_or(|at| self.elapsed(at) >= LINEAGE_EVERY);
        if !is_due || !["", survey::cluster_id(&self.cluster)].contains(&&*id) {
            return Ok(true);
        }
        let began = self.now();
        let before = Lineage(self.writer.manifest().lineage.clone());
        self.lineage_at = Some(began);
        match self.cluster.lineage().await {
            Ok(now) if is_doubtful && now.has_lost(&before) => {
                let found = "a cluster with that id which has lost all its topics, or has got them back from tiered storage".to_owned();
                return Err(crate::Error::OtherCluster { backup: id, found }.into());
            }
            Ok(now) if is_doubtful => {
                self.writer.manifest.lineage = with_hidden_facts(now, before).0;
            }
            Ok(now) => self.writer.manifest.lineage = now.0,
            Err(error) if is_doubtful && !before.0.is_empty() => {
                let failed: Result<(), _> = Err(error);
                self.problems.note_request(Subject::Metadata, failed, self.is_timeout(began));
                return Ok(false);
            }
            Err(_) => {}
        }
        Ok(true)
    }

    /// If the cluster has just deleted this topic, the records that the backup has not read count as missed.
    fn check_deletion(&mut self, generation: u32) {
        let manifest = self.writer.manifest();
        let topic = &manifest.topics[&generation];
        if topic.ended.is_none() || self.options.selection.is_purged(&topic.name) {
            return;
        }
        let unread = manifest.keys_of(generation).filter_map(|key| {
            Some(
                manifest
                    .partition(key)
                    .source_end?
                    .saturating_sub(self.writer.position(key).0)
                    .max(0),
            )
        });
        if let missed @ 1.. = unread.fold(0, i64::saturating_add) {
            self.missed = self.missed.saturating_add(missed);
            self.host.warn(format!(
                "{}: the cluster has deleted the topic before {missed} of its offsets were backed up",
                topic.name
            ));
        }
    }

    /// Prints each entry of the topic lists that has no effect, unless the previous check has printed it.
    async fn check_selection(&mut self) {
        let selection = &self.options.selection;
        let names = selection.unlisted_names(self.cluster.topics());
        // The codes only improve the message.
        let codes = survey::ask_by_name(&mut self.cluster, &names).await.unwrap_or_default();
        let is_empty = selection.topics.is_empty() && survey::is_empty(&mut self.cluster).await;
        let remarks =
            selection.remarks(self.cluster.topics(), self.writer.manifest(), &codes, is_empty);
        for remark in remarks.iter().filter(|it| !self.remarks.contains(it)) {
            self.host.warn(remark.text.clone());
        }
        self.remarks = remarks;
    }

    /// [`survey::metadata`], or `None` if it has a problem.
    async fn metadata(&mut self) -> Option<survey::Codes> {
        let began = self.now();
        let mut read = survey::metadata(&mut self.cluster, &self.writer).await;
        // The connection may have led to a broker that has just ended. The next one leads to another broker.
        if matches!(read, Err(Error::Unreachable { .. })) && !self.is_timeout(began) {
            read = survey::metadata(&mut self.cluster, &self.writer).await;
        }
        self.problems.note_request(Subject::Metadata, read, self.is_timeout(began))
    }
}

/// The facts of `now`, and each kind of fact that only `before` has. A rebuilt cluster hides its facts until the user has its
/// ACLs again. Only the former facts then show the loss. The first word of a fact is its kind.
fn with_hidden_facts(mut now: Lineage, before: Lineage) -> Lineage {
    let kind = |fact: &String| fact.split(' ').next().map(str::to_owned);
    let shown: BTreeSet<_> = now.0.iter().map(kind).collect();
    now.0.extend(before.0.into_iter().filter(|it| !shown.contains(&kind(it))));
    now
}
