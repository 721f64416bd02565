//! Reads the producer state at an offset from a log's files: a snapshot, and the batches after it.
//!
//! Separate because recovery and truncation both need it.

use std::path::Path;

use flowstone_log::{FileKind, ProducerState, Scanner, names, recovery};
use flowstone_runtime::{File, OpenOptions, fs, wall_clock};
use flowstone_types::Offset;
use tracing::warn;

use crate::error::{Action, StorageError};
use crate::scan::SegmentScan;

/// The files of one log.
pub(crate) struct Files<'a> {
    pub path: &'a Path,
    pub direct: bool,
    /// Offsets at which there is a snapshot, ascending.
    pub snapshots: Vec<Offset>,
    /// The base offset of each segment, and how many bytes of its file to read.
    pub segments: Vec<(Offset, u64)>,
    /// Nothing below this offset is read.
    pub start: Offset,
}

impl Files<'_> {
    /// The producer state before the batches from `at` on. `read` is called with the size of each
    /// batch.
    pub async fn state_at(
        mut self,
        at: Offset,
        mut read: impl FnMut(usize),
    ) -> Result<ProducerState, StorageError> {
        let (mut producers, mut from) = self.newest_snapshot(at).await?;
        // A snapshot is unusable if some batches after it are not read. Its producers may have
        // written those batches, and would then be refused.
        let nexts = self.segments.iter().skip(1).map(|(next, _)| *next).chain([at]);
        let first = self.segments.iter().zip(nexts).find(|(_, next)| *next > self.start);
        if from < first.map_or(at, |((base, _), _)| at.min(*base)) {
            producers = ProducerState::default();
            from = Offset::ZERO;
        }
        for (position, (base, bytes)) in self.segments.iter().enumerate() {
            let next = self.segments.get(position + 1).map_or(at, |(next, _)| *next);
            if *base >= at || next <= from.max(self.start) {
                continue;
            }
            let path = self.path.join(names::segment_file(*base, FileKind::Log));
            let options =
                OpenOptions { write: true, direct: self.direct, ..OpenOptions::default() };
            let file = File::open(&path, options).await;
            let file = file.map_err(StorageError::io(Action::Open, &path))?;
            let scanner = Scanner::new(*base, 0, *base, *bytes, false);
            let mut scan = SegmentScan::open(file, path, scanner);
            while let Some((header, bytes)) = scan.next().await? {
                if header.base_offset >= from && header.base_offset < at {
                    producers.replay(&header, &bytes, wall_clock());
                }
                read(bytes.len());
            }
        }
        Ok(producers)
    }

    /// The newest readable snapshot at or below `at`, and its offset.
    async fn newest_snapshot(
        &mut self,
        at: Offset,
    ) -> Result<(ProducerState, Offset), StorageError> {
        while let Some(newest) = recovery::snapshot_for(&self.snapshots, at) {
            let file = self.path.join(names::segment_file(newest, FileKind::Snapshot));
            let bytes = fs::read(&file).await.map_err(StorageError::io(Action::Read, &file))?;
            match ProducerState::load(&bytes, newest, wall_clock()) {
                Ok(state) => return Ok((state, newest)),
                Err(error) => {
                    warn!(file = %file.display(), %error, "damaged producer snapshot ignored: producer state is rebuilt from the batches");
                    self.snapshots.retain(|snapshot| *snapshot < newest);
                }
            }
        }
        Ok((ProducerState::default(), Offset::ZERO))
    }
}
