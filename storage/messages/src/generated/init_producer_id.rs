//! InitProducerId. Written by `make messages`. Do not edit.

message! {
    message InitProducerIdRequest = 22, versions 0..=5, flexible 2 {
        transactional_id: Option<TransactionalId> = Some(TransactionalId::default()),
        transaction_timeout_ms: i32,
        producer_id: ProducerId [since(3)] = ProducerId(-1),
        producer_epoch: i16 [since(3)] = -1,
    }
}

message! {
    message InitProducerIdResponse = 22, versions 0..=5, flexible 2 {
        throttle_time_ms: i32,
        error_code: i16,
        producer_id: ProducerId = ProducerId(-1),
        producer_epoch: i16,
    }
}
