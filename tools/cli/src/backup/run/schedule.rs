//! When a run reads metadata and records, writes a manifest, expires, and ends.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::bail;
use flowstone_backup::Error;
use serde_json::json;

use super::problems::Subject;
use super::{Run, Session};
use crate::backup::{failure, now};
use crate::output::{bytes_text, say};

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

impl Session<'_> {
    pub(super) fn copy(&mut self, stop: &AtomicBool) -> anyhow::Result<()> {
        let Run { once, interval, .. } = *self.options;
        self.survey(true)?;
        let (mut surveyed, mut committed) = (Instant::now(), Instant::now());
        let (mut expired, mut idle_since) = (None::<Instant>, None);
        while !(stop.load(Ordering::Relaxed) || once && self.is_complete()) {
            let bytes = self.round()?;
            idle_since = (bytes == 0).then(|| idle_since.unwrap_or_else(Instant::now));
            let idle = idle_since.map(|since| since.elapsed()).unwrap_or_default();
            if once && idle > self.common.timeout {
                break;
            }
            // The first manifest does not wait for the interval.
            let is_due = committed.elapsed() >= interval
                || (!once && expired.is_none() && self.is_complete());
            if !self.problems.is_empty() && surveyed.elapsed() >= RETRY_EVERY {
                self.survey(false)?;
                surveyed = Instant::now();
            }
            if is_due {
                self.catch_up()?;
                let commit = self.commit();
                committed = Instant::now();
                if self.problems.note_store(Subject::Manifest, commit)?
                    && expired.is_none_or(|at| at.elapsed() >= EXPIRE_EVERY)
                {
                    self.expire()?;
                    expired = Some(committed);
                }
            }
            if idle > PAUSE || (!once && bytes < ROUND_BYTES_MIN) {
                std::thread::sleep(PAUSE);
            }
        }
        // A broker that does not answer must not delay the end. One that refuses connections does not.
        if !once && !self.problems.has_timeout() {
            self.catch_up()?;
        }
        self.commit().map_err(failure)?;
        if !once {
            return Ok(());
        }
        self.expire()?;
        if let Some(problem) = self.problems.take_first() {
            return Err(problem.context("the backup is not complete"));
        }
        if !self.is_complete() {
            bail!("the backup is not complete. Run it again to continue");
        }
        if self.missed > 0 {
            bail!(
                "the backup lacks {} offsets that the cluster had deleted. Run the backup more often, or raise the retention",
                self.missed
            );
        }
        Ok(())
    }

    /// Reads all metadata and then the records, so that a manifest has the records of its new partitions and group offsets.
    fn catch_up(&mut self) -> anyhow::Result<()> {
        self.survey(true)?;
        if !self.options.once {
            self.goals.retain(|place, goal| self.writer.position(*place).0 < goal.offset);
        }
        let began = Instant::now();
        loop {
            let is_stuck = self.round()? == 0 && !self.problems.is_empty();
            if is_stuck || self.is_complete() || began.elapsed() >= CATCH_UP_MAX {
                return Ok(());
            }
        }
    }

    fn commit(&mut self) -> Result<(), Error> {
        let number = self.writer.commit(now())?;
        self.problems.retain(|subject| !matches!(subject, Subject::Segments | Subject::Manifest));
        let (bytes, topics, problems) =
            (std::mem::take(&mut self.bytes), self.generations.len(), self.problems.len());
        let line = if self.common.json {
            json!({ "manifest": number, "topics": topics, "new_bytes": bytes, "problems": problems }).to_string()
        } else {
            let end = if problems == 0 { String::new() } else { format!(", {problems} problems") };
            format!(
                "Wrote manifest {number}: {topics} topics, {} of new records{end}.",
                bytes_text(bytes as f64)
            )
        };
        // A closed output must not end the backup.
        drop(self.bar.suspend(|| say(line)));
        Ok(())
    }

    fn expire(&mut self) -> anyhow::Result<()> {
        let Some(keep_ms) = self.options.keep_ms() else { return Ok(()) };
        let expired = self.writer.expire(keep_ms, now());
        let topics = &self.writer.manifest().topics;
        self.generations.retain(|_, generation| topics.contains_key(generation));
        if let Ok(bytes @ 1..) = expired {
            self.problems.warn(format!("{} of records have expired", bytes_text(bytes as f64)));
        }
        self.problems.note_store(Subject::Expiry, expired.map(drop)).map(drop)
    }
}
