//! A follower's appends: whole batches of the leader, with their offsets and epochs unchanged.
//!
//! This module is separate from [`Log::append`], which assigns the offsets. The metadata log's own
//! batches also come this way, because Raft has assigned their offsets.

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
    /// The epoch of the last copied batch. If no batch was copied, it is the log's latest epoch, or
    /// -1 if the log has none.
    pub last_epoch: LeaderEpoch,
}

/// Why batches of a leader were not appended. The log is unchanged.
#[derive(Clone, Debug, Error)]
pub enum CopyError {
    /// The log refuses appends, as in [`Log::append`].
    #[error(transparent)]
    Log(#[from] AppendError),
    /// The first bytes are not a batch of format v2.
    #[error("the leader sent an invalid record batch: {0}")]
    Batch(#[from] BatchError),
    /// The first batch has a wrong checksum.
    #[error("the leader sent a batch at offset {0} with a wrong checksum")]
    Checksum(Offset),
    /// The first batch does not continue the log.
    #[error("the leader sent a batch that this log cannot hold: {0}")]
    Place(#[from] NotCopied),
}

impl Log {
    /// Appends whole batches from the leader of `leader_epoch`. Like [`Log::append`], this never
    /// waits. The watcher is told when the batches are durable.
    ///
    /// A batch of a later epoch is ignored, with all batches after it, because the response may
    /// have been sent after that leader lost its leadership (KAFKA-18723). An incomplete last batch
    /// is ignored too. If a batch is invalid, the batches before it are appended. An error is
    /// returned only if the first batch is invalid.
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
    /// Removes the first batch from `batches`, and places it in the log. `None` if there is nothing
    /// more to copy.
    fn copy_first(
        &mut self,
        batches: &mut Bytes,
        leader_epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<Option<QueuedBatch>, CopyError> {
        if batches.is_empty() {
            return Ok(None);
        }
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
