//! The limit on bytes that wait for a write or are being written. It keeps groups small enough to be fast.

use std::cell::Cell;

use flowstone_runtime::local::Notify;
use flowstone_runtime::{deadline, now, turn_began};
use flowstone_types::Instant;

use crate::progress::{HANGS_AFTER, Progress};

/// Bytes of batches of one shard, for one log directory, that are not durable yet.
pub struct Room {
    limit: usize,
    used: Cell<usize>,
    /// When bytes were last released, or when the first bytes were taken.
    moved: Cell<Instant>,
    /// `used`, integrated over time up to `changed`.
    byte_nanos: Cell<u128>,
    changed: Cell<Instant>,
    freed: Notify,
}

impl Room {
    pub fn new(limit: usize) -> Self {
        Self {
            limit,
            used: Cell::new(0),
            moved: Cell::default(),
            byte_nanos: Cell::new(0),
            changed: Cell::default(),
            freed: Notify::new(),
        }
    }

    pub fn used(&self) -> usize {
        self.used.get()
    }

    /// The used bytes, integrated over time.
    pub fn byte_nanos(&self) -> u128 {
        self.byte_nanos.get()
    }

    pub fn has_room(&self) -> bool {
        self.used.get() < self.limit
    }

    /// When the disk stalled, if the limit is reached.
    pub fn stalled_since(&self, disk: &Progress) -> Option<Instant> {
        (!self.has_room()).then(|| disk.stalled_since(self.moved.get()))
    }

    /// Waits until there is room. Returns `false` if the disk hangs. The caller may then exceed the
    /// limit by the one request that it holds.
    pub async fn wait(&self, disk: &Progress) -> bool {
        loop {
            let freed = self.freed.notified();
            let Some(since) = self.stalled_since(disk) else { return true };
            let hangs_at = since.after(HANGS_AFTER);
            if now() >= hangs_at {
                return false;
            }
            deadline(hangs_at, freed).await;
        }
    }

    pub fn take(&self, bytes: usize) {
        if self.used.get() == 0 {
            self.moved.set(turn_began());
        }
        self.set_used(self.used.get() + bytes);
    }

    pub fn give(&self, bytes: usize) {
        if bytes == 0 {
            return;
        }
        self.moved.set(turn_began());
        let had_room = self.has_room();
        self.set_used(self.used.get() - bytes);
        if !had_room && self.has_room() {
            self.freed.notify_all();
        }
    }

    fn set_used(&self, bytes: usize) {
        let now = turn_began();
        let nanos = now.0 - self.changed.replace(now).0;
        let used = self.used.replace(bytes);
        self.byte_nanos.set(self.byte_nanos.get() + used as u128 * u128::from(nanos));
    }
}
