//! The partitions that a connection keeps between two fetches, and its wake-ups there.
//!
//! A consumer asks for the same partitions again and again. So each is looked up once, and a wake-up stays at a
//! partition until it is used. A fetch at the tail then has to renew only the wake-ups at the partitions that
//! gave it records last.
//!
//! All of this belongs to a connection on one shard. When the connection moves or ends, its wake-ups are
//! removed.

use crate::network::client::Client;
use flowstone_base::node::Node;
use flowstone_base::refusal::Refusal;
use flowstone_partition::{On, WaitKey};
use flowstone_replicas::fetch::session::PartitionKey;
use flowstone_replicas::partition::Partition;
use flowstone_replicas::replicas::Replicas;
use flowstone_replicas::wakes::{FetchWait, Wake, WakeUp};
use flowstone_types::PartitionId;
use std::cell::{Cell, OnceCell};
use std::rc::{Rc, Weak};

/// Maximum number of partitions that a connection keeps between two fetches: some 100 KiB of memory. With more,
/// all are looked up each time.
const KEPT_PARTITIONS_MAX: usize = 512;

/// The partitions of a connection's last fetch.
#[derive(Default)]
pub struct FetchedPartitions {
    places: Kept<PartitionKey, Result<FetchedPartition, Refusal>>,
    /// How many of them do not exist.
    unknown: usize,
    /// The state at the lookup.
    generation: Generation,
    /// What the connection's fetch waits for.
    pub waiting: Rc<FetchWait>,
}

/// The generation of the shard's partitions and ACLs, and whether a follower asks.
type Generation = (u64, bool);

/// One partition that a fetch names.
pub struct FetchedPartition {
    /// Its identity.
    pub id: PartitionId,
    /// The shard that owns it.
    pub owner: usize,
    /// The partition itself, if this shard owns it.
    pub local: Option<LocalPartition>,
}

/// A partition of this shard. The reference is weak, so that a deleted partition is freed.
pub struct LocalPartition {
    partition: Weak<Partition>,
    waiting: Rc<FetchWait>,
    /// The wake-ups there, by kind of change. They are made when they are first needed.
    waiters: [OnceCell<Rc<FetchWaiter>>; KINDS_OF_CHANGE],
}

/// The variants of [`On`] that a fetch may wait for: the first ones.
const KINDS_OF_CHANGE: usize = 3;

/// A fetch that waits at a partition.
struct FetchWaiter {
    waiting: Rc<FetchWait>,
    /// The key of the wake-up there. `None` once it was used.
    key: Cell<Option<WaitKey>>,
}

impl WakeUp for FetchWaiter {
    fn wake(self: Rc<Self>) {
        self.key.set(None);
        self.waiting.wake();
    }
}

impl LocalPartition {
    fn new(partition: &Rc<Partition>, waiting: &Rc<FetchWait>) -> Self {
        let (partition, waiting) = (Rc::downgrade(partition), Rc::clone(waiting));
        Self { partition, waiting, waiters: Default::default() }
    }

    /// The partition, if this shard still has it.
    pub fn partition(&self) -> Option<Rc<Partition>> {
        self.partition.upgrade()
    }

    /// Leaves a wake-up for the next change of `on`, unless there is one already. `partition` must be the one that
    /// this refers to.
    pub fn wait(&self, partition: &Partition, on: On) {
        let waiter = self.waiters[on as usize].get_or_init(|| {
            Rc::new(FetchWaiter { waiting: Rc::clone(&self.waiting), key: Cell::new(None) })
        });
        if waiter.key.get().is_none() {
            waiter.key.set(partition.await_change(on, Rc::clone(waiter) as Wake));
        }
    }
}

impl Drop for LocalPartition {
    fn drop(&mut self) {
        let keys = self.waiters.iter().filter_map(|waiter| waiter.get()?.key.take());
        let mut keys = keys.peekable();
        if keys.peek().is_some()
            && let Some(partition) = self.partition.upgrade()
        {
            keys.for_each(|key| partition.forget(key));
        }
    }
}

impl FetchedPartitions {
    /// No partitions yet. The connection's fetches wait at `waiting`.
    pub fn new(waiting: Rc<FetchWait>) -> Self {
        Self { waiting, ..Self::default() }
    }

    /// Looks up the partitions of these keys, in order. Earlier results are reused while the shard's
    /// `generation` is the same.
    pub fn look_up<'a>(
        &mut self,
        generation: Generation,
        client: &Client,
        keys: impl ExactSizeIterator<Item = &'a PartitionKey>,
        find: impl Fn(&PartitionKey, &Rc<FetchWait>) -> Result<FetchedPartition, Refusal>,
    ) {
        if self.generation != generation {
            self.places.truncate(0);
            self.generation = generation;
        }
        let waiting = &self.waiting;
        self.places.follow(keys, Result::is_ok, |key| find(key, waiting));
        self.unknown = 0;
        for place in self.places.values() {
            match place {
                Ok(partition) => client.touches(partition.owner),
                Err(refusal) => self.unknown += usize::from(refusal.is_unknown_partition()),
            }
        }
    }

    /// How many of the partitions do not exist.
    pub fn unknown(&self) -> usize {
        self.unknown
    }

    /// Whether the lookups are still valid.
    pub fn is_current(&self, generation: Generation) -> bool {
        self.generation == generation
    }

    /// The partition at this position of the request.
    pub fn at(&self, at: usize) -> &Result<FetchedPartition, Refusal> {
        &self.places.0[at].1
    }

    /// Keeps the partitions for the next fetch, unless there are too many.
    pub fn keep(&mut self) {
        if self.places.len() > KEPT_PARTITIONS_MAX {
            self.places.truncate(0);
        }
    }
}

impl FetchedPartition {
    /// Looks up a partition for a fetch on shard `here` that waits at `waiting`.
    pub fn find(
        here: usize,
        node: &Node,
        replicas: &Replicas,
        id: PartitionId,
        waiting: &Rc<FetchWait>,
    ) -> Result<Self, Refusal> {
        let owner = node.owner_of(id);
        let local = if owner == here {
            Some(LocalPartition::new(&replicas.get(id)?, waiting))
        } else {
            None
        };
        Ok(Self { id, owner, local })
    }
}

/// One value for each key of a list. The next list reuses them.
struct Kept<K, V>(Vec<(K, V)>);

impl<K, V> Default for Kept<K, V> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<K: Clone + PartialEq, V> Kept<K, V> {
    /// Makes the entries match `keys`. Reuses entries whose key matches and `keeps` accepts; makes the rest. If
    /// the first key is further back in the old list, the old list is rotated first.
    fn follow<'a>(
        &mut self,
        keys: impl ExactSizeIterator<Item = &'a K>,
        keeps: impl Fn(&V) -> bool,
        mut make: impl FnMut(&K) -> V,
    ) where
        K: 'a,
    {
        let entries = &mut self.0;
        let count = keys.len();
        for (at, key) in keys.enumerate() {
            if at == 0
                && let Some(turned) = entries.iter().position(|(kept, _)| kept == key)
            {
                // A session serves another partition first each time.
                entries.rotate_left(turned);
            }
            match entries.get_mut(at) {
                Some((kept, value)) if kept == key && keeps(value) => {}
                Some(entry) => *entry = (key.clone(), make(key)),
                None => entries.push((key.clone(), make(key))),
            }
        }
        entries.truncate(count);
    }

    fn truncate(&mut self, len: usize) {
        self.0.truncate(len);
    }

    fn len(&self) -> usize {
        self.0.len()
    }

    fn values(&self) -> impl ExactSizeIterator<Item = &V> {
        self.0.iter().map(|(_, value)| value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Follows `keys`; which were made for it. A value is its key; those of `refused` are not kept.
    fn made(kept: &mut Kept<char, char>, keys: &str, refused: &str) -> String {
        let (keys, mut made): (Vec<_>, _) = (keys.chars().collect(), String::new());
        let keeps = |value: &char| !refused.contains(*value);
        kept.follow(keys.iter(), keeps, |key| {
            made.push(*key);
            *key
        });
        assert_eq!(kept.values().copied().collect::<Vec<_>>(), keys);
        made
    }

    #[test]
    fn what_is_asked_for_again_is_not_made_again() {
        let mut kept = Kept::default();
        assert_eq!(made(&mut kept, "abcd", ""), "abcd");
        assert_eq!(made(&mut kept, "abcd", ""), "");
        assert_eq!(made(&mut kept, "bcda", ""), "", "KIP-227 sessions turn their order");
        assert_eq!(made(&mut kept, "bcxa", ""), "x");
        assert_eq!(made(&mut kept, "bc", ""), "");
        assert_eq!(made(&mut kept, "bcde", ""), "de");
        assert_eq!(made(&mut kept, "", ""), "");
        assert_eq!(made(&mut kept, "aa", ""), "aa");
    }

    #[test]
    fn what_was_refused_is_tried_again() {
        let mut kept = Kept::default();
        assert_eq!(made(&mut kept, "abc", ""), "abc");
        assert_eq!(made(&mut kept, "abc", "b"), "b");
    }
}
