//! AssignReplicasToDirs: a broker reports which log directory has each of its replicas (KIP-858).
//!
//! Separate because brokers report it afterwards: if they have several directories, or if disks were moved.
//!
//! Invariant: if a replica is in a directory that is offline, it leaves the ISR, as if the directory had just
//! failed.

use crate::Decision;
use crate::active::Active;
use crate::change::{Change, LOST_DIRECTORY, Mover, is_known, is_online};
use crate::error::{ApiError, ErrorKind};
use crate::ids::check_epoch;
use alloc::vec::Vec;
use flowstone_metadata::Partition;
use flowstone_metadata::records::PartitionChangeRecord;
use flowstone_types::{NodeId, PartitionId, Uuid};

/// The answers in the order of the request: the result for each partition, by directory.
pub type Assigned = Vec<(Uuid, Vec<(PartitionId, Result<(), ErrorKind>)>)>;

/// The directory of a broker's replica according to the metadata, if it has one.
pub fn told_directory(partition: &Partition, broker: NodeId) -> Option<Uuid> {
    let place = partition.replicas.iter().position(|replica| *replica == broker)?;
    Some(partition.directories[place]).filter(|directory| is_known(*directory))
}

impl Active {
    /// Stores the directories that a broker has reported.
    pub fn assign_to_directories(
        &self,
        broker: NodeId,
        broker_epoch: i64,
        assignments: &[(Uuid, Vec<PartitionId>)],
    ) -> Result<Decision<Assigned>, ApiError> {
        if !self.image.metadata_version().has_directories() {
            let message = "Directory assignment is not supported yet.";
            return Err(ApiError::new(ErrorKind::UnsupportedVersion, message));
        }
        check_epoch(&self.image, broker, broker_epoch)?;
        let mut records = Vec::new();
        let mut assign = |directory, id| {
            let record = self.assign(broker, directory, id)?;
            records.extend(record.map(Into::into));
            Ok(())
        };
        let of_directory = |(directory, partitions): &(Uuid, Vec<PartitionId>)| {
            let answers = partitions.iter().map(|id| (*id, assign(*directory, *id))).collect();
            (*directory, answers)
        };
        let answers = assignments.iter().map(of_directory).collect();
        Ok(Decision::each(records, answers))
    }

    pub(crate) fn assign(
        &self,
        broker: NodeId,
        directory: Uuid,
        id: PartitionId,
    ) -> Result<Option<PartitionChangeRecord>, ErrorKind> {
        let topic = self.image.topics.with_id(id.topic).ok_or(ErrorKind::UnknownTopicId)?;
        let before = topic.partition(id.index).ok_or(ErrorKind::UnknownTopicOrPartition)?;
        if !before.replicas.contains(&broker) {
            return Err(ErrorKind::NotLeaderOrFollower);
        }
        let online = is_online(&self.image, broker, directory);
        // A broker may copy a damaged replica from the ISR only once that replica is no longer eligible.
        let is_replaceable = directory == LOST_DIRECTORY
            && !before.isr.is_empty()
            && before.eligible.contains(&broker);
        let mover = match (online, is_replaceable) {
            (true, _) => Mover::Nobody,
            (false, true) => Mover::Lost(broker),
            (false, false) => Mover::Leaves(broker),
        };
        let mut change = Change::new(self, id, before, self.rules(id.topic), mover);
        change.directory = Some((broker, directory));
        Ok(change.build())
    }
}
