//! Loads the data on a node's disk: builds the image, and the data that Raft needs to start.
//!
//! Call the functions in this order:
//!
//! 1. [`Loader::new`].
//! 2. [`Loader::snapshot`] with the newest snapshot, or with the 0-0 one if there is no other.
//! 3. [`Loader::skip`] for a part of the log that the snapshot covers, if it is not read.
//! 4. [`Loader::batch`] or [`Loader::note`] for every other batch.
//! 5. [`Loader::finish`].
//!
//! Invariant: there is no gap between batches, and epochs never go back.

use crate::log::{self, Entry, LogError};
use crate::replay::{Replay, ReplayError};
use crate::snapshot_file;
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_batch::BatchHeader;
use flowstone_raft::control::KraftVoters;
use flowstone_raft::snapshot::SnapshotError;
use flowstone_raft::{
    EpochStart, Quorum, QuorumHistory, QuorumState, SnapshotFile, SnapshotId, Stored,
};
use flowstone_types::{LeaderEpoch, Offset};

/// Reads a snapshot and the log.
#[derive(Clone, Debug)]
pub struct Loader {
    replay: Replay,
    stored: Stored,
    /// The snapshot from which the image starts. Batches that it covers do not change the image.
    covered: Option<SnapshotId>,
    /// Whether any part of the log was read. Before that, its start is unknown.
    has_log: bool,
}

impl Loader {
    /// Starts with the content of `quorum-state`, the configured voters (`controller.quorum.voters`; none if
    /// the log has them), and the snapshots on disk except the 0-0 one, the oldest first.
    pub fn new(
        state: Option<QuorumState>,
        configured: KraftVoters,
        snapshots: Vec<SnapshotFile>,
    ) -> Self {
        let configured = Quorum { kraft_version: 0, voters: configured };
        let stored = Stored {
            state,
            epochs: Vec::new(),
            log_start: Offset::ZERO,
            log_end: Offset::ZERO,
            log_bytes: 0,
            log_bytes_behind_snapshot: 0,
            quorum: QuorumHistory::configured(configured),
            snapshots,
        };
        Self { replay: Replay::default(), stored, covered: None, has_log: false }
    }

    /// Loads a snapshot file. The metadata records that Kafka 4.4 puts into the 0-0 one are not part of the image: the
    /// first controller writes them to the log (KIP-1170).
    pub fn snapshot(&mut self, id: SnapshotId, file: &Bytes) -> Result<(), LoadError> {
        let (head, image) = snapshot_file::read(file)?;
        let told = head.voters.map(|voters| Quorum { kraft_version: head.kraft_version, voters });
        if let Some(told) = told {
            self.stored.quorum = if id == SnapshotId::BOOTSTRAP {
                QuorumHistory::configured(told)
            } else {
                QuorumHistory::of_snapshot(told)
            };
        }
        if id != SnapshotId::BOOTSTRAP {
            self.replay = Replay::from_image(image);
            self.covered = Some(id);
            self.stored.log_start = id.end;
            self.stored.log_end = id.end;
        }
        Ok(())
    }

    /// Skips a part of the log that the snapshot covers. Notes its start offset, the start of its epochs, and
    /// its size.
    pub fn skip(&mut self, start: Offset, end: Offset, epochs: &[EpochStart], bytes: u64) {
        assert!(!self.has_log, "what is skipped comes first");
        assert!(end <= self.covered_end(), "only what a snapshot covers is skipped");
        self.has_log = true;
        self.stored.log_start = start;
        self.stored.log_end = end;
        self.stored.epochs.extend(epochs.iter().take_while(|epoch| epoch.start < end));
        self.stored.log_bytes = bytes;
    }

    /// Reads the next batch of the log. The caller knows that it is committed. If the snapshot covers the
    /// batch, only the data for Raft is used.
    pub fn batch(&mut self, batch: &Bytes) -> Result<(), LoadError> {
        let (header, entry) = log::read_batch(batch)?;
        let is_covered = header.last_offset() < self.covered_end();
        self.take(&header, &entry, batch.len() as u64)?;
        if let Entry::Records(records) = entry
            && !is_covered
        {
            for record in records {
                self.replay.apply(record)?;
            }
        }
        Ok(())
    }

    /// The same without a change of the image. A voter of a larger quorum does not know whether the end of its
    /// log is committed.
    pub fn note(&mut self, batch: &Bytes) -> Result<(), LoadError> {
        let (header, entry) = log::read_batch(batch)?;
        self.take(&header, &entry, batch.len() as u64)
    }

    fn covered_end(&self) -> Offset {
        self.covered.map_or(Offset::ZERO, |id| id.end)
    }

    fn take(&mut self, header: &BatchHeader, entry: &Entry, bytes: u64) -> Result<(), LoadError> {
        let covered_end = self.covered_end();
        let stored = &mut self.stored;
        if !self.has_log && header.base_offset <= covered_end {
            stored.log_start = header.base_offset;
            stored.log_end = header.base_offset;
        }
        if header.base_offset != stored.log_end {
            return Err(LoadError::Gap { expected: stored.log_end, found: header.base_offset });
        }
        self.has_log = true;
        let last = stored.epochs.last().map(|last| last.epoch);
        let of_snapshot = self.covered.filter(|id| id.end == header.base_offset);
        let before = last.or(of_snapshot.map(|id| id.epoch)).unwrap_or(LeaderEpoch(0));
        if header.leader_epoch < before {
            let epoch = header.leader_epoch;
            return Err(LoadError::EpochGoesBack { at: header.base_offset, epoch, before });
        }
        if last.is_none_or(|last| last < header.leader_epoch) {
            let epoch = header.leader_epoch;
            let start = header.base_offset;
            stored.epochs.push(EpochStart { epoch, start });
        }
        stored.log_end = header.last_offset().plus(1);
        stored.log_bytes += bytes;
        if stored.log_end > covered_end {
            stored.log_bytes_behind_snapshot += bytes;
            // Voters and `kraft.version` count as soon as their record is in the log (KIP-853).
            if let Entry::Control(records) = entry {
                stored.quorum.append(header.base_offset, records);
            }
        }
        Ok(())
    }

    /// The image for further records, and the data for the start of Raft.
    pub fn finish(self) -> (Replay, Stored) {
        (self.replay, self.stored)
    }
}

/// Why a metadata log or snapshot cannot be loaded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LoadError {
    /// A batch or record is damaged.
    #[error(transparent)]
    Log(#[from] LogError),
    /// A record does not fit the image.
    #[error(transparent)]
    Replay(#[from] ReplayError),
    /// Batches are missing.
    #[error("the metadata log has offset {found} where {expected} should follow")]
    Gap {
        /// The expected offset.
        expected: Offset,
        /// The offset of the next batch.
        found: Offset,
    },
    /// The epoch of a batch is lower than the one before.
    #[error("the batch at offset {at} is of epoch {epoch}, behind one of epoch {before}")]
    EpochGoesBack {
        /// The offset of the batch.
        at: Offset,
        /// Its epoch.
        epoch: LeaderEpoch,
        /// The epoch of the previous batch.
        before: LeaderEpoch,
    },
}

impl LoadError {
    /// Whether bytes are missing or wrong. Other errors are about whole records that this release does not know.
    pub const fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Gap { .. }
                | Self::EpochGoesBack { .. }
                | Self::Log(LogError::Batch(_) | LogError::Control(_) | LogError::Frame(_))
        )
    }
}

impl From<SnapshotError> for LoadError {
    fn from(error: SnapshotError) -> Self {
        Self::Log(error.into())
    }
}
