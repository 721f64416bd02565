//! Logs with a weaker durability than `flushed` are written through the kernel's page cache, as in Apache Kafka.
//!
//! A segment then ends without its flush, which follows in the background. A power cut may keep a
//! later segment, and lose the end of an earlier one. The *marker file* ([`crate::names::UNFLUSHED`])
//! tells recovery that such a gap is a loss, and that the log ends there.
//!
//! Invariants:
//! - A segment ends without its flush only while the marker file is durable.
//! - The marker file is removed before the log gets a valid gap, from a truncation or from its
//!   leader's compaction.
//! - A file is never written through the page cache and directly at the same time. Everything is
//!   flushed before the first direct write.

use alloc::boxed::Box;
use alloc::vec::Vec;

use flowstone_types::Offset;

use super::{DiskStep, SegmentEnd, Step, Writer};
use crate::config::Durability;

/// The most segments of a log that wait for their flush. Their indexes stay in memory until then.
const UNFLUSHED_SEGMENTS_MAX: usize = 256;

/// How a log's segments are written and read. A change of the durability mode takes effect with the
/// next batch.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) enum Mode {
    Direct,
    Cached(Box<PageCache>),
}

/// What a log has only in the page cache.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct PageCache {
    /// The segments that have ended and are not flushed, oldest first.
    segments: Vec<SegmentEnd>,
    /// The newest segment that was created since the partition's directory was last flushed.
    new_name: Option<Offset>,
    marker: MarkerFile,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
enum MarkerFile {
    #[default]
    Absent,
    /// The file is being written or removed, or that operation has failed. The cursor was in the
    /// segment at this offset.
    Unknown(Offset),
    Durable,
}

impl Mode {
    pub fn of(durability: Durability) -> Self {
        match durability {
            Durability::Flushed => Self::Direct,
            Durability::Written | Durability::Memory => Self::Cached(Box::default()),
        }
    }

    fn cache(&self) -> Option<&PageCache> {
        match self {
            Self::Direct => None,
            Self::Cached(cache) => Some(cache),
        }
    }

    fn cache_mut(&mut self) -> Option<&mut PageCache> {
        match self {
            Self::Direct => None,
            Self::Cached(cache) => Some(cache),
        }
    }

    fn marker(&self) -> MarkerFile {
        self.cache().map_or(MarkerFile::Absent, |cache| cache.marker)
    }

    fn set_marker(&mut self, marker: MarkerFile) {
        self.cache_mut().expect("only a log in the page cache has a marker file").marker = marker;
    }

    /// The page cache of a log that leaves a flush for later.
    fn deferring(&mut self) -> &mut PageCache {
        let cache = self.cache_mut().filter(|cache| cache.marker == MarkerFile::Durable);
        cache.expect("a flush is deferred only while the marker file is durable")
    }

    pub fn may_have_marker(&self) -> bool {
        self.marker() != MarkerFile::Absent
    }

    pub fn unflushed_segments(&self) -> &[SegmentEnd] {
        self.cache().map_or(&[], |cache| &cache.segments)
    }

    pub fn defer_flush(&mut self, segment: SegmentEnd) {
        self.deferring().segments.push(segment);
    }

    pub fn segments_flushed(&mut self, end: Offset) {
        if let Some(cache) = self.cache_mut() {
            cache.segments.retain(|segment| segment.next > end);
        }
    }

    pub fn deferred_name(&self) -> Option<Offset> {
        self.cache()?.new_name
    }

    pub fn defer_name(&mut self, segment: Offset) {
        self.deferring().new_name = Some(segment);
    }

    /// A segment that was created during the flush of the directory needs another flush.
    pub fn name_flushed(&mut self, segment: Offset) {
        if let Some(cache) = self.cache_mut() {
            cache.new_name.take_if(|newest| *newest == segment);
        }
    }

    /// Notes that the log has other files, which are flushed and have no marker file.
    pub fn forget_files(&mut self) {
        if let Some(cache) = self.cache_mut() {
            *cache = PageCache::default();
        }
    }
}

impl<E> Writer<E> {
    /// Whether the log's segments are written and read through the page cache.
    pub const fn is_cached(&self) -> bool {
        matches!(self.mode, Mode::Cached(_))
    }

    /// Whether the log must enter or leave the page cache before its next batch. Batches that were
    /// journaled early get their segment first, as in a flushed log.
    pub(super) fn must_switch_mode(&self) -> bool {
        let wants_cache = self.policy.durability != Durability::Flushed;
        self.is_cached() != wants_cache && !self.has_early_batches()
    }

    /// Lets the log enter or leave the page cache.
    pub fn switch_mode(&mut self) {
        assert_eq!(self.next_step(), Step::SwitchMode, "earlier batches end in the old mode");
        self.mode = Mode::of(self.policy.durability);
    }

    /// Whether a segment may begin before the earlier segments and its own name are flushed.
    pub fn defers_flushes(&self) -> bool {
        self.mode.marker() == MarkerFile::Durable
            && self.mode.unflushed_segments().len() < UNFLUSHED_SEGMENTS_MAX
    }

    /// All segments below this base offset have ended, and are flushed.
    pub fn first_unflushed_segment(&self) -> Offset {
        self.mode.unflushed_segments().first().map_or(self.cursor.segment, |segment| segment.base)
    }

    /// Whether a flush or the marker file is due. Group commits do not perform that work. A
    /// suspended log is about to be truncated, moved or closed.
    pub fn has_background_work(&self, is_suspended: bool) -> bool {
        self.is_cached()
            && self.is_open()
            && (!self.mode.unflushed_segments().is_empty()
                || self.wants_flush()
                || self.wants_marker(is_suspended))
    }

    /// A full disk may refuse the marker file. The write is tried once for each segment.
    fn wants_marker(&self, is_suspended: bool) -> bool {
        let is_missing = match self.mode.marker() {
            MarkerFile::Absent => true,
            MarkerFile::Unknown(segment) => segment != self.cursor.segment,
            MarkerFile::Durable => false,
        };
        is_missing
            && self.is_cached()
            && self.policy.durability != Durability::Flushed
            && self.cursor.written > 0
            && self.is_open()
            && !is_suspended
            && !self.is_before_gap()
    }

    /// The offset for the marker file, if that must be written now. If the write succeeds, call
    /// [`Writer::marker_written`]. No flush may run meanwhile.
    pub fn begin_marker_write(&mut self, is_suspended: bool) -> Option<Offset> {
        let segment = self.wants_marker(is_suspended).then_some(self.cursor.segment)?;
        self.mode.set_marker(MarkerFile::Unknown(segment));
        Some(segment)
    }

    /// Notes that the marker file is durable.
    pub fn marker_written(&mut self) {
        self.mode.set_marker(MarkerFile::Durable);
    }

    /// Whether the marker file must be removed now. If the removal succeeds, call
    /// [`Writer::marker_removed`]. No flush may run meanwhile.
    #[must_use]
    pub fn begin_marker_removal(&mut self) -> bool {
        let is_due = self.step_to_stable_storage() == Some(DiskStep::RemoveMarker);
        if is_due {
            self.mode.set_marker(MarkerFile::Unknown(self.cursor.segment));
        }
        is_due
    }

    /// Notes that the marker file is durably gone.
    pub fn marker_removed(&mut self) {
        self.mode.set_marker(MarkerFile::Absent);
    }
}
