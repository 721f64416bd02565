//! The limit on batches that wait in memory for free disk space.
//!
//! A log learns that its disk is full only after it has given a batch its offsets, and must then keep that batch. Without this
//! limit, a full disk would take the memory of at least one batch for each partition.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;

/// The batches of one shard that wait for space in one log directory.
pub struct Backlog {
    limit: usize,
    /// Shared with the batches, which can move to another shard with their log.
    bytes: Arc<AtomicUsize>,
}

/// A batch that counts in its backlog until its last slice is dropped.
struct Counted {
    batch: Box<[u8]>,
    backlog_bytes: Arc<AtomicUsize>,
}

impl Backlog {
    pub fn new(limit: usize) -> Self {
        Self { limit, bytes: Arc::default() }
    }

    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Whether the other logs of the disk must refuse batches too.
    pub fn is_at_limit(&self) -> bool {
        self.bytes() >= self.limit
    }

    /// A counted copy of the batch. The original is a slice, which keeps its whole request or fetch response in memory.
    pub fn keep(&self, batch: &[u8]) -> Bytes {
        self.bytes.fetch_add(batch.len(), Relaxed);
        Bytes::from_owner(Counted { batch: batch.into(), backlog_bytes: self.bytes.clone() })
    }
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.batch
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.backlog_bytes.fetch_sub(self.batch.len(), Relaxed);
    }
}
