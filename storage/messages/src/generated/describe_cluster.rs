//! DescribeCluster. Written by `make messages`. Do not edit.

message! {
    message DescribeClusterRequest = 60, versions 0..=2, flexible 0 {
        include_cluster_authorized_operations: bool,
        endpoint_type: i8 [since(1)] = 1,
        include_fenced_brokers: bool [since(2)],
    }
}

message! {
    message DescribeClusterResponse = 60, versions 0..=2, flexible 0 {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<StrBytes>,
        endpoint_type: i8 [since(1)] = 1,
        cluster_id: StrBytes,
        controller_id: BrokerId = BrokerId(-1),
        brokers: Vec<DescribeClusterBroker>,
        cluster_authorized_operations: i32 = i32::MIN,
    }
    struct DescribeClusterBroker {
        broker_id: BrokerId,
        host: StrBytes,
        port: i32,
        rack: Option<StrBytes>,
        is_fenced: bool [since(2)],
    }
}
