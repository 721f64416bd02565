//! The batches that compaction keeps, even without records: a new replica learns the state of the producers from them.

use alloc::collections::BTreeMap;

use flowstone_batch::BatchHeader;
use flowstone_types::Offset;

use super::ProducerState;

/// The last committed batch of each producer.
#[derive(Clone, Debug, Default)]
pub struct LastBatches(BTreeMap<i64, Last>);

#[derive(Clone, Copy, Debug)]
enum Last {
    /// The data batch that ends at this offset. It has the last sequence number.
    Data(Offset),
    /// The producer has no data in this epoch. Its markers tell the epoch.
    Markers(i16),
}

impl LastBatches {
    /// Whether this batch is the last batch of its producer.
    pub fn contains(&self, header: &BatchHeader) -> bool {
        self.0.get(&header.producer_id.0).is_some_and(|last| match *last {
            Last::Data(offset) => header.last_offset() == offset,
            Last::Markers(epoch) => {
                header.attributes.is_control() && header.producer_epoch == epoch
            }
        })
    }
}

impl ProducerState {
    /// The last batch of each producer below `committed`. A later one does not count, because a truncation can remove it.
    pub fn last_batches(&self, committed: Offset) -> LastBatches {
        let lasts = self.producers.iter().map(|(id, producer)| {
            let data = producer.batches.iter().rfind(|batch| batch.last_offset < committed);
            (*id, data.map_or(Last::Markers(producer.epoch), |it| Last::Data(it.last_offset)))
        });
        LastBatches(lasts.collect())
    }
}
