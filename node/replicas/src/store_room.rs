//! Which shards' stores have room for more batches. A shard checks here before it sends batches.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// One flag for each shard, shared by all shards.
#[derive(Clone)]
pub struct StoreRoom(Arc<[AtomicBool]>);

impl StoreRoom {
    /// All `shards` stores have room.
    pub fn new(shards: usize) -> Self {
        Self((0..shards).map(|_| AtomicBool::new(false)).collect())
    }

    /// Notes whether a shard's store has room. That shard calls it after each append.
    #[inline]
    pub fn tell(&self, shard: usize, has_room: bool) {
        let full = &self.0[shard];
        // The flag is written only when it changes, because all shards read it.
        if full.load(Relaxed) == has_room {
            full.store(!has_room, Relaxed);
        }
    }

    /// Whether a shard's store had room when it last reported.
    #[inline]
    pub fn is_at(&self, shard: usize) -> bool {
        !self.0[shard].load(Relaxed)
    }
}
