//! TxnOffsetCommit. Written by `make messages`. Do not edit.

message! {
    message TxnOffsetCommitRequest = 28, versions 0..=6, flexible 3 {
        transactional_id: TransactionalId,
        group_id: GroupId,
        producer_id: ProducerId,
        producer_epoch: i16,
        generation_id_or_member_epoch: i32 [since(3)] = -1,
        member_id: StrBytes [since(3)],
        group_instance_id: Option<StrBytes> [since(3)],
        topics: Vec<TxnOffsetCommitRequestTopic>,
    }
    struct TxnOffsetCommitRequestTopic {
        name: TopicName [until(5).ignorable()],
        topic_id: Uuid [since(6).ignorable()],
        partitions: Vec<TxnOffsetCommitRequestPartition>,
    }
    struct TxnOffsetCommitRequestPartition {
        partition_index: i32,
        committed_offset: i64,
        committed_leader_epoch: i32 [since(2).ignorable()] = -1,
        committed_metadata: Option<StrBytes> = Some(StrBytes::default()),
    }
}

message! {
    message TxnOffsetCommitResponse = 28, versions 0..=6, flexible 3 {
        throttle_time_ms: i32,
        topics: Vec<TxnOffsetCommitResponseTopic>,
    }
    struct TxnOffsetCommitResponseTopic {
        name: TopicName [until(5).ignorable()],
        topic_id: Uuid [since(6).ignorable()],
        partitions: Vec<TxnOffsetCommitResponsePartition>,
    }
    struct TxnOffsetCommitResponsePartition {
        partition_index: i32,
        error_code: i16,
    }
}
