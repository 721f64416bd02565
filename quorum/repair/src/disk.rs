//! Reads the files of a stopped node. Nothing here changes them.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_batch::BatchHeader;
use flowstone_log::names::{self, Named};
use flowstone_log::{End, FileKind, Scanner, Step};
use flowstone_types::Offset;

/// Bytes of a segment that are read at a time, unless a batch is larger.
const WINDOW_BYTES: usize = 1 << 20;

/// The file system of a node.
pub trait Disk {
    /// The entries of a directory, in any order.
    fn list(&self, dir: &str) -> Result<Vec<Entry>, DiskError>;
    /// `len` bytes of a file from position `at`. Fewer only at the end of the file.
    fn read(&self, path: &str, at: u64, len: usize) -> Result<Bytes, DiskError>;
}

/// A file or a directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The name, without the directory.
    pub name: String,
    /// Whether it is a directory.
    pub is_dir: bool,
    /// The size of a file.
    pub bytes: u64,
}

/// A file or a directory that cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("cannot read {path}: {why}")]
pub struct DiskError {
    /// The file or directory.
    pub path: String,
    /// The system's error.
    pub why: String,
}

/// A directory with its entries, sorted by name.
pub struct Directory<'a> {
    pub disk: &'a dyn Disk,
    pub path: String,
    pub entries: Vec<Entry>,
}

/// The `.log` file of a segment.
#[derive(Clone, Copy)]
pub struct Segment {
    pub base: Offset,
    pub bytes: u64,
}

impl<'a> Directory<'a> {
    pub fn open(disk: &'a dyn Disk, path: &str) -> Result<Self, DiskError> {
        let mut entries = disk.list(path)?;
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Self { disk, path: path.into(), entries })
    }

    pub fn path_of(&self, name: &str) -> String {
        format!("{}/{name}", self.path)
    }

    pub fn child(&self, name: &str) -> Result<Self, DiskError> {
        Self::open(self.disk, &self.path_of(name))
    }

    pub fn find(&self, name: &str) -> Option<&Entry> {
        let at = self.entries.binary_search_by(|entry| entry.name.as_str().cmp(name));
        at.ok().map(|at| &self.entries[at])
    }

    /// A whole file. Empty if it does not exist.
    pub fn bytes(&self, name: &str) -> Result<Bytes, DiskError> {
        let read = |entry: &Entry| self.disk.read(&self.path_of(name), 0, entry.bytes as usize);
        self.find(name).map_or(Ok(Bytes::new()), read)
    }

    /// The same as text.
    pub fn text(&self, name: &str) -> Result<String, DiskError> {
        Ok(String::from_utf8_lossy(&self.bytes(name)?).into_owned())
    }

    /// The segments, the oldest first.
    pub fn segments(&self) -> Vec<Segment> {
        let segment = |entry: &Entry| match names::classify(&entry.name) {
            Named::Segment(base, FileKind::Log) => Some(Segment { base, bytes: entry.bytes }),
            _ => None,
        };
        self.entries.iter().filter_map(segment).collect()
    }

    /// Passes each valid batch of a segment to `each`. Returns why the batches end.
    pub fn each_batch<E: From<DiskError>>(
        &self,
        segment: Segment,
        mut each: impl FnMut(&BatchHeader, Bytes) -> Result<(), E>,
    ) -> Result<End, E> {
        let path = self.path_of(&names::segment_file(segment.base, FileKind::Log));
        let mut scanner = Scanner::new(segment.base, 0, segment.base, segment.bytes, true);
        let mut window = Bytes::new();
        loop {
            match scanner.step(&window) {
                Step::Batch(header) => each(&header, window.split_to(header.total_len()))?,
                Step::More(len) => {
                    window = self.disk.read(&path, scanner.position(), len.max(WINDOW_BYTES))?;
                    if window.len() < len {
                        return Ok(End::Torn);
                    }
                }
                Step::End(end) => return Ok(end),
            }
        }
    }
}

/// The segments from the one that has the offset before `offset`.
pub fn segments_from(segments: &[Segment], offset: Offset) -> &[Segment] {
    &segments[segments.partition_point(|segment| segment.base < offset).saturating_sub(1)..]
}
