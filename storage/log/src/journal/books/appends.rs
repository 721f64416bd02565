//! Gives the frames of each group their position, and decides when the group is acknowledged. Several appends may be in flight.
//!
//! An append is *admitted* to a file, *placed* there, written by the shell, and ended.
//!
//! A replay stops at the first frame that is not whole. Invariants:
//! - An append is acknowledged after all earlier ones. If one fails, all later ones fail too.
//! - The appends in flight are in one file, because files have no order.

use flowstone_types::{Instant, Offset};

use super::{Books, Effect, Journaled, Phase};
use crate::journal::{Missing, Stamp};

/// The size of an append.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Size {
    /// Its frames.
    pub frames: u64,
    /// Their bytes, in whole pages.
    pub bytes: u64,
}

/// One log's part of an append.
pub struct Part<'a, L> {
    /// The log's number.
    pub id: u64,
    /// The log's handle.
    pub log: &'a L,
    /// The segment of its batches.
    pub segment: Offset,
    /// The offset after its last batch.
    pub end: Offset,
    /// What a replay may have to create for this log.
    pub missing: Missing,
}

/// The result of [`Books::place`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Placing {
    /// Write the frames, and call [`Books::end_append`].
    Write(Append),
    /// Ask again after the end of another write.
    Wait,
    /// An earlier append has failed, so a replay could not use this one.
    Refused,
}

/// An append that has its position.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Append {
    /// The index of its file.
    pub file: usize,
    /// Its position in that file.
    pub position: u64,
    /// The stamp of its first frame. The other frames have the next numbers.
    pub stamp: Stamp,
    /// Its size.
    pub size: Size,
    /// Whether no other append was in flight when this one was placed.
    pub is_alone: bool,
    number: u64,
}

/// How a write has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The bytes are on stable storage.
    Durable,
    /// The disk is full, or the system lacks a resource such as memory.
    Refused,
    /// The disk has failed.
    Failed,
}

/// The appends of a journal.
#[derive(Clone, Default, Debug)]
pub(super) struct Appends {
    admitted: Option<Admitted>,
    placed: u64,
    ended: u64,
    /// The file of the last append that was placed.
    file: usize,
    /// Whether that append began before the previous one was durable.
    has_overlapped: bool,
    /// While the shell watches for an idle journal: the value of `placed` at the last check.
    watched: Option<u64>,
}

/// An append that has room in the current file, and waits for its position.
#[derive(Clone, Copy, Debug)]
struct Admitted {
    size: Size,
    /// Whether an earlier append has failed meanwhile.
    is_refused: bool,
}

impl Appends {
    const fn are_in_flight(&self) -> bool {
        self.ended < self.placed
    }

    /// Whether appends to this file are in flight.
    pub const fn are_in(&self, file: usize) -> bool {
        self.are_in_flight() && self.file == file
    }

    /// Whether an append waits for its position in the current file.
    pub const fn is_one_admitted(&self) -> bool {
        self.admitted.is_some()
    }
}

impl<L: Clone> Books<L> {
    /// Whether the journal takes this append. If so, call [`Books::place`] until the append no longer waits.
    pub fn admit<'a>(
        &mut self,
        size: Size,
        parts: impl Iterator<Item = Part<'a, L>>,
        now: Instant,
    ) -> bool
    where
        L: 'a,
    {
        assert!(self.appends.admitted.is_none(), "one append at a time waits for its position");
        if !self.make_room(size.bytes, now) {
            return false;
        }
        let file = &mut self.files[self.current];
        assert!(file.phase == Phase::InUse, "a file that is being emptied takes no append");
        for Part { id, log, segment, end, missing } in parts {
            let first = || Journaled {
                log: Some(log.clone()),
                oldest_segment: segment,
                end,
                is_new: false,
            };
            let journaled = file.logs.entry(id).or_insert_with(first);
            assert!(journaled.oldest_segment <= segment, "a log goes back only after its cut");
            journaled.end = end;
            journaled.is_new |= missing == Missing::Directory;
        }
        self.appends.admitted = Some(Admitted { size, is_refused: false });
        true
    }
}

impl<L> Books<L> {
    /// Gives the admitted append its position.
    pub fn place(&mut self) -> Placing {
        let appends = &mut self.appends;
        let Admitted { size, is_refused } = appends.admitted.expect("an append is admitted first");
        let at = self.current;
        if is_refused {
            appends.admitted = None;
            self.advance(at);
            return Placing::Refused;
        }
        let file = &mut self.files[at];
        let is_alone = !appends.are_in_flight();
        // Marks go first. Otherwise they would never be written on a busy shard.
        let joins = appends.file == at && file.marks.is_empty();
        if file.page.is_some() || !(is_alone || joins) {
            return Placing::Wait;
        }
        assert!(!file.is_torn, "no frame follows a failed append");
        assert!(matches!(file.phase, Phase::InUse | Phase::Draining), "a file waits for appends");
        assert!(!is_alone || file.settled == file.frames, "only appends in flight are not durable");
        let position = file.position;
        let stamp = file.stamp();
        let append = Append { file: at, position, stamp, size, is_alone, number: appends.placed };
        file.frames += size.frames;
        file.position += size.bytes;
        file.used = file.used.max(file.position);
        appends.admitted = None;
        appends.placed += 1;
        appends.file = at;
        appends.has_overlapped = !is_alone;
        Placing::Write(append)
    }

    /// Notes that an append's write has ended. Returns whether a replay would find the append, so
    /// that it may be acknowledged. Returns `None` while an earlier append is in flight. Call again
    /// after that append has ended.
    pub fn end_append(&mut self, append: &Append, outcome: Outcome) -> Option<bool> {
        let appends = &mut self.appends;
        if append.number > appends.ended {
            return None;
        }
        assert!(appends.are_in(append.file), "the appends in flight are in one file");
        let file = &mut self.files[append.file];
        assert!(file.generation == append.stamp.generation, "a file's use outlasts its appends");
        assert!(file.page.is_none(), "only appends overlap in a file");
        appends.ended += 1;
        self.appended_bytes += append.size.bytes;
        file.is_torn |= outcome != Outcome::Durable;
        let is_durable = !file.is_torn;
        if is_durable {
            file.settled = file.settled.max(append.stamp.number + append.size.frames);
        } else if let Some(admitted) = &mut appends.admitted {
            admitted.is_refused = true;
        }
        if !appends.are_in_flight() && appends.has_overlapped && appends.watched.is_none() {
            appends.watched = Some(appends.placed);
            self.effects.push_back(Effect::WatchIdle);
        }
        self.is_closed |= outcome == Outcome::Failed;
        if !is_durable {
            self.empty(append.file); // Its other batches are still in memory.
        }
        self.advance(append.file);
        Some(is_durable)
    }

    /// Requests an empty frame if no append has begun since the last call. Returns whether to call
    /// again. Overlapping frames do not record that the other frames became durable. So without the
    /// empty frame, damage to them would look like a torn write.
    pub fn watch_idle(&mut self) -> bool {
        let appends = &mut self.appends;
        let watched = appends.watched.take().expect("the shell watches only when it is asked to");
        if appends.are_in_flight() || !appends.has_overlapped {
            return false;
        }
        if watched != appends.placed {
            appends.watched = Some(appends.placed);
            return true;
        }
        self.confirm(self.appends.file);
        false
    }
}
