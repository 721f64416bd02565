//! The five requests that brokers send to a share coordinator (KIP-932).

use alloc::string::String;
use alloc::vec::Vec;
use flowstone_schema::{answered, schema};
use flowstone_types::Uuid;

schema! {
    /// InitializeShareGroupState.
    message InitializeShareGroupStateRequest = 83, versions 0..=0, flexible 0 {
        /// The group.
        group_id: String,
        /// By topic.
        topics: Vec<InitializeTopic>,
    }

    /// The response to [`InitializeShareGroupStateRequest`].
    message InitializeShareGroupStateResponse = 83, versions 0..=0, flexible 0 {
        /// By topic.
        results: Vec<TopicResult>,
    }

    /// The partitions of one topic.
    struct InitializeTopic {
        /// The topic.
        topic_id: Uuid,
        /// By partition.
        partitions: Vec<InitializePartition>,
    }

    /// A share partition that begins anew.
    struct InitializePartition {
        /// The partition's index.
        index: i32,
        /// The epoch of the state.
        state_epoch: i32,
        /// All records below are done. -1 if that is unknown.
        start_offset: i64,
    }

    /// The partitions of one topic.
    struct TopicResult {
        /// The topic.
        topic_id: Uuid,
        /// By partition.
        partitions: Vec<PartitionResult>,
    }

    /// The result of a change.
    struct PartitionResult {
        /// The partition's index.
        index: i32,
        /// The error.
        error_code: i16,
        /// The text of the error.
        error_message: Option<String>,
    }

    /// ReadShareGroupState.
    message ReadShareGroupStateRequest = 84, versions 0..=0, flexible 0 {
        /// The group.
        group_id: String,
        /// By topic.
        topics: Vec<ReadTopic>,
    }

    /// The response to [`ReadShareGroupStateRequest`].
    message ReadShareGroupStateResponse = 84, versions 0..=0, flexible 0 {
        /// By topic.
        results: Vec<TopicState>,
    }

    /// The partitions of one topic.
    struct ReadTopic {
        /// The topic.
        topic_id: Uuid,
        /// By partition.
        partitions: Vec<ReadPartition>,
    }

    /// A share partition that is read.
    struct ReadPartition {
        /// The partition's index.
        index: i32,
        /// The epoch of the partition's leader.
        leader_epoch: i32,
    }

    /// The partitions of one topic.
    struct TopicState {
        /// The topic.
        topic_id: Uuid,
        /// By partition.
        partitions: Vec<PartitionState>,
    }

    /// The state of a share partition.
    struct PartitionState {
        /// The partition's index.
        index: i32,
        /// The error.
        error_code: i16,
        /// The text of the error.
        error_message: Option<String>,
        /// The epoch of the state.
        state_epoch: i32,
        /// All records below are done. -1 if that is unknown.
        start_offset: i64,
        /// The records from the start offset on that were delivered.
        batches: Vec<DeliveryBatch>,
    }

    /// Adjacent records in one state.
    struct DeliveryBatch {
        /// The first offset.
        first_offset: i64,
        /// The last offset.
        last_offset: i64,
        /// 0 for available, 2 for acknowledged, 4 for archived.
        delivery_state: i8,
        /// How often the records were delivered.
        delivery_count: i16,
    }

    /// WriteShareGroupState.
    message WriteShareGroupStateRequest = 85, versions 0..=1, flexible 0 {
        /// The group.
        group_id: String,
        /// By topic.
        topics: Vec<WriteTopic>,
    }

    /// The response to [`WriteShareGroupStateRequest`].
    message WriteShareGroupStateResponse = 85, versions 0..=1, flexible 0 {
        /// By topic.
        results: Vec<TopicResult>,
    }

    /// The partitions of one topic.
    struct WriteTopic {
        /// The topic.
        topic_id: Uuid,
        /// By partition.
        partitions: Vec<WritePartition>,
    }

    /// The changes of a share partition.
    struct WritePartition {
        /// The partition's index.
        index: i32,
        /// The epoch of the state.
        state_epoch: i32,
        /// The epoch of the partition's leader.
        leader_epoch: i32,
        /// All records below are done. -1 if that is unknown.
        start_offset: i64,
        /// The number of records from the start offset on that are done.
        delivery_complete_count: i32 [since(1).ignorable()] = -1,
        /// The records from the start offset on that were delivered.
        batches: Vec<DeliveryBatch>,
    }

    /// DeleteShareGroupState.
    message DeleteShareGroupStateRequest = 86, versions 0..=0, flexible 0 {
        /// The group.
        group_id: String,
        /// By topic.
        topics: Vec<DeleteTopic>,
    }

    /// The response to [`DeleteShareGroupStateRequest`].
    message DeleteShareGroupStateResponse = 86, versions 0..=0, flexible 0 {
        /// By topic.
        results: Vec<TopicResult>,
    }

    /// The partitions of one topic.
    struct DeleteTopic {
        /// The topic.
        topic_id: Uuid,
        /// By partition.
        partitions: Vec<DeletePartition>,
    }

    /// A share partition that is deleted.
    struct DeletePartition {
        /// The partition's index.
        index: i32,
    }

    /// ReadShareGroupStateSummary.
    message ReadShareGroupStateSummaryRequest = 87, versions 0..=1, flexible 0 {
        /// The group.
        group_id: String,
        /// By topic.
        topics: Vec<ReadTopic>,
    }

    /// The response to [`ReadShareGroupStateSummaryRequest`].
    message ReadShareGroupStateSummaryResponse = 87, versions 0..=1, flexible 0 {
        /// By topic.
        results: Vec<TopicSummary>,
    }

    /// The partitions of one topic.
    struct TopicSummary {
        /// The topic.
        topic_id: Uuid,
        /// By partition.
        partitions: Vec<PartitionSummary>,
    }

    /// The state of a share partition without its batches.
    struct PartitionSummary {
        /// The partition's index.
        index: i32,
        /// The error.
        error_code: i16,
        /// The text of the error.
        error_message: Option<String>,
        /// The epoch of the state.
        state_epoch: i32,
        /// The epoch of the partition's leader.
        leader_epoch: i32,
        /// All records below are done. -1 if that is unknown.
        start_offset: i64,
        /// The number of records from the start offset on that are done.
        delivery_complete_count: i32 [since(1).ignorable()] = -1,
    }
}

answered! {
    InitializeShareGroupStateRequest by InitializeShareGroupStateResponse,
    ReadShareGroupStateRequest by ReadShareGroupStateResponse,
    WriteShareGroupStateRequest by WriteShareGroupStateResponse,
    DeleteShareGroupStateRequest by DeleteShareGroupStateResponse,
    ReadShareGroupStateSummaryRequest by ReadShareGroupStateSummaryResponse,
}
