//! The transactional ids of one partition, their deadlines, and the limits of their memory.

use alloc::collections::{BTreeMap, BTreeSet};
use flowstone_state_memory::{
    Charge, ItemKind, Owner, Sender, StateMemory, entry_bytes, node_bytes, text_bytes,
};
use flowstone_types::{Instant, Offset};

use crate::request::Error;
use crate::transaction::{Partitions, Producer, Text, Transaction};

/// Size of the partition list of one transaction: about 65,000 partitions. Its record stays below 1 MiB.
pub const TRANSACTION_BYTES_MAX: usize = 512 << 10;

#[derive(Debug)]
pub(crate) struct Entry {
    pub transaction: Transaction,
    /// The log offset after its newest record.
    pub written: Offset,
    /// An InitProducerId with this id and epoch gets the current ones: its producer has missed the answer.
    pub retry_of: Option<Producer>,
    /// Whether requests wait for its markers.
    pub holds: bool,
    /// Whether all its markers are written.
    pub has_markers: bool,
    deadline: Instant,
    /// The memory for the id, and for the partitions of its transaction.
    charges: [Charge; 2],
}

#[derive(Default, Debug)]
pub(crate) struct Table {
    pub by_id: BTreeMap<Text, Entry>,
    deadlines: BTreeSet<(Instant, Text)>,
    pub memory: StateMemory,
}

impl Table {
    /// Applies a record that is in the log. `transaction` is `None` for a tombstone. The id has no deadline afterwards.
    pub fn apply(&mut self, id: &Text, transaction: Option<Transaction>) {
        let mut charges = <[Charge; 2]>::default();
        if let Some((id, before)) = self.by_id.remove_entry(id) {
            charges = before.charges;
            self.deadlines.remove(&(before.deadline, id));
        }
        let Some(transaction) = transaction else { return };
        let entry = Entry {
            retry_of: transaction.ended_producer(),
            transaction,
            written: Offset::ZERO,
            holds: true,
            has_markers: false,
            deadline: Instant::NEVER,
            charges,
        };
        self.by_id.insert(id.clone(), entry);
    }

    /// Whether a new record is within the limits. A record that adds nothing always is, so every transaction can end.
    pub fn admit(&self, id: &str, next: &Transaction, sender: Sender) -> Result<(), Error> {
        let fits =
            if let Some(Entry { transaction, charges: [of_id, open], .. }) = self.by_id.get(id) {
                if bytes_of(&next.partitions)
                    > bytes_of(&transaction.partitions).max(TRANSACTION_BYTES_MAX)
                {
                    return Err(Error::TooManyPartitions);
                }
                let owner = Owner { kind: ItemKind::Transaction, name: id, sender: of_id.sender() };
                self.memory.admits(owner, open.bytes(), open_bytes(&next.partitions))
            } else {
                self.memory.admits(
                    Owner { kind: ItemKind::TransactionalId, name: id, sender },
                    0,
                    id_bytes(id),
                )
            };
        if fits { Ok(()) } else { Err(Error::Full) }
    }

    /// Counts the memory of an id. Its transactions belong to the client that created it, because brokers add their partitions.
    pub fn count(&mut self, id: &str, sender: Sender) {
        let Entry { transaction, charges: [of_id, open], .. } =
            self.by_id.get_mut(id).expect("the caller has applied its record");
        self.memory.count(
            of_id,
            Owner { kind: ItemKind::TransactionalId, name: id, sender },
            id_bytes(id),
        );
        let owner = Owner { kind: ItemKind::Transaction, name: id, sender: of_id.sender() };
        self.memory.count(open, owner, open_bytes(&transaction.partitions));
    }

    pub fn entry(&mut self, id: &str) -> &mut Entry {
        self.by_id.get_mut(id).expect("the caller has seen this id")
    }

    pub fn set_deadline(&mut self, id: &Text, at: Instant) {
        let before = core::mem::replace(&mut self.entry(id).deadline, at);
        self.deadlines.remove(&(before, id.clone()));
        if at != Instant::NEVER {
            self.deadlines.insert((at, id.clone()));
        }
    }

    pub fn next_deadline(&self) -> Instant {
        self.deadlines.first().map_or(Instant::NEVER, |(at, _)| *at)
    }

    /// The ids whose deadlines have come, oldest first.
    pub fn due(&self, now: Instant) -> impl Iterator<Item = &Text> {
        self.deadlines.iter().take_while(move |(at, _)| *at <= now).map(|(_, id)| id)
    }
}

fn id_bytes(id: &str) -> usize {
    entry_bytes::<(Text, Entry)>() + entry_bytes::<(Instant, Text)>() + text_bytes(id)
}

fn open_bytes(partitions: &Partitions) -> usize {
    if partitions.is_empty() {
        0
    } else {
        node_bytes::<(Text, BTreeSet<i32>)>() + bytes_of(partitions)
    }
}

/// About the memory of a partition list, which is more than its size in a record.
fn bytes_of(partitions: &Partitions) -> usize {
    partitions.iter().map(|(topic, indexes)| 128 + topic.len() + 8 * indexes.len()).sum()
}
