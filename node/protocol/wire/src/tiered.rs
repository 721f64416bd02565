//! The state of a broker's tiered storage. DescribeLogDirs carries it in one more tagged field, from version 2 on, so it needs
//! Describe on the cluster. A broker without a store answers without the field.
//!
//! CreateTopics carries the request of `flowstone tiered restore` in such a field. The request has 0 partitions, so a controller
//! that does not know the field refuses it.

use flowstone_schema::extensions::{RESTORE_TOPIC, TIERED_STATUS};
use flowstone_schema::{Message, schema};
use flowstone_types::Uuid;

use crate::messages::create_topics_request::CreatableTopic;
use crate::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};

schema! {
    /// What one broker knows of the store.
    message TieredStatus = 0, versions 0..=0, flexible 0 {
        /// Why the store counts as down. Empty if it does not.
        problem: String,
        /// Whether the broker uploads and deletes nothing, because an Apache Kafka broker is registered.
        is_read_only: bool,
        /// Whether the broker encrypts its uploads, or asks the store to encrypt them.
        is_encrypted: bool,
        /// Whether a log directory of the broker is on encrypted disks.
        has_encrypted_disks: bool,
        /// The tiered partitions that the broker leads.
        partitions: Vec<TieredPartition>,
        /// Whether the broker continues a log behind a store that is ahead of it.
        can_restore: bool [tag(0)],
        /// Whether no other copy of the broker's disks uses the store, so that it may upload and delete.
        holds_store: bool [tag(1)],
        /// Whether the broker has left the store to another copy of its disks.
        is_shut_out: bool [tag(2)],
    }

    /// A tiered partition on its leader.
    struct TieredPartition {
        /// The topic's name.
        topic: String,
        /// The partition's number.
        index: i32,
        /// The log start offset.
        start: i64,
        /// The first offset on the leader's disk.
        local_start: i64,
        /// The offset after the last one in the store, or -1.
        tiered_end: i64,
        /// The size of the leader's files.
        local_bytes: i64,
        /// The size of the segments in the store.
        remote_bytes: i64,
        /// Their number.
        remote_segments: i64,
        /// Whether the leader has counted all of them.
        is_complete: bool,
        /// The size of the segments that wait for their upload.
        copy_lag_bytes: i64,
        /// Their number.
        copy_lag_segments: i64,
        /// The size of the remote segments that wait for their deletion.
        delete_lag_bytes: i64,
        /// Their number.
        delete_lag_segments: i64,
        /// Why the leader refuses records. Empty if it does not.
        conflict: String [tag(0)],
        /// The ids of the uploads that have other batches than the log.
        different: Vec<Uuid> [tag(1)],
        /// Whether it refuses records until an operator chooses between those of the log and those of the store.
        has_diverged: bool [tag(2)],
    }

    /// Asks the controller for a topic whose records are in the store.
    message RestoreTopic = 0, versions 0..=0, flexible 0 {
        /// The id in the names of its objects.
        topic_id: Uuid,
        /// The number of its partitions.
        partitions: i32,
        /// Above all leader epochs of its objects.
        leader_epoch: i32,
    }
}

impl RestoreTopic {
    /// Adds the field to the topic of a CreateTopics request.
    pub fn add_to(&self, topic: CreatableTopic) -> CreatableTopic {
        topic
            .with_num_partitions(0)
            .with_tag(RESTORE_TOPIC, self.to_vec(0).expect("it has no text").into())
    }

    /// Reads the field. `None` if it is missing or not valid.
    pub fn of(topic: &CreatableTopic) -> Option<Self> {
        Self::decode(0, topic.unknown_tags.get(RESTORE_TOPIC)?).ok()
    }
}

impl TieredStatus {
    /// Whether the broker may not change the store, although it should. Older releases do not tell.
    pub const fn lacks_store(&self) -> bool {
        self.can_restore && !self.holds_store && !self.is_read_only
    }

    /// Adds the field to a request.
    pub fn ask(request: DescribeLogDirsRequest) -> DescribeLogDirsRequest {
        request.with_tag(TIERED_STATUS, bytes::Bytes::new())
    }

    /// Whether a request has the field.
    pub fn is_asked(request: &DescribeLogDirsRequest) -> bool {
        request.unknown_tags.get(TIERED_STATUS).is_some()
    }

    /// Adds the field to a response.
    pub fn answer(&self, response: DescribeLogDirsResponse) -> DescribeLogDirsResponse {
        response.with_tag(TIERED_STATUS, self.to_vec(0).expect("its texts are short").into())
    }

    /// `None` if the broker has no store, or runs Apache Kafka.
    pub fn of(response: &DescribeLogDirsResponse) -> Option<Self> {
        Self::decode(0, &response.unknown_tags.get(TIERED_STATUS)?[..]).ok()
    }
}

impl TieredPartition {
    /// The size in the store, once the leader knows it.
    pub fn known_remote_bytes(&self) -> Option<u64> {
        u64::try_from(self.remote_bytes).ok().filter(|_| self.is_complete)
    }
}
