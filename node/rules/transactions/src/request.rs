//! What a transaction coordinator is asked, and what it answers.

use crate::transaction::{Partitions, Producer, Text};
use flowstone_state_memory::Sender;

/// Identifies a request, so that the shell can answer it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RequestId(pub u64);

/// The protocol of a transaction. The version of a request tells which one its client uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Version {
    /// Transaction versions 0 and 1: the producer adds partitions itself, and keeps its epoch.
    V1,
    /// Transaction version 2: partition leaders add partitions, and each transaction ends with a new epoch.
    V2,
}

/// A request about one transactional id.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Request {
    /// The `transactional.id`.
    pub transactional_id: Text,
    /// What to do.
    pub operation: Operation,
}

/// What a request asks for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Operation {
    /// InitProducerId: fence earlier producers, and abort their transaction.
    Init {
        /// `transaction.timeout.ms`.
        timeout_ms: i32,
        /// The id and epoch that the producer has, if it only wants a new epoch (KIP-360).
        current: Option<Producer>,
        /// Whether an unknown transactional id is created. Otherwise the answer is [`Error::NotEnabled`].
        may_create: bool,
        /// Whose memory a new transactional id is.
        sender: Sender,
    },
    /// AddPartitionsToTxn and AddOffsetsToTxn.
    Add {
        /// Who asks.
        producer: Producer,
        /// The partitions, all of which exist.
        partitions: Partitions,
        /// The producer's protocol.
        version: Version,
    },
    /// AddPartitionsToTxn with VerifyOnly: whether these partitions were added.
    Verify {
        /// Who writes to them.
        producer: Producer,
        /// The partitions.
        partitions: Partitions,
    },
    /// EndTxn.
    End {
        /// Who asks.
        producer: Producer,
        /// Whether to commit or abort.
        is_commit: bool,
        /// The producer's protocol.
        version: Version,
    },
}

/// The answer to a request.
pub type Answer = Result<Reply, Error>;

/// The answer to a request that was carried out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reply {
    /// The id and epoch that the producer uses from now on.
    pub producer: Producer,
    /// The partitions of [`Operation::Verify`] that are not in the transaction.
    pub missing: Partitions,
}

impl From<Producer> for Reply {
    fn from(producer: Producer) -> Self {
        Self { producer, missing: Partitions::new() }
    }
}

/// Why a request is refused. All but the last three have the name of Kafka's error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Error {
    /// The coordinator is loading, or got no producer id from the controller.
    CoordinatorLoadInProgress,
    /// The log takes no record now: its disk is full, or too few replicas are in sync.
    CoordinatorNotAvailable,
    /// Another broker coordinates this transactional id.
    NotCoordinator,
    /// The transactional id is empty or too long.
    InvalidRequest,
    /// The transaction cannot end in this way.
    InvalidTxnState,
    /// The transactional id is unknown, or has another producer id.
    InvalidProducerIdMapping,
    /// The timeout is not positive, or is above `transaction.max.timeout.ms`.
    InvalidTransactionTimeout,
    /// The markers of the previous transaction are still being written.
    ConcurrentTransactions,
    /// A newer epoch exists.
    ProducerFenced,
    /// The transactional id is unknown, and the request may not create it.
    NotEnabled,
    /// The node's memory for transactional ids has no room for this id or its partitions.
    Full,
    /// [`TRANSACTION_BYTES_MAX`](crate::TRANSACTION_BYTES_MAX) is reached.
    TooManyPartitions,
}
