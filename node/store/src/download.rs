//! Puts the records that a log has only in tiered storage back on its disk.
//!
//! Invariant: the log gets all of them or none. The files have temporary names until the last one
//! is on stable storage, and they become part of the log once `flowstone-tiered` is updated.
//! Recovery removes both kinds of leftovers.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use bytes::Bytes;
use flowstone_log::windows::headers;
use flowstone_log::{
    Active, Activity, Epochs, FileKind, RemotePart, Segment, TransactionIndex, names,
};
use flowstone_runtime::{File, OpenOptions, fs, wall_clock};
use flowstone_types::Offset;

use crate::error::{Action, StorageError};
use crate::home::{flush_names, write_file};
use crate::log::{Log, OpenLog};

/// The files of a segment. The batches come last.
const KINDS: [FileKind; 4] =
    [FileKind::OffsetIndex, FileKind::TimeIndex, FileKind::TransactionIndex, FileKind::Log];

/// One download. It holds neither the log nor a file.
pub struct Download {
    /// From the log start to the local start.
    pub offsets: Range<Offset>,
    path: Rc<Path>,
    done: Vec<Segment>,
    current: Option<Active>,
}

impl Download {
    /// A download that begins at the log start offset.
    pub fn of(log: &Log) -> Self {
        let offsets = log.log_start()..log.local_start();
        Self { offsets, path: log.path(), done: Vec::new(), current: None }
    }

    /// Adds checked batches of the remote segment that serves the offsets from `from` on.
    pub async fn append(
        &mut self,
        Log(log): &Log,
        from: Offset,
        parts: Vec<Bytes>,
    ) -> Result<(), StorageError> {
        let Some((_, first)) = headers(&parts).next() else { return Ok(()) };
        let base = from.min(first.base_offset);
        let segment = self.current.get_or_insert_with(|| Active::new(base, wall_clock()));
        let base = segment.base;
        let position = segment.bytes;
        let interval = log.state.borrow().core.config().index_interval_bytes;
        for (_, header) in headers(&parts) {
            assert!(header.last_offset() < self.offsets.end, "the log lacks these offsets");
            segment.push(&header, interval);
        }
        self.write(log, (base, FileKind::Log), parts, position, None).await
    }

    /// Ends the segment, in which these transactions were aborted.
    pub async fn end_segment(
        &mut self,
        Log(log): &Log,
        aborted: TransactionIndex,
    ) -> Result<(), StorageError> {
        let Some(mut active) = self.current.take() else { return Ok(()) };
        let transactions = aborted.encode();
        active.aborted = aborted;
        let (segment, index, times) = active.seal(wall_clock());
        self.done.push(segment);
        for (kind, bytes) in KINDS.into_iter().zip([index.encode(), times.encode(), transactions]) {
            let end = bytes.len() as u64;
            self.write(log, (segment.base, kind), vec![bytes.into()], 0, Some(end)).await?;
        }
        self.write(log, (segment.base, FileKind::Log), Vec::new(), 0, Some(segment.bytes)).await
    }

    /// Makes the segments part of the log. Returns false if the log is busy, or has changed.
    pub async fn finish(&self, Log(log): &Log) -> Result<bool, StorageError> {
        assert!(self.current.is_none(), "the last segment has ended");
        let Some(_retention) = log.tasks.try_begin(Activity::Retention) else { return Ok(false) };
        let _storing = log.tasks.begin(Activity::Tombstones).await;
        if !self.fits(log) {
            return Ok(false);
        }
        for segment in self.done.iter().rev() {
            log.shard.forget_file(log.id, segment.base);
            for kind in KINDS {
                let from = self.temporary(segment.base, kind);
                let to = log.file_path(segment.base, kind);
                if kind == FileKind::TransactionIndex && !segment.has_aborted {
                    fs::remove_file(&from)
                        .await
                        .map_err(StorageError::io(Action::Remove, &from))?;
                } else {
                    fs::rename(&from, &to)
                        .await
                        .map_err(StorageError::io(Action::Rename, &from))?;
                }
            }
        }
        flush_names(&self.path).await?;
        let start = log.state.borrow().core.start();
        let empty = RemotePart::new(start, start, Epochs::default());
        write_file(&self.path, names::TIERED, empty.encode()).await?;
        log.state.borrow_mut().core.prepend(&self.done);
        Ok(true)
    }

    /// Removes the temporary files. The next start removes those that remain.
    pub async fn discard(self, Log(log): &Log) {
        let _storing = log.tasks.begin(Activity::Tombstones).await;
        let bases =
            self.done.iter().map(|it| it.base).chain(self.current.as_ref().map(|it| it.base));
        for base in bases.filter(|_| !log.is_closed()) {
            for kind in KINDS {
                let _ = fs::remove_file(&self.temporary(base, kind)).await;
            }
        }
    }

    /// Whether the log still begins where the download ends, and nothing else changes its oldest segments.
    fn fits(&self, log: &OpenLog) -> bool {
        let state = log.state.borrow();
        let core = &state.core;
        state.writer.is_open()
            && log.path() == self.path
            && (self.offsets.contains(&core.start())
                && core.locate(Offset::ZERO).base == self.offsets.end)
            && state.unretired.is_empty()
            && state.moving.is_none()
            && !log.tasks.has(Activity::Pass)
    }

    /// Writes to a temporary file. With an `end`, the file is cut there and flushed.
    async fn write(
        &self,
        log: &OpenLog,
        (base, kind): (Offset, FileKind),
        parts: Vec<Bytes>,
        position: u64,
        end: Option<u64>,
    ) -> Result<(), StorageError> {
        let _storing = log.tasks.begin(Activity::Tombstones).await;
        log.state.borrow().must_be_open()?;
        let path = self.temporary(base, kind);
        let write = async {
            let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
            let file = File::open(&path, options).await?;
            if parts.iter().any(|part| !part.is_empty()) {
                file.write_at(parts, position).await?;
            }
            if let Some(end) = end {
                file.set_len(end).await?;
                file.sync().await?;
            }
            file.close().await
        };
        write.await.map_err(StorageError::io(Action::Write, &path))
    }

    fn temporary(&self, base: Offset, kind: FileKind) -> PathBuf {
        self.path.join(names::segment_file(base, kind) + names::TEMPORARY)
    }
}
