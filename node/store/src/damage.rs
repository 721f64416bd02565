//! Tracks the damaged segments of an open log, and schedules their repairs (`repair.rs`).
//!
//! A read, an upload or a compaction that fails on a segment calls [`OpenLog::read_failed`]. The
//! offset is then read again from time to time. The damage counts until that read or a repair
//! succeeds, or until the log no longer has the offset. A restart forgets the damage, unless a
//! whole segment is lost (`shortened.rs`).
//!
//! No checksum covers a batch's leader epoch, or the checkpoint of the epochs. A batch that contradicts the checkpoint is therefore
//! only in doubt: consumers get it, as in Kafka, and a repair compares it with another replica.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::ops::Range;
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
use crate::log::{Log, OpenLog, OpenLogState};
use crate::store::Store;
use crate::transactions;

/// The first pause before damage is read again, and before a repair is tried again. Each pause
/// doubles up to its limit.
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
    /// Why the last repair has failed.
    why_not: Option<String>,
    /// When a leader next tries to hand over its leadership. Set only if the damage needs a new
    /// copy, and another replica has those records intact.
    hand_over: Option<Attempts>,
}

impl Found {
    fn new(offset: Offset, check: Option<Attempts>) -> Self {
        Self { offset, check, repair: Attempts::from_now(), why_not: None, hand_over: None }
    }
}

impl DamagedSegments {
    /// An offset of the segment at `base` at which reads have failed.
    pub fn unreadable_offset_in(&self, base: Offset) -> Option<Offset> {
        self.0.get(&base).filter(|it| it.check.is_some()).map(|it| it.offset)
    }

    /// The base offsets of the segments after `offset` in which reads have failed.
    pub fn unreadable_after(&self, offset: Offset) -> impl Iterator<Item = Offset> {
        self.0.range(offset.plus(1)..).filter(|(_, it)| it.check.is_some()).map(|(base, _)| *base)
    }

    /// Notes whether the segment at `base` waits for a new copy from intact replicas.
    pub fn set_awaits_copy(&mut self, base: Offset, awaits: bool) {
        if let Some(found) = self.0.get_mut(&base) {
            found.hand_over = awaits.then(|| found.hand_over.unwrap_or_else(Attempts::from_now));
        }
    }

    /// Forgets the damage of the segments with these offsets, which were replaced.
    pub fn forget(&mut self, offsets: &Range<Offset>) {
        self.0.retain(|base, _| !offsets.contains(base));
    }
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
    /// If damage is left: the reason.
    pub why_not: Option<String>,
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

impl OpenLogState {
    /// Whether the active segment is damaged or in doubt. A repair needs a sealed segment.
    pub fn has_active_damage(&self) -> bool {
        self.damaged.0.contains_key(&self.core.active().base)
    }

    fn stores(&self, offset: Offset) -> bool {
        self.writer.is_open()
            && (self.core.local_start()..self.writer.ends().written()).contains(&offset)
    }

    /// Whether the segment at `base` is sealed, and has its index files.
    pub fn is_stored(&self, base: Offset) -> bool {
        base < self.writer.cursor().segment && !self.sealing.contains_key(&base)
    }

    /// Whether a segment is sealed, stored and committed. Other replicas serve only committed records.
    pub fn may_repair(&self, span: &Span) -> bool {
        let is_stored =
            span.end <= self.writer.cursor().segment && self.is_stored(span.segment.base);
        is_stored && span.end <= self.committed() && self.core.has_spans(&[*span])
    }

    /// Notes that a repair begins. Returns `false` if the segment may not be repaired now, for
    /// example during a truncation.
    pub fn begin_repair(&mut self, span: &Span) -> bool {
        let is_damaged = self.damaged.0.contains_key(&span.segment.base);
        let may_begin = is_damaged && self.may_repair(span) && !self.truncations.is_cutting();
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

    /// Why the last repair of the oldest damage has failed.
    pub fn why_unrepaired(&self) -> Option<String> {
        self.0.state.borrow().damaged.0.values().find(|it| it.check.is_some())?.why_not.clone()
    }

    /// Whether the log must copy its records again, and another replica has the records that are
    /// damaged here.
    pub fn awaits_copy(&self) -> bool {
        self.0.state.borrow().damaged.0.values().any(|it| it.hand_over.is_some())
    }

    /// Whether a leader with this log should try to hand over its leadership now, because it awaits
    /// a copy. Each `true` doubles the pause before the next attempt, because the successor may be
    /// damaged too.
    pub fn take_hand_over(&self) -> bool {
        let damaged = &mut self.0.state.borrow_mut().damaged.0;
        let first = damaged.values_mut().find_map(|it| it.hand_over.as_mut());
        let due = first.filter(|it| it.next_at <= now());
        due.map(|it| it.put_off(CHECK_PAUSE_MAX)).is_some()
    }

    /// Whether the leader epoch of a batch among these offsets is in doubt, and no repair has compared it with other replicas yet.
    #[inline]
    pub fn awaits_comparison(&self, offsets: &Range<Offset>) -> bool {
        let is_new = |it: &Found| it.check.is_none() && it.repair.pause == PAUSE_MIN;
        let damaged = &self.0.state.borrow().damaged.0;
        !damaged.is_empty() && damaged.values().any(|it| is_new(it) && offsets.contains(&it.offset))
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

impl OpenLog {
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
        state.damaged.0.insert(base, Found::new(offset, check));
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
    pub fn repair_ended(&self, base: Offset, outcome: Outcome) {
        let mut state = self.state.borrow_mut();
        if outcome.is_whole && outcome.has_mended {
            state.damaged.0.remove(&base);
            state.cleaning.try_again();
        } else if let Some(offset) = outcome.unreadable {
            // Keep the offset that the repair has found unreadable. The one that was found first
            // may be readable by now.
            let found = state.damaged.0.entry(base).or_insert_with(|| Found::new(offset, None));
            found.offset = offset;
            found.check = Some(Attempts::from_now());
            found.repair.put_off(REPAIR_PAUSE_MAX);
            found.why_not = outcome.why_not;
        } else if let Some(Found { check, repair, why_not, .. }) = state.damaged.0.get_mut(&base) {
            *why_not = outcome.why_not;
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

    /// Whether the batch at `offset` and the transaction index of its segment can be read from disk, or are deleted.
    pub async fn can_read(self: &Rc<Self>, offset: Offset) -> bool {
        let _reading = self.tasks.begin(Activity::Read).await;
        let (below, segment, has_aborted) = {
            let state = self.state.borrow();
            if !state.stores(offset) {
                return true;
            }
            let segment = state.core.locate(offset);
            let first = state.core.with_aborted(offset).next();
            let has_aborted = first.is_some_and(|it| it.base == segment.base);
            (state.writer.ends().written(), segment, has_aborted && state.is_stored(segment.base))
        };
        let wanted = Wanted { from: offset, below, bytes_max: 1, at_least_one: true };
        let path = self.path();
        self.read_disk(wanted).await.is_ok()
            && (!has_aborted || transactions::load(&path, segment.base, segment.next).await.is_ok())
    }

    async fn read_again(self: Rc<Self>, base: Offset, offset: Offset) {
        let is_intact = self.can_read(offset).await;
        let damaged = &mut self.state.borrow_mut().damaged.0;
        let Some(found) = damaged.get_mut(&base).filter(|it| it.offset == offset) else { return };
        if is_intact {
            damaged.remove(&base);
        } else if let Some(check) = &mut found.check {
            check.put_off(CHECK_PAUSE_MAX);
        }
    }
}
