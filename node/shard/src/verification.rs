//! Asks the transaction coordinator before a partition takes the first write of a transaction (KIP-890).
//!
//! With transaction version 1 the coordinator only confirms that the producer has added the partition. With version 2 it
//! adds the partition.

use crate::connections::shares::Share;
use crate::services::Writer;
use crate::shard::Shard;
use flowstone_base::refusal::Refusal;
use flowstone_log::TransactionalWrite;
use flowstone_replicas::traffic::add;
use flowstone_runtime::sleep;
use flowstone_transactions::{Producer, Version};
use flowstone_types::PartitionId;
use flowstone_wire::ErrorCode;
use futures_lite::future::or;
use std::future::ready;
use std::rc::Rc;
use std::time::Duration;

/// The most times that the coordinator is asked for one request. After that, the producer has to
/// retry.
const ROUNDS_MAX: usize = 5;
/// The pause before the coordinator is asked again after CONCURRENT_TRANSACTIONS. Apache Kafka's
/// coordinator returns that error at once, and does not wait for the previous transaction to end.
const BACKOFF: Duration = Duration::from_millis(20);
/// How long a request waits for a coordinator while other requests wait for its memory. Then the producer has to retry.
const CROWDED_WAIT_MAX: Duration = Duration::from_millis(250);

/// Why a write is not verified.
#[derive(Clone)]
pub enum Unverified {
    /// The write is not part of a transaction, or the partition refuses it.
    Refused(Refusal),
    /// The coordinator gave no answer. The client should retry.
    Later(ErrorCode),
}

/// Verifies writes to partitions that this broker leads. Each write is a partition and the base
/// sequence of its batch. `share` is the pool in which their request holds memory.
pub async fn verify(
    shard: &Rc<Shard>,
    share: Share,
    writer: &Writer<'_>,
    writes: &[(PartitionId, i32)],
) -> Vec<Result<(), Unverified>> {
    let Producer { id: producer, epoch } = writer.producer;
    let bumps_epoch = writer.version == Version::V2;
    let mut results = vec![Err(Unverified::Later(ErrorCode::ConcurrentTransactions)); writes.len()];
    let mut open: Vec<usize> = (0..writes.len()).collect();
    for _ in 0..ROUNDS_MAX {
        let begin = move |owner: &Rc<Shard>, id, sequence| {
            let write = TransactionalWrite { producer, epoch, sequence, bumps_epoch };
            ready(owner.replicas.get(id).and_then(|partition| partition.begin_verification(&write)))
        };
        let begun = shard.on_owners(open.iter().map(|at| writes[*at]).collect(), begin).await;
        let mut tickets = Vec::new();
        for (at, begun) in std::mem::take(&mut open).into_iter().zip(begun) {
            match begun {
                Ok(Some(ticket)) => tickets.push((at, ticket)),
                Ok(None) => results[at] = Ok(()),
                Err(refusal) => results[at] = Err(Unverified::Refused(refusal)),
            }
        }
        let epoch_min = tickets.iter().map(|(_, ticket)| ticket.coordinator_epoch()).max();
        let Some(epoch_min) = epoch_min else { break };
        let ids = tickets.iter().map(|(at, _)| writes[*at].0).collect();
        let unanswered = async {
            crowded(shard, share).await;
            vec![Err(ErrorCode::NetworkException); tickets.len()]
        };
        let answers = or(shard.services().verify(writer, epoch_min, ids), unanswered).await;
        let mut places = Vec::new();
        let mut verified = Vec::new();
        let mut refused = Vec::new();
        for ((at, ticket), answer) in tickets.into_iter().zip(answers) {
            match answer {
                Ok(()) => {
                    places.push(at);
                    verified.push((writes[at].0, ticket));
                }
                Err(ErrorCode::ConcurrentTransactions) => open.push(at),
                Err(code) => {
                    add(&shard.metrics.verifications_failed, 1);
                    results[at] = Err(unverified(writer, code));
                    // After a retriable error, the verification stays open: the producer repeats
                    // this batch, and no later batch may overtake it.
                    if matches!(results[at], Err(Unverified::Refused(_))) {
                        refused.push((writes[at].0, ticket));
                    }
                }
            }
        }
        let abandon = |owner: &Rc<Shard>, id, ticket| {
            if let Some(partition) = owner.replicas.find(id) {
                partition.abandon_verification(ticket);
            }
            ready(())
        };
        if !refused.is_empty() {
            shard.on_owners(refused, abandon).await;
        }
        let must_pause = !open.is_empty();
        let confirm = |owner: &Rc<Shard>, id, ticket| {
            ready(owner.replicas.find(id).is_some_and(|it| it.confirm_verification(ticket)))
        };
        for (at, is_confirmed) in places.into_iter().zip(shard.on_owners(verified, confirm).await) {
            if is_confirmed {
                results[at] = Ok(());
            } else {
                // A transaction marker or a new leader epoch has voided the answer, so ask again.
                open.push(at);
            }
        }
        if open.is_empty() {
            break;
        }
        if must_pause {
            sleep(BACKOFF).await;
        }
    }
    results
}

/// Returns once the request has waited for `CROWDED_WAIT_MAX`, and other requests wait for its pool
/// `share`. So a coordinator that hangs holds up only its own producers.
async fn crowded(shard: &Shard, share: Share) {
    loop {
        sleep(CROWDED_WAIT_MAX).await;
        if shard.connections.memory.for_requests(share).is_awaited() {
            return;
        }
    }
}

/// What an error of the coordinator means for the write.
fn unverified(writer: &Writer<'_>, code: ErrorCode) -> Unverified {
    const NOT_ADDED: &str = "the partition was not added to the producer's transaction";
    Unverified::Refused(match code {
        ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch.into(),
        ErrorCode::TransactionAbortable if writer.knows_abortable => Refusal::new(code, NOT_ADDED),
        ErrorCode::TransactionAbortable | ErrorCode::InvalidTxnState => {
            Refusal::new(ErrorCode::InvalidTxnState, NOT_ADDED)
        }
        ErrorCode::ClusterAuthorizationFailed => Refusal::new(
            ErrorCode::InvalidTxnState,
            "this broker lacks ClusterAction at the transaction coordinator",
        ),
        // The coordinator's metadata may be behind that of this broker.
        ErrorCode::UnknownTopicOrPartition
        | ErrorCode::OperationNotAttempted
        | ErrorCode::NetworkException
        | ErrorCode::NotCoordinator
        | ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::CoordinatorNotAvailable => return Unverified::Later(code),
        code => code.into(),
    })
}
