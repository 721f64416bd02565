//! Reads the frames of one file in order, and distinguishes torn frames (a power cut) from damaged ones.
//!
//! Pure: the caller reads the file where [`Walk::at`] says. An append is one write of one or more frames. Several appends
//! may be in flight, and a power cut may leave any part of each.
//!
//! Invariants: a frame that a later append of the same use counts as durable is returned, or
//! reported as lost. The other frames are returned up to the first one that is not whole. The rest
//! is torn and was not acknowledged, even if it is whole.

use alloc::vec::Vec;

use super::{FRAME_ALIGN_BYTES, FRAME_BYTES_MAX, Frame, marks};

/// The state of a walk through one file.
#[derive(Default)]
pub struct Walk {
    at: u64,
    number: u64,
    generation: Option<u64>,
    /// This many frames were on stable storage, according to the stamps found so far.
    settled: u64,
    seen: Vec<Seen>,
}

struct Seen {
    at: u64,
    number: u64,
    /// `None` if no frame was found.
    frame: Option<Frame>,
}

/// What to do next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Next {
    /// Read at [`Walk::at`].
    Read,
    /// Search [`Walk::places_behind`] for a frame that [`Walk::behind`] accepts. If there is none,
    /// the walk has ended.
    Look,
}

/// The result of a walk through a file.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Contents {
    /// The valid frames with their positions, without void entries. An entry that is not whole was
    /// on stable storage, and is lost.
    pub frames: Vec<(u64, Frame)>,
    /// Position of a durable frame that cannot be read: the logs of its batches are unknown.
    pub lost: Option<u64>,
}

impl Walk {
    /// Where the next frame should be.
    pub fn at(&self) -> u64 {
        self.at
    }

    /// Takes the frame that was read at the current position, or `None` if there is no frame.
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
            // The first frame of a use has no entries, and the second frame identifies the use too.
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

    /// The positions to search after a missing frame, in a file of `len` bytes. They reach as far
    /// as the largest frame. If the first frames are missing, the whole file is searched: it counts
    /// as unused only if it has no frame anywhere.
    pub fn places_behind(&self, len: u64) -> impl Iterator<Item = u64> + use<> {
        let from = self.at + FRAME_ALIGN_BYTES as u64;
        let to = self.generation.map_or(len, |_| len.min(from + FRAME_BYTES_MAX as u64));
        (from..to).step_by(FRAME_ALIGN_BYTES)
    }

    /// Takes a frame that was found at `at`, after a missing frame. Returns whether the frame
    /// belongs to this use. If so, the walk continues after it.
    pub fn behind(&mut self, at: u64, frame: Frame) -> bool {
        let is_later = at > self.at && frame.stamp.number > self.number;
        // Each use overwrites the file from its start, so the first remaining frame belongs to the
        // latest use.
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

    /// Ends the walk, and returns the valid frames.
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
