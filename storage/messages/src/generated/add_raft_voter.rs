//! AddRaftVoter. Written by `make messages`. Do not edit.

message! {
    message AddRaftVoterRequest = 80, versions 0..=1, flexible 0 {
        cluster_id: Option<StrBytes> = Some(StrBytes::default()),
        timeout_ms: i32,
        voter_id: i32,
        voter_directory_id: Uuid,
        listeners: Vec<Listener>,
        ack_when_committed: bool [since(1)] = true,
    }
    struct Listener {
        name: StrBytes,
        host: StrBytes,
        port: u16,
    }
}

message! {
    message AddRaftVoterResponse = 80, versions 0..=1, flexible 0 {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<StrBytes> = Some(StrBytes::default()),
    }
}
