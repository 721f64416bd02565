//! The records of a mirror topic from its last stable offset on. The source may have decided their transactions long ago, so a
//! comparison of keys needs them too.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_batch::{BatchHeader, ControlType, Limits, records};
use flowstone_client::{Error, Network};

use crate::compare::Pair;
use crate::reader::{Batch, Reader, end_of};

/// Which of those records are committed.
pub struct Unstable {
    /// The last stable offset of the copy.
    pub from: i64,
    /// The base offsets of the batches that are aborted, or open in the source too.
    hidden: BTreeSet<i64>,
}

impl Unstable {
    /// Reads the copy from its last stable offset, and the source from the copy's end until it has decided all transactions.
    pub async fn read(
        Pair(source, copy): &mut Pair<'_, impl Network>,
        from: i64,
    ) -> Result<Self, Error> {
        let (mut unstable, mut open, mut end) =
            (Self { from, hidden: BTreeSet::new() }, Open::new(), from);
        copy.seek(from);
        while let Some(batch) = copy.next().await? {
            let header = &batch.0;
            if header.attributes.is_transactional() && !header.attributes.is_control() {
                open.entry(header.producer_id.0).or_default().push(header.base_offset.0);
                unstable.hidden.insert(header.base_offset.0);
            }
            unstable.decide(&mut open, copy, &batch)?;
            end = end_of(header);
        }
        source.seek(end);
        while !open.is_empty()
            && let Some(batch) = source.next().await?
        {
            unstable.decide(&mut open, source, &batch)?;
        }
        Ok(unstable)
    }

    pub fn is_visible(&self, header: &BatchHeader) -> bool {
        !header.attributes.is_control() && !self.hidden.contains(&header.base_offset.0)
    }

    /// Ends the open transaction that this batch is the marker of, if it is one.
    fn decide(
        &mut self,
        open: &mut Open,
        reader: &Reader<'_, impl Network>,
        (header, batch): &Batch,
    ) -> Result<(), Error> {
        if !header.attributes.is_control() {
            return Ok(());
        }
        let marker = records(batch, &Limits::default())
            .and_then(|mut all| all.next().map_or(Ok(None), |it| ControlType::of(&it?)));
        let commits = marker.map_err(|it| reader.damaged(&it))? == Some(ControlType::Commit);
        for offset in open.remove(&header.producer_id.0).filter(|_| commits).unwrap_or_default() {
            self.hidden.remove(&offset);
        }
        Ok(())
    }
}

/// The base offsets of the batches in each producer's open transaction.
type Open = BTreeMap<i64, Vec<i64>>;
