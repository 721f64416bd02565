//! Tracks the damaged segments of an open log, and schedules their repairs (`repair.rs`).
//!
//! A read, an upload or a compaction that fails on a segment calls [`Inner::read_failed`]. The offset is then read again from time to
//! time. The damage counts until that read or a repair succeeds, or until the log no longer has the offset. A restart forgets it.
//!
//! No checksum covers a batch's leader epoch, or the checkpoint of the epochs. A batch that contradicts the checkpoint is therefore
//! only in doubt: it is served, as in Kafka, and a repair compares it with another replica.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_log::compaction::Span;
use flowstone_log::windows::headers;
use flowstone_log::{Activity, Wanted};
use flowstone_runtime::{now, spawn};
use flowstone_types::{Instant, Offset};

use crate::error::{Action, ReadError, StorageError};
use crate::log::{Inner, Log, State};
use crate::store::Store;

/// The first pause before damage is read again, and before a repair is tried again. Each doubles up to its limit.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const CHECK_PAUSE_MAX: Duration = Duration::from_mins(1);
/// The longest pause between two repairs. It is long, because a repair reads the whole segment.
const REPAIR_PAUSE_MAX: Duration = Duration::from_mins(5);

/// Records of a log that cannot be read from disk.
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
    /// When the offset is read again. `None` if reads succeed, and only a leader epoch is in doubt.
    check: Option<Attempts>,
    repair: Attempts,
}

#[derive(Clone, Copy)]
struct Attempts {
    next_at: Instant,
    pause: Duration,
}

impl Attempts {
    fn from_now() -> Self {
        Self { next_at: now(), pause: PAUSE_MIN }
    }

    fn put_off(&mut self, pause_max: Duration) {
        *self = Self { next_at: now().after(self.pause), pause: pause_max.min(2 * self.pause) };
    }
}

/// How one attempt to repair a segment has ended.
#[derive(Default)]
pub(crate) struct Outcome {
    /// Whether the attempt has replaced some bytes.
    pub has_mended: bool,
    /// Whether the attempt has left no damage.
    pub is_whole: bool,
    /// If damage is left: the first offset that cannot be read.
    pub unreadable: Option<Offset>,
}

impl ReadError {
    /// Whether the error shows damage: a read has failed or returned wrong bytes, or the segment's
    /// file is gone.
    fn is_damage(&self) -> bool {
        self.is_missing_file()
            || matches!(
                self,
                Self::Corrupt { .. }
                    | Self::Storage(
                        StorageError::Damaged { .. }
                            | StorageError::Io { action: Action::Read, .. }
                    )
            )
    }

    /// Whether the file of a segment is gone.
    pub(crate) fn is_missing_file(&self) -> bool {
        let Self::Storage(StorageError::Io { action: Action::Open, source, .. }) = self else {
            return false;
        };
        source.kind() == ErrorKind::NotFound
    }
}

impl State {
    /// Whether reads of the active segment fail. A repair needs a sealed segment.
    pub fn has_active_damage(&self) -> bool {
        self.damaged.0.get(&self.core.active().base).is_some_and(|it| it.check.is_some())
    }

    fn stores(&self, offset: Offset) -> bool {
        self.goes_on() && (self.core.local_start()..self.ends.written()).contains(&offset)
    }

    /// Whether the segment at `base` is sealed, and has its index files.
    pub fn is_stored(&self, base: Offset) -> bool {
        base < self.writer.base && !self.sealing.contains_key(&base)
    }

    /// Whether a segment is sealed, stored and committed. Other replicas serve only committed records.
    fn may_repair(&self, span: &Span) -> bool {
        let is_stored = span.end <= self.writer.base && self.is_stored(span.segment.base);
        is_stored && span.end <= self.committed() && self.core.has_spans(&[*span])
    }

    /// Notes that a repair begins. Returns `false` if the segment may not be repaired now, for
    /// example during a truncation.
    pub fn begin_repair(&mut self, span: &Span) -> bool {
        let may_begin = self.may_repair(span) && !self.truncations.is_cutting();
        if may_begin {
            self.cleaning.rely_on_all();
        }
        may_begin
    }
}

impl Log {
    /// The log's known damage: one entry for each segment, the oldest first.
    pub fn damage(&self) -> Vec<Damage> {
        let state = self.0.state.borrow();
        let all = state.damaged.0.iter();
        let left = all.filter(|(_, found)| found.check.is_some() && state.stores(found.offset));
        left.map(|(base, found)| Damage { path: self.0.log_path(*base), offset: found.offset })
            .collect()
    }
}

impl Store {
    /// Starts the repeated reads of damaged offsets that are due, and tells the watchers of the
    /// repairs that are due.
    pub(crate) fn check_damage(&self) {
        for Log(log) in self.damaged_logs() {
            let mut state = log.state.borrow_mut();
            let mut damaged = std::mem::take(&mut state.damaged);
            damaged.0.retain(|_, found| state.stores(found.offset));
            for (base, found) in &mut damaged.0 {
                if let Some(check) = found.check.as_mut().filter(|it| it.next_at <= now()) {
                    check.next_at = Instant::NEVER;
                    spawn(log.clone().read_again(*base, found.offset));
                }
            }
            state.damaged = damaged;
            drop(state);
            log.follow_damage();
            log.ask_for_repair();
        }
    }
}

impl Inner {
    /// Notes that reading the records at `offset` from disk has failed. Errors that do not indicate
    /// damage are ignored.
    pub fn read_failed(&self, offset: Offset, error: &ReadError) {
        if error.is_damage() {
            self.found(offset, Some(Attempts::from_now()));
        }
    }

    /// Compares the leader epochs of batches from disk with the checkpoint, and notes the first
    /// batch that contradicts it.
    pub fn check_epochs(&self, batches: &[Bytes]) {
        let state = self.state.borrow();
        let in_doubt = headers(batches).find(|(_, header)| state.core.epochs.contradict(header));
        drop(state);
        if let Some((_, header)) = in_doubt {
            self.found(header.last_offset(), None);
        }
    }

    fn found(&self, offset: Offset, check: Option<Attempts>) {
        let mut state = self.state.borrow_mut();
        if !state.stores(offset) {
            return;
        }
        let base = state.core.locate(offset).base;
        if state.damaged.0.get(&base).is_some_and(|it| it.check.is_some() || check.is_none()) {
            return;
        }
        state.damaged.0.insert(base, Found { offset, check, repair: Attempts::from_now() });
        drop(state);
        self.follow_damage();
        self.ask_for_repair();
    }

    /// Keeps this log on the shard's list of damaged logs while it has damage.
    pub fn follow_damage(&self) {
        self.shard.damaged.set(self.id, !self.state.borrow().damaged.0.is_empty());
    }

    fn ask_for_repair(&self) {
        if self.state.borrow().has_active_damage() || !self.due_repairs().is_empty() {
            self.watcher.repair_due();
        }
    }

    /// The segments whose repair is due.
    pub fn due_repairs(&self) -> Vec<Span> {
        let state = self.state.borrow();
        let is_due = |span: &Span| {
            let found = state.damaged.0.get(&span.segment.base);
            found.is_some_and(|it| it.repair.next_at <= now()) && state.may_repair(span)
        };
        state.core.spans().filter(is_due).collect()
    }

    /// Forgets the damage of the segment at `base`, or sets the time of the next attempt.
    pub fn repair_ended(&self, base: Offset, outcome: &Outcome) {
        let mut state = self.state.borrow_mut();
        if outcome.is_whole && outcome.has_mended {
            state.damaged.0.remove(&base);
            state.cleaning.try_again();
        } else if let Some(offset) = outcome.unreadable {
            // Keep the offset that the repair has found unreadable. The one that was found first
            // may be readable by now.
            let check = Some(Attempts::from_now());
            let known = state.damaged.0.get(&base);
            let mut repair = known.map_or_else(Attempts::from_now, |it| it.repair);
            repair.put_off(REPAIR_PAUSE_MAX);
            state.damaged.0.insert(base, Found { offset, check, repair });
        } else if let Some(Found { check, repair, .. }) = state.damaged.0.get_mut(&base) {
            repair.put_off(REPAIR_PAUSE_MAX);
            // A doubtful leader epoch stays on the list without further repairs. Otherwise each
            // read would start another repair.
            if check.is_none() && (outcome.is_whole || repair.pause == REPAIR_PAUSE_MAX) {
                repair.next_at = Instant::NEVER;
            }
        }
        drop(state);
        self.follow_damage();
    }

    async fn read_again(self: Rc<Self>, base: Offset, offset: Offset) {
        let _reading = self.tasks.begin(Activity::Read).await;
        let below = self.state.borrow().ends.written();
        let wanted = Wanted { from: offset, below, bytes_max: 1, at_least_one: true };
        let is_stored = self.state.borrow().stores(offset);
        let is_intact = !is_stored || self.read_disk(wanted).await.is_ok();
        let damaged = &mut self.state.borrow_mut().damaged.0;
        let Some(found) = damaged.get_mut(&base).filter(|it| it.offset == offset) else { return };
        if is_intact {
            damaged.remove(&base);
        } else if let Some(check) = &mut found.check {
            check.put_off(CHECK_PAUSE_MAX);
        }
    }
}
