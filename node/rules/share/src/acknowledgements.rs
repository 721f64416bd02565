//! Checks and applies the acknowledgements of one request for one partition. Either all take effect, or none does.

use crate::partition::{Holder, Limits, SharePartition};
use crate::spans::State;
use alloc::vec::Vec;
use core::ops::Range;
use flowstone_types::Instant;

/// What a consumer says of a record. The numbers are Kafka's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AckType {
    /// The offset has no record.
    Gap = 0,
    /// The record is processed.
    Accept = 1,
    /// The record is to be delivered again.
    Release = 2,
    /// The record cannot be processed.
    Reject = 3,
    /// The consumer needs more time (KIP-1222).
    Renew = 4,
}

impl AckType {
    /// All types, by their number.
    pub const ALL: [Self; 5] = [Self::Gap, Self::Accept, Self::Release, Self::Reject, Self::Renew];
}

/// Why acknowledgements are refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AckError {
    /// INVALID_REQUEST.
    #[error(
        "The acknowledgement batches must be in order, with one valid type for each batch or for each offset."
    )]
    Malformed,
    /// INVALID_REQUEST.
    #[error("The acknowledged offsets are past the acquired records.")]
    NotDelivered,
    /// INVALID_RECORD_STATE.
    #[error(
        "The member has not acquired these records, or their lock has expired (share.record.lock.duration.ms)."
    )]
    NotAcquired,
    /// INVALID_RECORD_STATE.
    #[error("The group does not allow the renewal of locks (share.renew.acknowledge.enable).")]
    RenewalDisabled,
}

/// Ranges of offsets in ascending order, each with its type.
#[derive(Clone, Default, Debug)]
pub struct Acknowledgements(Vec<(Range<i64>, AckType)>);

impl Acknowledgements {
    /// Reads the batches of a request: first offset, last offset and types. `is_renewal` is its flag IsRenewAck.
    pub fn read<'a>(
        batches: impl IntoIterator<Item = (i64, i64, &'a [i8])>,
        is_renewal: bool,
    ) -> Result<Self, AckError> {
        let mut runs: Vec<(Range<i64>, AckType)> = Vec::new();
        for (first, last, types) in batches {
            let least = runs.last().map_or(0, |(offsets, _)| offsets.end);
            let is_in_order = least <= first && first <= last && last < i64::MAX;
            if !is_in_order || (types.len() != 1 && types.len() as i64 != last - first + 1) {
                return Err(AckError::Malformed);
            }
            for (number, offset) in types.iter().zip(first..) {
                let known = usize::try_from(*number).ok().and_then(|at| AckType::ALL.get(at));
                let allowed = known.filter(|kind| is_renewal || **kind != AckType::Renew);
                let kind = *allowed.ok_or(AckError::Malformed)?;
                let end = if types.len() == 1 { last + 1 } else { offset + 1 };
                match runs.last_mut() {
                    Some((run, same)) if (run.end, *same) == (offset, kind) => run.end = end,
                    Some(_) | None => runs.push((offset..end, kind)),
                }
            }
        }
        Ok(Self(runs))
    }

    /// The ranges and their types.
    pub fn runs(&self) -> &[(Range<i64>, AckType)] {
        &self.0
    }
}

impl SharePartition {
    /// Applies acknowledgements. As in Kafka, those below the start offset are ignored.
    pub fn acknowledge(
        &mut self,
        holder: Holder,
        acknowledgements: &Acknowledgements,
        limits: &Limits,
        now: Instant,
    ) -> Result<(), AckError> {
        for (offsets, kind) in acknowledgements.runs() {
            if offsets.end > self.spans.end() && self.in_flight() > 0 {
                return Err(AckError::NotDelivered);
            }
            let mut spans = self.spans.overlapping(offsets.clone());
            if offsets.end > self.spans.end() || !spans.all(|span| span.state.is_held_by(holder)) {
                return Err(AckError::NotAcquired);
            }
            if *kind == AckType::Renew && !limits.may_renew {
                return Err(AckError::RenewalDisabled);
            }
        }
        let mut must_store = false;
        for (offsets, kind) in acknowledgements.runs() {
            for span in self.spans.cut(offsets.clone()) {
                match kind {
                    AckType::Accept => span.set(State::Acknowledged),
                    AckType::Release => span.release(limits, &mut self.exhausted),
                    AckType::Reject => span.give_up(limits, true),
                    AckType::Gap => span.set(State::Archived),
                    AckType::Renew => {
                        span.state = State::Acquired { holder, until: now.after(limits.lock) };
                    }
                }
                must_store |= *kind != AckType::Renew;
            }
        }
        if must_store {
            self.changed();
        } else {
            self.spans.tidy();
        }
        Ok(())
    }
}
