//! Writes the files of one cleaned segment. They are not part of the log until their swap.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use flowstone_log::compaction::swap::{Unfinished, cleaned_file, swap_file};
use flowstone_log::{Active, FileKind, Segment};
use flowstone_runtime::{Buffer, File, OpenOptions, PAGE_BYTES, fs};
use flowstone_types::{Offset, Timestamp};

use super::Stop;
use super::pass::Pass;
use super::swap::{rename, unfinished};
use crate::error::{Action, StorageError};
use crate::home::flush_names;
use crate::load::remove;

/// Bytes of one write: the largest pooled buffer.
const STEP_BYTES_MAX: u64 = 1 << 20;
/// Bytes between two flushes. One large flush would delay the commits of other logs.
const UNFLUSHED_BYTES_MAX: u64 = 32 * STEP_BYTES_MAX;

/// A cleaned segment that is being written.
pub(crate) struct Output<'a> {
    pass: &'a Pass<'a>,
    path: PathBuf,
    file: File,
    /// Bytes of one write: whole pages.
    step: usize,
    /// The batches that wait for their write, and their position in the file.
    buffer: Buffer,
    position: u64,
}

impl<'a> Output<'a> {
    /// Creates the `.log.cleaned` file for a group of `bytes`.
    pub async fn create(pass: &'a Pass<'a>, base: Offset, bytes: u64) -> Result<Self, Stop> {
        let path = pass.log.path().join(cleaned_file(base, FileKind::Log));
        let direct = pass.log.shard.config.direct_io;
        let file = create(&path, direct).await?;
        let step = (bytes.clamp(1, STEP_BYTES_MAX) as usize).next_multiple_of(PAGE_BYTES);
        Ok(Self { pass, path, file, step, buffer: Buffer::with_capacity(step), position: 0 })
    }

    /// Appends a batch.
    pub async fn write(&mut self, mut left: &[u8]) -> Result<(), Stop> {
        while !left.is_empty() {
            let (now, later) = left.split_at(left.len().min(self.step - self.buffer.len()));
            self.buffer.extend_from_slice(now);
            left = later;
            if self.buffer.len() == self.step {
                self.write_buffer().await?;
            }
        }
        Ok(())
    }

    async fn write_buffer(&mut self) -> Result<(), Stop> {
        self.pass.pace().await?;
        let mut pages = std::mem::replace(&mut self.buffer, Buffer::with_capacity(self.step));
        let bytes = pages.len().next_multiple_of(PAGE_BYTES);
        pages.extend_with_zeros(bytes);
        let drive = self.pass.log.log_dir().drive();
        let written = drive.write_in_steps(&self.file, pages.freeze(), self.position).await;
        written.map_err(StorageError::io(Action::Write, &self.path))?;
        self.pass.log.shard.config.cleaner.count(0, bytes);
        self.position += bytes as u64;
        if self.position.is_multiple_of(UNFLUSHED_BYTES_MAX) {
            self.file.datasync().await.map_err(StorageError::io(Action::Flush, &self.path))?;
        }
        Ok(())
    }

    /// Puts the segment and its indexes on stable storage. Afterwards, only the `.log` file is
    /// still named `*.cleaned`. Renaming that file commits the swap.
    pub async fn finish(mut self, cleaned: Active, modified: Timestamp) -> Result<Segment, Stop> {
        if !self.buffer.is_empty() {
            self.write_buffer().await?;
        }
        let file = &self.file;
        let path = &self.path;
        file.set_len(cleaned.bytes).await.map_err(StorageError::io(Action::Cut, path))?;
        file.sync().await.map_err(StorageError::io(Action::Flush, path))?;
        let aborted = cleaned.aborted.encode();
        let (segment, index, times) = cleaned.seal(modified);
        let mut indexes =
            vec![(FileKind::OffsetIndex, index.encode()), (FileKind::TimeIndex, times.encode())];
        indexes.extend(segment.has_aborted.then_some((FileKind::TransactionIndex, aborted)));
        let log = self.pass.log;
        let base = segment.base;
        let _step = self.pass.step().await?;
        let dir = log.path();
        let kinds = indexes.iter().map(|it| it.0).collect::<Vec<_>>();
        for (kind, bytes) in indexes {
            let path = dir.join(cleaned_file(base, kind));
            let file = create(&path, false).await?;
            let written = file.write_at(vec![Bytes::from(bytes)], 0).await;
            written.map_err(StorageError::io(Action::Write, &path))?;
            file.sync().await.map_err(StorageError::io(Action::Flush, &path))?;
        }
        // The name `*.log.cleaned` must be durable first. Without it, startup would treat the
        // renamed indexes as a committed swap.
        flush_names(&dir).await?;
        for kind in kinds {
            rename(&dir, &cleaned_file(base, kind), &swap_file(base, kind)).await?;
        }
        flush_names(&dir).await?;
        Ok(segment)
    }
}

async fn create(path: &Path, direct: bool) -> Result<File, StorageError> {
    let options = OpenOptions { create_new: true, write: true, direct, ..OpenOptions::default() };
    File::open(path, options).await.map_err(StorageError::io(Action::Open, path))
}

/// Removes the files of abandoned cleaned segments from the partition at `path`.
pub(crate) async fn discard(path: &Path) -> Result<(), StorageError> {
    let entries = fs::read_dir(path).await.map_err(StorageError::io(Action::List, path))?;
    let Unfinished { abandoned, cleaned, .. } = unfinished(&entries);
    if cleaned.is_empty() {
        return Ok(());
    }
    // An earlier attempt may have removed `*.swap` files, and failed to flush that.
    flush_names(path).await?;
    remove(path, &abandoned).await?;
    remove(path, &cleaned).await
}
