//! Gives `flowstone_tiering::Admission` its inputs, and tells producers and operators the result.

use crate::error::RemoteError;
use crate::log::RemoteLog;
use flowstone_base::refusal::Refusal;
use flowstone_runtime::{deadline, now};
use flowstone_tiering::{Access, Admission, Conflict, Stage};
use flowstone_types::{Instant, Offset};
use flowstone_wire::ErrorCode;
use futures_lite::future::or;
use tracing::{error, info, warn};

/// In the partition's directory: [`Admission::unconfirmed_from`]. The file is missing or empty if no record is in doubt.
const FILE: &str = "flowstone-remote-doubt";

impl RemoteLog {
    /// See [`Admission::opened`].
    pub fn opened(&self, end: Offset) {
        self.change(|it| it.opened(end));
    }

    /// See [`Admission::truncated`].
    pub fn truncated(&self) {
        self.change(Admission::truncated);
    }

    /// See [`Admission::elected_uncleanly`].
    pub fn elected_uncleanly(&self, end: Offset) {
        self.change(|it| it.elected_uncleanly(end));
    }

    /// See [`Admission::turned_on`].
    pub fn turned_on(&self, was_turned_off: bool) {
        if matches!(self.observe(), Ok(true)) {
            self.change(|it| it.turned_on(was_turned_off));
        }
    }

    /// Whether the leader may append now. A producer that `retries` does so after both errors.
    #[inline]
    pub fn admit(&self, retries: bool) -> Result<(), Refusal> {
        if self.is_open() { Ok(()) } else { self.admit_in_doubt(retries) }
    }

    /// Whether a request must wait for the comparison. It waits no longer than producers do.
    pub fn is_comparing(&self) -> bool {
        self.admit(true).is_err() && self.term().is_ok() && self.conflict().is_none()
    }

    /// Returns once [`Self::is_comparing`] is false.
    pub async fn compared(&self) {
        loop {
            let checked_at = now();
            if !self.is_comparing() {
                return;
            }
            // A cluster that the fence has shut out also waits after the deadline.
            let until = self.admission.borrow().deadline().filter(|until| checked_at < *until);
            let changed = or(self.changed.notified(), self.tier.probed.notified());
            deadline(until.unwrap_or(Instant::NEVER), changed).await;
        }
    }

    /// Why the leader refuses records.
    pub fn conflict(&self) -> Option<String> {
        let admission = self.admission.borrow();
        let topic = &self.topic;
        let Stage::Refused(conflict) = admission.stage() else { return None };
        Some(match conflict {
            Conflict::Behind(end) => format!(
                "tiered storage has newer records than the log{}. The disks were restored from a copy, or a copy of this cluster \
                 writes to the store. `flowstone tiered restore {topic}` continues behind the store's records",
                end.map_or_default(|it| format!(", up to offset {}", it.plus(-1)))
            ),
            Conflict::Diverged(end) => format!(
                "tiered storage has other records than the log. `flowstone tiered discard {topic}` keeps those of the log. {}",
                match end {
                    Some(_) => format!(
                        "`flowstone tiered restore {topic} --prefer-store` keeps those of the store"
                    ),
                    None => "`flowstone log dump` reads those of the store before that".to_owned(),
                }
            ),
            Conflict::Unreadable(why) => format!("the store is ahead of the log, but {why}"),
        })
    }

    /// Whether the log may end before the store does. Another shard would not know that.
    pub fn is_in_doubt(&self) -> bool {
        let (Ok(log), Ok(term)) = (self.log(), self.term()) else { return false };
        let is_current = self.tier.access() == Access::Holding
            && matches!(self.admission.borrow().stage(), Stage::Unchecked { end, .. } if *end < log.log_end());
        term.is_tiered && !self.is_open() && !is_current
    }

    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        self.admission.borrow().is_open()
    }

    /// Tells the admission the replica's role. Returns whether the replica leads a tiered partition.
    pub(crate) fn observe(&self) -> Result<bool, RemoteError> {
        let term = self.term()?;
        let end = self.log()?.log_end();
        if term.is_tiered || term.led_epoch.is_none() {
            self.change(|it| it.observe(term.led_epoch, end, self.tier.access()));
        }
        Ok(term.is_tiered && term.led_epoch.is_some())
    }

    /// Gives the admission an input. A new stage wakes the tasks.
    pub(crate) fn change<T>(&self, input: impl FnOnce(&mut Admission) -> T) -> T {
        let before = self.admission.borrow().stage().clone();
        let output = input(&mut self.admission.borrow_mut());
        if *self.admission.borrow().stage() != before {
            let (topic, partition) = (&*self.topic, self.id.index);
            if let Some(why) = self.conflict() {
                error!(topic, partition, "the partition refuses records: {why}");
            } else if matches!(before, Stage::Refused(_)) && self.is_open() {
                info!(topic, partition, "the partition takes records again");
            }
            self.wake();
        }
        output
    }

    /// Reads the file once, and writes it after each change.
    pub(crate) async fn sync_doubt(&self) {
        let Ok(log) = self.log() else { return };
        let _turn = self.files.acquire().await;
        if !self.is_doubt_read.replace(true) {
            let bytes = log.read_hint(FILE).await.unwrap_or_default();
            if let Ok(from) = String::from_utf8_lossy(&bytes).trim().parse().map(Offset) {
                self.stored_doubt.set(Some(from));
                self.change(|it| it.doubt(from));
            }
        }
        let from = self.admission.borrow().unconfirmed_from();
        if from != self.stored_doubt.get() {
            let text = from.map_or_default(|it| format!("{it}\n"));
            match log.write_hint(FILE, text.into_bytes()).await {
                Ok(()) => self.stored_doubt.set(from),
                Err(error) => self.tier.lines.line(|left_out| {
                    warn!(topic = &*self.topic, partition = self.id.index, %error, left_out, "cannot write {FILE}; will try again");
                }),
            }
        }
    }

    #[cold]
    fn admit_in_doubt(&self, retries: bool) -> Result<(), Refusal> {
        let end = self.log()?.log_end();
        let store = self.tier.health.get();
        if !self.observe()? || self.change(|it| it.admit(end, retries, store, now())) {
            return Ok(());
        }
        Err(match self.conflict() {
            Some(why) => Refusal::new(ErrorCode::KafkaStorageError, why),
            None => Refusal::new(
                ErrorCode::NotLeaderOrFollower,
                "The leader is comparing its log with tiered storage.",
            ),
        })
    }
}
