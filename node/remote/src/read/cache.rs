//! The parts of remote segments that are in memory, or on their way. All readers of a shard share them.
//!
//! Invariants: a part has its memory before its GET. A leased part is not evicted, so a read that got its turn also gets its
//! records. Nobody waits for memory with a lease, so readers never wait for each other in a circle.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use flowstone_base::budget::{Budget, Held};
use flowstone_objects::ObjectError;
use flowstone_runtime::local::{Notify, Permit, Semaphore};
use flowstone_runtime::{now, spawn, turn_began};
use flowstone_types::Instant;

use super::source::{Content, Item, SegmentKey, Source};
use crate::RemoteError;

/// The GETs of a shard that readers wait for.
const GETS_MAX: usize = 16;
/// The GETs of a shard that read ahead. With 30 ms for each, they bring at least 1 GB a second.
pub const GETS_AHEAD_MAX: usize = 32;
/// The memory of an entry without its content.
const ENTRY_BYTES: u64 = 512;
/// Reading ahead does not evict a part for so long after its use.
const USED_KEPT: Duration = Duration::from_secs(1);
/// The same after the part was read ahead.
const AHEAD_KEPT: Duration = Duration::from_secs(10);
/// So much later, the part's memory goes back to local records.
const UNUSED_MAX: Duration = Duration::from_secs(30);

type Key = (SegmentKey, Item);

pub struct Cache {
    memory: Rc<Budget>,
    entries: RefCell<BTreeMap<Key, Rc<Entry>>>,
    /// The order of eviction.
    order: RefCell<BTreeSet<(Instant, Key)>>,
    gets: Semaphore,
    gets_ahead: Semaphore,
}

/// Any reference but that of the cache is a lease.
struct Entry {
    key: Key,
    memory: RefCell<Held>,
    content: OnceCell<Result<Content, RemoteError>>,
    arrived: Notify,
    kept_until: Cell<Instant>,
}

/// Keeps parts in memory.
pub struct Lease {
    cache: Rc<Cache>,
    entries: Vec<Rc<Entry>>,
    /// Its part of the consumer's share.
    turn: Option<Held>,
}

impl Lease {
    /// The parts, in the order in which they were asked for.
    pub fn contents(&self) -> impl Iterator<Item = &Content> {
        self.entries.iter().filter_map(|entry| entry.content.get()?.as_ref().ok())
    }

    /// Adds a part if it has arrived.
    pub fn extend(&mut self, key: Key) -> bool {
        let entry = self.cache.find(key).filter(|entry| entry.content.get().is_some());
        entry.map(|entry| self.entries.push(entry)).is_some()
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.entries.clear();
        if self.cache.memory.is_awaited() {
            self.cache.make_room(0, Instant::NEVER);
        }
    }
}

impl Cache {
    pub fn new(bytes: u64) -> Rc<Self> {
        Rc::new(Self {
            memory: Budget::new(bytes),
            entries: RefCell::default(),
            order: RefCell::default(),
            gets: Semaphore::new(GETS_MAX),
            gets_ahead: Semaphore::new(GETS_AHEAD_MAX),
        })
    }

    pub fn limit(&self) -> u64 {
        self.memory.limit()
    }

    /// Waits for parts of a segment. Missing ones first need room in the consumer's `share`, and then in the cache.
    pub async fn lease(
        self: &Rc<Self>,
        source: &Source,
        items: &[Item],
        share: &Rc<Budget>,
    ) -> Result<Lease, RemoteError> {
        let mut lease = Lease { cache: Rc::clone(self), entries: Vec::new(), turn: None };
        let find = |item: &Item| self.find((source.key, *item));
        let mut reserved = None;
        if items.iter().filter_map(find).count() < items.len() {
            // For all of them, because the others may be evicted meanwhile.
            let bytes = items.iter().map(|item| ENTRY_BYTES + source.memory(*item)).sum();
            lease.turn = Some(share.take(bytes).await);
            self.make_room(bytes, Instant::NEVER);
            reserved = Some(self.memory.take(bytes).await);
        }
        let begin = |item: Item| self.begin(source, &[item], None).remove(0);
        let entry = |item: &Item| find(item).unwrap_or_else(|| begin(*item));
        lease.entries.extend(items.iter().map(entry));
        drop(reserved);
        for entry in &lease.entries {
            if entry.content.get().is_none() {
                entry.arrived.notified().await;
            }
            if let Some(Err(error)) = entry.content.get() {
                return Err(error.clone());
            }
        }
        Ok(lease)
    }

    /// Begins to get parts that nobody waits for yet: one part, or blocks that follow each other. Missing neighbours share a
    /// GET. Returns false if there is no room for that.
    pub fn read_ahead(self: &Rc<Self>, source: &Source, items: &[Item]) -> bool {
        let is_present = |item: &Item| {
            let entries = self.entries.borrow();
            let Some(entry) = entries.get(&(source.key, *item)) else { return false };
            // A slow consumer must not have its parts evicted and read again.
            if entry.kept_until.get() < turn_began().after(AHEAD_KEPT / 2) {
                self.keep_until(entry, now().after(AHEAD_KEPT));
            }
            true
        };
        items.split(is_present).filter(|missing| !missing.is_empty()).all(|missing| {
            let bytes = missing.iter().map(|item| ENTRY_BYTES + source.memory(*item)).sum();
            let permit = self.gets_ahead.try_acquire().filter(|_| self.make_room(bytes, now()));
            permit.map(|permit| self.begin(source, missing, Some(permit))).is_some()
        })
    }

    /// Notes that a consumer has got all of a part. It is kept only for others.
    pub fn passed(&self, key: Key) {
        if let Some(entry) = self.entries.borrow().get(&key) {
            self.keep_until(entry, now());
        }
    }

    /// Forgets the parts of a segment that has damage. The operator may replace its objects.
    pub fn forget(&self, segment: SegmentKey) {
        let is_suspect =
            |entry: &&Rc<Entry>| entry.key.0 == segment && entry.content.get().is_some();
        let keys: Vec<_> =
            self.entries.borrow().values().filter(is_suspect).map(|it| it.key).collect();
        for key in keys {
            self.remove(key);
        }
    }

    /// Evicts unused parts. Returns the memory in use.
    pub fn shrink(&self) -> u64 {
        self.make_room(self.limit(), Instant(now().0.saturating_sub(UNUSED_MAX.as_nanos() as u64)));
        self.memory.used()
    }

    fn find(&self, key: Key) -> Option<Rc<Entry>> {
        let entry = Rc::clone(self.entries.borrow().get(&key)?);
        self.keep_until(&entry, entry.kept_until.get().max(now().after(USED_KEPT)));
        Some(entry)
    }

    fn keep_until(&self, entry: &Entry, time: Instant) {
        let mut order = self.order.borrow_mut();
        order.remove(&(entry.kept_until.replace(time), entry.key));
        order.insert((time, entry.key));
    }

    /// Evicts parts that are kept until `time` at most, until there is room for all who wait, and for `bytes` more.
    fn make_room(&self, bytes: u64, time: Instant) -> bool {
        while self.memory.headroom() < bytes as i64 {
            let is_free = |key: &Key| Rc::strong_count(&self.entries.borrow()[key]) == 1;
            let first = self
                .order
                .borrow()
                .iter()
                .take_while(|it| it.0 <= time)
                .map(|it| it.1)
                .find(is_free);
            let Some(key) = first else { return false };
            self.remove(key);
        }
        true
    }

    fn remove(&self, key: Key) {
        if let Some(entry) = self.entries.borrow_mut().remove(&key) {
            self.order.borrow_mut().remove(&(entry.kept_until.get(), key));
        }
    }

    /// Starts one GET for these parts. The caller has made room for them.
    fn begin(
        self: &Rc<Self>,
        source: &Source,
        items: &[Item],
        ahead: Option<Permit>,
    ) -> Vec<Rc<Entry>> {
        let kept_until = now().after(if ahead.is_some() { AHEAD_KEPT } else { USED_KEPT });
        let insert = |item: &Item| {
            let entry = Rc::new(Entry {
                key: (source.key, *item),
                memory: RefCell::new(self.memory.hold(ENTRY_BYTES + source.memory(*item))),
                content: OnceCell::new(),
                arrived: Notify::new(),
                kept_until: Cell::default(),
            });
            self.keep_until(&entry, kept_until);
            self.entries.borrow_mut().insert(entry.key, Rc::clone(&entry));
            entry
        };
        let entries: Vec<_> = items.iter().map(insert).collect();
        let lease = Lease { cache: Rc::clone(self), entries: entries.clone(), turn: None };
        spawn(fill(lease, source.clone(), ahead));
        entries
    }
}

async fn fill(lease: Lease, source: Source, ahead: Option<Permit>) {
    let cache = &lease.cache;
    let is_ahead = ahead.is_some();
    let _permit = match ahead {
        Some(permit) => permit,
        None => cache.gets.acquire().await,
    };
    // Only the cache and this task are left if the readers have gone.
    if !is_ahead && Rc::strong_count(&lease.entries[0]) == 2 {
        return cache.remove(lease.entries[0].key);
    }
    let items: Vec<_> = lease.entries.iter().map(|entry| entry.key.1).collect();
    let mut all = source.download(&items).await.map(Vec::into_iter);
    for entry in &lease.entries {
        let item = entry.key.1;
        let stored = match &mut all {
            Ok(all) => Ok(all.next().expect("each part has its bytes")),
            // An object that is cut off still has its first blocks.
            Err(RemoteError::Store(ObjectError::Damaged(_))) if items.len() > 1 => {
                source.download(&[item]).await.map(|mut one| one.remove(0))
            }
            Err(error) => Err(error.clone()),
        };
        let content = async { source.decode(item, stored?).await }.await;
        match entry.content.get_or_init(|| content) {
            Ok(content) => entry.memory.borrow_mut().set(ENTRY_BYTES + content.memory() as u64),
            Err(_) => cache.remove(entry.key),
        }
        entry.arrived.notify_all();
    }
}
