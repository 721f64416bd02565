//! Replays the metadata log, including transactions.
//!
//! `apply.rs` has the effect of single records.
//!
//! Invariant: the records of an open transaction are not published.

use crate::delta::Delta;
use crate::image::Image;
use crate::record::MetadataRecord;
use crate::records::PartitionRecord;
use alloc::collections::BTreeMap;
use alloc::string::String;
use flowstone_types::{NodeId, PartitionId, Uuid};

/// The image while the log is replayed, with transactions (KIP-868). Records of a transaction are published
/// after its end. An abort undoes them.
#[derive(Clone, Debug, Default)]
pub struct Replay {
    image: Image,
    delta: Delta,
    /// The image and delta from before the open transaction.
    before: Option<(Image, Delta)>,
    /// Partitions of the open transaction that have come before one with a lower index. They are applied at its end.
    early: BTreeMap<(Uuid, i32), PartitionRecord>,
}

impl Replay {
    /// Continues from `image`.
    pub fn from_image(image: Image) -> Self {
        Self { image, ..Self::default() }
    }

    /// Applies the next record.
    pub fn apply(&mut self, record: MetadataRecord) -> Result<(), ReplayError> {
        match record {
            MetadataRecord::BeginTransactionRecord(_) => {
                if self.before.is_some() {
                    return Err(ReplayError::TransactionInTransaction);
                }
                self.before = Some((self.image.clone(), self.delta.clone()));
                Ok(())
            }
            MetadataRecord::EndTransactionRecord(_) => {
                for record in core::mem::take(&mut self.early).into_values() {
                    self.image.apply(record.into(), &mut self.delta)?;
                }
                self.before.take().map(drop).ok_or(ReplayError::NoTransaction)
            }
            MetadataRecord::AbortTransactionRecord(_) => {
                (self.image, self.delta) = self.before.take().ok_or(ReplayError::NoTransaction)?;
                self.early.clear();
                Ok(())
            }
            MetadataRecord::PartitionRecord(record) if self.is_early(&record) => {
                self.early.insert((record.topic_id, record.partition_id), *record);
                Ok(())
            }
            other => self.image.apply(other, &mut self.delta),
        }
    }

    fn is_early(&self, record: &PartitionRecord) -> bool {
        let count = || self.image.topics.with_id(record.topic_id).map(|it| it.partition_count());
        self.in_transaction() && count().is_some_and(|count| record.partition_id > count as i32)
    }

    /// Whether a transaction is open. A new controller aborts it.
    pub fn in_transaction(&self) -> bool {
        self.before.is_some()
    }

    /// The image, and the changes since the last call. `None` while a transaction is open.
    pub fn publish(&mut self) -> Option<(Image, Delta)> {
        let done = self.before.is_none();
        done.then(|| (self.image.clone(), core::mem::take(&mut self.delta)))
    }
}

/// A record does not fit the image. The log is damaged, or was written by a newer release.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReplayError {
    /// This release does not support the `metadata.version`.
    #[error("metadata.version {0} is not supported by this release")]
    UnknownMetadataVersion(i16),
    /// No broker with this id is registered.
    #[error("broker {0} is not registered")]
    UnknownBroker(NodeId),
    /// The record has another broker epoch than the registration.
    #[error("broker {broker} is registered with epoch {current}, not {epoch}")]
    OtherBrokerEpoch {
        /// The broker.
        broker: NodeId,
        /// The epoch in the record.
        epoch: i64,
        /// The epoch of the registration.
        current: i64,
    },
    /// A topic with this id or name exists.
    #[error("topic {name} ({id:?}) exists")]
    TopicExists {
        /// Its id.
        id: Uuid,
        /// Its name.
        name: String,
    },
    /// There is no topic with this id.
    #[error("no topic has the id {0:?}")]
    UnknownTopic(Uuid),
    /// There is no topic with this name.
    #[error("no topic has the name {0}")]
    UnknownTopicName(String),
    /// There is no such partition.
    #[error("there is no partition {id:?}", id = .0)]
    UnknownPartition(PartitionId),
    /// A new partition does not have the next index.
    #[error("partition {id:?} does not come next: its topic has {count}")]
    PartitionOutOfOrder {
        /// The partition.
        id: PartitionId,
        /// The number of partitions of its topic.
        count: usize,
    },
    /// The number of directories differs from the number of replicas.
    #[error("{directories} directories for {replicas} replicas")]
    DirectoryCount {
        /// The number of directories.
        directories: usize,
        /// The number of replicas.
        replicas: usize,
    },
    /// The value is not valid for this field.
    #[error("{field} is {value}")]
    BadValue {
        /// The field.
        field: &'static str,
        /// Its value.
        value: i64,
    },
    /// A transaction begins within another.
    #[error("a transaction of records began within another")]
    TransactionInTransaction,
    /// A transaction ends that has not begun.
    #[error("a transaction of records ended that had not begun")]
    NoTransaction,
}
