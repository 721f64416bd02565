//! Mends the holes of a segment, one after the other. A hole that gets its original batches back is overwritten in place.

use bytes::Bytes;
use flowstone_log::Activity;
use flowstone_log::repair::{Hole, IndexedEnd, Mend};
use flowstone_runtime::{File, OpenOptions, PAGE_BYTES};
use flowstone_types::NodeId;

use super::rewrite::Substitutes;
use super::{Repair, Sources, Unrepaired};
use crate::cleaning::{Stop, Substitute};
use crate::error::{Action, StorageError};

impl<S: Sources> Repair<'_, S> {
    /// Overwrites the holes that can be repaired in place, and adds the batches for the others to
    /// `substitutes`. Returns the segment's lost end, if it has one. If a hole stays, the later ones
    /// are still mended, and the error is that of the first.
    pub(super) async fn mend_holes(
        &mut self,
        file: &File,
        indexed: IndexedEnd,
        substitutes: &mut Substitutes,
    ) -> Result<Option<Hole>, Unrepaired> {
        let mut search = self.search(file, indexed);
        let mut first_error = None;
        while let Some(hole) = self.next_hole(&mut search).await? {
            match self.mend(&hole, substitutes).await {
                Ok(()) => {}
                Err(why @ Unrepaired::Stopped(_)) => return Err(why),
                Err(Unrepaired::NoCopy(_)) if self.may_be_cut_batch(&hole) => {
                    search.note_lost_end(hole.position, hole.offsets.start);
                    break;
                }
                Err(why) => {
                    self.note_still_damaged(&hole);
                    first_error.get_or_insert(why);
                }
            }
        }
        first_error.map_or(Ok(search.lost_end), Err)
    }

    /// Fetches the batches for one hole. Writes them in place, or adds them to `substitutes`.
    async fn mend(&mut self, hole: &Hole, substitutes: &mut Substitutes) -> Result<(), Unrepaired> {
        let (mend, from) = self.find_stand_in(hole).await?;
        match mend {
            Mend::Restore(batches) => self.restore(hole, batches, from).await?,
            Mend::Substitute { batches, compacted_below } => {
                let positions = hole.position..hole.end();
                let offsets = hole.offsets.clone();
                let substitute = Substitute { positions, offsets, batches, compacted_below };
                substitutes.add(substitute, from, self.bytes_max)?;
                self.note_still_damaged(hole); // Until the new segment is in place.
            }
        }
        Ok(())
    }

    /// Whether the hole may be the start of a batch within which the file ends.
    fn may_be_cut_batch(&self, hole: &Hole) -> bool {
        !hole.is_readable && hole.end() == self.span.segment.bytes
    }

    fn note_still_damaged(&mut self, hole: &Hole) {
        if !hole.is_readable {
            self.note_unreadable(&hole.offsets);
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
        self.count(&hole.offsets, from);
        Ok(())
    }
}
