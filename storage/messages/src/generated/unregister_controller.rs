//! UnregisterController. Written by `make messages`. Do not edit.

message! {
    message UnregisterControllerRequest = 94, versions 0..=0, flexible 0 {
        controller_id: i32,
    }
}

message! {
    message UnregisterControllerResponse = 94, versions 0..=0, flexible 0 {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<StrBytes> = Some(StrBytes::default()),
    }
}
