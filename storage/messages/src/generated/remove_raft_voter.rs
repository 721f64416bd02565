//! RemoveRaftVoter. Written by `make messages`. Do not edit.

message! {
    message RemoveRaftVoterRequest = 81, versions 0..=0, flexible 0 {
        cluster_id: Option<StrBytes> = Some(StrBytes::default()),
        voter_id: i32,
        voter_directory_id: Uuid,
    }
}

message! {
    message RemoveRaftVoterResponse = 81, versions 0..=0, flexible 0 {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<StrBytes> = Some(StrBytes::default()),
    }
}
