//! AlterPartition (key 56) and AssignReplicasToDirs (73): what brokers report of their partitions.

use alloc::vec::Vec;
use flowstone_schema::{extensions, schema};
use flowstone_types::{PartitionId, Uuid};

schema! {
    /// Asks for new ISRs of partitions that the broker leads.
    message AlterPartitionRequest = 56, versions 2..=3, flexible 0 {
        /// The broker.
        broker_id: i32,
        /// Its broker epoch.
        broker_epoch: i64 = -1,
        /// The topics.
        topics: Vec<IsrTopic>,
    }

    /// A topic of [`AlterPartitionRequest`].
    struct IsrTopic {
        /// Its id.
        topic_id: Uuid,
        /// Its partitions.
        partitions: Vec<IsrPartition>,
    }

    /// A partition of [`AlterPartitionRequest`].
    struct IsrPartition {
        /// Its index.
        partition_index: i32,
        /// The leader epoch.
        leader_epoch: i32,
        /// The new ISR, in version 2.
        new_isr: Vec<i32> [until(2).ignorable()],
        /// The new ISR, from version 3 on.
        new_isr_with_epochs: Vec<IsrBroker> [since(3).ignorable()],
        /// 1 if the leader still has to recover from an unclean election.
        leader_recovery_state: i8,
        /// The partition epoch that the change is based on.
        partition_epoch: i32,
        /// In a hand-over: the followers that have all records.
        successors: Option<Vec<i32>> [tag(extensions::SUCCESSORS)],
        /// In a hand-over: whether producers still wait for acknowledgements.
        has_waiting: bool [tag(extensions::HAS_WAITING)],
        /// After an unclean election: where the leader's log ended. -1 if groups need no such end.
        recovered_end: i64 [tag(extensions::RECOVERED_END)] = -1,
    }

    /// A member of a new ISR.
    struct IsrBroker {
        /// Its node id.
        broker_id: i32,
        /// The broker epoch of its last fetch. -1 if it is unknown.
        broker_epoch: i64 = -1,
    }

    /// Answers [`AlterPartitionRequest`].
    message AlterPartitionResponse = 56, versions 2..=3, flexible 0 {
        /// How long the request was throttled.
        throttle_time_ms: i32,
        /// The error of the whole request.
        error_code: i16,
        /// The topics.
        topics: Vec<AlteredTopic>,
    }

    /// A topic of [`AlterPartitionResponse`].
    struct AlteredTopic {
        /// Its id.
        topic_id: Uuid,
        /// Its partitions.
        partitions: Vec<AlteredPartition>,
    }

    /// A partition of [`AlterPartitionResponse`].
    struct AlteredPartition {
        /// Its index.
        partition_index: i32,
        /// The error.
        error_code: i16,
        /// The leader.
        leader_id: i32,
        /// The leader epoch.
        leader_epoch: i32,
        /// The ISR.
        isr: Vec<i32>,
        /// 1 if the leader still has to recover from an unclean election.
        leader_recovery_state: i8,
        /// The partition epoch.
        partition_epoch: i32,
    }

    /// Reports in which log directories a broker's replicas are (KIP-858).
    message AssignReplicasToDirsRequest = 73, versions 0..=0, flexible 0 {
        /// The broker.
        broker_id: i32,
        /// Its broker epoch.
        broker_epoch: i64 = -1,
        /// The directories.
        directories: Vec<Directory>,
        /// Deleted topics whose `flowstone.undelete.ms` is over.
        expired_topics: Vec<Uuid> [tag(extensions::EXPIRED_TOPICS)],
        /// Deleted topics whose disk space the broker needs.
        released_topics: Vec<Uuid> [tag(extensions::RELEASED_TOPICS)],
        /// The directories whose writes are slow.
        slow_directories: Vec<Uuid> [tag(extensions::SLOW_DIRECTORIES)],
        /// Replicas on slow disks, for which the broker asks whether they could leave their ISRs.
        may_leave: Vec<SlowReplica> [tag(extensions::MAY_LEAVE)],
        /// Replicas on slow disks that are to leave their ISRs.
        leave: Vec<SlowReplica> [tag(extensions::LEAVE)],
        /// The other brokers that have just answered this one. Only their replicas count as healthy.
        answering_brokers: Vec<i32> [tag(extensions::ANSWERING_BROKERS)],
        /// The highest id that the broker has seen in `_schemas`. 0 if the request has another purpose.
        highest_schema_id: i32 [tag(extensions::HIGHEST_SCHEMA_ID)],
    }

    /// A replica on a slow disk, or with a damaged log.
    struct SlowReplica {
        /// The id of its topic.
        topic_id: Uuid,
        /// The index of its partition.
        partition_index: i32,
        /// The epoch in which it leads. -1 if it follows.
        leader_epoch: i32,
        /// Whether its log is damaged. If it cannot leave the ISR, it still hands its leadership over.
        is_damaged: bool [tag(0)],
    }

    /// A directory of [`AssignReplicasToDirsRequest`].
    struct Directory {
        /// Its id.
        id: Uuid,
        /// The topics with replicas there.
        topics: Vec<DirectoryTopic>,
    }

    /// A topic of [`AssignReplicasToDirsRequest`].
    struct DirectoryTopic {
        /// Its id.
        topic_id: Uuid,
        /// Its partitions.
        partitions: Vec<DirectoryPartition>,
    }

    /// A partition of [`AssignReplicasToDirsRequest`].
    struct DirectoryPartition {
        /// Its index.
        partition_index: i32,
    }

    /// Answers [`AssignReplicasToDirsRequest`].
    message AssignReplicasToDirsResponse = 73, versions 0..=0, flexible 0 {
        /// How long the request was throttled.
        throttle_time_ms: i32,
        /// The error of the whole request.
        error_code: i16,
        /// The directories.
        directories: Vec<AssignedDirectory>,
        /// For each replica in `may_leave`, whether it could leave its ISR. Then for each one in `leave`, whether it is outside now.
        /// Empty if the controller does not know those fields.
        granted: Vec<bool> [tag(extensions::GRANTED)],
    }

    /// A directory of [`AssignReplicasToDirsResponse`].
    struct AssignedDirectory {
        /// Its id.
        id: Uuid,
        /// The topics.
        topics: Vec<AssignedTopic>,
    }

    /// A topic of [`AssignReplicasToDirsResponse`].
    struct AssignedTopic {
        /// Its id.
        topic_id: Uuid,
        /// Its partitions.
        partitions: Vec<AssignedPartition>,
    }

    /// A partition of [`AssignReplicasToDirsResponse`].
    struct AssignedPartition {
        /// Its index.
        partition_index: i32,
        /// The error.
        error_code: i16,
    }
}

impl SlowReplica {
    /// Its partition.
    pub const fn id(&self) -> PartitionId {
        PartitionId { topic: self.topic_id, index: self.partition_index }
    }
}
