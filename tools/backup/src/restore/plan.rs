//! Describes each original and its restored topic, for the plan that all commands share. Nothing is changed here.

use std::collections::BTreeSet;

use flowstone_client::{Error, Network};
use flowstone_plan::{Difference, Effect, Log, Subject, TopicState, differences};
use flowstone_wire::{ErrorCode, hyphenated};

use super::Target;
use super::acls::Authorizer;
use super::check::{Plan, Stage};
use crate::{Acl, CommandError, Entry, PartitionKey, abridged};

/// The timestamp of ListOffsets for the start of a log.
const EARLIEST: i64 = -2;

impl<N: Network> Target<'_, N> {
    /// Decides the ACLs of the topics. Returns all that the restore changes, and the ACLs that `--all-acls` adds.
    pub(super) async fn differences(
        &mut self,
        plans: &mut [Plan<'_>],
    ) -> Result<(Vec<Difference>, BTreeSet<Acl>), CommandError> {
        let options = self.options;
        let manifest = self.manifest;
        let (authorizer, is_refused) = self.authorizer(plans).await?;
        let mut rows = Vec::new();
        for plan in plans.iter_mut().filter(|it| it.takes_records()) {
            let (mut before, mut after, unverified) = self.states(plan).await;
            self.name_deleted_records(plan);
            rows.extend(self.emptied_by_until(plan, &after));
            let has_original = self.read_original(plan, &mut before).await?;
            if let Some(authorizer) = &authorizer {
                plan.acls =
                    authorizer.restored((manifest, options), (plan.topic, plan.name), has_original);
                before.access = plan.acls.original.clone();
                after.access = plan.acls.after.clone();
            }
            rows.extend(differences(plan.name, &before, &after).into_iter().map(|mut row| {
                row.needs_consent &= match row.subject {
                    // Another cluster has principals of its own.
                    Subject::Acl(_) => self.is_source(),
                    Subject::Keys(index) => !unverified.contains(&index),
                    // The options ask for these.
                    _ => false,
                };
                row
            }));
            let unknown = |subject, why| Difference::unknown(plan.name, subject, why);
            if plan.topic.lacks_acls && !options.no_acls {
                rows.push(unknown(Subject::Acls, "the backup could not read them"));
            } else if is_refused && plan.name != plan.topic.name && !options.no_acls {
                rows.push(unknown(Subject::Acls, "the cluster does not show them"));
            }
            if plan.topic.lacks_groups && !options.no_groups {
                rows.push(unknown(Subject::Offsets, "the backup could not read them"));
            }
        }
        let Some(authorizer) = authorizer.filter(|_| options.all_acls) else {
            return Ok((rows, BTreeSet::new()));
        };
        self.retry(async |cluster| cluster.refresh(None).await).await?;
        let existing = self.cluster.topics().keys().map(String::as_str).collect();
        let restored = plans.iter().filter(|it| it.takes_records()).map(|it| it.name).collect();
        rows.extend(authorizer.all_acls(manifest, &existing, &restored));
        Ok((rows, &manifest.acls - &authorizer.acls))
    }

    /// Tells the operator which records the backup has, and the restore leaves out.
    fn name_deleted_records(&self, plan: &Plan<'_>) {
        let left_out = self.manifest.keys_of(plan.generation).filter_map(|key| {
            let all = Entry::sum(&self.manifest.partition(key).entries).unwrap_or_default();
            let last = self.options.start_of(self.manifest, key).min(all.end) - 1;
            (all.from <= last).then(|| format!("{} to {last} of partition {}", all.from, key.index))
        });
        let left_out: Vec<String> = left_out.collect();
        if !left_out.is_empty() {
            self.host.warn(format!(
                "{} does not get the offsets that its source had deleted: {}. --with-deleted restores them, and so does --as",
                plan.name,
                abridged(&left_out)
            ));
        }
    }

    /// A row that needs consent for each partition whose records before `--until` are all deleted ones. The operator may have
    /// chosen that time to undo the deletion.
    fn emptied_by_until(&self, plan: &Plan<'_>, restored: &TopicState) -> Vec<Difference> {
        if self.options.end_of(plan.topic).is_none() {
            return Vec::new();
        }
        let row = |key: PartitionKey| {
            let first = Entry::sum(&self.manifest.partition(key).entries)?.from;
            let Log { start, end, .. } = restored.logs[&key.index];
            (first < end && start == end).then(|| Difference {
                topic: plan.name.to_owned(),
                subject: Subject::LogStart(key.index),
                before: Some(first.to_string()),
                after: Some(start.to_string()),
                effect: Effect::Loses,
                offsets: Some(end - first),
                needs_consent: true,
            })
        };
        let rows: Vec<Difference> =
            self.manifest.keys_of(plan.generation).filter_map(row).collect();
        if !rows.is_empty() {
            self.host.warn(format!(
                "{} would have partitions without records: its source has deleted all their records before --until. Add --with-deleted to restore them",
                plan.name
            ));
        }
        rows
    }

    pub(super) fn is_source(&self) -> bool {
        self.cluster.id.as_ref() == Some(&self.manifest.cluster_id)
    }

    /// `None` if the ACLs cannot be read, and the restore needs none. Also returns whether the backup's own cluster hides them.
    async fn authorizer(
        &mut self,
        plans: &[Plan<'_>],
    ) -> Result<(Option<Authorizer>, bool), CommandError> {
        let options = self.options;
        let manifest = self.manifest;
        self.retry(async |cluster| cluster.refresh(Some(&[])).await).await?;
        let is_source = self.is_source();
        let has_acls =
            |it: &Plan<'_>| Authorizer::is_needed(manifest, (it.topic, it.name), is_source);
        let is_needed = (!options.no_acls
            && plans.iter().any(|it| it.takes_records() && has_acls(it)))
            || (options.all_acls && !manifest.acls.is_empty());
        let read = self.retry(async |cluster| {
            let Some(acls) = cluster.acls_if_enabled(None).await? else {
                let code = ErrorCode::SecurityDisabled as i16;
                return Err(Error::Refused { what: "ACLs".to_owned(), code, message: None });
            };
            Ok(Authorizer { acls, is_open: cluster.is_open_without_acls().await?, is_source })
        });
        match read.await {
            Ok(authorizer) => Ok((Some(authorizer), false)),
            Err(cause) if is_needed => Err(CommandError::caused(
                "the backup has ACLs. Add --no-acls to restore without them",
                cause,
            )),
            Err(cause) if cause.may_pass() => Err(cause.into()),
            Err(cause) => {
                let is_refused = is_source && !cause.is(ErrorCode::SecurityDisabled);
                if is_refused {
                    self.host.warn(format!("the ACLs of the originals are not compared: {cause}"));
                }
                Ok((None, is_refused))
            }
        }
    }

    /// The topic in the backup, the restored topic, and the partitions whose wrong keys are only a guess.
    async fn states(&self, plan: &Plan<'_>) -> (TopicState, TopicState, Vec<i32>) {
        let options = self.options;
        let manifest = self.manifest;
        let topic = plan.topic;
        let mut before = TopicState { configs: topic.configs.clone(), ..TopicState::default() };
        let mut after = before.clone();
        if let Stage::Absent(new, _) = &plan.stage {
            after.configs.clone_from(&new.configs);
        }
        let mut unverified = Vec::new();
        for key in manifest.keys_of(plan.generation) {
            let partition = manifest.partition(key);
            let all = Entry::sum(&partition.entries).unwrap_or_default();
            let mut log = Log::new(all.from, all.end);
            let start = partition.source_start.unwrap_or(0).min(log.end).max(log.start);
            before.logs.insert(key.index, Log { start, ..log });
            if let Some(until) = options.end_of(topic)
                && let Some(ends) = self.archive.end_at(manifest, key, until).await
            {
                let wrong = manifest.wrong_keys_from(key, &ends);
                log = Log { end: ends.start, lacks_keys_from: wrong.map(|it| it.0), ..log };
                unverified.extend(wrong.filter(|(_, is_noted)| !is_noted).map(|_| key.index));
            }
            if let Some(from) = partition.may_lack_tombstones_from.filter(|it| *it < log.end) {
                log.lacks_keys_from = Some(from.min(log.lacks_keys_from.unwrap_or(from)));
                unverified.retain(|it| *it != key.index);
            }
            log.start = options.start_of(manifest, key).min(log.end).max(log.start);
            after.logs.insert(key.index, log);
        }
        for (group, offsets) in &topic.groups {
            for (index, it) in offsets {
                before.offsets.insert((group.clone(), *index), it.offset);
                if let Some(log) = after.logs.get(index).filter(|_| !options.no_groups) {
                    after.offsets.insert((group.clone(), *index), it.offset.min(log.end));
                }
            }
        }
        for state in [&mut before, &mut after] {
            state.configs.retain(|key, _| !key.starts_with("flowstone.mirror."));
        }
        (before, after, unverified)
    }

    /// Whether the backup's own cluster has another topic with the original's name. If that is the original itself, `state`
    /// gets its log starts.
    async fn read_original(
        &mut self,
        plan: &Plan<'_>,
        state: &mut TopicState,
    ) -> Result<bool, Error> {
        let name = &plan.topic.name;
        if !self.is_source() || plan.name == name {
            return Ok(false);
        }
        let original = match self.cluster.topic(name).await {
            Ok(original) => original,
            Err(error) if error.is(ErrorCode::UnknownTopicOrPartition) => return Ok(false),
            Err(error) if error.may_pass() => return Err(error),
            Err(_) => return Ok(true), // It is hidden from this principal.
        };
        if hyphenated(original.id) == plan.topic.id {
            // An original that is offline may be the reason for the restore.
            let indices = original.led(&original.indices());
            for (index, start) in
                self.cluster.offsets(name, &indices, EARLIEST).await.unwrap_or_default()
            {
                state
                    .logs
                    .entry(index)
                    .and_modify(|log| log.start = start.clamp(log.start, log.end.max(log.start)));
            }
        }
        Ok(true)
    }
}
