//! The transactional ids of one partition, their deadlines, and the limits of their memory.

use alloc::collections::{BTreeMap, BTreeSet};
use flowstone_types::{Instant, Offset};

use crate::request::Error;
use crate::transaction::{Partitions, Producer, Text, Transaction};

/// Memory for the transactional ids of one partition: about 200,000 ids of 64 bytes. Above it, new ids are refused.
pub const IDS_BYTES_MAX: usize = 64 << 20;
/// A longer transactional id counts as long. Those of Kafka Streams and Kafka Connect have about 100 bytes.
pub const SHORT_ID_BYTES_MAX: usize = 512;
/// The part of that memory that long ids may take. So a few thousand of them do not keep all other producers out.
pub const LONG_IDS_BYTES_MAX: usize = IDS_BYTES_MAX / 8;
/// Memory of a transactional id beside its name.
const ENTRY_BYTES: usize = 256;
/// Size of the partition list of one transaction: about 65,000 partitions. Its record stays below 1 MiB.
pub const TRANSACTION_BYTES_MAX: usize = 512 << 10;
/// The same for all open transactions of one partition. Above it, no partition is added until a transaction has ended.
pub const OPEN_BYTES_MAX: usize = 64 << 20;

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
}

#[derive(Default, Debug)]
pub(crate) struct Table {
    pub by_id: BTreeMap<Text, Entry>,
    deadlines: BTreeSet<(Instant, Text)>,
    ids_bytes: usize,
    long_ids_bytes: usize,
    open_bytes: usize,
}

impl Table {
    /// Applies a record that is in the log. `transaction` is `None` for a tombstone. The id has no deadline afterwards.
    pub fn apply(&mut self, id: &Text, transaction: Option<Transaction>) {
        if let Some((id, before)) = self.by_id.remove_entry(id) {
            self.ids_bytes -= id.len() + ENTRY_BYTES;
            self.long_ids_bytes -= long_bytes(&id);
            self.open_bytes -= bytes_of(&before.transaction.partitions);
            self.deadlines.remove(&(before.deadline, id));
        }
        let Some(transaction) = transaction else { return };
        self.ids_bytes += id.len() + ENTRY_BYTES;
        self.long_ids_bytes += long_bytes(id);
        self.open_bytes += bytes_of(&transaction.partitions);
        let entry = Entry {
            retry_of: transaction.ended_producer(),
            transaction,
            written: Offset::ZERO,
            holds: true,
            has_markers: false,
            deadline: Instant::NEVER,
        };
        self.by_id.insert(id.clone(), entry);
    }

    /// Whether a new record is within the limits. A record that adds nothing always is, so every transaction can end.
    pub fn admit(&self, id: &str, next: &Transaction) -> Result<(), Error> {
        let Some(entry) = self.by_id.get(id) else {
            let fits = self.ids_bytes + id.len() + ENTRY_BYTES <= IDS_BYTES_MAX
                && (long_bytes(id) == 0 || self.long_ids_bytes + id.len() <= LONG_IDS_BYTES_MAX);
            return if fits { Ok(()) } else { Err(Error::Full) };
        };
        let bytes = bytes_of(&next.partitions);
        match bytes.saturating_sub(bytes_of(&entry.transaction.partitions)) {
            0 => Ok(()),
            _ if bytes > TRANSACTION_BYTES_MAX => Err(Error::TooManyPartitions),
            more if self.open_bytes + more > OPEN_BYTES_MAX => Err(Error::Full),
            _ => Ok(()),
        }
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

fn long_bytes(id: &str) -> usize {
    if id.len() > SHORT_ID_BYTES_MAX { id.len() } else { 0 }
}

/// About the memory of a partition list, which is more than its size in a record.
fn bytes_of(partitions: &Partitions) -> usize {
    partitions.iter().map(|(topic, indexes)| 128 + topic.len() + 8 * indexes.len()).sum()
}
