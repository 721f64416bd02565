//! Prepares a file for its next use. The file's batches are flushed in their segments, and the file
//! gets a new first frame.
//!
//! A file is also emptied to give its space back, and to erase records that were removed from their
//! segments. Otherwise a quiet node would keep those records, whatever retention says.

use alloc::vec::Vec;
use core::time::Duration;

use flowstone_types::{Instant, Offset};

use super::{Books, Effect, FULL_DISK_PAUSE, File, PAGE};

/// The least time between two rounds of erasing the files. A round writes up to the whole journal.
const ERASE_PAUSE: Duration = Duration::from_mins(5);
/// The least time between a truncation and the round of erasing that it causes.
const CUT_PAUSE: Duration = Duration::from_mins(1);

/// The phases of a file, in order. A file accepts marks up to and including `Settled`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// The file takes appends.
    InUse,
    /// The file waits for its appends to end.
    Draining,
    /// The file's batches are being flushed in their segments.
    Settling,
    /// The batches are flushed. The file waits for a page write in flight, if there is one.
    Settled,
    /// The file's new first frame is being written.
    Beginning,
    /// The shell performs the file's [`Clearing`].
    Clearing,
}

/// What to do with the frames of a file's earlier uses. This is done after the new first frame has
/// made them invalid. Before that, a replay would mistake a gap among them for damage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Clearing {
    /// Keep the old frames.
    Keep,
    /// Overwrite them with zeros, from the second page up to this position.
    Erase(u64),
    /// Cut the file to its first page. Without the first frame, old frames that a power cut brings back would look like damage.
    Shrink,
}

/// When the next round of erasing begins.
#[derive(Clone, Default, Debug)]
pub(super) struct Erasure {
    /// Whether records were removed since the last round began.
    is_wanted: bool,
    not_before: Instant,
}

impl<L: Clone> Books<L> {
    /// The logs of a file that are not deleted, each with the offset after its last batch there.
    pub fn logs_of(&self, at: usize) -> Vec<(L, Offset)> {
        self.files[at].logs.values().filter_map(|it| Some((it.log.clone()?, it.end))).collect()
    }
}

impl<L> Books<L> {
    /// Begins to empty the files for which [`Books::refers_below`] is true.
    pub fn release_below(&mut self, log: u64, end: Offset) {
        for at in 0..self.files.len() {
            if self.files[at].refers_below(log, end) {
                self.files[at].is_awaited = true;
                self.empty(at);
            }
        }
    }

    /// Whether a group or another task waits until a file is empty.
    pub fn is_emptying_urgent(&self) -> bool {
        !self.had_room || self.files.iter().any(|file| file.is_awaited)
    }

    /// Begins to empty all files and to cut them to their first frame. Groups go to their segments
    /// until the journal grows again.
    pub fn give_back(&mut self, now: Instant) {
        self.grow_at = now.after(FULL_DISK_PAUSE);
        let mut going: Vec<usize> =
            (0..self.files.len()).filter(|at| self.files[*at].bytes > 0).collect();
        going.sort_by_key(|at| self.files[*at].logs.len()); // Unused files need no flush.
        for at in going {
            self.files[at].is_to_give_back = true;
            self.files[at].is_awaited = true;
            self.empty(at);
        }
    }

    /// Notes that segments were removed. The files may still hold their records.
    pub const fn segments_removed(&mut self) {
        self.erasure.is_wanted = true;
    }

    /// Notes that a truncation has removed records. Erasing flushes all logs, so it waits until the
    /// failover that caused the truncation is over.
    pub fn records_cut(&mut self, now: Instant) {
        if !core::mem::replace(&mut self.erasure.is_wanted, true) {
            self.erasure.not_before = self.erasure.not_before.max(now.after(CUT_PAUSE));
        }
    }

    /// Begins to empty one more file and to overwrite it with zeros, if a file may hold removed
    /// records. Call this repeatedly.
    pub fn erase_step(&mut self, now: Instant) {
        if self.erasure.is_wanted && now >= self.erasure.not_before {
            self.erasure = Erasure { is_wanted: false, not_before: now.after(ERASE_PAUSE) };
            for file in &mut self.files {
                file.is_to_erase = file.used > PAGE;
            }
        }
        let is_next = |file: &File<L>| file.is_to_erase && file.phase == Phase::InUse;
        if let Some(at) = self.files.iter().position(is_next).filter(|_| !self.is_closed) {
            self.empty(at);
        }
    }

    /// Ends an [`Effect::Settle`]: a replay no longer needs the batches of this file.
    pub fn settled(&mut self, at: usize) {
        self.change_phase(at, Phase::Settling, Phase::Settled);
        self.advance(at);
    }

    /// Whether an append has failed in the file's present use.
    pub fn is_torn(&self, at: usize) -> bool {
        self.files[at].is_torn
    }

    /// Notes that the first frame of a new use is durable. Perform the returned clearing, and call
    /// [`Books::cleared`] or [`Books::reuse_failed`].
    pub fn begun(&mut self, at: usize, generation: u64) -> Clearing {
        self.change_phase(at, Phase::Beginning, Phase::Clearing);
        let File { phase, bytes, used, is_to_erase, is_to_give_back, .. } = self.files[at];
        self.files[at] =
            File { phase, used, is_to_erase, is_to_give_back, ..File::new(bytes, generation) };
        let files = &self.files;
        self.deleted.retain(|_, log| files.iter().any(|file| file.logs.contains_key(log)));
        match (is_to_give_back, is_to_erase) {
            (true, _) => Clearing::Shrink,
            (false, true) => Clearing::Erase(used),
            (false, false) => Clearing::Keep,
        }
    }

    /// Notes that this clearing is done. The file takes appends again after [`Books::use_again`].
    pub fn cleared(&mut self, at: usize, clearing: Clearing) {
        let file = &mut self.files[at];
        if clearing != Clearing::Keep {
            file.used = file.position;
            file.is_to_erase = false;
        }
        if clearing == Clearing::Shrink {
            file.bytes = 0;
            file.is_to_give_back = false;
        }
    }

    /// Lets a cleared file take appends.
    pub fn use_again(&mut self, at: usize) {
        self.change_phase(at, Phase::Clearing, Phase::InUse);
    }

    /// Notes that the first frame or the clearing has failed. [`Books::settled`] begins the next attempt.
    pub fn reuse_failed(&mut self, at: usize) {
        let file = &mut self.files[at];
        assert!(matches!(file.phase, Phase::Beginning | Phase::Clearing), "no reuse is under way");
        file.phase = Phase::Settling;
        self.advance(at);
    }

    /// Begins to empty a file, unless that is under way.
    pub(super) fn empty(&mut self, at: usize) {
        if self.files[at].phase == Phase::InUse {
            self.files[at].phase = Phase::Draining;
            self.advance(at);
        }
    }

    /// Takes the next step with a file that has no append in flight.
    pub(super) fn continue_emptying(&mut self, at: usize) {
        let file = &mut self.files[at];
        let expects_append = self.appends.is_one_admitted() && self.current == at;
        match file.phase {
            Phase::Draining if !expects_append => {
                file.phase = Phase::Settling;
                self.effects.push_back(Effect::Settle(at));
            }
            Phase::Settled if file.page.is_none() && !self.is_closed => {
                assert!(!expects_append, "a file is used again only after its appends");
                file.phase = Phase::Beginning;
                self.effects.push_back(Effect::Reuse(at));
            }
            _ => {}
        }
    }

    fn change_phase(&mut self, at: usize, from: Phase, to: Phase) {
        let phase = core::mem::replace(&mut self.files[at].phase, to);
        assert_eq!(phase, from, "a file takes its steps in order");
    }
}
