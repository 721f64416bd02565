//! FindCoordinator. Written by `make messages`. Do not edit.

message! {
    message FindCoordinatorRequest = 10, versions 0..=6, flexible 3 {
        key: StrBytes [until(3)],
        key_type: i8 [since(1)],
        coordinator_keys: Vec<StrBytes> [since(4)],
    }
}

message! {
    message FindCoordinatorResponse = 10, versions 0..=6, flexible 3 {
        throttle_time_ms: i32 [since(1).ignorable()],
        error_code: i16 [until(3)],
        error_message: Option<StrBytes> [since(1).until(3).ignorable()] = Some(StrBytes::default()),
        node_id: BrokerId [until(3)],
        host: StrBytes [until(3)],
        port: i32 [until(3)],
        coordinators: Vec<Coordinator> [since(4)],
    }
    struct Coordinator {
        key: StrBytes,
        node_id: BrokerId,
        host: StrBytes,
        port: i32,
        error_code: i16,
        error_message: Option<StrBytes> = Some(StrBytes::default()),
    }
}
