//! When a run reads metadata and records, writes a manifest, merges, expires, and ends.

use std::time::Duration;

use flowstone_client::Network;
use flowstone_client::mirror::SCHEMAS;

use super::problems::Subject;
use super::{Options, Session};
use crate::{CommandError, Error, Event, Topic, abridged};

/// How often the metadata is read again while there is a problem.
const RETRY_EVERY: Duration = Duration::from_secs(1);
/// The pause after a round that found few records.
const PAUSE: Duration = Duration::from_millis(250);
/// With fewer bytes in a round, the backup is up to date.
const ROUND_BYTES_MIN: usize = 256 << 10;
/// How long a manifest waits for the records that the cluster had when the manifest was due.
const CATCH_UP_MAX: Duration = Duration::from_secs(5);
/// The longest time between two expiries.
const EXPIRE_EVERY: Duration = Duration::from_hours(1);

impl<N: Network> Session<'_, N> {
    pub(super) async fn copy(&mut self) -> Result<(), CommandError> {
        let Options { once, interval, .. } = *self.options;
        self.survey(true).await?;
        let mut surveyed = self.now();
        let mut committed = self.now();
        let mut expired = None;
        let mut idle_since = None;
        while !(self.host.is_stopping() || once && self.is_complete()) {
            let bytes = self.round(None).await?;
            idle_since = (bytes == 0).then(|| idle_since.unwrap_or_else(|| self.now()));
            let idle = idle_since.map_or_default(|since| self.elapsed(since));
            if once && idle > self.cluster.timeout {
                break;
            }
            // The first manifest does not wait for the interval.
            let is_due = self.elapsed(committed) >= interval
                || (!once && expired.is_none() && self.is_complete());
            if !self.problems.is_empty() && self.elapsed(surveyed) >= RETRY_EVERY {
                self.survey(false).await?;
                surveyed = self.now();
            }
            if is_due {
                self.catch_up().await?;
                self.read_schemas().await?;
                let commit = self.commit().await;
                committed = self.now();
                if self.problems.note_store(Subject::Manifest, commit)?
                    && expired.is_none_or(|at| self.elapsed(at) >= EXPIRE_EVERY)
                {
                    self.expire().await?;
                    expired = Some(committed);
                }
            }
            let is_merging = !once && self.may_merge && !self.is_behind && self.merge().await;
            if !is_merging && !once && bytes < ROUND_BYTES_MIN {
                self.cluster.network().sleep(PAUSE).await;
            }
        }
        // A broker that does not answer must not delay the end. One that refuses connections does not.
        if !once && !self.problems.has_timeout() {
            self.catch_up().await?;
        }
        self.read_schemas().await?;
        self.commit().await?;
        if !once {
            return Ok(());
        }
        self.expire().await?;
        self.verdict().map_err(|cause| CommandError::caused("the backup is not complete", cause))
    }

    /// Whether `--once` has everything that it was asked for.
    fn verdict(&mut self) -> Result<(), CommandError> {
        if let Some(problem) = self.problems.take_first() {
            return Err(problem);
        }
        let mut reasons: Vec<String> = self.topics().flat_map(|it| it.shortfalls(None)).collect();
        if !reasons.is_empty() || !self.is_complete() {
            reasons.insert(0, "run it again to continue".to_owned());
        }
        reasons.extend(self.remarks.iter().filter(|it| it.is_failure).map(|it| it.text.clone()));
        if self.missed > 0 {
            reasons.push(format!(
                "it lacks {} offsets that the cluster had deleted. Run the backup more often, or raise the retention. If an application purges the topic, add the topic to --purged",
                self.missed
            ));
        }
        if reasons.is_empty() { Ok(()) } else { Err(CommandError::Failed(abridged(&reasons))) }
    }

    /// The topics that are backed up.
    fn topics(&self) -> impl Iterator<Item = &Topic> {
        let all = self.writer.manifest().topics.values();
        all.filter(|topic| topic.ended.is_none() && self.generations.contains_key(&topic.name))
    }

    /// Reads all metadata and then the records, so that a manifest has the records of its new partitions and group offsets.
    async fn catch_up(&mut self) -> Result<(), CommandError> {
        self.survey(true).await?;
        if !self.options.once {
            self.renew_goals(None);
        }
        self.read_to_goals(None).await
    }

    /// Reads `only` that generation, or all.
    async fn read_to_goals(&mut self, only: Option<u32>) -> Result<(), CommandError> {
        let began = self.now();
        loop {
            let is_stuck = self.round(only).await? == 0 && !self.problems.is_empty();
            let is_complete = match only {
                Some(it) => self.writer.manifest().keys_of(it).all(|key| self.has_reached(key)),
                None => self.is_complete(),
            };
            if is_stuck || is_complete || self.elapsed(began) >= CATCH_UP_MAX {
                return Ok(());
            }
        }
    }

    /// Reads `_schemas` after all other topics, so that the next manifest has the schema of each record.
    async fn read_schemas(&mut self) -> Result<(), CommandError> {
        if self.bytes == 0 || !self.options.selection.is_chosen(SCHEMAS) {
            return Ok(());
        }
        // The registry creates the topic with its first schema, which may have come since the last survey.
        if !self.generations.contains_key(SCHEMAS)
            && !self.problems.has_timeout()
            && self.cluster.refresh(None).await.is_ok()
            && self.cluster.topics().contains_key(SCHEMAS)
        {
            Box::pin(self.catch_up()).await?;
        }
        let Some(&generation) = self.generations.get(SCHEMAS) else { return Ok(()) };
        self.renew_goals(Some(generation));
        Box::pin(self.read_to_goals(Some(generation))).await
    }

    async fn commit(&mut self) -> Result<(), Error> {
        self.may_merge = false;
        let continued = self.generations.values().copied().filter(|it| self.is_continued(*it));
        self.writer.confirm(&continued.collect::<Vec<_>>());
        let number = self.writer.write_manifest(self.host.wall_clock()).await?;
        self.delete_old_manifests(number).await?;
        self.may_merge = self.options.merges;
        self.problems.retain(|subject| !matches!(subject, Subject::Segments | Subject::Manifest));
        let incomplete = self.topics().flat_map(|topic| {
            let partitions =
                topic.partitions.iter().enumerate().filter(|(_, it)| !it.is_complete());
            partitions.map(|(index, it)| (topic.name.clone(), index, it.lag()))
        });
        let incomplete: Vec<_> = incomplete.collect();
        let unmatched = self.remarks.iter().filter(|it| it.is_failure).count();
        // An alert on the problems must also fire for a backup that is only slow.
        let problems = (self.problems.len() + unmatched).max(usize::from(!incomplete.is_empty()));
        let topics = self.generations.len();
        let new_bytes = std::mem::take(&mut self.bytes);
        self.host.report(Event::Manifest { number, topics, new_bytes, problems, incomplete });
        Ok(())
    }

    /// A run without merges accepts a store that forbids deletions.
    async fn delete_old_manifests(&mut self, newest: u64) -> Result<(), Error> {
        let deleted = self.writer.archive.delete_old_manifests(newest).await;
        if self.options.merges {
            return deleted;
        }
        let is_printed = std::mem::replace(&mut self.has_old_manifests, deleted.is_err());
        if !is_printed && let Err(error) = deleted {
            self.host.warn(format!("old manifests stay in the backup: {error}"));
        }
        Ok(())
    }

    /// Merges for about the time of a pause. Returns whether there is more to merge. No failure of a merge ends the run.
    async fn merge(&mut self) -> bool {
        let began = self.now();
        let mut keys = self.writer.manifest().partition_keys();
        // Each call goes on after the partition at which the previous call ended.
        let first = keys.partition_point(|key| Some(*key) <= self.merged_last);
        keys.rotate_left(first);
        for key in keys {
            self.merged_last = Some(key);
            loop {
                match self.writer.merge_step(key).await {
                    Ok(false) => break,
                    Ok(true) if self.elapsed(began) < PAUSE => {}
                    step => {
                        self.may_merge = step.as_ref().err().is_none_or(Error::is_unreadable);
                        let step = step.map_err(|cause| {
                            CommandError::caused("small objects are not merged", cause)
                        });
                        return self.problems.note(Subject::Merge, step.map(drop));
                    }
                }
            }
        }
        self.problems.retain(|subject| *subject != Subject::Merge);
        false
    }

    async fn expire(&mut self) -> Result<(), CommandError> {
        let Some(keep_ms) = self.options.keep_ms() else { return Ok(()) };
        let expired = self.writer.expire(keep_ms, self.host.wall_clock()).await;
        let topics = &self.writer.manifest().topics;
        self.generations.retain(|_, generation| topics.contains_key(generation));
        if let Ok(bytes @ 1..) = expired {
            self.host.report(Event::Expired(bytes));
        }
        self.problems.note_store(Subject::Expiry, expired.map(drop)).map(drop)
    }
}
