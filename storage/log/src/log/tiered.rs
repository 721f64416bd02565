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
/// A release without tiered storage takes the local start for the log start, and drops the epochs before it. It ignores this
/// file, so the next upgrade restores both.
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

    /// The log start offset, if the checkpoint says `stored` and the first segment is at `first_base`. A stored start among
    /// the local segments is no deletion unless it is beyond this part.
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

    /// Gives up the segments below `base`, which have copies. [`Log::expired`] then names them.
    pub fn advance_local_start(&mut self, base: Offset) {
        assert!(base <= self.active.base, "the active segment has no copy");
        self.local = self.local.max(base);
    }

    /// Takes segments with all records that were only in tiered storage.
    pub fn prepend(&mut self, segments: &[Segment]) {
        let first = self.sealed.first().map_or(self.active.base, |segment| segment.base);
        assert!(segments.is_sorted_by(|a, b| a.base < b.base), "the segments are in order");
        assert!(segments.last().is_none_or(|last| last.base < first), "they precede the log");
        self.sealed.splice(..0, segments.iter().copied());
        self.local = self.start;
    }

    /// Removes everything, and continues behind `part`, where the producers had this state.
    pub fn start_behind(&mut self, part: RemotePart, producers: ProducerState, now: Timestamp) {
        self.start_at(part.end, part.start, now);
        self.local = part.end;
        self.epochs = part.epochs;
        self.producers = producers;
    }

    /// When the first local record had arrived, if older records are in tiered storage. Those may have later timestamps than
    /// a local segment, but they had all arrived by then.
    pub(super) fn remote_part_arrived(&self) -> Option<Timestamp> {
        let first = || self.sealed.iter().find(|segment| segment.base >= self.local);
        self.has_remote_part().then(|| first().map_or(self.active.created, |it| it.created))
    }
}
