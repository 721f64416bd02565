//! A log's interface for tiered storage: its segments for an upload, and the local start offset.
//!
//! Invariants:
//! - The file `flowstone-tiered` has a new local start before retention removes a segment below it.
//! - Nothing here is held during a call to the remote store, so that store delays no truncation,
//!   move or shutdown.

use std::path::Path;

use bytes::Bytes;
use flowstone_log::names::{self, Named};
use flowstone_log::scheduling::Class;
use flowstone_log::{
    Activity, End, Epochs, FileKind, ProducerState, RemotePart, Scanner, Segment, Step, recovery,
};
use flowstone_runtime::{Boxed, Buffer, PAGE_BYTES, fs, wall_clock};
use flowstone_types::{Offset, Timestamp};
use tracing::warn;

use crate::error::{Action, ReadError, StorageError};
use crate::home::write_file;
use crate::load::remove;
use crate::log::{Log, LogState, OpenLog, OpenLogState};
use crate::retention::{date, largest_timestamp};
use crate::scan::SegmentScan;
use crate::transactions;
use crate::truncation::producers_at;

/// A sealed segment, as it is uploaded. The indexes have the formats of their files.
pub struct SegmentCopy {
    /// The base of the next segment.
    pub end: Offset,
    /// Bytes of batches.
    pub bytes: u64,
    /// The timestamp that retention by time uses.
    pub largest_timestamp: Timestamp,
    /// The offset index.
    pub offset_index: Vec<u8>,
    /// The time index.
    pub time_index: Vec<u8>,
    /// The transaction index, if a transaction was aborted in the segment.
    pub transaction_index: Option<Vec<u8>>,
    /// The producer snapshot at `end`.
    pub snapshot: Vec<u8>,
    /// The leader epochs from the log start to `end`.
    pub epochs: Epochs,
    /// The batches.
    pub reader: SegmentReader,
}

/// Reads a sealed segment from front to back, and checks each batch. It holds neither the log nor a file.
#[derive(Clone)]
pub struct SegmentReader {
    base: Offset,
    end: Offset,
    file_bytes: u64,
    scanner: Scanner,
    /// The bytes that the next batch needs, as far as that is known.
    needed_bytes: usize,
}

impl Log {
    /// The first offset that [`Log::read`] serves. Records from the log start to here are only in tiered storage.
    pub fn local_start(&self) -> Offset {
        self.0.state.borrow().core.local_start()
    }

    /// Whether some records are only in tiered storage.
    pub fn has_remote_part(&self) -> bool {
        self.0.state.borrow().core.has_remote_part()
    }

    /// Calls `look` with the leader epochs.
    pub fn with_epochs<T>(&self, look: impl FnOnce(&Epochs) -> T) -> T {
        look(&self.0.state.borrow().core.epochs)
    }

    /// The segments from the local start on. The last one is the active segment.
    pub fn local_segments(&self) -> Vec<Segment> {
        let core = &self.0.state.borrow().core;
        let first = core.locate(core.local_start()).base;
        let active = core.active();
        let sealed = core.sealed().iter().filter(|segment| segment.base >= first);
        sealed.copied().chain([active.describe(active.created)]).collect()
    }

    /// Segments that end at or below this offset have their index files, and only committed records of decided transactions.
    pub fn decided_end(&self) -> Offset {
        self.0.state.borrow().decided_end()
    }

    /// Finds the largest timestamp of the sealed segment at `base`, for [`Log::local_segments`].
    pub async fn date_segment(&self, base: Offset) -> Result<(), ReadError> {
        let _reading = self.0.tasks.begin(Activity::Read).await;
        self.0.state.borrow().sealed_at(base)?;
        date(&self.0, base).await
    }

    /// Ends the active segment, unless it is empty or the log cannot write now.
    pub async fn end_active_segment(&self) {
        let Some(_retention) = self.0.tasks.try_begin(Activity::Retention) else { return };
        if self.can_write().is_ok() && self.0.state.borrow().core.active().bytes > 0 {
            self.0.roll().await;
        }
    }

    /// Prepares the upload of the stored segment at `base`. Missing or damaged indexes and
    /// snapshots are rebuilt.
    pub async fn segment_copy(&self, base: Offset) -> Result<SegmentCopy, ReadError> {
        let log = &self.0;
        let _reading = log.tasks.begin(Activity::Read).await;
        let (segment, end) = log.state.borrow().sealed_at(base)?;
        log.check_end(base).await?;
        let indexes = log.indexes(base, segment.bytes).await?;
        let largest = largest_timestamp(log, base).await?;
        let mut transaction_index = None;
        if segment.has_aborted {
            let aborted = transactions::load(&log.path(), base, Some(end)).await?;
            transaction_index = Some(aborted.encode());
        }
        let snapshot = match fs::read(&log.file_path(end, FileKind::Snapshot)).await {
            Ok(bytes) if ProducerState::load(&bytes, end, wall_clock()).is_ok() => bytes,
            Ok(_) | Err(_) => {
                let rebuilt = producers_at(log, end).await?.snapshot();
                // Recovery needs the snapshot once this segment has left the disk.
                let name = names::segment_file(end, FileKind::Snapshot);
                write_file(&log.path(), &name, rebuilt.clone()).await?;
                rebuilt
            }
        };
        let mut epochs = self.with_epochs(Epochs::clone);
        epochs.truncate_from_end(end);
        let bytes = batch_bytes(log, &segment, end, indexes.index.last_position().into()).await?;
        let scanner = Scanner::new(base, 0, base, bytes, true);
        Ok(SegmentCopy {
            end,
            bytes,
            largest_timestamp: largest.map_or(segment.modified, |it| it.timestamp),
            offset_index: indexes.index.encode(),
            time_index: indexes.times.encode(),
            transaction_index,
            snapshot,
            epochs,
            reader: SegmentReader {
                base,
                end,
                file_bytes: segment.bytes,
                scanner,
                needed_bytes: 0,
            },
        })
    }

    /// Drops the local segments below `base`, whose remote copies the caller has just seen. The
    /// next tick removes their files. Does nothing while the log is being truncated or moved.
    pub async fn advance_local_start(&self, base: Offset) -> Result<(), StorageError> {
        let log = &self.0;
        let Some(_retention) = log.tasks.try_begin(Activity::Retention) else { return Ok(()) };
        if base <= self.local_start() || base > self.decided_end() || !log.has_segment(base) {
            return Ok(());
        }
        log.make_active().await?;
        store_remote_part(log, base).await?;
        log.disk().offloaded.borrow_mut().insert(log.id);
        Ok(())
    }

    /// Reads a hint file, which only saves calls to the remote store. `None` if it cannot be read.
    pub async fn read_hint(&self, name: &str) -> Option<Vec<u8>> {
        let _reading = self.0.tasks.begin(Activity::Read).await;
        self.0.state.borrow().must_be_open().ok()?;
        fs::read(&self.path().join(name)).await.ok()
    }

    /// Replaces a hint file.
    pub async fn write_hint(&self, name: &str, bytes: Vec<u8>) -> Result<(), StorageError> {
        let _storing = self.0.tasks.begin(Activity::Tombstones).await;
        self.0.state.borrow().must_be_open()?;
        write_file(&self.path(), name, bytes).await
    }
}

impl SegmentReader {
    /// The next whole batches, read as background work of the drive. Empty at the segment's end.
    pub async fn read(&mut self, Log(log): &Log) -> Result<Bytes, ReadError> {
        let _reading = log.tasks.begin(Activity::Read).await;
        self.read_checked(log).await.inspect_err(|it| log.read_failed(self.scanner.next(), it))
    }

    async fn read_checked(&mut self, log: &OpenLog) -> Result<Bytes, ReadError> {
        let from = self.scanner.position();
        let bytes = self.scanner.file_bytes();
        let (segment, end) = log.state.borrow().sealed_at(self.base)?;
        if (segment.bytes, end) != (self.file_bytes, self.end) {
            return Err(ReadError::NotLocal(self.base)); // It was compacted or truncated.
        }
        if from == bytes {
            return Ok(Bytes::new());
        }
        loop {
            let window = self.window(log).await?;
            let (checked, step) = loop {
                let at = (self.scanner.position() - from) as usize;
                match self.scanner.step(&window[at..]) {
                    Step::Batch(header) if header.last_offset() < end => {}
                    other => break (at, other),
                }
            };
            let position = from + checked as u64;
            match step {
                Step::More(needed) => self.needed_bytes = needed,
                Step::End(End::Clean) if position == bytes => {}
                Step::End(End::OldFormat(version)) => {
                    return Err(log.old_format(self.base, version));
                }
                Step::Batch(_) | Step::End(_) => {
                    return Err(log.corrupt(self.base, position, self.scanner.next()));
                }
            }
            if checked > 0 {
                return Ok(window.slice(..checked));
            }
        }
    }

    /// The file's bytes from the scanner's position on.
    async fn window(&self, log: &OpenLog) -> Result<Bytes, ReadError> {
        let position = self.scanner.position();
        let drive = log.log_dir().drive();
        let skip = position as usize % PAGE_BYTES;
        let page = position - skip as u64;
        // One more page includes the next header, which gives the size of the next read.
        let len = (skip + self.needed_bytes + PAGE_BYTES).max(drive.step_bytes());
        let len = len.min((self.scanner.file_bytes() - page) as usize);
        let file = log.shard.file(log, self.base, false).await?;
        let turn = drive.turn(Class::Background, len).await;
        let (read, buffer) = turn.run(file.read_at(Buffer::for_read(len), page)).await;
        if read.map_err(StorageError::io(Action::Read, &log.log_path(self.base)))? < len {
            return Err(log.corrupt(self.base, position, self.scanner.next()));
        }
        Ok(buffer.freeze().slice(skip..len))
    }
}

impl OpenLogState {
    /// An error if `offset` is below the local start.
    pub fn must_have(&self, offset: Offset) -> Result<(), ReadError> {
        let start = self.core.start();
        if offset >= self.core.local_start() {
            Ok(())
        } else if offset >= start {
            Err(ReadError::NotLocal(offset))
        } else {
            Err(ReadError::OutOfRange { offset, start, end: self.readable() })
        }
    }

    fn decided_end(&self) -> Offset {
        let stored = self.sealing.keys().next().copied().unwrap_or(self.writer.cursor().segment);
        self.truncations.bound(self.core.decided_below(self.committed()).min(stored))
    }

    /// The sealed segment at `base`, and the base of the next one.
    fn sealed_at(&self, base: Offset) -> Result<(Segment, Offset), ReadError> {
        if matches!(self.writer.status(), LogState::Closed) {
            return Err(ReadError::Closed);
        }
        self.must_be_open()?;
        let sealed = self.core.sealed();
        let found = sealed.binary_search_by_key(&base, |segment| segment.base).ok();
        found.map(|at| sealed[at]).zip(self.core.locate(base).next).ok_or(ReadError::NotLocal(base))
    }
}

/// The size of a sealed segment without the zeros that an interrupted recovery may have left after
/// its last offset.
async fn batch_bytes(
    log: &OpenLog,
    segment: &Segment,
    end: Offset,
    near_end: u64,
) -> Result<u64, StorageError> {
    let base = segment.base;
    let bytes = segment.bytes;
    let file = log.shard.file(log, base, false).await?;
    let mut scan = SegmentScan::open(
        file,
        log.log_path(base),
        Scanner::new(base, near_end, base, bytes, false),
    );
    while scan.next().await?.is_some() {}
    Ok(if scan.next_offset() == end { scan.ended().1 } else { bytes })
}

/// Stores the log's remote part, after extending it to the segment at `base`.
pub(crate) async fn store_remote_part(log: &OpenLog, base: Offset) -> Result<(), StorageError> {
    let _storing = log.tasks.begin(Activity::Tombstones).await;
    write_remote_part(log, base).await?;
    if base > log.state.borrow().decided_end() {
        // A truncation has begun meanwhile, and relies on the old local start.
        return write_remote_part(log, Offset::ZERO)
            .await
            .inspect_err(|error| log.go_offline(error));
    }
    log.state.borrow_mut().core.advance_local_start(base);
    Ok(())
}

fn write_remote_part(log: &OpenLog, base: Offset) -> Boxed<'_, Result<(), StorageError>> {
    Box::pin(async move {
        let part = {
            let state = log.state.borrow();
            state.must_be_open()?;
            let core = &state.core;
            // The end is the base offset of a segment, even if the log starts inside that segment.
            let end = core.locate(core.local_start()).base.max(base);
            RemotePart::new(core.start(), end, core.epochs.clone())
        };
        let write = async || write_file(&log.path(), names::TIERED, part.encode()).await;
        log.log_dir().with_reserve(write).await.inspect_err(|error| {
            if !error.may_pass() {
                log.fail(error);
            }
        })
    })
}

/// The remote part of the log at `path`, which has these files and this start in the checkpoint.
pub(crate) async fn load_remote_part(
    path: &Path,
    files: &[recovery::Found],
    stored_start: Offset,
) -> Result<Option<RemotePart>, StorageError> {
    if files.iter().all(|file| file.name != names::TIERED) {
        return Ok(None);
    }
    let file = path.join(names::TIERED);
    let bytes = fs::read(&file).await.map_err(StorageError::io(Action::Read, &file))?;
    let Some(part) = RemotePart::decode(&String::from_utf8_lossy(&bytes)) else {
        warn!(file = %file.display(), "this file is damaged, and is ignored");
        return Ok(None);
    };
    let bases = files.iter().filter_map(|file| match names::classify(&file.name) {
        Named::Segment(base, FileKind::Log) => Some(base),
        _ => None,
    });
    if let Some(first) = bases.clone().min()
        && bases.max() >= Some(part.end)
    {
        return Ok(Some(RemotePart { start: part.log_start(stored_start, first), ..part }));
    }
    // No segment continues the remote part. A crash came while the log was being reset.
    remove(path, &[names::TIERED.to_owned()]).await?;
    Ok(None)
}
