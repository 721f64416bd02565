//! Offsets that the source has deleted before the backup read them.
//!
//! A gap may have had a transaction marker or a tombstone. A restore must revive neither an aborted record nor a deleted key.

use flowstone_batch::{BatchBuilder, ControlType, EndTxnMarker, NO_SEQUENCE};
use flowstone_types::{Offset, ProducerId, Timestamp};

use crate::{PartitionKey, Writer};

impl Writer {
    /// How many offsets the backup lacks before the source's log start offset. None count before its first read.
    pub fn missed_before(&self, key: PartitionKey, start: i64) -> i64 {
        self.manifest.partition(key).end.map_or(0, |_| start - self.position(key).0)
    }

    /// Notes the offsets of a fetch response. If both are at the position, no unknown transaction is open there.
    pub fn see_stable_offset(&mut self, key: PartitionKey, stable: i64, high_watermark: i64) {
        if stable == high_watermark && stable == self.position(key).0 {
            self.manifest.partition_mut(key).knows_transactions = true;
        }
    }

    /// Continues at the source's log start offset, which is above the position. Each open transaction gets an abort marker
    /// in the gap; otherwise its producer's next commit would include it. Returns false if the generation cannot continue.
    #[must_use]
    pub fn skip_to(&mut self, key: PartitionKey, start: i64) -> bool {
        let (position, _) = self.position(key);
        assert!(start > position, "only offsets that were not read are skipped");
        self.manifest.partition_mut(key).missed += self.missed_before(key, start);
        let partition = self.manifest.partition(key);
        if !partition.knows_transactions && !partition.entries.is_empty() {
            return false;
        }
        let open = partition.open_transactions.clone();
        let is_compacted = !self.manifest.topics[&key.generation].compactions.is_empty();
        if (is_compacted && position > 0) || open.len() as i64 > start - position {
            return false;
        }
        for (offset, (producer, epoch)) in (position..start).zip(open) {
            let mut marker = BatchBuilder::new(Offset(offset))
                .producer(ProducerId(producer), epoch, NO_SEQUENCE)
                .transactional();
            let value = EndTxnMarker { coordinator_epoch: 0 }.value();
            marker.push_control(Timestamp::NONE, ControlType::Abort, &value);
            if self.append(key, &marker.build()).is_err() {
                return false;
            }
        }
        let partition = self.manifest.partition_mut(key);
        partition.end = Some(start);
        partition.leader_epoch = None;
        true
    }
}
