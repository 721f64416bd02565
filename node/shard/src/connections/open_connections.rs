//! The open connections of a shard. Decides which are idle, abandoned, or hold memory that others wait for, and
//! closes them.

use super::backlogs::Backlog;
use super::client_memory::ClientMemory;
use super::connection_counts::ConnectionCounts;
use super::lost_coordinators::MayHang;
use super::partial_frames::Arrival;
use super::replies::Replies;
use flowstone_base::node::Node;
use flowstone_replicas::wakes::FetchWait;
use flowstone_runtime::{Sent, now, turn_began};
use flowstone_transport::Stream;
use flowstone_types::Instant;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// A request that takes longer than this counts as waiting.
const WAITING: Duration = Duration::from_secs(1);
/// How long a client may read nothing of its response while others wait for memory.
const UNREAD_MAX: Duration = Duration::from_secs(1);
/// The same while others only get smaller responses, or have fewer produces at a time. That is while less than one in [`FREE_SHARE`] bytes is free.
const UNREAD_BESIDE_SMALL_MAX: Duration = Duration::from_secs(10);
const FREE_SHARE: u64 = 8;
/// A response counts as unread after this time, even if its client reads a little: the default of `request.timeout.ms`.
const SENDING_MAX: Duration = Duration::from_secs(30);

/// An open connection.
pub struct Handle {
    /// The connection.
    pub socket: Stream,
    /// The listener that accepted it.
    pub listener: &'static str,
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
    /// What its request waits for.
    pub waiting: Rc<FetchWait>,
    /// Its replies.
    pub replies: Replies,
    /// Whether this node has closed it.
    pub is_closed: Cell<bool>,
}

impl Handle {
    /// A new connection, on the shard with this memory.
    pub fn new(socket: Stream, listener: &'static str, memory: &ClientMemory) -> Self {
        Self {
            socket,
            listener,
            last_used: Cell::new(now()),
            working: Cell::new(false),
            awaits_others: Cell::new(false),
            may_hang: Cell::default(),
            arrival: Rc::default(),
            backlog: Backlog::new(&memory.backlogs),
            waiting: Rc::default(),
            replies: Replies::new(&memory.unanswered),
            is_closed: Cell::new(false),
        }
    }

    /// A request was handled, and its reply is queued.
    pub fn rests(&self) {
        self.working.set(false);
        self.awaits_others.set(false);
        self.last_used.set(turn_began());
    }

    /// Whether nothing happened on it since `since`: no whole request came and no response was made, or the
    /// client does not read its response. A connection whose request still waits (for memory, or for other members
    /// of a group) is not idle.
    pub fn is_idle(&self, since: Instant) -> bool {
        let is_quiet =
            !self.working.get() && self.last_used.get() < since && !self.arrival.has_waited(since);
        let is_sending = self.replies.sending_since().is_some_and(|began| began < since);
        if !is_quiet && !is_sending {
            return false;
        }
        // Bytes of a long request or response count as use, as in Kafka.
        let (idle, traffic) = (now().since(since), self.socket.traffic());
        is_quiet && traffic.received >= idle || is_sending && traffic.sent >= idle
    }

    /// Measures the backlog of a connection that is not being read.
    pub fn measure_backlog(&self) {
        let awaited = self.arrival.awaited_bytes();
        let may_have_more = self.socket.has_more() || self.working.get() || awaited > 0;
        self.backlog.measure(&self.socket, may_have_more, awaited);
    }

    /// Whether the client disconnected while its request waits for others. Any other request is completed, and
    /// so are those behind it: a producer with acks=0 may disconnect as soon as it has sent them.
    pub fn is_abandoned(&self, now: Instant) -> bool {
        let waits = self.awaits_others.get() && now.since(self.last_used.get()) >= WAITING;
        waits && self.socket.traffic().peer_closed
    }

    /// Whether the client has read nothing of its response for `time`.
    fn leaves_unread(&self, time: Duration, now: Instant) -> bool {
        let sending = now.since(self.replies.sending_since().unwrap_or(now));
        sending >= SENDING_MAX || sending >= time && self.socket.traffic().sent >= time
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

    /// The connections to close for the memory of their unread responses: the oldest first, until enough is free.
    pub fn with_unread_responses(&self, now: Instant) -> Vec<Rc<Handle>> {
        let open = self.open.borrow();
        let mut all: Vec<_> =
            open.values().filter(|it| it.replies.sending_since().is_some()).cloned().collect();
        all.sort_by_key(|it| it.replies.sending_since());
        let mut budgets = self.memory.response_budgets().map(|it| (it, it.headroom()));
        all.retain(|handle| {
            let is_needed = budgets.iter_mut().any(|(budget, headroom)| {
                let bytes = handle.replies.bytes_of(budget);
                let time = if *headroom < 0 { UNREAD_MAX } else { UNREAD_BESIDE_SMALL_MAX };
                let is_needed = bytes > 0
                    && *headroom < (budget.limit() / FREE_SHARE) as i64
                    && (budget.is_awaited() || bytes < budget.used())
                    && handle.leaves_unread(time, now);
                *headroom += if is_needed { bytes as i64 } else { 0 };
                is_needed
            });
            // The produces behind the response count until it is sent.
            let unanswered = &self.memory.unanswered;
            is_needed
                || handle.replies.has_queued()
                    && unanswered.free() < unanswered.limit() / FREE_SHARE
                    && handle.leaves_unread(UNREAD_BESIDE_SMALL_MAX, now)
        });
        all
    }

    /// Calls `each` for every connection.
    pub fn for_each(&self, each: impl FnMut(&Rc<Handle>)) {
        let open: Vec<_> = self.open.borrow().values().cloned().collect();
        open.iter().for_each(each);
    }
}
