//! Reads the frames of one file in order, and distinguishes torn frames (a power cut) from damaged ones.
//!
//! Pure: the caller reads the file where [`Walk::at`] says. An append is one write of one or more frames. Several appends
//! may be in flight, and a power cut may leave any part of each.
//!
//! Invariants: a frame that a later append of the same use counts as durable is returned, or reported as lost. The other frames
//! are returned up to the first one that is not whole. The rest is torn and was not acknowledged, even where it is whole.

use alloc::vec::Vec;

use super::{FRAME_ALIGN_BYTES, FRAME_BYTES_MAX, Frame, marks};

/// A walk under way.
#[derive(Default)]
pub struct Walk {
    at: u64,
    number: u64,
    generation: Option<u64>,
    /// So many frames were on stable storage before an append of which something was found.
    settled: u64,
    seen: Vec<Seen>,
}

struct Seen {
    at: u64,
    number: u64,
    /// `None` where no frame was found.
    frame: Option<Frame>,
}

/// What to do next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Next {
    /// Read at [`Walk::at`].
    Read,
    /// Look at [`Walk::places_behind`] for a frame that [`Walk::behind`] takes; where there is none, this was the end.
    Look,
}

/// What a file brings.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Contents {
    /// Its frames that count, with their positions, and without void entries. Entries that are not whole were on stable storage, and are lost.
    pub frames: Vec<(u64, Frame)>,
    /// Position of a durable frame that cannot be read: the logs of its batches are unknown.
    pub lost: Option<u64>,
}

impl Walk {
    /// Where the next frame should be.
    pub fn at(&self) -> u64 {
        self.at
    }

    /// Takes what is there: a frame, if it is one.
    pub fn found(&mut self, frame: Option<Frame>) -> Next {
        let frame = frame.filter(|frame| frame.stamp.number == self.number);
        match (self.generation, frame) {
            (Some(generation), Some(frame)) if frame.stamp.generation == generation => {
                self.take(frame);
                Next::Read
            }
            (None, Some(frame)) if self.at == 0 || frame.stamp.settled == 1 => {
                self.generation = Some(frame.stamp.generation);
                self.take(frame);
                Next::Read
            }
            // The frame that a use begins with brings nothing: the one behind it tells as well which use it is.
            (None, _) if self.at == 0 => {
                self.at = FRAME_ALIGN_BYTES as u64;
                self.number = 1;
                Next::Read
            }
            _ => {
                self.seen.push(Seen { at: self.at, number: self.number, frame: None });
                Next::Look
            }
        }
    }

    /// Where to look behind a missing frame, in a file of `len` bytes: as far as one frame may reach. Without its first frames, a
    /// file counts as unused only if it has no frame anywhere.
    pub fn places_behind(&self, len: u64) -> impl Iterator<Item = u64> + use<> {
        let from = self.at + FRAME_ALIGN_BYTES as u64;
        let to = self.generation.map_or(len, |_| len.min(from + FRAME_BYTES_MAX as u64));
        (from..to).step_by(FRAME_ALIGN_BYTES)
    }

    /// Takes a frame that was found at `at`, behind one that is not there; whether it is of this use, and the walk goes on behind
    /// it.
    pub fn behind(&mut self, at: u64, frame: Frame) -> bool {
        let is_later = at > self.at && frame.stamp.number > self.number;
        // Each use overwrites the file from its start, so the first frame that is left is of the latest use.
        let generation = frame.stamp.generation;
        if !is_later || *self.generation.get_or_insert(generation) != generation {
            return false;
        }
        self.at = at;
        self.number = frame.stamp.number;
        self.take(frame);
        true
    }

    fn take(&mut self, frame: Frame) {
        self.settled = self.settled.max(frame.stamp.settled);
        let at = self.at;
        let number = self.number;
        self.at += frame.len.next_multiple_of(FRAME_ALIGN_BYTES) as u64;
        self.number += 1;
        self.seen.push(Seen { at, number, frame: Some(frame) });
    }

    /// What counts of all that was found.
    pub fn end(self) -> Contents {
        let mut contents = Contents::default();
        for Seen { at, number, frame } in self.seen {
            let is_settled = number < self.settled;
            match frame {
                Some(frame) if is_settled || frame.is_whole() => contents.frames.push((at, frame)),
                None if is_settled => contents.lost = contents.lost.or(Some(at)),
                _ => break, // Torn.
            }
        }
        marks::apply(&mut contents.frames);
        contents
    }
}
