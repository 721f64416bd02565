//! The one place where damage in the segments of an open log becomes known.
//!
//! A read, an upload or a compaction that fails on a segment calls [`Inner::read_failed`]. The offset is then read again from time to
//! time. The damage counts until that read succeeds, or until the log no longer has the offset. A restart forgets it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use flowstone_log::{Activity, Wanted};
use flowstone_runtime::{now, spawn};
use flowstone_types::{Instant, Offset};

use crate::error::{Action, ReadError, StorageError};
use crate::log::{Inner, Log, State};
use crate::store::Store;

/// The pause before damage is read again. It doubles up to the limit.
const CHECK_PAUSE_MIN: Duration = Duration::from_secs(1);
const CHECK_PAUSE_MAX: Duration = Duration::from_mins(1);

/// Records that a log has, and cannot read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Damage {
    /// The file of their segment.
    pub path: PathBuf,
    /// An offset at which reads fail.
    pub offset: Offset,
}

/// The first damage that was found in each segment, by the segment's base offset.
#[derive(Default)]
pub(crate) struct DamagedSegments(BTreeMap<Offset, Found>);

struct Found {
    offset: Offset,
    check_at: Instant,
    pause: Duration,
}

impl ReadError {
    /// Whether the disk has returned other bytes than it was given, or none.
    fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Corrupt { .. }
                | Self::Storage(
                    StorageError::Damaged { .. } | StorageError::Io { action: Action::Read, .. }
                )
        )
    }
}

impl State {
    fn stores(&self, offset: Offset) -> bool {
        self.goes_on() && (self.core.local_start()..self.ends.written()).contains(&offset)
    }
}

impl Log {
    /// Its known damage, once for each segment, the oldest first.
    pub fn damage(&self) -> Vec<Damage> {
        let state = self.0.state.borrow();
        let left = state.damaged.0.iter().filter(|(_, found)| state.stores(found.offset));
        left.map(|(base, found)| Damage { path: self.0.log_path(*base), offset: found.offset })
            .collect()
    }
}

impl Store {
    /// Begins to read the damage again that is due.
    pub(crate) fn check_damage(&self) {
        for Log(log) in self.damaged_logs() {
            let mut state = log.state.borrow_mut();
            let mut damaged = std::mem::take(&mut state.damaged);
            damaged.0.retain(|_, found| state.stores(found.offset));
            for (base, found) in damaged.0.iter_mut().filter(|(_, it)| it.check_at <= now()) {
                found.check_at = Instant::NEVER;
                spawn(log.clone().read_again(*base, found.offset));
            }
            state.damaged = damaged;
            drop(state);
            log.follow_damage();
        }
    }
}

impl Inner {
    /// Notes that reading the records at `offset` from disk has failed. Only damage counts.
    pub fn read_failed(&self, offset: Offset, error: &ReadError) {
        let mut state = self.state.borrow_mut();
        if error.is_damage() && state.stores(offset) {
            let base = state.core.locate(offset).base;
            let found = Found { offset, check_at: now(), pause: CHECK_PAUSE_MIN };
            state.damaged.0.entry(base).or_insert(found);
            drop(state);
            self.follow_damage();
        }
    }

    /// Has housekeeping look at this log if, and only if, it has damage.
    pub fn follow_damage(&self) {
        self.shard.damaged.set(self.id, !self.state.borrow().damaged.0.is_empty());
    }

    async fn read_again(self: Rc<Self>, base: Offset, offset: Offset) {
        let _reading = self.tasks.begin(Activity::Read).await;
        let below = self.state.borrow().ends.written();
        let wanted = Wanted { from: offset, below, bytes_max: 1, at_least_one: true };
        let is_stored = self.state.borrow().stores(offset);
        let is_intact = !is_stored || self.read_disk(wanted).await.is_ok();
        let damaged = &mut self.state.borrow_mut().damaged.0;
        if is_intact {
            damaged.remove(&base);
        } else if let Some(found) = damaged.get_mut(&base) {
            found.check_at = now().after(found.pause);
            found.pause = CHECK_PAUSE_MAX.min(2 * found.pause);
        }
    }
}
