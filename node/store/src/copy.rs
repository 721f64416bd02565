//! Appending what a leader has appended: whole batches, with their offsets and epochs as they are.
//!
//! Separate from [`Log::append`], which gives a batch its place. The metadata log's own batches come this way, too: Raft
//! has placed them.

use bytes::Bytes;
use flowstone_batch::{BatchError, BatchHeader, crc_ok};
use flowstone_log::writer::QueuedBatch;
use flowstone_log::{NotCopied, Segments};
use flowstone_types::{LeaderEpoch, Offset, Timestamp};
use thiserror::Error;

use crate::error::AppendError;
use crate::log::{Log, OpenLogState};

/// Where a log ends after [`Log::append_as_follower`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Copied {
    /// The offset after the last batch.
    pub end: Offset,
    /// The epoch of the last batch that was copied; if none was, the latest epoch of the log (-1 where it has none).
    pub last_epoch: LeaderEpoch,
}

/// Why batches of a leader were not appended. The log is as it was.
#[derive(Clone, Debug, Error)]
pub enum CopyError {
    /// The log takes nothing, as [`Log::append`] would say.
    #[error(transparent)]
    Log(#[from] AppendError),
    /// The first bytes are no batch of format v2.
    #[error("the leader sent an invalid record batch: {0}")]
    Batch(#[from] BatchError),
    /// The first batch is not as it was written.
    #[error("the leader sent a batch at offset {0} with a wrong checksum")]
    Checksum(Offset),
    /// The first batch does not go on where the log ends.
    #[error("the leader sent a batch that this log cannot hold: {0}")]
    Place(#[from] NotCopied),
}

impl Log {
    /// Appends whole batches of the leader of `leader_epoch`. Synchronous, as [`Log::append`]; the watcher is told when
    /// they are durable.
    ///
    /// A batch of a later epoch is left out, with all behind it: the answer may have been sent after that leader had lost
    /// its leadership (KAFKA-18723). So is one that the answer cuts off. Of a batch that is not right, the log takes
    /// those before it; the error comes when it is the first one.
    pub fn append_as_follower(
        &self,
        mut batches: Bytes,
        leader_epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<Copied, CopyError> {
        self.takes()?;
        let mut state = self.0.state.borrow_mut();
        let latest = state.core.epochs.latest().unwrap_or(LeaderEpoch::NONE);
        let begun = state.core.end();
        let mut copied = Copied { end: begun, last_epoch: latest };
        let outcome = loop {
            match state.copy_first(&mut batches, leader_epoch, now) {
                Ok(Some(batch)) => {
                    copied = Copied { end: batch.last.plus(1), last_epoch: batch.epoch };
                    self.0.enqueue(&mut state, batch);
                }
                Ok(None) => break Ok(copied),
                Err(error) => break Err(error),
            }
        };
        self.0.count_indexes(&mut state);
        drop(state);
        if copied.end == begun {
            return outcome;
        }
        self.0.queue();
        if let Err(error) = outcome {
            tracing::warn!(log = %self.0.path().display(), %error, "only the batches before this one were copied");
        }
        Ok(copied)
    }
}

impl OpenLogState {
    /// Takes the first of these batches out and gives it its place; `None` where nothing more is to be copied.
    fn copy_first(
        &mut self,
        batches: &mut Bytes,
        leader_epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<Option<QueuedBatch>, CopyError> {
        let header = match BatchHeader::parse(batches) {
            Err(BatchError::Truncated { .. }) => return Ok(None),
            parsed => parsed?,
        };
        if header.total_len() > batches.len() || header.leader_epoch > leader_epoch {
            return Ok(None);
        }
        let bytes = batches.split_to(header.total_len());
        if !crc_ok(&bytes) {
            return Err(CopyError::Checksum(header.base_offset));
        }
        Ok(Some(self.place_copy(&header, bytes, now)?))
    }

    /// Gives a batch the offsets and the leader epoch that `header` has.
    pub(crate) fn place_copy(
        &mut self,
        header: &BatchHeader,
        bytes: Bytes,
        now: Timestamp,
    ) -> Result<QueuedBatch, NotCopied> {
        let previous_end = self.core.end();
        let base = header.base_offset;
        let last = header.last_offset();
        match self.core.copy(header, &bytes, now)? {
            Segments::Same => {}
            Segments::Ended(sealed) => self.seal(sealed),
            Segments::Moved(base) => self.writer.replace_empty_segment(base),
        }
        let epoch = header.leader_epoch;
        let is_control = header.attributes.is_control();
        Ok(QueuedBatch { bytes, previous_end, base, last, epoch, is_control })
    }
}
