//! The positions in the segment that is being written.

use flowstone_types::Offset;

use super::Writer;

/// Where the next write goes. While the end of a segment is queued, this is still in that segment,
/// although the log has a newer active one.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Cursor {
    /// The segment's base offset.
    pub segment: Offset,
    /// The bytes that are written to the segment.
    pub written: u64,
    /// The bytes that are built. The bytes after `written` are in memory, and perhaps in the
    /// journal.
    pub built: u64,
    /// The disk space that is allocated for the segment.
    pub allocated: u64,
    /// The segment's size when it was opened or truncated.
    pub opened_at: u64,
    /// Whether the segment's file exists.
    pub has_file: bool,
}

impl Cursor {
    /// A cursor in a new segment, which has no file yet.
    pub const fn new(segment: Offset) -> Self {
        Self::at(segment, 0, false)
    }

    /// A cursor at the end of a segment of `bytes`.
    pub const fn at(segment: Offset, bytes: u64, has_file: bool) -> Self {
        Self { segment, written: bytes, built: bytes, allocated: bytes, opened_at: bytes, has_file }
    }

    /// Whether the segment has a file with space for `bytes` more.
    pub const fn has_space_for(&self, bytes: u64) -> bool {
        self.has_file && self.built + bytes <= self.allocated
    }

    pub(super) fn assert_invariants(&self) {
        assert!(self.written <= self.built, "only built batches are written");
        assert!(self.built <= self.allocated, "a batch has disk space before it is built");
        assert!(self.has_file || self.built == 0, "a segment has its file before its batches");
    }
}

impl<E> Writer<E> {
    /// Notes that the segment's file was created. Its name is durable, unless
    /// [`Writer::defers_flushes`] lets the name wait for the next flush.
    pub fn file_created(&mut self, is_name_durable: bool) {
        self.cursor.has_file = true;
        if !is_name_durable {
            self.mode.defer_name(self.cursor.segment);
        }
    }

    /// Notes that the segment may use `bytes` of disk space.
    pub fn set_allocated(&mut self, bytes: u64) {
        assert!(self.cursor.built <= bytes, "built batches keep their disk space");
        self.cursor.allocated = bytes;
    }
}
