//! The open connections of a shard. Decides which are idle, abandoned or unresponsive, and which must give up their memory.

use super::backlogs::Backlog;
use super::client::Client;
use super::client_memory::ClientMemory;
use super::connection_counts::ConnectionCounts;
use super::lost_coordinators::MayHang;
use super::parked_response::Storage;
use super::parking::{SILENCE_MAX, silence_max};
use super::partial_frames::Arrival;
use super::replies::Replies;
use crate::stages::Timed;
use flowstone_base::node::Node;
use flowstone_replicas::wakes::FetchWait;
use flowstone_runtime::{Sent, now, turn_began};
use flowstone_security::connected::Entry;
use flowstone_transport::Stream;
use flowstone_types::Instant;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// A request that takes longer than this counts as waiting.
const WAITING: Duration = Duration::from_secs(1);
/// Producers have fewer requests at a time while less than one in this many bytes for unanswered produces is free.
const FREE_SHARE: u64 = 8;
/// A socket with more unread bytes waits for this node, and not for its peer. An incomplete TLS record is smaller.
const UNREAD_BYTES_MAX: usize = 32 << 10;

/// An open connection.
pub struct Handle {
    /// The connection.
    pub socket: Stream,
    /// The listener that accepted it.
    pub listener: &'static str,
    /// The state of the connection that other shards can see.
    pub entry: Arc<Entry>,
    /// When its last request was answered.
    pub last_used: Cell<Instant>,
    /// Whether a request is being handled.
    pub working: Cell<bool>,
    /// Whether the request waits for records, or for other members of the group.
    pub awaits_others: Cell<bool>,
    /// Whether the client may wait for a lost group coordinator after its last request.
    pub may_hang: Cell<MayHang>,
    /// The request that is arriving in pieces.
    pub arrival: Rc<Arrival>,
    /// The requests that wait in the kernel.
    pub backlog: Backlog,
    /// What the connection's request waits for.
    pub waiting: Rc<FetchWait>,
    /// Its replies.
    pub replies: Replies,
    /// The kind of the last request, if its stages are measured.
    pub timed: Cell<Option<Timed>>,
    /// Whether this node has closed the connection.
    pub is_closed: Cell<bool>,
}

impl Handle {
    /// A new connection, on the shard with this memory.
    pub fn new(socket: Stream, client: &Client, memory: &ClientMemory) -> Self {
        Self {
            socket,
            listener: client.listener,
            entry: Arc::clone(&client.entry),
            last_used: Cell::new(now()),
            working: Cell::new(false),
            awaits_others: Cell::new(false),
            may_hang: Cell::default(),
            arrival: Rc::default(),
            backlog: Backlog::new(&memory.backlogs),
            waiting: Rc::default(),
            replies: Replies::new(&memory.unanswered),
            timed: Cell::new(None),
            is_closed: Cell::new(false),
        }
    }

    /// Notes that a request was handled, and that its reply is queued.
    pub fn rests(&self) {
        self.working.set(false);
        self.awaits_others.set(false);
        self.last_used.set(turn_began());
    }

    /// Whether the connection has been idle since `since`. Either no whole request came and no
    /// response was made, or the client does not read its response. A connection whose request
    /// still waits (for memory, or for other members of a group) is not idle.
    pub fn is_idle(&self, since: Instant) -> bool {
        let awaits_peer = self.arrival.awaits_peer_since().is_none_or(|began| began < since);
        let is_quiet = !self.working.get()
            && self.last_used.get() < since
            && awaits_peer
            && !self.arrival.awaits_node();
        let is_sending = self.replies.sending_since().is_some_and(|began| began < since);
        // Bytes of a long request or response count as use, as in Kafka.
        (is_quiet || is_sending) && self.silence() >= now().since(since)
    }

    /// The time since a byte has moved in either direction.
    fn silence(&self) -> Duration {
        let traffic = self.socket.traffic();
        traffic.received.min(traffic.sent)
    }

    /// Measures the backlog of a connection that is not being read.
    pub fn measure_backlog(&self) {
        let may_have_more =
            self.socket.has_more() || self.working.get() || self.arrival.awaits_node();
        self.backlog.measure(&self.socket, may_have_more);
    }

    /// Whether the client disconnected while its request waits for others. Any other request is
    /// completed, and so are the requests after it: a producer with acks=0 may disconnect as soon
    /// as it has sent them.
    pub fn is_abandoned(&self, now: Instant) -> bool {
        let waits = self.awaits_others.get() && now.since(self.last_used.get()) >= WAITING;
        waits && self.socket.traffic().peer_closed
    }

    /// Closes the connection if none of its requests is under way.
    pub fn close_if_quiet(&self) {
        if !self.working.get() && self.replies.is_empty() {
            self.close();
        }
    }

    /// Closes the connection and ends the wait of its request.
    pub fn close(&self) {
        self.is_closed.set(true);
        self.socket.shutdown();
        self.waiting.end();
    }
}

/// The connections that live on a shard.
pub struct Connections {
    /// How many connections each shard has. Only the listener's shard counts them.
    pub counts: ConnectionCounts,
    /// Memory for their requests and responses.
    pub memory: ClientMemory,
    /// Holds the bytes of requests and responses that had to give up that memory.
    pub storage: Storage,
    /// Bytes of the fetch responses that they have sent.
    pub fetched: Cell<Sent>,
    /// Bytes of the produce requests that they have received.
    pub produced: Cell<u64>,
    /// Sorted by key, so that a simulated run is repeatable.
    open: RefCell<BTreeMap<u64, Rc<Handle>>>,
    next: Cell<u64>,
}

impl Connections {
    /// No connections, on a shard of `node`.
    pub fn new(node: &Node) -> Self {
        Self {
            counts: ConnectionCounts::new(node.shards),
            memory: ClientMemory::new(node.memory.shares),
            storage: Storage::new(node),
            fetched: Cell::default(),
            produced: Cell::new(0),
            open: RefCell::default(),
            next: Cell::new(0),
        }
    }

    /// Adds a connection. Returns the key that removes it.
    pub fn enter(&self, handle: Rc<Handle>) -> u64 {
        let key = self.next.get();
        self.next.set(key + 1);
        self.open.borrow_mut().insert(key, handle);
        key
    }

    /// Removes a connection.
    pub fn leave(&self, key: u64) {
        self.open.borrow_mut().remove(&key);
    }

    /// How many connections are open on this shard.
    pub fn count(&self) -> usize {
        self.open.borrow().len()
    }

    /// Interrupts the requests and responses that must give up their memory. Their connections park them.
    pub fn park_slow_transfers(&self, now: Instant) {
        let may_spill = !self.storage.spill.is_refusing();
        for Handle { socket, arrival, replies, .. } in self.open.borrow().values().map(Rc::as_ref) {
            if replies.link_wait.must_park(now) {
                socket.interrupt_send();
            }
            if may_spill && arrival.must_park(now) && socket.arrived_bytes() <= UNREAD_BYTES_MAX {
                socket.interrupt_receive();
            }
        }
    }

    /// The reason to close a connection whose client has stopped in the middle of a request or a
    /// response. `None` if the connection stays open.
    pub fn why_unresponsive(&self, handle: &Handle, now: Instant) -> Option<&'static str> {
        let Handle { arrival, replies, .. } = handle;
        let receiving = arrival.awaits_peer_since();
        let sending = replies.sending_since().filter(|_| replies.link_wait.is_waiting());
        receiving.or(sending)?;
        let is_stuck = self.storage.spill.is_refusing() && self.memory.is_short();
        let has_stopped = |since: Option<Instant>, limit: Option<Duration>| {
            let both = since.zip(limit);
            both.is_some_and(|(since, limit)| {
                now.since(since) >= limit && handle.silence() >= limit
            })
        };
        // The produces that are queued behind a response count as unanswered until that response is
        // sent.
        let unanswered = &self.memory.unanswered;
        let slows_producers =
            replies.has_queued() && unanswered.free() < unanswered.limit() / FREE_SHARE;
        if has_stopped(receiving, silence_max(arrival.is_parked(), is_stuck)) {
            Some("the client stalled within a request, and other clients need the memory")
        } else if has_stopped(sending, silence_max(replies.is_parked(), is_stuck))
            || has_stopped(sending, slows_producers.then_some(SILENCE_MAX))
        {
            Some("the client does not read its response, and other clients need the memory")
        } else {
            None
        }
    }

    /// Calls `each` for every connection.
    pub fn for_each(&self, each: impl FnMut(&Rc<Handle>)) {
        let open: Vec<_> = self.open.borrow().values().cloned().collect();
        open.iter().for_each(each);
    }
}
