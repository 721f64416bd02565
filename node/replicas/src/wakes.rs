//! Wakes fetches that wait for a change of a partition.
//!
//! A fetch leaves a wake-up at each partition that it waits for. The partition knows neither the fetch nor the
//! shard on which it waits.

use flowstone_runtime::local::Notify;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;

/// A fetch leaves this at a partition to be woken.
pub trait WakeUp {
    /// The partition has changed, failed or been deleted: the fetch should read again.
    fn wake(self: Rc<Self>);
}

/// Wakes a waiting fetch.
pub type Wake = Rc<dyn WakeUp>;

impl WakeUp for Notify {
    fn wake(self: Rc<Self>) {
        self.notify_all();
    }
}

/// What a waiting fetch waits for: a change of a partition, or the end of its connection.
#[derive(Default)]
pub struct FetchWait {
    moved: Notify,
    is_over: Cell<bool>,
}

impl FetchWait {
    /// Notes that a partition has changed.
    pub fn wake(&self) {
        self.moved.notify_all();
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

/// The fetches of this shard that wait for partitions of other shards. The wake-up at such a partition is a key
/// to one of these.
#[derive(Default)]
pub struct WaitingFetches {
    waiting: RefCell<HashMap<u64, Rc<FetchWait>>>,
    next: Cell<u64>,
}

impl WaitingFetches {
    /// Adds a fetch. Returns the key that removes it.
    pub fn enter(&self, waiting: &Rc<FetchWait>) -> u64 {
        let key = self.next.get();
        self.next.set(key + 1);
        self.waiting.borrow_mut().insert(key, Rc::clone(waiting));
        key
    }

    /// Notes that a partition has changed that this fetch waits for.
    pub fn wake(&self, key: u64) {
        if let Some(waiting) = self.waiting.borrow().get(&key) {
            waiting.wake();
        }
    }

    /// Removes a fetch.
    pub fn leave(&self, key: u64) {
        self.waiting.borrow_mut().remove(&key);
    }
}
