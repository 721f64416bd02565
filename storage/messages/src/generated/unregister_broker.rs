//! UnregisterBroker. Written by `make messages`. Do not edit.

message! {
    message UnregisterBrokerRequest = 64, versions 0..=0, flexible 0 {
        broker_id: BrokerId,
    }
}

message! {
    message UnregisterBrokerResponse = 64, versions 0..=0, flexible 0 {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<StrBytes> = Some(StrBytes::default()),
    }
}
