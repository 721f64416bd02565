//! Wakes requests that wait for a change of a partition.
//!
//! The partition knows neither the request nor its connection. A fetch is found by a key, on any shard (`fetch/watch.rs`).

use crate::fetch::watch::{ChangeList, FetchKey, WatchRef};
use flowstone_runtime::deadline;
use flowstone_runtime::local::Notify;
use flowstone_types::Instant;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;

/// A request leaves this at a partition to be woken.
pub trait WakeUp {
    /// The partition has changed, failed or been deleted: the request should look again.
    fn wake(self: Rc<Self>);
}

/// Wakes a waiting request.
pub type Wake = Rc<dyn WakeUp>;

impl WakeUp for Notify {
    fn wake(self: Rc<Self>) {
        self.notify_all();
    }
}

/// What a waiting fetch waits for: a change of a partition, a follower's next request, or the end of its connection.
#[derive(Default)]
pub struct FetchWait {
    moved: Notify,
    is_over: Cell<bool>,
    has_successor: Cell<bool>,
}

impl FetchWait {
    /// Notes that a partition has changed.
    pub fn wake(&self) {
        self.moved.notify_all();
    }

    /// Notes whether the follower has sent its next request. The fetch is then answered at once.
    pub fn set_successor(&self, has_arrived: bool) {
        self.has_successor.set(has_arrived);
        self.moved.notify_all();
    }

    /// Whether the fetch may wait for records.
    pub fn may_wait(&self) -> bool {
        !self.is_over() && !self.has_successor.get()
    }

    /// The client is gone: ends the fetch.
    pub fn end(&self) {
        self.is_over.set(true);
        self.moved.notify_all();
    }

    /// Whether the client is gone.
    pub fn is_over(&self) -> bool {
        self.is_over.get()
    }

    /// Returns once the client is gone.
    pub async fn over(&self) {
        loop {
            let next = self.next_move();
            if self.is_over() {
                return;
            }
            next.await;
        }
    }

    /// Returns after the next change, counted from this call.
    pub fn next_move(&self) -> impl Future<Output = ()> {
        self.moved.notified()
    }
}

/// The fetches that wait on this shard.
#[derive(Default)]
pub struct WaitingFetches {
    shard: usize,
    waiting: RefCell<HashMap<u64, Rc<FetchWait>, foldhash::fast::FixedState>>,
    next: Cell<u64>,
    /// Asks another shard to wake one of its fetches.
    elsewhere: OnceCell<Box<dyn Fn(FetchKey)>>,
}

impl WaitingFetches {
    /// An empty set of waiting fetches, for this shard.
    pub fn new(shard: usize) -> Self {
        Self { shard, ..Self::default() }
    }

    /// From now on, `send` passes the keys of other shards to their [`WaitingFetches::wake`].
    pub fn connect(&self, send: impl Fn(FetchKey) + 'static) {
        assert!(self.elsewhere.set(Box::new(send)).is_ok(), "a shard starts once");
    }

    /// Waits until `until` for a change in `changes`, or for the end of the connection.
    pub async fn wait(&self, waiting: &Rc<FetchWait>, changes: &ChangeList, until: Instant) {
        let number = self.next.replace(self.next.get() + 1);
        if !waiting.may_wait() || !changes.wake_at_next(FetchKey { shard: self.shard, number }) {
            return;
        }
        self.waiting.borrow_mut().insert(number, Rc::clone(waiting));
        deadline(until, waiting.next_move()).await;
        self.waiting.borrow_mut().remove(&number);
    }

    /// Fires one watch, and no other watch of its partition.
    pub fn fire(&self, watch: &WatchRef) {
        if let Some(fetch) = watch.changed() {
            self.wake(fetch);
        }
    }

    /// Wakes a fetch of any shard, if it still waits.
    pub fn wake(&self, key: FetchKey) {
        if key.shard != self.shard {
            self.elsewhere.get().expect("shards are connected before they serve")(key);
        } else if let Some(waiting) = self.waiting.borrow().get(&key.number) {
            waiting.wake();
        }
    }
}
