//! Mends the holes of a segment, one after the other. A hole that gets its original batches back is overwritten in place.

use bytes::Bytes;
use flowstone_log::Activity;
use flowstone_log::repair::{Hole, IndexedEnd, Mend, Survey, Surveyed, Unfit};
use flowstone_runtime::{File, OpenOptions, PAGE_BYTES};
use flowstone_types::{NodeId, Offset};

use super::{Repair, Sources, Unrepaired};
use crate::cleaning::{Stop, Substitute};
use crate::error::{Action, StorageError};

impl<S: Sources> Repair<'_, S> {
    /// Overwrites the damaged ranges (*holes*) that can be repaired in place, and adds the others
    /// to `substitutes`. If the segment's end is lost, returns the position and the offset at which
    /// the loss begins.
    pub(super) async fn mend_holes(
        &mut self,
        file: &File,
        indexed: &IndexedEnd,
        substitutes: &mut Vec<(Substitute, NodeId)>,
    ) -> Result<Option<(u64, Offset)>, Unrepaired> {
        let log = self.log;
        let mut survey = Survey::new(self.span, self.bytes_max);
        let mut window = Bytes::new();
        let mut first_error = None;
        let mut held_bytes = 0;
        let lost_from = loop {
            let began = survey.position();
            let surveyed = survey.feed(&window, &log.state.borrow().core.epochs);
            let position = survey.position();
            let next = survey.next_offset();
            let hole = match surveyed {
                Ok(Surveyed::More(bytes)) => {
                    window = self.read(file, position, bytes).await?;
                    continue;
                }
                Ok(Surveyed::Hole(hole))
                    if hole.is_readable || hole.bytes.len() <= self.bytes_max =>
                {
                    hole
                }
                Ok(Surveyed::Hole(hole)) => break Some((hole.position, hole.offsets.start)),
                Ok(Surveyed::End) if !indexed.shows_loss(position, &(next..self.span.end)) => {
                    break None;
                }
                Ok(Surveyed::End) | Err(Unfit::TooLarge(_)) => break Some((position, next)),
                Err(unfit) => return Err(unfit.into()),
            };
            window = window.slice((hole.end() - began) as usize..);
            let stays = match self.find_stand_in(&hole).await {
                Ok((Mend::Restore(batches), from)) => {
                    self.restore(&hole, batches, from).await?;
                    continue;
                }
                Ok((Mend::Substitute { batches, compacted_below }, from)) => {
                    held_bytes += batches.len();
                    let positions = hole.position..hole.end();
                    let offsets = hole.offsets.clone();
                    let fits = held_bytes <= self.bytes_max;
                    let found = (Substitute { positions, offsets, batches, compacted_below }, from);
                    substitutes.extend(fits.then_some(found));
                    (!fits).then_some(Unfit::TooLarge(self.bytes_max).into())
                }
                Err(why @ Unrepaired::Stopped(_)) => return Err(why),
                // The file may end within a batch.
                Err(_) if !hole.is_readable && hole.end() == self.span.segment.bytes => {
                    break Some((hole.position, hole.offsets.start));
                }
                Err(why) => Some(why),
            };
            first_error = first_error.or(stays);
            if !hole.is_readable {
                self.note_unreadable(&hole.offsets);
            }
        };
        first_error.map_or(Ok(lost_from), Err)
    }

    /// Writes the hole's original batches over the pages that differ from them.
    async fn restore(&mut self, hole: &Hole, batches: Bytes, from: NodeId) -> Result<(), Stop> {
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
