//! EndTxn. Written by `make messages`. Do not edit.

message! {
    message EndTxnRequest = 26, versions 0..=5, flexible 3 {
        transactional_id: TransactionalId,
        producer_id: ProducerId,
        producer_epoch: i16,
        committed: bool,
    }
}

message! {
    message EndTxnResponse = 26, versions 0..=5, flexible 3 {
        throttle_time_ms: i32,
        error_code: i16,
        producer_id: ProducerId [since(5).ignorable()] = ProducerId(-1),
        producer_epoch: i16 [since(5).ignorable()] = -1,
    }
}
