//! The transaction coordinator (KIP-98, KIP-360), for transaction versions 1 and 2 (KIP-890).
//!
//! One [`Transactions`] coordinates the transactional ids of one `__transaction_state` partition. [`Loading`] rebuilds it
//! from the log. It is pure: the time, the log and the configuration arrive in a [`Turn`].
//!
//! Each change takes the same steps. `rules` decides the next record, and the log appends or
//! refuses it at once. The function that applies an appended record is also used for loading. So
//! the state in memory always equals the log, and no change is ever undone.
//!
//! Invariant: clients and other brokers see only committed changes. So each [`Effect`] that they
//! can see names the offset that the high watermark must reach first.

#![no_std]

extern crate alloc;

mod coordinator;
mod load;
mod records;
mod request;
mod rules;
mod table;
mod transaction;

pub use coordinator::{
    Config, Effect, HOLD_MAX, Log, Markers, RETRY, Transactions, Turn, is_valid_id,
};
pub use load::{Loading, ReplayError};
pub use records::{Record, TransactionLogKey, TransactionLogValue};
pub use request::{Answer, Error, Operation, Reply, Request, RequestId, Version};
pub use table::TRANSACTION_BYTES_MAX;
pub use transaction::{Partitions, Producer, State, Text, Transaction};
