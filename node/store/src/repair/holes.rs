//! Overwrites the holes of a segment with their original batches, one after the other.

use bytes::Bytes;
use flowstone_log::Activity;
use flowstone_log::repair::Hole;
use flowstone_runtime::{File, OpenOptions, PAGE_BYTES};
use flowstone_types::{NodeId, Offset};
use tracing::info;

use super::{Repair, Sources, Unrepaired};
use crate::cleaning::Stop;
use crate::error::{Action, StorageError};
use crate::shortened::indexed_end;

impl<S: Sources> Repair<'_, S> {
    /// Overwrites the holes whose exact bytes another replica has. Returns the first offset that
    /// needs a new copy instead. If no replica answers for a hole, the later holes are still
    /// repaired, and the first error is returned.
    pub(super) async fn mend_holes(&mut self, file: &File) -> Result<Option<Offset>, Unrepaired> {
        let indexed = indexed_end(&self.log.path(), self.span.segment.base).await?;
        let mut search = self.search(file, indexed);
        let mut first_error = None;
        let mut inexact = None;
        while let Some(hole) = self.next_hole(&mut search).await? {
            match self.find_exact_bytes(&hole).await {
                Ok(Some((batches, from))) => {
                    self.restore(&hole, batches, from).await?;
                    continue;
                }
                Ok(None) if hole.is_readable => {}
                Ok(None) => inexact = inexact.or(Some(hole.offsets.start)),
                Err(why @ Unrepaired::Stopped(_)) => return Err(why),
                Err(why) => first_error = first_error.or(Some(why)),
            }
            if !hole.is_readable {
                self.note_unreadable(hole.offsets.start);
            }
        }
        match (inexact.or(search.lost_from), first_error) {
            (None, Some(why)) => Err(why),
            (inexact, _) => Ok(inexact),
        }
    }

    /// Writes the hole's original batches over the pages that differ from them.
    async fn restore(&mut self, hole: &Hole, batches: Bytes, from: NodeId) -> Result<(), Stop> {
        assert!(batches.len() == hole.bytes.len(), "a restore changes no byte outside its hole");
        let differs = |(old, new): (&u8, &u8)| old != new;
        let pairs = || hole.bytes.iter().zip(&batches[..]);
        let Some((first, last)) = pairs().position(differs).zip(pairs().rposition(differs)) else {
            return Ok(());
        };
        // Write whole pages, which the kernel need not read first. So an unreadable sector is
        // replaced too.
        let skip = hole.position as usize % PAGE_BYTES;
        let start = ((skip + first) / PAGE_BYTES * PAGE_BYTES).saturating_sub(skip);
        let end = ((skip + last + 1).next_multiple_of(PAGE_BYTES) - skip).min(batches.len());

        let log = self.log;
        let base = self.span.segment.base;
        let _step = self.unless_outdated(log.tasks.begin(Activity::PassStep)).await?;
        let _swap = log.tasks.begin(Activity::Swap).await;
        self.check()?;
        // Direct I/O is not used here: it writes only whole pages, and so could lengthen the file.
        let path = log.log_path(base);
        let options = OpenOptions { write: true, ..<_>::default() };
        let file =
            File::open(&path, options).await.map_err(StorageError::io(Action::Open, &path))?;
        let written = file.write_at(vec![batches.slice(start..end)], hole.position + start as u64);
        written.await.map_err(StorageError::io(Action::Write, &path))?;
        file.datasync().await.map_err(StorageError::io(Action::Flush, &path))?;
        log.shard.reads.borrow_mut().forget(log.id, Some(base));
        self.count();
        info!(path = %path.display(), first_offset = %hole.offsets.start, last_offset = %hole.offsets.end.plus(-1), broker = from.0, "damaged records were replaced from another replica. Check the disk");
        Ok(())
    }
}
