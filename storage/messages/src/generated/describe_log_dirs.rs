//! DescribeLogDirs. Written by `make messages`. Do not edit.

message! {
    message DescribeLogDirsRequest = 35, versions 1..=5, flexible 2 {
        topics: Option<Vec<DescribableLogDirTopic>> = Some(Vec::default()),
    }
    struct DescribableLogDirTopic {
        topic: TopicName,
        partitions: Vec<i32>,
    }
}

message! {
    message DescribeLogDirsResponse = 35, versions 1..=5, flexible 2 {
        throttle_time_ms: i32,
        error_code: i16 [since(3).ignorable()],
        results: Vec<DescribeLogDirsResult>,
    }
    struct DescribeLogDirsResult {
        error_code: i16,
        log_dir: StrBytes,
        topics: Vec<DescribeLogDirsTopic>,
        total_bytes: i64 [since(4).ignorable()] = -1,
        usable_bytes: i64 [since(4).ignorable()] = -1,
        is_cordoned: bool [since(5).ignorable()],
    }
    struct DescribeLogDirsTopic {
        name: TopicName,
        partitions: Vec<DescribeLogDirsPartition>,
    }
    struct DescribeLogDirsPartition {
        partition_index: i32,
        partition_size: i64,
        offset_lag: i64,
        is_future_key: bool,
    }
}
