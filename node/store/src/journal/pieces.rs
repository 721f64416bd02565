//! Reads a file of the journal: which pieces of which segments it has, and their bytes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use bytes::Bytes;
use flowstone_log::journal::{FRAME_HEAD_BYTES, Frame, FrameEntry, Missing, Next, Walk, frame_len};
use flowstone_runtime::{Buffer, File, OpenOptions};
use flowstone_types::{Offset, Uuid};
use tracing::warn;

use crate::error::{Action, StorageError};

/// Bytes of one read. Most frames are a single page.
const READ_BYTES: usize = 1 << 20;

/// A partition: topic, index, and the topic's id.
pub(crate) type Partition = (String, i32, Uuid);

/// Partitions with their pieces, in the order in which they were journaled.
pub(crate) type Pieces = BTreeMap<Partition, Vec<Piece>>;

/// A piece of a segment, and its position in the journal.
#[derive(Clone)]
pub(crate) struct Piece {
    pub segment: Offset,
    pub position: u64,
    pub len: usize,
    /// If the piece's bytes are damaged: the offset after its batches.
    pub lost: Option<Offset>,
    /// What a replay may have to create for the piece.
    pub missing: Missing,
    file: Rc<JournalFile>,
    at: u64,
}

impl Piece {
    /// Reads the piece's bytes from the journal.
    pub async fn read(&self) -> Result<Bytes, StorageError> {
        self.file.read(self.at, self.len).await
    }
}

/// Adds the pieces of one file. Returns the position of a damaged frame if its logs are unknown.
///
/// The file may hold an earlier use, if the new use had not begun. The pieces of that use are in
/// their segments already, and writing them again changes nothing. The recovery point does not tell
/// which pieces are needed: a clean stop moves it into the active segment.
pub(crate) async fn index(path: &Path, pieces: &mut Pieces) -> Result<Option<u64>, StorageError> {
    let file = Rc::new(JournalFile::open(path).await?);
    let contents = walk(&file).await?.end();
    for (frame_at, frame) in contents.frames {
        for entry in frame.entries {
            let FrameEntry {
                topic_id,
                topic,
                index,
                segment,
                position,
                bytes,
                is_whole,
                end,
                missing,
            } = entry;
            let at = frame_at + bytes.start as u64;
            let len = bytes.len();
            let lost = end.filter(|_| !is_whole);
            if lost.is_some() {
                let file = path.display();
                warn!(%file, at, topic, index, "journal is damaged: flushed records of this partition may be lost");
            }
            let piece = Piece { segment, position, file: file.clone(), at, len, lost, missing };
            pieces.entry((topic, index, topic_id)).or_default().push(piece);
        }
    }
    Ok(contents.lost)
}

async fn walk(file: &JournalFile) -> Result<Walk, StorageError> {
    let mut frames = Frames { file, window: Bytes::new(), window_at: 0 };
    let mut walk = Walk::default();
    loop {
        let found = frames.frame(walk.at()).await?;
        match walk.found(found) {
            Next::Read => {}
            Next::Look if frames.look_behind(&mut walk).await? => {}
            Next::Look => break,
        }
    }
    Ok(walk)
}

/// Cuts a file of an earlier run after its last frame. The rest is zeros, or is left from an
/// earlier use.
pub(crate) async fn trim(path: &Path) -> Result<(), StorageError> {
    let file = JournalFile::open(path).await?;
    let used = walk(&file).await?.at().min(file.len);
    let options = OpenOptions { write: true, ..OpenOptions::default() };
    let cut = async { File::open(path, options).await?.set_len(used).await };
    cut.await.map_err(StorageError::io(Action::Cut, path))
}

/// The offset after the last of these batches.
pub(crate) fn end_of(batches: &[u8]) -> Option<Offset> {
    let last = flowstone_batch::batches(batches).map_while(Result::ok).last();
    last.map(|(_, header, _)| header.last_offset().plus(1))
}

struct JournalFile {
    file: File,
    path: PathBuf,
    len: u64,
}

impl JournalFile {
    async fn open(path: &Path) -> Result<Self, StorageError> {
        let file = File::open(path, OpenOptions::default()).await;
        let file = file.map_err(StorageError::io(Action::Open, path))?;
        let len = file.len().await.map_err(StorageError::io(Action::Read, path))?;
        Ok(Self { file, path: path.to_owned(), len })
    }

    /// Up to `len` bytes from `at`.
    async fn read(&self, at: u64, len: usize) -> Result<Bytes, StorageError> {
        let (result, mut buffer) = self.file.read_at(Buffer::with_capacity(len), at).await;
        result.map_err(StorageError::io(Action::Read, &self.path))?;
        buffer.truncate(len);
        Ok(buffer.freeze())
    }
}

/// Finds the frames of a file from front to back, many in one read.
struct Frames<'a> {
    file: &'a JournalFile,
    /// The bytes of the last read, and their position in the file.
    window: Bytes,
    window_at: u64,
}

impl Frames<'_> {
    /// The frame that begins at `at`, if one does.
    async fn frame(&mut self, at: u64) -> Result<Option<Frame>, StorageError> {
        let Some(len) = frame_len(self.bytes(at, FRAME_HEAD_BYTES).await?) else { return Ok(None) };
        Ok(Frame::parse(self.bytes(at, len).await?))
    }

    /// Searches for a frame of the same use after a missing frame.
    async fn look_behind(&mut self, walk: &mut Walk) -> Result<bool, StorageError> {
        for at in walk.places_behind(self.file.len) {
            if self.frame(at).await?.is_some_and(|frame| walk.behind(at, frame)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Up to `len` bytes from `at`.
    async fn bytes(&mut self, at: u64, len: usize) -> Result<&[u8], StorageError> {
        let end = self.file.len.min(at + len as u64);
        if at >= end {
            return Ok(&[]);
        }
        if at < self.window_at || end > self.window_at + self.window.len() as u64 {
            let len = ((end - at) as usize).max(READ_BYTES);
            self.window = self.file.read(at, len).await?;
            self.window_at = at;
        }
        let rest = &self.window[(at - self.window_at) as usize..];
        Ok(&rest[..len.min(rest.len())])
    }
}
