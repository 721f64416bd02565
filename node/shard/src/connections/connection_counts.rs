//! Counts the open connections of this node, for the limits and for placement.
//!
//! As in Apache Kafka, connections to controller listeners are counted separately. Clients at their
//! limit must not lock out the other controllers of a combined node.
//!
//! The counts live on the listener's shard only, so they need no lock. Other shards report the end of a
//! connection by mail.

use flowstone_controller::ConnectionId;
use flowstone_runtime::local::Notify;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::net::IpAddr;
use std::ops::Range;

/// The numbers of open connections, by shard and by address.
pub struct ConnectionCounts {
    per_shard: RefCell<Vec<usize>>,
    per_listener: RefCell<HashMap<&'static str, usize>>,
    of_clients: Side,
    of_controllers: Side,
    accepted: Cell<u64>,
    changed: Notify,
    closing: Cell<bool>,
}

/// The connections to either the controller listeners or the other listeners.
#[derive(Default)]
struct Side {
    per_address: RefCell<HashMap<IpAddr, usize>>,
    total: Cell<usize>,
}

impl ConnectionCounts {
    /// No connections, on `shards` shards.
    pub fn new(shards: usize) -> Self {
        Self {
            per_shard: RefCell::new(vec![0; shards]),
            per_listener: RefCell::default(),
            of_clients: Side::default(),
            of_controllers: Side::default(),
            accepted: Cell::new(0),
            changed: Notify::new(),
            closing: Cell::new(false),
        }
    }

    const fn side(&self, for_controllers: bool) -> &Side {
        if for_controllers { &self.of_controllers } else { &self.of_clients }
    }

    /// Notes that a connection of `address` ended on shard `index`.
    pub fn left(
        &self,
        address: IpAddr,
        index: usize,
        listener: &'static str,
        for_controllers: bool,
    ) {
        *self.per_listener.borrow_mut().entry(listener).or_default() -= 1;
        self.per_shard.borrow_mut()[index] -= 1;
        let side = self.side(for_controllers);
        let mut per_address = side.per_address.borrow_mut();
        let count = per_address.get_mut(&address).expect("it was counted when it came");
        *count -= 1;
        if *count == 0 {
            per_address.remove(&address);
        }
        side.total.set(side.total.get() - 1);
        self.changed.notify_all();
    }

    /// Notes that a connection moved to another shard.
    pub fn moved(&self, from: usize, to: usize) {
        let mut per_shard = self.per_shard.borrow_mut();
        per_shard[from] -= 1;
        per_shard[to] += 1;
    }

    /// Refuses all further connections.
    pub fn close(&self) {
        self.closing.set(true);
        self.changed.notify_all();
    }

    /// How many connections were accepted so far.
    pub fn accepted(&self) -> u64 {
        self.accepted.get()
    }

    /// How many connections are open.
    pub fn total(&self) -> usize {
        self.of_clients.total.get() + self.of_controllers.total.get()
    }

    /// How many connections are open to the controller listeners, or to the other listeners.
    pub fn of(&self, for_controllers: bool) -> usize {
        self.side(for_controllers).total.get()
    }

    /// How many connections are open to this listener.
    pub fn of_listener(&self, listener: &str) -> usize {
        self.per_listener.borrow().get(listener).copied().unwrap_or(0)
    }

    /// How many connections `address` has to the controller listeners, or to the other listeners.
    pub fn of_address(&self, address: IpAddr, for_controllers: bool) -> usize {
        self.side(for_controllers).per_address.borrow().get(&address).copied().unwrap_or(0)
    }

    /// Whether new connections are refused.
    pub fn is_closed(&self) -> bool {
        self.closing.get()
    }

    /// Notes that the limits may have changed. A waiting client is admitted if there is room now.
    pub fn limits_changed(&self) {
        self.changed.notify_all();
    }

    /// Returns once a connection has ended, or new connections are refused.
    pub async fn change(&self) {
        self.changed.notified().await;
    }

    /// Counts a new connection of `address`. Returns the connection's id and its shard, which is
    /// the one of `shards` with the fewest connections.
    pub fn enter(
        &self,
        address: IpAddr,
        listener: &'static str,
        for_controllers: bool,
        shards: Range<usize>,
    ) -> (ConnectionId, usize) {
        *self.per_listener.borrow_mut().entry(listener).or_default() += 1;
        let mut per_shard = self.per_shard.borrow_mut();
        let least = shards.min_by_key(|shard| per_shard[*shard]);
        let shard = least.expect("a node has a shard");
        per_shard[shard] += 1;
        let side = self.side(for_controllers);
        *side.per_address.borrow_mut().entry(address).or_default() += 1;
        side.total.set(side.total.get() + 1);
        self.accepted.set(self.accepted.get() + 1);
        (ConnectionId(self.accepted.get()), shard)
    }
}
