//! A log whose oldest records are only in tiered storage (KIP-405).
//!
//! Invariants: the local start is the log start or the base of a segment. The epochs reach back to the log start.

use alloc::format;
use alloc::string::String;
use flowstone_types::{Offset, Timestamp};

use super::Log;
use crate::epochs::Epochs;
use crate::producers::ProducerState;
use crate::segment::Segment;

/// The part of a log that has no local segments: the file [`crate::names::TIERED`].
///
/// A release without tiered storage treats the local start as the log start, and drops the epochs
/// before it. That release ignores this file, so the next upgrade restores both.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RemotePart {
    /// The log start offset.
    pub start: Offset,
    /// The base of the first local segment. The part is empty once the log starts there or later.
    pub end: Offset,
    /// The leader epochs between them.
    pub epochs: Epochs,
}

impl RemotePart {
    /// The part from `start` to `end` of a log with these epochs.
    pub fn new(start: Offset, end: Offset, mut epochs: Epochs) -> Self {
        epochs.truncate_from_start(start);
        epochs.truncate_from_end(end);
        Self { start, end, epochs }
    }

    /// The file's text: a version, both offsets, and a leader epoch checkpoint.
    pub fn encode(&self) -> String {
        format!("0\n{} {}\n{}", self.start, self.end, self.epochs.encode())
    }

    /// Reads the file. `None` if it is damaged.
    pub fn decode(text: &str) -> Option<Self> {
        let (offsets, epochs) = text.strip_prefix("0\n")?.split_once('\n')?;
        let (start, end) = offsets.split_once(' ')?;
        let (start, end) = (Offset(start.parse().ok()?), Offset(end.parse().ok()?));
        let epochs = Epochs::decode(epochs).ok()?;
        (start.min(end) >= Offset::ZERO).then_some(Self { start, end, epochs })
    }

    /// The log start offset, if the checkpoint says `stored` and the first segment is at
    /// `first_base`. A stored start inside the local segments means that records were deleted only
    /// if it is past the end of this part.
    pub fn log_start(&self, stored: Offset, first_base: Offset) -> Offset {
        if (first_base..=self.end).contains(&stored) { self.start } else { stored.max(self.start) }
    }
}

impl Log {
    /// The first offset that may be read from the local segments.
    pub fn local_start(&self) -> Offset {
        self.start.max(self.local)
    }

    /// Whether some records are only in tiered storage.
    pub fn has_remote_part(&self) -> bool {
        self.start < self.local
    }

    /// Raises the local start to `base`. The segments below it have copies in tiered storage.
    /// [`Log::expired`] then returns those segments.
    pub fn advance_local_start(&mut self, base: Offset) {
        assert!(base <= self.active.base, "the active segment has no copy");
        self.local = self.local.max(base);
    }

    /// Prepends segments that have all the records that were only in tiered storage.
    pub fn prepend(&mut self, segments: &[Segment]) {
        let first = self.sealed.first().map_or(self.active.base, |segment| segment.base);
        assert!(segments.is_sorted_by(|a, b| a.base < b.base), "the segments are in order");
        assert!(segments.last().is_none_or(|last| last.base < first), "they precede the log");
        self.sealed.splice(..0, segments.iter().copied());
        self.local = self.start;
    }

    /// Removes everything, and continues at the end of `part`. `producers` is the producer state at
    /// that offset.
    pub fn start_behind(&mut self, part: RemotePart, producers: ProducerState, now: Timestamp) {
        self.start_at(part.end, part.start, now);
        self.local = part.end;
        self.epochs = part.epochs;
        self.producers = producers;
    }

    /// The time by which the first local record had arrived, if older records are in tiered
    /// storage. The older records may have later timestamps than a local segment, but they had all
    /// arrived by this time.
    pub(super) fn remote_part_arrived(&self) -> Option<Timestamp> {
        let first = || self.sealed.iter().find(|segment| segment.base >= self.local);
        self.has_remote_part().then(|| first().map_or(self.active.created, |it| it.created))
    }
}
