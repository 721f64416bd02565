//! AddOffsetsToTxn. Written by `make messages`. Do not edit.

message! {
    message AddOffsetsToTxnRequest = 25, versions 0..=4, flexible 3 {
        transactional_id: TransactionalId,
        producer_id: ProducerId,
        producer_epoch: i16,
        group_id: GroupId,
    }
}

message! {
    message AddOffsetsToTxnResponse = 25, versions 0..=4, flexible 3 {
        throttle_time_ms: i32,
        error_code: i16,
    }
}
