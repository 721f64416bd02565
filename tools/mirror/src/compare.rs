//! Finds the offset from which two partitions have different records, as after an unclean election.
//!
//! Invariant: only a record that both partitions have is evidence. Each cluster compacts and deletes at its own time.

use std::ops::Range;

use flowstone_batch::{BatchError, Limits, records};
use flowstone_client::{Cluster, Error, Network};

use crate::lane::resume::is_same_batch;
use crate::reader::{Batch, Reader, end_of, is_promotion};
use crate::survey::Surveyed;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Likeness {
    Same,
    /// Only keys, values or headers differ. A field rule has this effect too.
    OtherContents,
    OtherBatch,
}

/// The same partition in two clusters.
pub struct Pair<'a, N: Network>(pub Reader<'a, N>, pub Reader<'a, N>);

impl Surveyed {
    /// A partition in the source and in the target.
    pub(crate) fn pair<'a, N: Network>(
        &'a self,
        source: &'a mut Cluster<N>,
        target: &'a mut Cluster<N>,
        index: i32,
    ) -> Pair<'a, N> {
        Pair(Reader::new(source, &self.source.name, index), Reader::new(target, &self.name, index))
    }
}

impl<N: Network> Pair<'_, N> {
    /// If the partitions differ below `end`: the offset after their last equal batch.
    pub async fn first_difference(
        &mut self,
        end: i64,
        is_protected: bool,
    ) -> Result<Option<i64>, Error> {
        let agrees = |it| it == Likeness::Same || (is_protected && it == Likeness::OtherContents);
        if end == 0 || self.first_shared(end - 1..end).await?.is_some_and(|it| agrees(it.0)) {
            return Ok(None);
        }
        let start = self.0.start().await?.max(self.1.start().await?);
        let mut low = start;
        let mut high = end;
        let mut found = Vec::new();
        while low < high {
            let middle = low + (high - low) / 2;
            match self.first_shared(middle..high).await? {
                Some((likeness, next)) if agrees(likeness) => low = next,
                other => {
                    found.extend(other.map(|it| it.0));
                    high = middle;
                }
            }
        }
        // If all contents differ, and nothing else does, the topic has had a field rule.
        let differs = found.contains(&Likeness::OtherBatch) || (!found.is_empty() && low > start);
        Ok(differs.then_some(low))
    }

    /// Whether all records below `end` that both partitions have are equal. `None` if there is no such record.
    pub async fn are_equal(&mut self, end: i64) -> Result<Option<bool>, Error> {
        let mut shared = self.first_shared(0..end).await?;
        let has_any = shared.is_some();
        while let Some((Likeness::Same, _)) = shared {
            shared = self.next_shared(end).await?;
        }
        Ok(has_any.then_some(shared.is_none()))
    }

    async fn first_shared(
        &mut self,
        offsets: Range<i64>,
    ) -> Result<Option<(Likeness, i64)>, Error> {
        self.0.seek(offsets.start);
        self.1.seek(offsets.start);
        self.next_shared(offsets.end).await
    }

    /// Compares the next batches that begin below `end` and can be compared. Also returns the offset after them.
    async fn next_shared(&mut self, end: i64) -> Result<Option<(Likeness, i64)>, Error> {
        let (mut ours, mut theirs) = (self.0.next().await?, self.1.next().await?);
        while let (Some(a), Some(b)) = (&ours, &theirs)
            && a.0.base_offset.max(b.0.base_offset).0 < end
        {
            if let Some(likeness) = likeness(a, b).map_err(|it| self.0.damaged(&it))? {
                return Ok(Some((likeness, end_of(&a.0))));
            }
            if end_of(&a.0) < end_of(&b.0) {
                ours = self.0.next().await?;
            } else {
                theirs = self.1.next().await?;
            }
        }
        Ok(None)
    }
}

/// `None` if the batches have no records at the same offsets. A promotion and `flowstone tiered restore` may each have written a
/// control record at one offset. That says nothing about the records before it.
fn likeness((a, ours): &Batch, (b, theirs): &Batch) -> Result<Option<Likeness>, BatchError> {
    if a.count == 0
        || b.count == 0
        || (is_promotion(a) && is_promotion(b) && a.crc != b.crc)
        || a.base_offset.max(b.base_offset) > a.last_offset().min(b.last_offset())
    {
        return Ok(None);
    }
    if !is_same_batch(a, b) {
        return Ok(Some(Likeness::OtherBatch));
    }
    if a.crc == b.crc {
        return Ok(Some(Likeness::Same));
    }
    let limits = Limits::default();
    let mut found = None;
    let mut others = records(theirs, &limits)?;
    let mut other = others.next().transpose()?;
    for record in records(ours, &limits)? {
        let record = record?;
        while other.as_ref().is_some_and(|it| it.offset < record.offset) {
            other = others.next().transpose()?;
        }
        match other.as_ref().filter(|it| it.offset == record.offset) {
            Some(it) if it.timestamp != record.timestamp => return Ok(Some(Likeness::OtherBatch)),
            Some(it) if *it != record => found = Some(Likeness::OtherContents),
            Some(_) => found = found.or(Some(Likeness::Same)),
            None => {}
        }
    }
    Ok(found)
}
