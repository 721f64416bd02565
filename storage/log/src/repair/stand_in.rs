//! Looks for the exact bytes of a hole among the batches of other replicas.

use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use flowstone_batch::BatchHeader;
use flowstone_types::Offset;

use super::{Fetched, Hole, Unfit, is_complete};
use crate::epochs::Epochs;

/// Where a batch has its leader epoch.
const EPOCH: Range<usize> = 12..16;
/// Where a batch has its checksum, which covers all later bytes.
const CRC: Range<usize> = 17..21;

/// The replacement batches for one hole that have arrived so far. `recognised` and `complete` are
/// two ways to prove that batches are the hole's original batches.
pub struct StandIn<'a> {
    hole: &'a Hole,
    /// The offset after the last batch that has arrived, or the hole's end once the search is over.
    next: Offset,
    /// The search ends after this many more bytes.
    bytes_left: usize,
    /// The batches whose checksum or content matches the damaged bytes. A replica that is less
    /// compacted has other batches between them.
    recognised: Vec<u8>,
    /// All batches, while they lack no offset and fit into the hole. The hole had a subset of these
    /// records. So if the sizes are equal, the hole had all of them.
    complete: Option<Vec<u8>>,
}

impl<'a> StandIn<'a> {
    /// Begins a search, which reads about `bytes_max` at most.
    pub const fn new(hole: &'a Hole, bytes_max: usize) -> Self {
        let next = hole.offsets.start;
        Self {
            hole,
            next,
            bytes_left: bytes_max,
            recognised: Vec::new(),
            complete: Some(Vec::new()),
        }
    }

    /// The offset to fetch next. `None` once the search is over.
    pub fn wanted(&self) -> Option<Offset> {
        let is_filled = self.recognised.len() == self.hole.bytes.len();
        let is_over = is_filled || self.next >= self.hole.offsets.end || self.bytes_left == 0;
        (!is_over).then_some(self.next)
    }

    /// Takes the batches of a response up to the first unfit batch. Fails if the very first batch
    /// is unfit.
    pub fn add(&mut self, fetched: &Fetched, epochs: &Epochs) -> Result<(), Unfit> {
        let from = self.next;
        let mut intact = fetched.intact();
        while self.wanted().is_some() {
            let next = intact.next().ok_or(Unfit::NoBatch(self.next));
            match next.and_then(|(header, batch)| self.take(&header, &batch, epochs)) {
                Ok(()) => {}
                Err(unfit) if self.next == from => return Err(unfit),
                Err(_) => break,
            }
        }
        Ok(())
    }

    /// The bytes that the hole had. `None` if the replicas have other batches there.
    pub fn exact_bytes(self) -> Option<Bytes> {
        assert_eq!(self.wanted(), None, "the search is over");
        let mut both = self.complete.into_iter().chain([self.recognised]);
        both.find(|batches| batches.len() == self.hole.bytes.len()).map(Bytes::from)
    }

    fn take(&mut self, header: &BatchHeader, batch: &[u8], epochs: &Epochs) -> Result<(), Unfit> {
        let base = header.base_offset;
        let last = header.last_offset();
        let end = self.hole.offsets.end;
        if base >= end {
            self.next = end;
            self.complete = None;
            return Ok(());
        }
        if !(self.next..=last).contains(&base) || last >= end {
            return Err(Unfit::Offsets(base));
        }
        let own = |before: &[u8]| self.hole.bytes.get(before.len()..before.len() + batch.len());
        let agrees = |own: &[u8], part: Range<usize>| own[part.clone()] == batch[part];
        let as_recognised = own(&self.recognised)
            .filter(|own| agrees(own, CRC) || agrees(own, CRC.end..batch.len()));
        let lacks_nothing = base == self.next && (is_complete(header) || header.count == 0);
        let as_complete = self.complete.as_deref().and_then(own).filter(|_| lacks_nothing);
        // The leader epoch checkpoint has no checksum. So two replicas that agree overrule it.
        let has_other_epoch = as_recognised.or(as_complete).is_some_and(|own| !agrees(own, EPOCH));
        if has_other_epoch && epochs.contradict(header) {
            return Err(Unfit::Epoch(base));
        }
        if as_recognised.is_some() {
            self.recognised.extend_from_slice(batch);
        }
        match &mut self.complete {
            Some(complete) if as_complete.is_some() => complete.extend_from_slice(batch),
            complete => *complete = None,
        }
        self.bytes_left = self.bytes_left.saturating_sub(batch.len());
        self.next = last.plus(1);
        Ok(())
    }
}
