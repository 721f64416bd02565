//! Tells a fetch which of its partitions have changed, whichever shards own them.
//!
//! A fetch that finds no records leaves a watch at the partition. The watch stays there, from
//! request to request, until the partition changes. So a partition without traffic costs neither
//! shard any work, and no message has to remove a watch.
//!
//! A follower's session notes when its latest request arrived. That arrival counts as a fetch of
//! all partitions that the session watches.

use flowstone_types::{Instant, NodeId};
use std::sync::atomic::Ordering::{AcqRel, Acquire, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Identifies a waiting fetch, so that any shard can wake it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FetchKey {
    /// The shard on which the fetch waits.
    pub shard: usize,
    /// The fetch's number on that shard.
    pub number: u64,
}

/// The changed partitions of one connection. The partitions' shards add to this list, and the
/// connection's fetches empty it.
#[derive(Default)]
pub struct ChangeList {
    changed: Mutex<Changed>,
    /// When the latest request of a follower's session arrived.
    heard: AtomicU64,
}

#[derive(Default)]
struct Changed {
    /// The changed partitions, by their *slots*: the numbers by which the connection knows them. A
    /// watch adds its slot once for each time that it was placed at its partition.
    slots: Vec<u32>,
    /// The fetch to wake at the next change.
    waiting: Option<FetchKey>,
}

impl ChangeList {
    /// Calls `changed` with each slot whose partition has changed since the last call. Later
    /// changes wake no fetch until `wake_at_next` is called again.
    pub fn take(&self, changed: impl FnMut(u32)) {
        let mut list = self.lock();
        list.waiting = None;
        list.slots.drain(..).for_each(changed);
    }

    /// Arranges that the next change wakes this fetch. Returns `false` if there is a change
    /// already.
    pub fn wake_at_next(&self, fetch: FetchKey) -> bool {
        let mut list = self.lock();
        let is_empty = list.slots.is_empty();
        list.waiting = is_empty.then_some(fetch);
        is_empty
    }

    /// Notes when a follower's latest request has arrived. That request counts as a fetch of all
    /// watched partitions.
    pub fn heard(&self, at: Instant) {
        self.heard.store(at.0, Release);
    }

    fn lock(&self) -> MutexGuard<'_, Changed> {
        // The mutex is never poisoned, because a panic ends the process.
        self.changed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A connection's request to be told when one partition changes. It ends when this value is
/// dropped.
pub struct Watch(WatchRef);

/// The handle of a [`Watch`] that the partition keeps, on its own shard.
#[derive(Clone)]
pub struct WatchRef(Arc<SharedWatch>);

struct SharedWatch {
    list: Arc<ChangeList>,
    slot: u32,
    at_high_watermark: AtomicBool,
    at_log_end: AtomicBool,
    /// When the last request that included this partition arrived. [`Instant::NEVER`] until the
    /// watch ends.
    ended: AtomicU64,
}

impl Watch {
    /// A watch that adds `slot` to `list`.
    pub fn new(list: &Arc<ChangeList>, slot: u32) -> Self {
        Self(WatchRef(Arc::new(SharedWatch {
            list: Arc::clone(list),
            slot,
            at_high_watermark: AtomicBool::new(false),
            at_log_end: AtomicBool::new(false),
            ended: AtomicU64::new(Instant::NEVER.0),
        })))
    }

    /// The handle that the partition keeps.
    pub const fn as_ref(&self) -> &WatchRef {
        &self.0
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let shared = &self.0.0;
        shared.ended.store(shared.list.heard.load(Acquire), Release);
    }
}

impl WatchRef {
    fn has_ended(&self) -> bool {
        self.0.ended.load(Acquire) != Instant::NEVER.0
    }

    /// When the latest request that included this partition arrived.
    fn heard(&self) -> Instant {
        let latest = self.0.list.heard.load(Acquire);
        Instant(latest.min(self.0.ended.load(Acquire)))
    }

    /// Notes a change. Returns the fetch that must be woken.
    pub(crate) fn changed(&self) -> Option<FetchKey> {
        if self.has_ended() {
            return None;
        }
        let mut list = self.0.list.lock();
        list.slots.push(self.0.slot);
        list.waiting.take()
    }
}

/// The watches at one partition.
#[derive(Default)]
pub struct Watches {
    /// The watches for the high watermark: those of consumers, and of followers that report their
    /// own high watermark.
    high_watermark: Vec<WatchRef>,
    /// The watches for the log end, each with its follower.
    log_end: Vec<(NodeId, WatchRef)>,
}

impl Watches {
    /// Keeps a watch until the next change of the high watermark. A watch that is already here is
    /// not added again.
    pub fn add_for_high_watermark(&mut self, watch: &WatchRef) {
        if !watch.0.at_high_watermark.swap(true, AcqRel) {
            make_room(&mut self.high_watermark, WatchRef::has_ended);
            self.high_watermark.push(watch.clone());
        }
    }

    /// Keeps a follower's watch until the next append. Before ended watches are removed, `heard` is
    /// called as by [`Self::hear`], so that their last fetch still counts.
    pub fn add_for_log_end(
        &mut self,
        follower: NodeId,
        watch: &WatchRef,
        mut heard: impl FnMut(NodeId, Instant),
    ) {
        if !watch.0.at_log_end.swap(true, AcqRel) {
            make_room(&mut self.log_end, |(node, watch)| {
                heard(*node, watch.heard());
                watch.has_ended()
            });
            self.log_end.push((follower, watch.clone()));
        }
    }

    /// Calls `heard` with each follower, and the last time that its session asked for this partition.
    pub fn hear(&self, mut heard: impl FnMut(NodeId, Instant)) {
        self.log_end.iter().for_each(|(node, watch)| heard(*node, watch.heard()));
    }

    /// Fires and removes the watches for the high watermark.
    pub fn high_watermark_changed(&mut self, mut wake: impl FnMut(FetchKey)) {
        for watch in self.high_watermark.drain(..) {
            watch.0.at_high_watermark.store(false, Release);
            watch.changed().map(&mut wake);
        }
    }

    /// Fires and removes the watches for the log end.
    pub fn log_end_changed(&mut self, mut wake: impl FnMut(FetchKey)) {
        for (_, watch) in self.log_end.drain(..) {
            watch.0.at_log_end.store(false, Release);
            watch.changed().map(&mut wake);
        }
    }
}

/// Before a full list grows, removes its ended watches. Otherwise the watches of closed connections
/// would pile up at a partition without traffic.
fn make_room<T>(list: &mut Vec<T>, mut has_ended: impl FnMut(&T) -> bool) {
    if list.len() == list.capacity() {
        list.retain(|watch| !has_ended(watch));
        list.reserve(list.len()); // Leave spare capacity, so that these scans are rare.
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FETCH: FetchKey = FetchKey { shard: 3, number: 9 };

    fn taken(list: &ChangeList) -> Vec<u32> {
        let mut slots = Vec::new();
        list.take(|slot| slots.push(slot));
        slots
    }

    #[test]
    fn many_changes_wake_a_fetch_once() {
        let list = Arc::default();
        let watches = [Watch::new(&list, 0), Watch::new(&list, 1)];
        let mut partitions = [Watches::default(), Watches::default()];
        let mut woken = Vec::new();
        for (partition, watch) in partitions.iter_mut().zip(&watches) {
            partition.add_for_high_watermark(watch.as_ref());
            partition.add_for_high_watermark(watch.as_ref());
        }
        assert!(list.wake_at_next(FETCH));
        for at in [1, 0, 1] {
            partitions[at].high_watermark_changed(|fetch| woken.push(fetch));
        }
        assert!(!list.wake_at_next(FETCH), "it must read first");
        assert_eq!((woken, taken(&list)), (vec![FETCH], vec![1, 0]));
    }

    #[test]
    fn clients_that_come_and_go_leave_nothing_behind() {
        let list = Arc::default();
        let mut partition = Watches::default();
        for slot in 0..1000 {
            partition.add_for_high_watermark(Watch::new(&list, slot).as_ref());
        }
        assert!(partition.high_watermark.len() <= 8);
        partition.high_watermark_changed(|_| panic!("nobody waits"));
        assert!(taken(&list).is_empty());
    }

    #[test]
    fn a_session_counts_for_a_partition_until_it_forgets_it() {
        let list = Arc::<ChangeList>::default();
        let mut partition = Watches::default();
        let kept = Watch::new(&list, 0);
        let forgotten = Watch::new(&list, 1);
        partition.add_for_log_end(NodeId(1), kept.as_ref(), |_, _| {});
        partition.add_for_log_end(NodeId(2), forgotten.as_ref(), |_, _| {});
        list.heard(Instant(5));
        drop(forgotten);
        list.heard(Instant(9));
        let mut heard = Vec::new();
        partition.hear(|node, at| heard.push((node.0, at.0)));
        assert_eq!(heard, [(1, 9), (2, 5)]);
    }
}
