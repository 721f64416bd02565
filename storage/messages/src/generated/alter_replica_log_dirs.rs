//! AlterReplicaLogDirs. Written by `make messages`. Do not edit.

message! {
    message AlterReplicaLogDirsRequest = 34, versions 1..=2, flexible 2 {
        dirs: Vec<AlterReplicaLogDir>,
    }
    struct AlterReplicaLogDir {
        path: StrBytes,
        topics: Vec<AlterReplicaLogDirTopic>,
    }
    struct AlterReplicaLogDirTopic {
        name: TopicName,
        partitions: Vec<i32>,
    }
}

message! {
    message AlterReplicaLogDirsResponse = 34, versions 1..=2, flexible 2 {
        throttle_time_ms: i32,
        results: Vec<AlterReplicaLogDirTopicResult>,
    }
    struct AlterReplicaLogDirTopicResult {
        topic_name: TopicName,
        partitions: Vec<AlterReplicaLogDirPartitionResult>,
    }
    struct AlterReplicaLogDirPartitionResult {
        partition_index: i32,
        error_code: i16,
    }
}
