//! The messages of share consumers (KIP-932). ShareFetch and ShareAcknowledge have the same acknowledgements.

use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_schema::{answered, schema};
use flowstone_types::Uuid;

schema! {
    /// ShareFetch.
    message ShareFetchRequest = 78, versions 1..=2, flexible 0 {
        /// The group.
        group_id: Option<String>,
        /// The member.
        member_id: Option<String>,
        /// 0 opens the share session, and -1 closes it.
        session_epoch: i32,
        /// How long to wait for records.
        max_wait_ms: i32,
        /// How many bytes to wait for.
        min_bytes: i32,
        /// The limit of the response.
        max_bytes: i32 = i32::MAX,
        /// How many records to acquire.
        max_records: i32,
        /// The preferred number of records in a range.
        batch_size: i32,
        /// 1 if `max_records` also holds within a batch.
        acquire_mode: i8 [since(2).ignorable()],
        /// Whether the request renews locks.
        is_renew_ack: bool [since(2)],
        /// The partitions that join the session, or have acknowledgements.
        topics: Vec<AcknowledgedTopic>,
        /// The partitions that leave the session.
        forgotten_topics: Vec<ForgottenTopic>,
    }

    /// The partitions of one topic.
    struct AcknowledgedTopic {
        /// The topic.
        topic_id: Uuid,
        /// By partition.
        partitions: Vec<AcknowledgedPartition>,
    }

    /// One partition of a request.
    struct AcknowledgedPartition {
        /// The partition's index.
        index: i32,
        /// Its acknowledgements, in order.
        batches: Vec<AcknowledgementBatch>,
    }

    /// The acknowledgements of adjacent offsets.
    struct AcknowledgementBatch {
        /// The first offset.
        first_offset: i64,
        /// The last offset.
        last_offset: i64,
        /// One type for all offsets, or one for each.
        types: Vec<i8>,
    }

    /// The partitions of one topic.
    struct ForgottenTopic {
        /// The topic.
        topic_id: Uuid,
        /// By partition.
        partitions: Vec<i32>,
    }

    /// The response to [`ShareFetchRequest`].
    message ShareFetchResponse = 78, versions 1..=2, flexible 0 {
        /// How long the client is throttled.
        throttle_time_ms: i32,
        /// The error.
        error_code: i16,
        /// The text of the error.
        error_message: Option<String>,
        /// How long acquired records are locked.
        acquisition_lock_timeout_ms: i32,
        /// By topic.
        responses: Vec<FetchedTopic>,
        /// The addresses of the leaders that the response names.
        node_endpoints: Vec<NodeEndpoint>,
    }

    /// The partitions of one topic.
    struct FetchedTopic {
        /// The topic.
        topic_id: Uuid,
        /// By partition.
        partitions: Vec<FetchedPartition>,
    }

    /// The records of one partition, and the result of its acknowledgements.
    struct FetchedPartition {
        /// The partition's index.
        index: i32,
        /// The error.
        error_code: i16,
        /// The text of the error.
        error_message: Option<String>,
        /// The error of the acknowledgements.
        acknowledge_error_code: i16,
        /// The text of that error.
        acknowledge_error_message: Option<String>,
        /// The leader, if it is another broker.
        current_leader: CurrentLeader,
        /// Whole batches.
        records: Bytes,
        /// The records in them that the member has locked.
        acquired_records: Vec<AcquiredRecords>,
    }

    /// Adjacent records that are locked.
    struct AcquiredRecords {
        /// The first offset.
        first_offset: i64,
        /// The last offset.
        last_offset: i64,
        /// How often they were delivered, including now.
        delivery_count: i16,
    }

    /// The leader of a partition.
    struct CurrentLeader {
        /// Its node id, or -1.
        leader_id: i32,
        /// Its epoch, or -1.
        leader_epoch: i32,
    }

    /// The address of a broker.
    struct NodeEndpoint {
        /// Its node id.
        node_id: i32,
        /// Its host.
        host: String,
        /// Its port.
        port: i32,
        /// Its rack.
        rack: Option<String>,
    }

    /// ShareAcknowledge.
    message ShareAcknowledgeRequest = 79, versions 1..=2, flexible 0 {
        /// The group.
        group_id: Option<String>,
        /// The member.
        member_id: Option<String>,
        /// 0 opens the share session, and -1 closes it.
        session_epoch: i32,
        /// Whether the request renews locks.
        is_renew_ack: bool [since(2)],
        /// The acknowledgements.
        topics: Vec<AcknowledgedTopic>,
    }

    /// The response to [`ShareAcknowledgeRequest`].
    message ShareAcknowledgeResponse = 79, versions 1..=2, flexible 0 {
        /// How long the client is throttled.
        throttle_time_ms: i32,
        /// The error.
        error_code: i16,
        /// The text of the error.
        error_message: Option<String>,
        /// How long acquired records are locked.
        acquisition_lock_timeout_ms: i32 [since(2).ignorable()],
        /// By topic.
        responses: Vec<AcknowledgeTopicResult>,
        /// The addresses of the leaders that the response names.
        node_endpoints: Vec<NodeEndpoint>,
    }

    /// The partitions of one topic.
    struct AcknowledgeTopicResult {
        /// The topic.
        topic_id: Uuid,
        /// By partition.
        partitions: Vec<AcknowledgeResult>,
    }

    /// The result of one partition's acknowledgements.
    struct AcknowledgeResult {
        /// The partition's index.
        index: i32,
        /// The error.
        error_code: i16,
        /// The text of the error.
        error_message: Option<String>,
        /// The leader, if it is another broker.
        current_leader: CurrentLeader,
    }

    /// DescribeShareGroupOffsets.
    message DescribeShareGroupOffsetsRequest = 90, versions 0..=1, flexible 0 {
        /// The groups.
        groups: Vec<AskedGroup>,
    }

    /// One group of the request.
    struct AskedGroup {
        /// The group.
        group_id: String,
        /// Null for all partitions that have state.
        topics: Option<Vec<AskedTopic>>,
    }

    /// The partitions of one topic.
    struct AskedTopic {
        /// The topic.
        name: String,
        /// The indexes.
        partitions: Vec<i32>,
    }

    /// The response to [`DescribeShareGroupOffsetsRequest`].
    message DescribeShareGroupOffsetsResponse = 90, versions 0..=1, flexible 0 {
        /// How long the client is throttled.
        throttle_time_ms: i32,
        /// By group.
        groups: Vec<GroupOffsets>,
    }

    /// The offsets of one group.
    struct GroupOffsets {
        /// The group.
        group_id: String,
        /// By topic.
        topics: Vec<TopicOffsets>,
        /// The error.
        error_code: i16,
        /// The text of the error.
        error_message: Option<String>,
    }

    /// The offsets in one topic.
    struct TopicOffsets {
        /// The topic's name.
        name: String,
        /// The topic's id.
        topic_id: Uuid,
        /// By partition.
        partitions: Vec<PartitionOffset>,
    }

    /// The progress of a group in one partition.
    struct PartitionOffset {
        /// The partition's index.
        index: i32,
        /// All records below are done.
        start_offset: i64 = -1,
        /// The epoch of the last leader that has read the state.
        leader_epoch: i32,
        /// The number of records that are not done.
        lag: i64 [since(1).ignorable()] = -1,
        /// The error.
        error_code: i16,
        /// The text of the error.
        error_message: Option<String>,
    }
}

answered! {
    ShareFetchRequest by ShareFetchResponse,
    ShareAcknowledgeRequest by ShareAcknowledgeResponse,
    DescribeShareGroupOffsetsRequest by DescribeShareGroupOffsetsResponse,
}
