//! Reads a segment's file from front to back, and feeds it to the scanner of `flowstone_log`.

use std::path::PathBuf;

use bytes::Bytes;
use flowstone_batch::BatchHeader;
use flowstone_log::{End, OffsetIndex, Scanner, Step, TimeIndex};
use flowstone_runtime::{Buffer, File, PAGE_BYTES};
use flowstone_types::Timestamp;

use crate::error::{Action, StorageError};

/// How much is read at once: the largest pooled buffer.
const SCAN_BYTES: usize = 1 << 20;
/// Other batches may begin within this many bytes after the last indexed batch, whatever
/// `index.interval.bytes` says now. Kafka's followers wrote one index entry for each fetch, which
/// is a few megabytes at most.
const UNINDEXED_BYTES_MAX: u64 = 16 << 20;

/// A scan under way.
pub(crate) struct SegmentScan {
    file: File,
    path: PathBuf,
    scanner: Scanner,
    window: Bytes,
    /// Position of the window's first byte.
    window_at: u64,
    end: End,
}

impl SegmentScan {
    pub fn open(file: File, path: PathBuf, scanner: Scanner) -> Self {
        let window_at = scanner.position();
        Self { file, path, scanner, window: Bytes::new(), window_at, end: End::Clean }
    }

    /// The next batch, header and bytes; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<(BatchHeader, Bytes)>, StorageError> {
        loop {
            let at = (self.scanner.position() - self.window_at) as usize;
            match self.scanner.step(&self.window[at..]) {
                Step::Batch(header) => {
                    return Ok(Some((header, self.window.slice(at..at + header.total_len()))));
                }
                Step::End(end) => {
                    self.end = end;
                    return Ok(None);
                }
                Step::More(bytes) => self.read(bytes).await?,
            }
        }
    }

    /// Why the scan ended, and how many bytes of the file are valid.
    pub fn ended(&self) -> (End, u64) {
        (self.end, self.scanner.position())
    }

    /// The offset after the last batch.
    pub fn next_offset(&self) -> flowstone_types::Offset {
        self.scanner.next()
    }

    async fn read(&mut self, least: usize) -> Result<(), StorageError> {
        let position = self.scanner.position();
        let page = position - position % PAGE_BYTES as u64;
        let skip = (position - page) as usize;
        let left = (self.scanner.file_bytes() - page) as usize;
        let buffer = Buffer::with_capacity((skip + least).max(left.min(SCAN_BYTES)));
        let (result, buffer) = self.file.read_at(buffer, page).await;
        result.map_err(StorageError::io(Action::Read, &self.path))?;
        if buffer.len() < skip + least {
            let what = format!("{} bytes at {page}, {} were expected", buffer.len(), skip + least);
            return Err(StorageError::Damaged { path: self.path.clone(), what });
        }
        self.window = buffer.freeze();
        self.window_at = page;
        Ok(())
    }
}

/// Whether the stored indexes of a sealed segment were written when the segment ended. Indexes from
/// a clean shutdown lack the batches that were appended later. This checks the batches after the
/// last indexed one, and leaves damage among them to their readers. Indexes with an offset past the
/// last batch do not belong to the segment either.
pub(crate) async fn are_of_whole(
    (file, path): (File, PathBuf),
    bytes: u64,
    (index, times): (&OffsetIndex, &TimeIndex),
    interval_bytes: u32,
) -> Result<bool, StorageError> {
    let base = times.base();
    let from = u64::from(index.last_position());
    let latest = times.last().map_or(Timestamp::NONE, |latest| latest.timestamp);
    let reach = from + UNINDEXED_BYTES_MAX.max(u64::from(interval_bytes));
    let mut scan = SegmentScan::open(file, path, Scanner::new(base, from, base, bytes, true));
    loop {
        let at = scan.scanner.position();
        let Some((header, _)) = scan.next().await? else {
            let is_within = times.last().is_none_or(|it| it.offset < scan.next_offset());
            return Ok(is_within || at < bytes);
        };
        if header.max_timestamp > latest || at > reach {
            return Ok(false);
        }
    }
}
