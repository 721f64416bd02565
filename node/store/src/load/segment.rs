//! Reads one segment at startup, to find how far its batches are whole, and whether the rest may be
//! truncated.

use std::path::{Path, PathBuf};

use flowstone_log::writer::WRITE_BYTES_MAX;
use flowstone_log::{
    Active, End, FileKind, OffsetIndex, Scanner, TimeIndex, TransactionIndex, names, recovery,
};
use flowstone_runtime::{Buffer, File, OpenOptions, PAGE_BYTES, fs, wall_clock};
use flowstone_types::Offset;
use tracing::warn;

use super::{Loader, remove};
use crate::epochs;
use crate::error::{Action, StorageError};
use crate::scan::SegmentScan;
use crate::shortened::indexed_end;
use crate::transactions;

/// A segment up to this size is read whole instead of through its indexes. That takes one read
/// instead of three.
const READ_WHOLE_BYTES: u64 = 128 << 10;
/// The size of one write when bytes are written again.
const REWRITE_BYTES: usize = 1 << 20;

impl Loader<'_> {
    fn open_options(&self) -> OpenOptions {
        OpenOptions { write: true, direct: self.found.direct, ..OpenOptions::default() }
    }

    async fn open(&self, base: Offset) -> Result<(File, PathBuf), StorageError> {
        let path = self.found.path.join(names::segment_file(base, FileKind::Log));
        let file = File::open(&path, self.open_options())
            .await
            .map_err(StorageError::io(Action::Open, &path))?;
        Ok((file, path))
    }

    /// Reads and checks a whole segment, and collects its epochs and producers. Afterwards, the
    /// file ends with its last valid batch. Returns `None` for a sealed segment whose indexes show
    /// that it has lost its end. The files of such a segment are left unchanged for a repair.
    pub(super) async fn scan(
        &mut self,
        planned: &mut recovery::PlannedSegment,
        next_base: Option<Offset>,
    ) -> Result<Option<(Active, Offset, End)>, StorageError> {
        let base = planned.base;
        let is_last = next_base.is_none();
        let (file, path) = self.open(base).await?;
        let scanner = Scanner::new(base, 0, base, planned.file_bytes, true)
            .with_batch_end(self.flushed_end().filter(|_| is_last));
        let mut newest_bytes = 0;
        let mut scan = SegmentScan::open(file.clone(), path.clone(), scanner);
        let mut segment = Active::new(base, planned.modified);
        while let Some((header, bytes)) = scan.next().await? {
            let is_first_of_log = self.sealed.is_empty() && segment.bytes == 0;
            segment.push(&header, self.found.config.index_interval_bytes);
            self.epochs.found(header.leader_epoch, header.base_offset);
            if is_first_of_log && self.epochs.starts_at(header.base_offset) {
                self.epochs.extend_to_start(self.found.start.max(base));
            }
            if let Some(aborted) = self.producers.replay(&header, &bytes, wall_clock()) {
                segment.aborted.push(aborted);
            }
            self.tell(bytes.len());
            newest_bytes = bytes.len() as u64;
        }
        self.must_be_whole(planned, next_base, &scan, &path)?;
        let gap = scan.next_offset()..next_base.unwrap_or(base);
        let has_gap = scan.ended().0 == End::Clean && !gap.is_empty();
        let lacks_end = has_gap && self.flushed_up_to.is_some_and(|flushed| gap.end > flushed);
        let has_gap = has_gap && !lacks_end; // The log ends here.
        let is_shortened =
            has_gap && indexed_end(self.found.path, base).await?.shows_loss(segment.bytes, &gap);
        if is_shortened && !self.may_cut {
            return Ok(None);
        }
        if has_gap
            && !is_shortened
            && planned.has_aborted
            && let Ok(stored) = transactions::load(self.found.path, base, next_base).await
        {
            // The markers in the gap are lost, but earlier segments may have records that they abort.
            let lost = stored.entries().iter().filter(|it| gap.contains(&it.last));
            lost.for_each(|aborted| segment.aborted.push(*aborted));
        }
        self.note_undecided(&segment.aborted);
        if planned.has_aborted && segment.aborted.is_empty() {
            // No new transaction index will replace the old one.
            let name = names::segment_file(base, FileKind::TransactionIndex);
            remove(self.found.path, &[name]).await?;
        }
        // The newest batches may be written and not flushed, and must be flushed before the log is
        // opened. After a failed flush, a successful flush proves nothing (fsyncgate), so the
        // batches are written again. The disk may also have refused the marker of that failure. In
        // that case, at most the last write was not flushed.
        let doubtful = match (self.is_distrusted, is_last) {
            (true, _) => segment.bytes,
            (false, true) => newest_bytes.max(WRITE_BYTES_MAX as u64),
            (false, false) => 0,
        };
        if doubtful > 0 {
            let from = segment.bytes.saturating_sub(doubtful);
            rewrite(&file, &path, from, segment.bytes)
                .await
                .map_err(StorageError::io(Action::Write, &path))?;
        }
        if is_last || self.is_distrusted || segment.bytes < planned.file_bytes {
            // Whole pages were written, so the file may now be longer than before. Also, a failed
            // flush may have lost the file's size, and the next flush covers the size only if it
            // has changed. An empty file may grow only if the topic id is durable. A distrusted log
            // has just written its id again.
            let may_grow = segment.bytes > 0 || self.is_distrusted;
            let resize = async {
                if segment.bytes == planned.file_bytes && may_grow {
                    file.set_len(segment.bytes + 1).await?;
                }
                file.set_len(segment.bytes).await
            };
            resize.await.map_err(StorageError::io(Action::Cut, &path))?;
            planned.file_bytes = segment.bytes;
        }
        file.datasync().await.map_err(StorageError::io(Action::Flush, &path))?;
        let ended = if is_shortened || lacks_end { End::Torn } else { scan.ended().0 };
        Ok(Some((segment, gap.start, ended)))
    }

    /// The recovery point, if a batch has ended there. While a log is emptied, its recovery point is its log start offset.
    fn flushed_end(&self) -> Option<Offset> {
        self.found.recovery_point.filter(|end| *end > self.found.start)
    }

    /// Fails if a scan has found less than the segment is known to have had. Such a segment is
    /// damaged, and must not be truncated.
    fn must_be_whole(
        &self,
        planned: &recovery::PlannedSegment,
        next_base: Option<Offset>,
        scan: &SegmentScan,
        path: &Path,
    ) -> Result<(), StorageError> {
        let end = scan.next_offset();
        let (ended, good) = scan.ended();
        if let End::OldFormat(version) = ended {
            return Err(StorageError::OldFormat { path: path.to_owned(), version });
        }
        let is_whole = ended == End::Clean && good == planned.file_bytes;
        let lacks = match (self.known, next_base) {
            // Compaction leaves gaps, also at a segment's end. But it leaves no bytes that are not
            // a batch.
            (Some(known), Some(next)) if ended == End::Clean => !is_whole && end < known.min(next),
            (Some(known), _) => end < known, // The log would end here.
            // A clean shutdown cuts each file to its batches.
            (None, _) => self.is_clean && !is_whole,
        };
        if lacks { Err(self.damaged(path, Some((ended, good)), end)) } else { Ok(()) }
    }

    pub(super) fn damaged(
        &self,
        path: &Path,
        at: Option<(End, u64)>,
        offset: Offset,
    ) -> StorageError {
        let (ended, position) = at.unwrap_or((End::Clean, 0));
        let why = if at.is_none() { "no segment is left" } else { ended.describe() };
        // Without a recovery point, recovery only knows that the log had more records.
        let known = self.known.unwrap_or(offset.plus(1));
        StorageError::DamagedLog { path: path.to_owned(), position, offset, known, why }
    }

    /// Opens the last segment after a clean shutdown. A large segment is opened from its indexes.
    pub(super) async fn reopen(
        &mut self,
        planned: &mut recovery::PlannedSegment,
    ) -> Result<(Active, Offset, End), StorageError> {
        let base = planned.base;
        let (file, path) = self.open(base).await?;
        let interval = self.found.config.index_interval_bytes;
        let mut segment = Active::new(base, planned.modified);
        if planned.file_bytes > READ_WHOLE_BYTES
            && let Some((index, times)) = self.read_indexes(planned).await
        {
            let first = Scanner::new(base, 0, base, planned.file_bytes, true);
            if let Some((first, _)) =
                SegmentScan::open(file.clone(), path.clone(), first).next().await?
            {
                segment = Active::reopened(index, times, first.max_timestamp, planned.modified);
            }
        }
        let aborted = if planned.has_aborted {
            transactions::load(self.found.path, base, None).await?
        } else {
            TransactionIndex::new()
        };
        let mut from = segment.bytes;
        loop {
            let scanner = Scanner::new(base, from, base, planned.file_bytes, true)
                .with_batch_end(self.flushed_end());
            let mut scan = SegmentScan::open(file.clone(), path.clone(), scanner);
            let mut last = None;
            let mut before_last = None;
            while let Some((header, _)) = scan.next().await? {
                segment.push(&header, interval);
                before_last = last.replace(header);
            }
            let (ended, good) = scan.ended();
            if from > 0 && good == from {
                // There is no batch at the indexed position, so the index is not trusted.
                warn!(log = %self.found.path.display(), %base, "index does not match its segment: rebuilding it");
                segment = Active::new(base, planned.modified);
                from = 0;
                continue;
            }
            self.must_be_whole(planned, None, &scan, &path)?;
            if segment.bytes < planned.file_bytes {
                file.set_len(segment.bytes).await.map_err(StorageError::io(Action::Cut, &path))?;
                file.sync().await.map_err(StorageError::io(Action::Flush, &path))?;
                planned.file_bytes = segment.bytes;
            }
            // The checkpoint has no checksum, and an epoch that is too high would fence the leader.
            let last = last.filter(|last| last.base_offset >= self.found.start);
            let last = last.filter(|last| self.epochs.is_outweighed_by(before_last.as_ref(), last));
            epochs::correct(self.found.path, (base, segment.bytes), last, &mut self.epochs).await?;
            segment.aborted = aborted;
            return Ok((segment, scan.next_offset(), ended));
        }
    }

    async fn read_indexes(
        &self,
        planned: &recovery::PlannedSegment,
    ) -> Option<(OffsetIndex, TimeIndex)> {
        let name = |kind| self.found.path.join(names::segment_file(planned.base, kind));
        let index = fs::read(&name(FileKind::OffsetIndex)).await.ok()?;
        let times = fs::read(&name(FileKind::TimeIndex)).await.ok()?;
        let index = OffsetIndex::decode(planned.base, &index, planned.file_bytes).ok()?;
        Some((index, TimeIndex::decode(planned.base, &times).ok()?))
    }
}

/// Overwrites a file's bytes with themselves, so that the next flush covers them. The range is from
/// `from`, rounded down to a page, up to `bytes`. This uses no direct I/O, which writes whole
/// pages: a full disk may have no space after the last byte.
async fn rewrite(file: &File, path: &Path, from: u64, bytes: u64) -> std::io::Result<()> {
    let plain = OpenOptions { write: true, ..OpenOptions::default() };
    let cached = File::open(path, plain).await?;
    let mut at = from - from % PAGE_BYTES as u64;
    while at < bytes {
        // Read only up to the file's end, because the kernel zeroes the part of a direct read that
        // is past the end.
        let left = REWRITE_BYTES.min((bytes - at) as usize);
        let (result, mut buffer) = file.read_at(Buffer::with_capacity(left), at).await;
        if result? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        buffer.truncate(left);
        let end = at + buffer.len() as u64;
        cached.write_at(vec![buffer.freeze()], at).await?;
        at = end;
    }
    Ok(())
}
