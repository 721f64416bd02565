//! Looks back in the log: which topics were deleted, and which replicas were removed from a broker.

use crate::load::READ_BYTES;
use crate::quorum::MetadataQuorum;
use anyhow::ensure;
use flowstone_metadata::MetadataRecord;
use flowstone_metadata::log::{self as records, Entry};
use flowstone_types::{NodeId, PartitionId, Timestamp, Uuid};
use std::collections::{BTreeMap, BTreeSet};

/// The deletions that the metadata log has records of.
#[derive(Default)]
pub struct Deletions {
    /// Deleted topics.
    pub topics: BTreeSet<Uuid>,
    /// Replicas that the broker had, and when each was last removed from the broker.
    pub replicas: BTreeMap<PartitionId, Timestamp>,
    /// Replicas that the broker has after the records so far.
    assigned: BTreeSet<PartitionId>,
}

impl Deletions {
    fn note(
        &mut self,
        record: &MetadataRecord,
        at: Timestamp,
        broker: NodeId,
        among: &BTreeSet<Uuid>,
    ) {
        let (topic, index, replicas) = match record {
            MetadataRecord::RemoveTopicRecord(gone) if among.contains(&gone.topic_id) => {
                self.topics.insert(gone.topic_id);
                return;
            }
            MetadataRecord::PartitionRecord(it) => {
                (it.topic_id, it.partition_id, Some(&it.replicas))
            }
            MetadataRecord::PartitionChangeRecord(it) => {
                (it.topic_id, it.partition_id, it.replicas.as_ref())
            }
            _ => return,
        };
        let Some(replicas) = replicas.filter(|_| among.contains(&topic)) else { return };
        let id = PartitionId { topic, index };
        if replicas.contains(&broker.0) {
            self.assigned.insert(id);
        } else if self.assigned.remove(&id) {
            self.replicas.insert(id, at);
        }
    }
}

impl MetadataQuorum {
    /// The deletions among these topics and their replicas on `broker`, as far back as the log goes.
    pub async fn deletions(
        &self,
        among: &BTreeSet<Uuid>,
        broker: NodeId,
    ) -> anyhow::Result<Deletions> {
        let files = &self.0.files;
        let end = self.0.committed.get();
        let mut deletions = Deletions::default();
        let mut from = files.log.log_start();
        while from < end && !among.is_empty() {
            let bytes = files.read(from, end, READ_BYTES).await?;
            ensure!(!bytes.is_empty(), "the metadata log has no batch at offset {from}");
            for found in flowstone_batch::batches(&bytes) {
                let (at, header, _) = found?;
                let (_, entry) = records::read_batch(&bytes.slice(at..at + header.total_len()))?;
                if let Entry::Records(all) = entry {
                    for record in &all {
                        deletions.note(record, header.max_timestamp, broker, among);
                    }
                }
                from = header.last_offset().plus(1);
            }
        }
        Ok(deletions)
    }
}
