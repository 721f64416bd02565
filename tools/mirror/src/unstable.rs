//! The records of a mirror topic from its last stable offset on. The source may have decided their transactions long ago, so a
//! comparison of keys needs them too.

use std::collections::BTreeMap;

use flowstone_batch::{BatchError, BatchHeader, ControlType};
use flowstone_client::{Error, Network};

use crate::compare::Pair;
use crate::reader::{Batch, end_of};
use crate::state::ADVICE;

/// The aborted and open transactions that are remembered: about 50 MiB.
const HIDDEN_MAX: usize = 1 << 20;

/// Which of those records are committed.
#[derive(Default)]
pub struct Unstable {
    /// The last stable offset of the copy.
    pub from: i64,
    /// The end of each transaction that is aborted or open, by its producer and first offset.
    hidden: BTreeMap<(i64, i64), i64>,
    /// The first offset of each producer's open transaction.
    open: BTreeMap<i64, i64>,
}

impl Unstable {
    /// Reads the copy from its last stable offset, and the source from the copy's end until it has decided all transactions.
    pub async fn read(
        Pair(source, copy): &mut Pair<'_, impl Network>,
        topic: &str,
        from: i64,
    ) -> Result<Self, Error> {
        let mut unstable = Self { from, ..Self::default() };
        let mut end = from;
        copy.seek(from);
        while let Some(batch) = copy.next().await? {
            unstable.begin(&batch.0);
            unstable.decide(&batch).map_err(|it| copy.damaged(&it))?;
            if unstable.hidden.len() > HIDDEN_MAX {
                return Err(Error::Invalid(format!(
                    "the keys of {topic} cannot be compared: more than {HIDDEN_MAX} aborted transactions follow the open one at offset {from}. {ADVICE}"
                )));
            }
            end = end_of(&batch.0);
        }
        source.seek(end);
        while !unstable.open.is_empty()
            && let Some(batch) = source.next().await?
        {
            unstable.decide(&batch).map_err(|it| source.damaged(&it))?;
        }
        Ok(unstable)
    }

    pub fn is_visible(&self, header: &BatchHeader) -> bool {
        let producer = header.producer_id.0;
        let offset = header.base_offset.0;
        let last_hidden = self.hidden.range((producer, 0)..=(producer, offset)).next_back();
        !header.attributes.is_control() && last_hidden.is_none_or(|(_, end)| *end < offset)
    }

    /// Opens a transaction if this batch is its first.
    fn begin(&mut self, header: &BatchHeader) {
        if header.attributes.is_transactional() && !header.attributes.is_control() {
            let first = self.open.entry(header.producer_id.0).or_insert(header.base_offset.0);
            self.hidden.insert((header.producer_id.0, *first), i64::MAX);
        }
    }

    /// Ends a transaction if this batch is its marker.
    fn decide(&mut self, (header, batch): &Batch) -> Result<(), BatchError> {
        let producer = header.producer_id.0;
        if header.attributes.is_control()
            && let Some(first) = self.open.remove(&producer)
        {
            match ControlType::of_batch(batch)? {
                Some(ControlType::Commit) => self.hidden.remove(&(producer, first)),
                _ => self.hidden.insert((producer, first), header.base_offset.0),
            };
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ControlType::{Abort, Commit};
    use flowstone_batch::BatchBuilder;
    use flowstone_types::{Offset, ProducerId, Timestamp};

    fn batch((offset, (producer, marker)): (i64, (i64, Option<ControlType>))) -> Batch {
        let mut batch =
            BatchBuilder::new(Offset(offset)).producer(ProducerId(producer), 0, 0).transactional();
        match marker {
            Some(marker) => batch.push_control(Timestamp(0), marker, &[0; 6]),
            None => batch.push(Timestamp(0), Some(b"key"), None, &[]),
        }
        let batch = batch.build();
        (BatchHeader::parse(&batch).unwrap(), batch)
    }

    #[test]
    fn only_the_records_of_committed_transactions_are_visible() {
        let one = (1, None);
        let two = (2, None);
        let log = [one, two, two, (2, Some(Abort)), two, one, (2, Some(Commit)), two];
        let log: Vec<_> = (0..).zip(log).map(batch).collect();
        let mut unstable = Unstable::default();
        for batch in &log {
            unstable.begin(&batch.0);
            unstable.decide(batch).unwrap();
        }
        let visible = |unstable: &Unstable| -> Vec<i64> {
            let headers = log.iter().map(|it| &it.0).filter(|it| unstable.is_visible(it));
            headers.map(|it| it.base_offset.0).collect()
        };
        assert_eq!(visible(&unstable), [4]);
        unstable.decide(&batch((8, (1, Some(Commit))))).unwrap();
        assert_eq!(visible(&unstable), [0, 4, 5]);
    }
}
