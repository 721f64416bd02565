//! Whether a leader takes records. A log that was just opened, or whose leader was elected uncleanly, may end before the store
//! does. New records would then get offsets that are in use.
//!
//! Invariant: a store that is down or hangs delays the first record by at most [`WAIT_MAX`].

use crate::log::{RemoteLog, Term};
use crate::tier::Tier;
use flowstone_base::refusal::Refusal;
use flowstone_runtime::now;
use flowstone_types::{Instant, LeaderEpoch, Offset};
use flowstone_wire::ErrorCode;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tracing::{error, info};

/// How long producers wait for an answer of the store.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// `end` is where the log ended when it was last in doubt.
#[derive(Clone)]
pub(crate) enum Admission {
    Open,
    /// Producers wait for the comparison with the store. The first one sets the deadline.
    Unchecked {
        end: Offset,
        until: Option<Instant>,
    },
    /// The store has not answered in time. The leader takes records, but changes nothing in the store.
    Unconfirmed {
        end: Offset,
    },
    Refused {
        end: Offset,
        why: String,
        /// Whether the store has other records than the log.
        has_diverged: bool,
    },
}

/// Counts a leader in `Status::comparing_leaders`, so that the other shards know when to ask for [`RemoteLog::is_comparing`].
pub(crate) struct Comparing(Rc<Tier>);

impl Comparing {
    pub fn new(tier: &Rc<Tier>) -> Self {
        tier.base.node.status.comparing_leaders.fetch_add(1, Relaxed);
        Self(Rc::clone(tier))
    }
}

impl Drop for Comparing {
    fn drop(&mut self) {
        self.0.base.node.status.comparing_leaders.fetch_sub(1, Relaxed);
    }
}

impl Admission {
    pub const fn unchecked(end: Offset) -> Self {
        Self::Unchecked { end, until: None }
    }

    /// `None` if the log is not in doubt.
    pub const fn end(&self) -> Option<Offset> {
        match self {
            Self::Open => None,
            Self::Unchecked { end, .. } | Self::Unconfirmed { end } | Self::Refused { end, .. } => {
                Some(*end)
            }
        }
    }
}

impl RemoteLog {
    /// The log was just opened. It may be from a copy of the disk, or new in the place of a lost one.
    pub fn opened(&self, end: Offset) {
        self.admission.replace(Admission::unchecked(end));
    }

    /// This replica leads after an unclean election, whose loss the operator has accepted.
    pub fn elected_uncleanly(&self, end: Offset) {
        self.admission.replace(Admission::unchecked(end));
        self.is_loss_accepted.set(true);
    }

    /// Tiered storage was just turned on. If the disks are a copy, the store may have other records at any offset of the log.
    /// If it `was_turned_off`, the store has only what was to be deleted, unless it is newer than the cluster.
    pub fn turned_on(&self, was_turned_off: bool) {
        if let (Ok(log), Ok(Term { led_epoch: Some(_), .. })) = (self.log(), self.term())
            && self.conflict().is_none()
        {
            if was_turned_off && !self.tier.is_shut_out() {
                self.is_loss_accepted.set(true);
            }
            self.take_unconfirmed(Offset::ZERO, log.log_end());
        }
    }

    /// Whether the leader may append now. A producer that `retries` does so after both errors.
    #[inline]
    pub fn admit(&self, retries: bool) -> Result<(), Refusal> {
        if self.is_open() { Ok(()) } else { self.admit_in_doubt(retries) }
    }

    /// Whether a request must wait for the comparison, because its producer would not send it again.
    pub fn is_comparing(&self) -> bool {
        self.term().is_ok() && self.admit(true).is_err() && self.is_unchecked()
    }

    pub(crate) fn is_unchecked(&self) -> bool {
        matches!(*self.admission.borrow(), Admission::Unchecked { .. })
    }

    /// Why the leader refuses records.
    pub fn conflict(&self) -> Option<String> {
        match &*self.admission.borrow() {
            Admission::Refused { why, .. } => Some(why.clone()),
            Admission::Open | Admission::Unchecked { .. } | Admission::Unconfirmed { .. } => None,
        }
    }

    /// Whether the leader refuses records because the store has other records than the log.
    pub fn has_diverged(&self) -> bool {
        matches!(*self.admission.borrow(), Admission::Refused { has_diverged: true, .. })
    }

    /// Whether the log may end before the store does. Another shard would not know that.
    pub fn is_in_doubt(&self) -> bool {
        let (Ok(log), Ok(term)) = (self.log(), self.term()) else { return false };
        match *self.admission.borrow() {
            Admission::Open => false,
            Admission::Unchecked { end, .. } => term.is_tiered && log.log_end() <= end,
            Admission::Unconfirmed { .. } | Admission::Refused { .. } => term.is_tiered,
        }
    }

    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        matches!(*self.admission.borrow(), Admission::Open)
    }

    /// Whether a producer waits for the comparison.
    pub(crate) fn is_awaited(&self) -> bool {
        matches!(*self.admission.borrow(), Admission::Unchecked { until: Some(_), .. })
    }

    /// The store has answered, and the comparison needs further calls.
    pub(crate) fn extend_wait(&self) {
        if let Admission::Unchecked { until: Some(until), .. } = &mut *self.admission.borrow_mut() {
            *until = now().after(WAIT_MAX);
        }
    }

    /// Ends the doubt without a call, if the partition is new or if another leader has added records since.
    pub(crate) fn open_if_current(&self, epoch: LeaderEpoch, log_end: Offset) {
        let is_new = epoch == LeaderEpoch(0) && log_end == Offset::ZERO && !self.tier.is_shut_out();
        let is_current = matches!(*self.admission.borrow(), Admission::Unchecked { end, .. } if is_new || log_end > end);
        if is_current {
            self.open();
        }
    }

    pub(crate) fn open(&self) {
        self.is_loss_accepted.set(false);
        if let Admission::Refused { .. } = self.admission.replace(Admission::Open) {
            info!(
                topic = &*self.topic,
                partition = self.id.index,
                "the partition takes records again"
            );
        }
        self.wake();
    }

    pub(crate) fn refuse(&self, log_end: Offset, why: String, has_diverged: bool) {
        if self.conflict().as_ref() != Some(&why) {
            error!(
                topic = &*self.topic,
                partition = self.id.index,
                "the partition refuses records: {why}"
            );
        }
        let end = self.admission.borrow().end().unwrap_or(log_end);
        self.admission.replace(Admission::Refused { end, why, has_diverged });
    }

    /// This replica does not lead. If it was in doubt, it compares again when it leads next.
    pub(crate) fn stand_by(&self, log_end: Offset) {
        let next = match *self.admission.borrow() {
            Admission::Open => return,
            Admission::Unchecked { end, .. } => end,
            Admission::Unconfirmed { .. } | Admission::Refused { .. } => log_end,
        };
        self.admission.replace(Admission::unchecked(next));
    }

    /// Takes records before the comparison. Those `from` this offset on are in doubt until then.
    fn take_unconfirmed(&self, from: Offset, end: Offset) {
        self.admission.replace(Admission::Unconfirmed { end });
        if !self.is_loss_accepted.get() {
            self.unconfirmed_from.update(|it| it.min(from));
        }
        self.wake();
    }

    #[cold]
    fn admit_in_doubt(&self, retries: bool) -> Result<(), Refusal> {
        let term = self.term()?;
        let Some(epoch) = term.led_epoch.filter(|_| term.is_tiered) else { return Ok(()) };
        let log_end = self.log()?.log_end();
        self.open_if_current(epoch, log_end);
        let admission = self.admission.borrow().clone();
        let until = match admission {
            Admission::Open | Admission::Unconfirmed { .. } => return Ok(()),
            Admission::Refused { why, .. } => {
                return Err(Refusal::new(ErrorCode::KafkaStorageError, why));
            }
            Admission::Unchecked { until: Some(until), .. } => until,
            Admission::Unchecked { until: None, .. } => {
                self.wake();
                // All partitions share this time, because requests with acks=0 wait one after the other.
                self.tier.unanswered_since().unwrap_or_else(now).after(WAIT_MAX)
            }
        };
        // An empty log has the most to lose, so it also waits for a store that has just failed.
        // A refusal would lose the records of a producer with acks=0 whose request has not waited.
        let cannot_wait = self.tier.is_down() || (!retries && !self.is_loss_accepted.get());
        let is_hopeless = cannot_wait && log_end > Offset::ZERO;
        if (is_hopeless || now() >= until) && self.continued_in.get() != Some(epoch) {
            self.take_unconfirmed(log_end, log_end);
            return Ok(());
        }
        self.admission.replace(Admission::Unchecked { end: log_end, until: Some(until) });
        Err(Refusal::new(
            ErrorCode::NotLeaderOrFollower,
            "The leader is comparing its log with tiered storage.",
        ))
    }
}
