//! The partitions of a follower that acknowledges responses: their durable ends, and the high
//! watermarks that the follower has yet to learn.

use super::{LateHighWatermarks, Place, Places, make_due};
use crate::fetch::sent::Sent;
use flowstone_types::{Instant, PartitionId};

impl LateHighWatermarks {
    /// Adds a partition, unless the follower knows that all of its records are committed.
    pub fn note<K>(&mut self, place: &mut Place<K>, slot: u32) {
        let is_late = place.said.is_some_and(|said| said.high_watermark < place.wanted.offset);
        if is_late && !std::mem::replace(&mut place.is_late, true) {
            self.slots.push(slot);
        }
    }
}

impl<K> Places<K> {
    /// The records of all but the last `unflushed` responses are durable on the follower.
    pub(in crate::fetch) fn acknowledge(&mut self, unflushed: u32) {
        self.is_acknowledged = true;
        while let Some(Sent { response, slot, end }) = self.responses.take_acknowledged(unflushed) {
            if self.slots[slot as usize].as_ref().is_some_and(|it| it.named_in <= response) {
                self.raise_durable(slot, end);
            }
        }
    }

    /// The records of one partition are durable on the follower below `end`.
    pub(in crate::fetch) fn raise_durable(&mut self, slot: u32, end: i64) {
        let place = self.slots[slot as usize].as_mut().expect("the session has it");
        let end = end.min(place.wanted.offset);
        if end > place.wanted.durable {
            place.wanted.durable = end;
            if !std::mem::replace(&mut place.is_flushed, true) {
                self.flushed.push(slot);
            }
        }
    }

    /// Whether the session must end, because it remembers too many records. Free slots count, because
    /// the records of their partitions may not be acknowledged yet.
    pub(in crate::fetch) fn has_too_many_unacknowledged(&self) -> bool {
        self.responses.are_too_many(self.slots.len())
    }

    /// Whether one of the last `count` responses had records.
    pub fn had_records_in_last(&self, count: u8) -> bool {
        self.responses.had_records_in_last(count)
    }

    /// Whether the current request has acknowledged records.
    pub const fn has_flushed(&self) -> bool {
        !self.flushed.is_empty()
    }

    /// Calls `tell` with each resting partition of which the request has acknowledged records. A
    /// partition that is due learns of them from its read.
    pub fn take_flushed(&mut self, mut tell: impl FnMut(PartitionId, &Place<K>)) {
        for slot in self.flushed.drain(..) {
            let Some(place) = &mut self.slots[slot as usize] else { continue };
            place.is_flushed = false;
            if !place.is_due {
                tell(place.found().expect("a refused partition does not rest").id, place);
            }
        }
    }

    /// When the follower must learn the high watermarks that no records have carried. `at` is that
    /// time, if it is not set yet.
    pub fn late_due_at(&mut self, at: impl FnOnce() -> Instant) -> Instant {
        if self.late.slots.is_empty() {
            Instant::NEVER
        } else {
            *self.late.due_at.get_or_insert_with(at)
        }
    }

    /// Makes the partitions of those high watermarks due.
    pub fn take_late(&mut self) {
        self.late.due_at = None;
        for slot in self.late.slots.drain(..) {
            make_due(&mut self.slots, &mut self.due, slot);
            if let Some(place) = &mut self.slots[slot as usize] {
                place.is_late = false;
            }
        }
    }
}
