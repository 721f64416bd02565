//! Counts the memory of the coordinators' state on a node, and decides whose state may grow.
//!
//! An *item* is a group or a transactional id. Its memory is charged to three *accounts*: one for
//! all items with a similar name, one for the connection that last enlarged it, and one for that
//! connection's user and address. An account may hold only a multiple of the memory that is still
//! free. So the largest accounts are refused first, and they always leave memory for smaller ones.
//!
//! A part of the memory is a reserve for the growth of existing items, with accounts of its own. So
//! a flood of new items cannot stop the existing ones.
//!
//! Counting never fails, so stored state always loads. The counters are atomic, because all shards share them.

#![no_std]

extern crate alloc;

use alloc::boxed::Box;
use alloc::sync::Arc;
use core::net::{IpAddr, SocketAddr};
use core::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The number of accounts. An account is found by a hash, so that invented names take no memory.
/// With this many, a small owner rarely shares the account of a large one.
const ACCOUNTS: usize = 1 << 14;
/// The multiple of the free memory that each account may hold: that of similar names, of a
/// connection, and of a user at one address. Without other owners, they can reach 80 %, 89 % and 97
/// % of the limit.
const MULTIPLES: [usize; 3] = [4, 8, 32];
/// After a coordinator has loaded its state, at least an eighth of the limit is free. The limit in
/// force rises if necessary.
const HEADROOM_DIVISOR: usize = 8;

/// One limit, and what counts against it. The default has no limit, and counts nothing.
#[derive(Clone, Default)]
pub struct StateMemory(Option<Arc<Counters>>);

struct Counters {
    limit: usize,
    /// The limit in force. Only loaded state raises it above `limit`.
    ceiling: AtomicUsize,
    used: AtomicUsize,
    refusals: AtomicUsize,
    accounts: Box<[AtomicUsize]>,
    reserve: Option<StateMemory>,
}

/// The figures of a [`StateMemory`] for the metrics.
#[derive(Clone, Copy, Default, Debug)]
pub struct Usage {
    /// The bytes in use.
    pub bytes: usize,
    /// The limit.
    pub bytes_max: usize,
    /// How often growth was refused.
    pub refusals: usize,
}

/// The kinds of items. Each kind has its own accounts, so a client with too many transactional ids
/// can still open transactions with the ids that it has.
#[derive(Clone, Copy, Debug)]
pub enum ItemKind {
    /// A group with its offsets.
    Group,
    /// The stored state of a share partition.
    SharePartition,
    /// A transactional id.
    TransactionalId,
    /// The partitions of an open transaction.
    Transaction,
}

/// The sender of a request, as the hashes of its connection and of its user and address.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Sender([u16; 2]);

impl Sender {
    /// The sender of the brokers' own requests. State that a coordinator has loaded is charged to
    /// it too.
    pub const BROKER: Self = Self([0; 2]);

    /// The sender for a client with this principal and address.
    pub fn client(principal: &str, address: SocketAddr) -> Self {
        let ip = match address.ip() {
            IpAddr::V4(ip) => ip.to_ipv6_mapped(),
            IpAddr::V6(ip) => ip,
        };
        let user = principal.bytes().chain(ip.octets());
        Self([hash(user.clone().chain(address.port().to_be_bytes())), hash(user)])
    }
}

/// Identifies the accounts to which an item is charged.
#[derive(Clone, Copy, Debug)]
pub struct Owner<'a> {
    /// The kind of the item.
    pub kind: ItemKind,
    /// The group id or the transactional id.
    pub name: &'a str,
    /// The sender of the request that enlarges the item.
    pub sender: Sender,
}

impl Owner<'_> {
    /// The three accounts of an item. Names are similar if they differ only in hexadecimal digits,
    /// as those with a counter or a UUID do.
    fn accounts(&self) -> [u16; 3] {
        let similar = hash(self.name.bytes().filter(|byte| !byte.is_ascii_hexdigit()));
        let Sender([connection, user]) = self.sender;
        [(0, similar), (1, connection), (2, user)].map(|(level, key)| {
            let [high, low] = key.to_be_bytes();
            hash([self.kind as u8, level, high, low]) % ACCOUNTS as u16
        })
    }
}

/// The bytes that are counted for one item. They are free again when this is dropped.
#[derive(Default, Debug)]
pub struct Charge {
    memory: StateMemory,
    bytes: u32,
    accounts: [u16; 3],
    sender: Sender,
}

impl Charge {
    /// The counted bytes.
    pub fn bytes(&self) -> usize {
        self.bytes as usize
    }

    /// Who last enlarged the item.
    pub fn sender(&self) -> Sender {
        self.sender
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let Some(counters) = &self.memory.0 else { return };
        for counter in counters.of(self.accounts) {
            counter.fetch_sub(self.bytes(), Relaxed);
        }
        counters.ceiling.fetch_min(counters.with_headroom(), Relaxed);
    }
}

impl StateMemory {
    /// Creates an empty memory of `limit` bytes.
    pub fn new(limit: usize) -> Self {
        Self::with_reserve(limit, 0)
    }

    /// As `new`, with `reserve` more bytes for the growth of existing items.
    pub fn with_reserve(limit: usize, reserve: usize) -> Self {
        Self(Some(Arc::new(Counters {
            limit,
            ceiling: AtomicUsize::new(limit),
            used: AtomicUsize::new(0),
            refusals: AtomicUsize::new(0),
            accounts: (0..ACCOUNTS).map(|_| AtomicUsize::new(0)).collect(),
            reserve: (reserve > 0).then(|| Self::new(reserve)),
        })))
    }

    /// Whether an item may grow from `before` to `after` bytes. The item's own size counts twice
    /// against its accounts, so that an account's largest items are refused first.
    pub fn admits(&self, owner: Owner<'_>, before: usize, after: usize) -> bool {
        let fits = self.fits(owner, before, after);
        if let Some(counters) = self.0.as_ref().filter(|_| !fits) {
            counters.refusals.fetch_add(1, Relaxed);
        }
        fits
    }

    /// As `admits`, for an item that may use the reserve. `borrowed` of its bytes are from the
    /// reserve already.
    pub fn admits_with_reserve(
        &self,
        owner: Owner<'_>,
        before: usize,
        after: usize,
        borrowed: usize,
    ) -> bool {
        after <= before
            || self.reserve().is_some_and(|it| it.fits(owner, borrowed, borrowed + after - before))
            || self.admits(owner, before.saturating_sub(borrowed), after)
    }

    fn reserve(&self) -> Option<&Self> {
        self.0.as_ref()?.reserve.as_ref()
    }

    fn fits(&self, owner: Owner<'_>, before: usize, after: usize) -> bool {
        let Some(counters) = self.0.as_ref().filter(|_| after > before) else { return true };
        let more = after - before;
        let free =
            counters.ceiling.load(Relaxed).saturating_sub(counters.used.load(Relaxed) + more);
        owner.accounts().into_iter().zip(MULTIPLES).all(|(account, multiple)| {
            let held = counters.accounts[usize::from(account)].load(Relaxed);
            held + more + after <= free.saturating_mul(multiple)
        })
    }

    /// Notes that an item has `bytes` now. An item that has grown is charged to the accounts of
    /// `owner` from now on.
    pub fn count(&self, charge: &mut Charge, owner: Owner<'_>, bytes: usize) {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let Some(counters) = self.0.as_ref().filter(|_| bytes != charge.bytes) else { return };
        let (accounts, sender) = if bytes > charge.bytes {
            (owner.accounts(), owner.sender)
        } else {
            (charge.accounts, charge.sender)
        };
        for counter in counters.of(accounts) {
            counter.fetch_add(bytes as usize, Relaxed);
        }
        *charge = Charge { memory: self.clone(), bytes, accounts, sender };
    }

    /// As `count`, for an item that may use the reserve. The item gives the `borrowed` bytes back
    /// as soon as it fits without them.
    pub fn count_with_reserve(
        &self,
        charge: &mut Charge,
        borrowed: &mut Charge,
        owner: Owner<'_>,
        bytes: usize,
    ) {
        let own = charge.bytes();
        if let Some(reserve) = self.reserve().filter(|_| own > 0 && !self.fits(owner, own, bytes)) {
            reserve.count(borrowed, owner, bytes - own);
        } else {
            self.count(charge, owner, bytes);
            *borrowed = Charge::default();
        }
    }

    /// Raises the limit in force after a coordinator has loaded its state, perhaps beyond the
    /// limit. Small accounts must still be able to grow, or a failover would stop all new
    /// consumers.
    pub fn keep_headroom(&self) {
        if let Some(counters) = &self.0 {
            counters.ceiling.fetch_max(counters.with_headroom(), Relaxed);
        }
    }

    /// The current usage, for the metrics.
    pub fn usage(&self) -> Usage {
        self.0.as_ref().map_or_else(Usage::default, |counters| Usage {
            bytes: counters.used.load(Relaxed) + self.reserve().map_or(0, |it| it.usage().bytes),
            bytes_max: counters.limit,
            refusals: counters.refusals.load(Relaxed),
        })
    }
}

impl core::fmt::Debug for StateMemory {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        self.usage().fmt(f)
    }
}

impl Counters {
    /// The counters that include an item with these accounts.
    fn of(&self, accounts: [u16; 3]) -> impl Iterator<Item = &AtomicUsize> {
        accounts.into_iter().map(|at| &self.accounts[usize::from(at)]).chain([&self.used])
    }

    fn with_headroom(&self) -> usize {
        self.limit.max(self.used.load(Relaxed) + self.limit / HEADROOM_DIVISOR)
    }
}

/// The memory for an entry of a B-tree, whose nodes are about half full.
pub const fn entry_bytes<T>() -> usize {
    2 * size_of::<T>()
}

/// The memory for the first node of a B-tree, which has room for eleven entries.
pub const fn node_bytes<T>() -> usize {
    11 * size_of::<T>() + 16
}

/// The memory behind an `Arc<str>`: two counts and the text, rounded as the allocator does.
pub const fn text_bytes(text: &str) -> usize {
    (16 + text.len()).next_multiple_of(16)
}

/// FNV-1a, folded to 16 bits.
fn hash(bytes: impl IntoIterator<Item = u8>) -> u16 {
    let step = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    let hash = bytes.into_iter().fold(0x811c_9dc5, step);
    (hash ^ (hash >> 16)) as u16
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;
    use alloc::string::String;
    use alloc::vec::Vec;

    const LIMIT: usize = 100_000;

    fn owner(name: &str, host: u8, port: u16) -> Owner<'_> {
        let sender = Sender::client("User:a", ([192, 0, 2, host], port).into());
        Owner { kind: ItemKind::Group, name, sender }
    }

    fn counted(memory: &StateMemory, owner: Owner<'_>, bytes: usize) -> Charge {
        let mut charge = Charge::default();
        memory.count(&mut charge, owner, bytes);
        charge
    }

    #[test]
    fn a_client_that_takes_all_it_can_leaves_memory_for_others() {
        type Item = fn(u16) -> (String, u16);
        let cases: [(Item, _, _); 3] = [
            (|n| (format!("job-{n:x}"), n), 79, owner("other", 1, 1)),
            (|n| ("x".repeat(n.into()), 1), 88, owner("other", 1, 2)),
            (|n| ("x".repeat(n.into()), n), 96, owner("other", 2, 1)),
        ];
        for (item, percent, other) in cases {
            let memory = StateMemory::new(LIMIT);
            let add = |(name, port): (String, u16)| {
                let owner = owner(&name, 1, port);
                memory.admits(owner, 0, 100).then(|| counted(&memory, owner, 100))
            };
            let charges: Vec<_> = (0..1_100).map(item).filter_map(add).collect();
            assert_eq!(memory.usage().bytes * 100 / LIMIT, percent);
            assert!(memory.admits(other, 0, 1_000));
            drop(charges);
            assert_eq!(memory.usage().bytes, 0);
        }
    }

    #[test]
    fn the_largest_item_is_refused_first_and_may_keep_its_size() {
        let memory = StateMemory::new(LIMIT);
        let large = owner("g-1", 1, 1);
        let _charge = counted(&memory, large, 70_000);
        assert!(!memory.admits(large, 70_000, 70_001));
        assert!(memory.admits(large, 70_000, 70_000));
        assert!(memory.admits(owner("g-2", 1, 1), 0, 1_000));
        assert_eq!(memory.usage().refusals, 1);
    }

    #[test]
    fn the_reserve_is_limited_and_is_returned() {
        let memory = StateMemory::with_reserve(LIMIT, 10_000);
        let item = owner("g", 1, 1);
        let mut charge = counted(&memory, item, 100);
        let mut borrowed = Charge::default();
        let flood = counted(&memory, item, LIMIT);
        while memory.admits_with_reserve(
            item,
            100 + borrowed.bytes(),
            200 + borrowed.bytes(),
            borrowed.bytes(),
        ) {
            let bytes = 200 + borrowed.bytes();
            memory.count_with_reserve(&mut charge, &mut borrowed, item, bytes);
        }
        assert_eq!((charge.bytes(), borrowed.bytes()), (100, 6_600));
        drop(flood);
        memory.count_with_reserve(&mut charge, &mut borrowed, item, 6_700);
        assert_eq!((borrowed.bytes(), memory.usage().bytes), (0, 6_700));
    }

    #[test]
    fn state_that_was_loaded_beyond_the_limit_stops_only_its_own_growth() {
        let memory = StateMemory::new(LIMIT);
        let loaded =
            counted(&memory, Owner { sender: Sender::BROKER, ..owner("job-1", 1, 1) }, 3 * LIMIT);
        memory.keep_headroom();
        assert!(!memory.admits(owner("job-2", 1, 1), 0, 100));
        assert!(memory.admits(owner("other", 1, 1), 0, 100));
        drop(loaded);
        assert!(!memory.admits(owner("other", 1, 1), 0, LIMIT));
    }
}
