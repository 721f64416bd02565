//! The state of one journal: which file takes the next frames, which logs each file has, and when a
//! file is reused.
//!
//! Pure. The shell asks for room and reports the end of each write. It gets the position of each
//! append, the acknowledgements (`books/appends.rs`), and all other work as an [`Effect`].
//!
//! The files are used in turn. When half of the journal is used, the journal gets another file, or
//! its full files are *emptied*: their batches are flushed in their segments (`books/reuse.rs`).
//!
//! Invariants, asserted where they could break:
//! - A file is used again only after all its writes have ended, and its batches are flushed in their segments.
//! - Only appends overlap in a file. Any other write is the file's only write in flight.
//! - A replay never undoes a truncation or a deletion (`books/pages.rs`).

mod appends;
mod pages;
mod reuse;
#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use flowstone_types::{Instant, Offset, PartitionId};

use super::size::Demand;
use super::{FRAME_ALIGN_BYTES, Mark, Stamp};
use appends::Appends;
use pages::Page;
use reuse::{Erasure, Phase};

pub use appends::{Append, Outcome, Part, Placing, Size};
pub use reuse::Clearing;

const PAGE: u64 = FRAME_ALIGN_BYTES as u64;
/// This many group commits go to their segments before the journal is created, because a node
/// without load needs no journal.
const GROUPS_BEFORE: u32 = 8;
/// After a full disk, the journal waits this long before it makes a file, or uses a file whose write has failed.
pub const FULL_DISK_PAUSE: Duration = Duration::from_mins(1);

/// Work for the shell. A file is named by its index.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Make another file. Call [`Books::add_file`] if that works, and then [`Books::growth_ended`].
    Grow,
    /// Write a frame of one page that has no entries, and call [`Books::page_written`].
    WritePage {
        /// The file.
        file: usize,
        /// The position in the file.
        position: u64,
        /// The frame's stamp.
        stamp: Stamp,
        /// The frame's marks. It may have none.
        marks: Vec<(PartitionId, Mark)>,
    },
    /// Flush the logs of [`Books::logs_of`] in their segments, and call [`Books::settled`].
    Settle(usize),
    /// Write the first frame of a new use, and call [`Books::begun`] or [`Books::reuse_failed`].
    Reuse(usize),
    /// Call [`Books::watch_idle`] after each pause, until that call returns `false`.
    WatchIdle,
}

/// The state of one journal. `L` is the shell's handle of a log. A log is named by a number that no other log has had.
#[derive(Clone, Debug)]
pub struct Books<L> {
    files: Vec<File<L>>,
    /// The file that takes the next append.
    current: usize,
    groups: u32,
    demand: Demand,
    /// Whether the last group fit into the journal.
    had_room: bool,
    /// The bytes of all groups that have asked for room.
    offered_bytes: u64,
    appended_bytes: u64,
    is_growing: bool,
    /// After a full disk, no file is created before this time.
    grow_at: Instant,
    erasure: Erasure,
    /// Deleted logs whose records a file still has, by partition.
    deleted: BTreeMap<PartitionId, u64>,
    appends: Appends,
    /// This queue holds at most one effect for each file, and two more for the whole journal.
    effects: VecDeque<Effect>,
    /// Whether the journal takes no more frames, because a write has failed or the store is closing.
    is_closed: bool,
}

#[derive(Clone, Debug)]
struct File<L> {
    phase: Phase,
    /// A random number that identifies this use of the file.
    generation: u64,
    /// The frames of this use, including the empty first one.
    frames: u64,
    /// How many of those frames are durable, without a gap.
    settled: u64,
    position: u64,
    /// The file's size. It is 0 once the file has given its space back.
    bytes: u64,
    /// The end of all frames, including those of earlier uses. Only zeros follow.
    used: u64,
    /// The logs that may have entries in the frames of this use. Frames whose write has failed
    /// count too.
    logs: BTreeMap<u64, Journaled<L>>,
    /// The write of one page that is in flight.
    page: Option<Page>,
    /// The marks that wait for their write, each with its log.
    marks: Vec<(u64, PartitionId, Mark)>,
    /// Whether an empty frame must record that the earlier frames are durable.
    wants_confirmation: bool,
    /// Whether an append of this use has failed. A replay may end at that frame.
    is_torn: bool,
    /// Whether the file's frames must be overwritten with zeros before its next use.
    is_to_erase: bool,
    /// Whether the file gives its space back when it is next emptied.
    is_to_give_back: bool,
    /// Whether a task waits until the file is empty.
    is_awaited: bool,
}

/// Describes one log's batches in a file.
#[derive(Clone, Debug)]
struct Journaled<L> {
    /// `None` once the log is deleted. A deleted log needs no flush, and must not stay in memory.
    log: Option<L>,
    oldest_segment: Offset,
    /// The offset after the log's last batch in this file.
    end: Offset,
    /// Whether a replay of this file would create the log's directory.
    is_new: bool,
}

impl<L> Default for Books<L> {
    /// A journal without files.
    fn default() -> Self {
        Self {
            files: Vec::new(),
            current: 0,
            groups: 0,
            demand: Demand::default(),
            had_room: false,
            offered_bytes: 0,
            appended_bytes: 0,
            is_growing: false,
            grow_at: Instant::default(),
            erasure: Erasure::default(),
            deleted: BTreeMap::new(),
            appends: Appends::default(),
            effects: VecDeque::new(),
            is_closed: false,
        }
    }
}

impl<L> Books<L> {
    /// The next work for the shell. Call it after each change, until it returns `None`.
    pub fn next_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// The size of all files.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    /// The bytes of all groups that have asked for room, including those that got no room.
    pub const fn offered_bytes(&self) -> u64 {
        self.offered_bytes
    }

    /// The bytes of all appends that have ended.
    pub const fn appended_bytes(&self) -> u64 {
        self.appended_bytes
    }

    /// Whether the last group fit into the journal.
    pub const fn had_room(&self) -> bool {
        self.had_room
    }

    /// Whether the journal takes no more frames.
    pub const fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Closes the journal, so that it takes no more frames.
    pub const fn close(&mut self) {
        self.is_closed = true;
    }

    /// Forgets the logs of a closed journal.
    pub fn forget_logs(&mut self) {
        assert!(self.is_closed, "an open journal knows its logs");
        self.files.iter_mut().for_each(|file| file.logs.clear());
    }

    /// Whether a replay may write to a segment of this log that begins below `end`.
    pub fn refers_below(&self, log: u64, end: Offset) -> bool {
        self.files.iter().any(|file| file.refers_below(log, end))
    }

    /// Notes that a closed log is being deleted.
    pub fn note_deleted(&mut self, log: u64, partition: PartitionId) {
        for journaled in self.files.iter_mut().filter_map(|file| file.logs.get_mut(&log)) {
            journaled.log = None;
            self.deleted.insert(partition, log);
        }
    }

    /// The deleted log of this partition whose records a file may still have.
    pub fn deleted_log(&self, partition: PartitionId) -> Option<u64> {
        self.deleted.get(&partition).copied()
    }

    /// Whether a file is being made.
    pub const fn is_growing(&self) -> bool {
        self.is_growing
    }

    /// Whether a file that is being made is still wanted.
    pub fn may_grow(&self, now: Instant) -> bool {
        !self.is_closed && now >= self.grow_at
    }

    /// Adds a file of `bytes` whose first frame is durable, and returns its index. The new file may
    /// take the index of a file that has given its space back. The shell then removes that old
    /// file.
    pub fn add_file(&mut self, bytes: u64, generation: u64) -> usize {
        assert!(self.is_growing, "only a journal that grows gets a file");
        let made = File::new(bytes, generation);
        let is_spare =
            |file: &File<L>| file.bytes == 0 && file.phase == Phase::InUse && file.page.is_none();
        let Some(at) = self.files.iter().position(is_spare) else {
            self.files.push(made);
            return self.files.len() - 1;
        };
        assert!(self.files[at].logs.is_empty(), "a file without space has no batches");
        self.files[at] = made;
        at
    }

    /// Ends an [`Effect::Grow`]. If no file was made, the next attempt waits.
    pub fn growth_ended(&mut self, is_made: bool, now: Instant) {
        self.is_growing = false;
        if !is_made {
            self.grow_at = now.after(FULL_DISK_PAUSE);
        }
    }

    /// Whether frames of `bytes` fit now. If the journal is getting full, begins to make room for later ones.
    fn make_room(&mut self, bytes: u64, now: Instant) -> bool {
        self.groups = self.groups.saturating_add(1);
        if self.is_closed || self.groups <= GROUPS_BEFORE {
            return false;
        }
        self.demand.add(bytes, now);
        self.offered_bytes += bytes;
        let before = self.current;
        let fits = self.choose_file(bytes);
        if self.current != before {
            self.confirm(before);
        }
        self.had_room = fits;
        if fits && self.used_bytes() <= self.bytes() / 2 {
            return true;
        }
        let could_fit = self.files.iter().any(|file| file.takes(PAGE, bytes));
        let grows_in_time = self.grow(now) && fits && self.used_bytes() <= self.bytes() / 8 * 7;
        if could_fit && !grows_in_time {
            for at in 0..self.files.len() {
                let takes_group = fits && at == self.current;
                if self.files[at].is_used() && !takes_group {
                    self.empty(at);
                }
            }
        }
        fits
    }

    /// Stays in the current file if `bytes` fit there. Otherwise moves to the next free file with
    /// enough room. Returns whether a file has room.
    fn choose_file(&mut self, bytes: u64) -> bool {
        let chosen = (self.current..self.files.len()).chain(0..self.current).find(|at| {
            let file = &self.files[*at];
            let is_open = file.phase == Phase::InUse && (*at == self.current || !file.is_used());
            is_open && file.takes(file.position, bytes)
        });
        self.current = chosen.unwrap_or(self.current);
        chosen.is_some()
    }

    /// The bytes that are not available for new frames. Files that are being emptied count as free.
    fn used_bytes(&self) -> u64 {
        let used = |(at, file): (usize, &File<L>)| match at {
            _ if file.phase != Phase::InUse || !file.is_used() => 0,
            _ if at == self.current => file.position,
            _ => file.bytes,
        };
        self.files.iter().enumerate().map(used).sum()
    }

    /// Asks for another file if the load needs one. Returns whether a file is being made.
    fn grow(&mut self, now: Instant) -> bool {
        let logs = self.files.iter().map(|file| file.logs.len()).max().unwrap_or(0);
        if !self.is_growing && self.bytes() < self.demand.bytes(logs) && self.may_grow(now) {
            self.is_growing = true;
            self.effects.push_back(Effect::Grow);
        }
        self.is_growing
    }

    /// Begins the work that was waiting for this file's writes to end.
    fn advance(&mut self, at: usize) {
        let file = &self.files[at];
        if file.page.is_some() || file.phase == Phase::Beginning || self.appends.are_in(at) {
            return;
        }
        self.write_next_page(at);
        self.continue_emptying(at);
    }
}

impl<L> File<L> {
    const fn new(bytes: u64, generation: u64) -> Self {
        Self {
            phase: Phase::InUse,
            generation,
            frames: 1,
            settled: 1,
            position: PAGE,
            bytes,
            used: PAGE,
            logs: BTreeMap::new(),
            page: None,
            marks: Vec::new(),
            wants_confirmation: false,
            is_torn: false,
            is_to_erase: false,
            is_to_give_back: false,
            is_awaited: false,
        }
    }

    /// Whether the file has more than its empty first frame.
    const fn is_used(&self) -> bool {
        self.frames > 1
    }

    /// Whether frames of `bytes` fit at `position`, and leave a page for their confirmation.
    const fn takes(&self, position: u64, bytes: u64) -> bool {
        position + bytes + PAGE <= self.bytes
    }

    fn refers_below(&self, log: u64, end: Offset) -> bool {
        self.logs.get(&log).is_some_and(|it| it.oldest_segment < end)
    }

    /// The stamp of the next frame.
    const fn stamp(&self) -> Stamp {
        Stamp { generation: self.generation, number: self.frames, settled: self.settled }
    }
}
