//! Writes a damaged segment anew, with the batches that do not fit in place and with its lost end.

use flowstone_log::repair::{Hole, Mend};
use flowstone_log::windows::headers;
use flowstone_types::NodeId;

use super::{Repair, Sources, Unrepaired};
use crate::cleaning::Substitute;

impl<S: Sources> Repair<'_, S> {
    /// Fetches the next batches of a segment's lost end, and advances `hole` past them. After the
    /// last step, `hole.offsets` is empty.
    pub(super) async fn step_of(
        &self,
        hole: &mut Hole,
    ) -> Result<(Substitute, NodeId), Unrepaired> {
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
