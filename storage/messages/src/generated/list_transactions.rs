//! ListTransactions. Written by `make messages`. Do not edit.

message! {
    message ListTransactionsRequest = 66, versions 0..=2, flexible 0 {
        state_filters: Vec<StrBytes>,
        producer_id_filters: Vec<ProducerId>,
        duration_filter: i64 [since(1)] = -1,
        transactional_id_pattern: Option<StrBytes> [since(2)],
    }
}

message! {
    message ListTransactionsResponse = 66, versions 0..=2, flexible 0 {
        throttle_time_ms: i32,
        error_code: i16,
        unknown_state_filters: Vec<StrBytes>,
        transaction_states: Vec<TransactionState>,
    }
    struct TransactionState {
        transactional_id: TransactionalId,
        producer_id: ProducerId,
        transaction_state: StrBytes,
    }
}
