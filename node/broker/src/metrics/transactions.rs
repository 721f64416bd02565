//! The transactions that a shard coordinates, and those that are open in the partitions that it leads.

use crate::broker::Broker;
use crate::coordinator::transactions::Ended;
use flowstone_runtime::wall_clock;
use flowstone_transactions::State;

/// Kafka adds this to `transaction.max.timeout.ms` before it calls a transaction late.
const LATE_AFTER_MS: i64 = 5 * 60_000;

/// One shard's figures.
pub struct OfTransactions {
    /// Transactional ids, by the number of their state.
    pub by_state: [u64; State::ALL.len()],
    /// Transactions whose end was decided.
    pub ended: Ended,
    /// Partitions of writes that the coordinator has not verified.
    pub verifications_failed: u64,
    /// Partitions with a transaction that its coordinator should have ended.
    pub late_partitions: u64,
}

impl OfTransactions {
    /// Requests go on meanwhile.
    pub async fn look(broker: &Broker) -> Self {
        let mut by_state = [0; State::ALL.len()];
        broker
            .coordinators()
            .transactions
            .visit(|_, found| by_state[found.state as usize] += 1)
            .await;
        let timeout_ms = i64::from(broker.view.config().settings.transaction_timeout_ms_max);
        let late_before = wall_clock().0 - timeout_ms - LATE_AFTER_MS;
        let mut late_partitions = 0;
        broker.replicas.for_each(|partition| {
            let is_late =
                partition.log.oldest_transaction_seen().is_some_and(|at| at.0 < late_before);
            late_partitions += u64::from(is_late && partition.is_led());
        });
        Self {
            by_state,
            ended: broker.coordinators().transactions.context.shared.ended.get(),
            verifications_failed: broker.metrics.verifications_failed.get(),
            late_partitions,
        }
    }
}
