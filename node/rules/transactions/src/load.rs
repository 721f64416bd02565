//! Rebuilds a coordinator from the records of its partition.

use flowstone_schema::DecodeError;
use flowstone_state_memory::StateMemory;
use flowstone_types::Offset;

use crate::coordinator::{Transactions, Turn};
use crate::records;
use crate::table::Table;
use crate::transaction::Text;

/// The transactional ids that have been read so far.
#[derive(Default, Debug)]
pub struct Loading {
    table: Table,
    skipped: usize,
}

/// A record cannot be read. Loading the partition without it could leave a transaction half committed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReplayError {
    /// The key or value ends before its type or version.
    #[error("a transaction record has no type or version")]
    Unnamed,
    /// The key or value does not match its version.
    #[error("a transaction record cannot be read: {0}")]
    Unreadable(#[from] DecodeError),
    /// No coordinator writes such a state, producer id or epoch.
    #[error("the record of transactional id {transactional_id} has an invalid state or producer")]
    Impossible {
        /// The record's key.
        transactional_id: Text,
    },
}

impl Loading {
    /// Applies the next record of the partition. `value` is `None` for a tombstone.
    pub fn replay(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), ReplayError> {
        match records::decode(key, value)? {
            Some((id, transaction)) => self.table.apply(&id, transaction),
            None => self.skipped += 1,
        }
        Ok(())
    }

    /// The number of records with the type or version of a later Kafka. They were skipped, as Kafka does.
    pub const fn skipped(&self) -> usize {
        self.skipped
    }

    /// The log was read up to its `end`. The markers of all prepared transactions are written again.
    pub fn finish(mut self, end: Offset, memory: StateMemory, turn: &mut Turn<'_>) -> Transactions {
        self.table.memory = memory;
        Transactions::loaded(self.table, end, turn)
    }
}
