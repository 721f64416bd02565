//! Writes a damaged segment anew, with the batches that do not fit in place and with its lost end.

use flowstone_log::repair::{Hole, IndexedEnd, Mend, Unfit};
use flowstone_log::windows::headers;
use flowstone_types::NodeId;

use super::{Repair, Sources, Unrepaired};
use crate::cleaning::{Substitute, substitute};

/// The batches that wait for the new segment.
#[derive(Default)]
pub(super) struct Substitutes {
    /// In the order of their holes, each with the broker that has sent it.
    found: Vec<(Substitute, NodeId)>,
    /// The bytes of all that were offered, also of those that were refused.
    offered_bytes: usize,
}

impl Substitutes {
    /// Adds the substitute for the next hole, unless all together exceed `bytes_max`.
    pub fn add(
        &mut self,
        substitute: Substitute,
        from: NodeId,
        bytes_max: usize,
    ) -> Result<(), Unfit> {
        self.offered_bytes += substitute.batches.len();
        if self.offered_bytes > bytes_max {
            return Err(Unfit::TooLarge(bytes_max));
        }
        self.found.push((substitute, from));
        Ok(())
    }
}

impl<S: Sources> Repair<'_, S> {
    /// Replaces the segment by one that has the substitutes and the lost end. Does nothing if there
    /// are none.
    pub(super) async fn rewrite(
        &mut self,
        substitutes: Substitutes,
        mut lost_end: Option<Hole>,
        indexed: IndexedEnd,
    ) -> Result<(), Unrepaired> {
        let mut found = substitutes.found;
        let mut mended: Vec<_> =
            found.iter().map(|(it, from)| (it.offsets.clone(), *from)).collect();
        let mut bytes = self.span.segment.bytes;
        if let Some(hole) = &mut lost_end {
            let offsets = hole.offsets.clone();
            self.note_unreadable(&offsets);
            // Fetch the first batches before anything is written. That usually shows whether any
            // replica has the lost records.
            let (first, from) = self.step_of(hole).await?;
            mended.push((offsets, from));
            found.push((first, from));
            bytes = bytes.max(indexed.position).max(hole.position);
        }
        if found.is_empty() {
            return Ok(());
        }
        let mut found = found.into_iter();
        let next = async || {
            let next = match (found.next(), &mut lost_end) {
                (None, Some(hole)) if !hole.offsets.is_empty() => Some(self.step_of(hole).await?),
                (found, _) => found,
            };
            Ok::<_, Unrepaired>(next.map(|(substitute, _)| substitute))
        };
        substitute(self.log, (self.span, bytes), next).await?;
        for (offsets, from) in mended {
            self.count(&offsets, from);
        }
        Ok(())
    }

    /// Fetches the next batches of a segment's lost end, and advances `hole` past them. After the
    /// last step, `hole.offsets` is empty.
    async fn step_of(&self, hole: &mut Hole) -> Result<(Substitute, NodeId), Unrepaired> {
        let (Mend::Substitute { batches, compacted_below }, from) =
            self.find_stand_in(hole).await?
        else {
            unreachable!("a lost end has no bytes to restore")
        };
        let last = headers(std::slice::from_ref(&batches)).last();
        let next = last.map_or(hole.offsets.end, |(_, header)| header.last_offset().plus(1));
        let bytes = self.span.segment.bytes;
        let offsets = hole.offsets.start..next;
        let positions = hole.position.min(bytes)..bytes;
        hole.position += batches.len() as u64;
        hole.offsets.start = next;
        Ok((Substitute { positions, offsets, batches, compacted_below }, from))
    }
}
