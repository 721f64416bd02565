//! The replies of one connection, in the order of its requests.
//!
//! Sending is separate from reading, so that a produce that waits for the disk does not hold up the
//! next request. This queue keeps the replies in order. Replies that are ready together leave in
//! one send. In this file, offset commits are handled like produces.
//!
//! Invariant: a connection with many unanswered produces waits for its own replies, never for those of others. So a partition
//! that waits for a follower holds up only its own producers.

use super::parked_response::{LinkWait, Locating, ParkedResponse, ReadOrigin, Storage};
use super::window::Window;
use bytes::Bytes;
use flowstone_base::budget::{Budget, Held};
use flowstone_runtime::{Sent, local::Notify, turn_began};
use flowstone_transport::{Stream, UnsentBytes};
use flowstone_types::{Instant, Offset, PartitionId};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use thiserror::Error;

/// The outcome of a request.
pub enum Reply {
    /// The response, as slices of its frame.
    Parts(Vec<Bytes>),
    /// A large response that is not for a fetch, and its memory.
    Large(Vec<Bytes>, Held),
    /// The response to a fetch, the memory that its records hold, and the partitions from which
    /// they were read.
    Fetched(Vec<Bytes>, Held, Vec<ReadOrigin>),
    /// The client asked for no response (acks=0).
    Nothing,
    /// The request cannot be answered, for this reason. The connection is closed.
    HangUp(String),
}

impl Reply {
    /// The reply with the memory that it has waited for. That memory is resized to the real size of
    /// the response.
    #[must_use]
    pub fn holding(self, mut memory: Held) -> Self {
        let Self::Parts(parts) = self else { return self };
        memory.set(parts.iter().map(|part| part.len() as u64).sum());
        Self::Large(parts, memory)
    }
}

/// Why no more replies are sent.
#[derive(Clone, Debug, Error)]
pub enum Broken {
    /// The peer did not take the reply. Most likely it disconnected while its last request waited.
    #[error("reply not sent: {0}")]
    Lost(String),
    /// A request could not be answered.
    #[error("{0}")]
    HungUp(String),
}

/// A reply that is still being made.
pub type Pending = Pin<Box<dyn Future<Output = Reply>>>;

/// One send gathers about this many bytes. Waiting for more replies gains nothing.
const SEND_BYTES_MAX: usize = 1024 * 1024;

/// The bytes that an unanswered produce counts in addition to its frame.
const REPLY_BYTES: u64 = 1024;
/// Within its window (`window.rs`), a connection may always have this many unanswered requests: the
/// default of `max.in.flight.requests.per.connection`.
const REQUESTS_MIN: usize = 5;
/// Beyond `REQUESTS_MIN`, a connection's unanswered bytes must stay below a quarter of the pool's
/// free bytes. So one connection takes at most a fifth of the pool, and a new connection finds as
/// much as the others have.
const FREE_SHARE: u64 = 4;

struct Queued {
    pending: Pending,
    /// The bytes that the request counts in `Replies::unanswered`.
    bytes: u64,
    /// When its request was handled.
    since: Instant,
}

/// The replies of one connection that are not yet sent.
pub struct Replies {
    queue: RefCell<VecDeque<Queued>>,
    /// The bytes of the unanswered produces. Whole frames count, which also limits how far
    /// followers can fall behind.
    unanswered: RefCell<Held>,
    window: Cell<Window>,
    /// Replies queued or being sent.
    open: Cell<usize>,
    changed: Notify,
    /// When the current send began.
    sending: Cell<Option<Instant>>,
    /// The memory of the current send.
    pub link_wait: LinkWait,
    /// Whether the current send is *parked*: its bytes have left the memory, because the client's
    /// link is slow (`parking.rs`).
    is_parked: Cell<bool>,
    /// Whether the connection has read its last request.
    complete: Cell<bool>,
    /// Why no more replies are sent.
    broken: RefCell<Option<Broken>>,
}

impl Replies {
    /// Creates an empty queue. Its produces count in the pool `unanswered`.
    pub fn new(unanswered: &Rc<Budget>) -> Self {
        Self {
            queue: RefCell::default(),
            unanswered: RefCell::new(Held::none(unanswered)),
            window: Cell::new(Window::NEW),
            open: Cell::new(0),
            changed: Notify::new(),
            sending: Cell::new(None),
            link_wait: LinkWait::default(),
            is_parked: Cell::new(false),
            complete: Cell::new(false),
            broken: RefCell::default(),
        }
    }

    /// Whether the connection may read another request.
    pub fn has_capacity(&self, now: Instant) -> bool {
        let unanswered = self.unanswered.borrow();
        self.window.get().admits(unanswered.bytes(), now)
            && (self.open.get() < REQUESTS_MIN
                || unanswered.bytes() < unanswered.budget().free() / FREE_SHARE)
    }

    /// Waits until the connection may read another request.
    pub async fn capacity(&self) {
        while !self.has_capacity(turn_began()) {
            self.changed.notified().await;
        }
    }

    /// Queues the reply to the request that was read last. `request_bytes` is the size of a produce, and 0 for other requests.
    ///
    /// No wake-up is needed, because the caller's task polls [`Replies::send_all`] next.
    pub fn push(&self, pending: Pending, request_bytes: usize, now: Instant) {
        let bytes = if request_bytes > 0 { request_bytes as u64 + REPLY_BYTES } else { 0 };
        self.count_unanswered(|before| before + bytes);
        self.queue.borrow_mut().push_back(Queued { pending, bytes, since: now });
        self.open.set(self.open.get() + 1);
    }

    fn count_unanswered(&self, change: impl FnOnce(u64) -> u64) {
        let mut unanswered = self.unanswered.borrow_mut();
        let bytes = change(unanswered.bytes());
        unanswered.set(bytes);
    }

    /// When the current send began. `None` if no send is waiting for the peer.
    pub fn sending_since(&self) -> Option<Instant> {
        self.sending.get()
    }

    /// Whether the current send has had to give up its memory.
    pub fn is_parked(&self) -> bool {
        self.is_parked.get()
    }

    /// Whether replies wait behind the current send.
    pub fn has_queued(&self) -> bool {
        !self.queue.borrow().is_empty()
    }

    /// Whether there is a reply that the client cannot have received yet. The replies of the
    /// current send may have arrived, so they do not count.
    pub fn has_unsent(&self) -> bool {
        self.has_queued() || (self.open.get() > 0 && self.sending.get().is_none())
    }

    /// How many replies are queued or being sent.
    pub fn count(&self) -> usize {
        self.open.get()
    }

    /// Whether every reply has been sent.
    pub fn is_empty(&self) -> bool {
        self.open.get() == 0
    }

    /// Waits until every reply has been sent. An error says why that is impossible.
    pub async fn drained(&self) -> Result<(), Broken> {
        while self.open.get() > 0 && self.broken.borrow().is_none() {
            self.changed.notified().await;
        }
        self.check()
    }

    /// Whether replies can still be sent. An error says why not.
    pub fn check(&self) -> Result<(), Broken> {
        self.broken.borrow().clone().map_or(Ok(()), Err)
    }

    /// Notes that no more requests follow, so that sending ends once the queue is empty. Like
    /// [`Replies::push`], this needs no wake-up.
    pub fn complete(&self) {
        self.complete.set(true);
    }

    /// Sends replies until no more follow. If a reply cannot be sent, the socket is shut down,
    /// which also ends the reading. Queued requests are still completed. `fetched` counts the sent
    /// bytes of fetch responses, for the metrics. The memory of other responses counts in `budget`.
    /// After each send, `sent` is called with the number of replies and the time at which the send
    /// began.
    pub async fn send_all(
        &self,
        socket: &Stream,
        budget: &Rc<Budget>,
        fetched: &Cell<Sent>,
        parking: (&Storage, &impl Fn(PartitionId, Offset) -> Locating),
        sent: impl Fn(usize, Instant),
    ) {
        while let Some(first) = poll_fn(|_| self.poll_next()).await {
            let mut batch = Batch::default();
            if first.bytes > 0 {
                self.window.update(|it| it.awaiting(first.since));
            }
            batch.add(first.pending.await, first.bytes);
            while batch.takes_more()
                && let Some((reply, bytes)) = self.pop_ready()
            {
                batch.add(reply, bytes);
            }
            let Batch { count, request_bytes, .. } = batch;
            let now = turn_began();
            let unanswered = self.unanswered.borrow().bytes();
            self.window.update(|it| it.after_replies(request_bytes, unanswered, now));
            self.sending.set(Some(now));
            let fetched = batch.has_fetch.then_some(fetched);
            let mut memory = batch.memory.take().unwrap_or_else(|| Held::none(budget));
            memory.set(
                memory.bytes().max(batch.bytes as u64) + socket.memory_to_send(batch.bytes) as u64,
            );
            if self.broken.borrow().is_none() {
                self.link_wait.begin(memory, now);
                let mut result = batch.send(socket, fetched).await;
                let memory = self.link_wait.end();
                if let Err(error) = result {
                    let rest = self.send_rest(socket, &batch, (error, memory), fetched, parking);
                    result = Box::pin(rest).await;
                }
                let lost = result.err().map(|error| Broken::Lost(error.to_string()));
                if let Some(why) = lost.or(batch.hang_up.map(Broken::HungUp)) {
                    socket.shutdown();
                    *self.broken.borrow_mut() = Some(why);
                }
            }
            sent(count, now);
            self.sending.set(None);
            self.count_unanswered(|before| before - request_bytes);
            self.open.set(self.open.get() - count);
            self.changed.notify_all();
        }
    }

    /// Completes a send that was interrupted to free its memory: moves the unsent bytes out of
    /// memory (`parking.rs`), and sends them from disk. Any other `error` is returned.
    async fn send_rest(
        &self,
        socket: &Stream,
        batch: &Batch,
        (error, memory): (io::Error, Held),
        fetched: Option<&Cell<Sent>>,
        (storage, locate): (&Storage, &impl Fn(PartitionId, Offset) -> Locating),
    ) -> io::Result<()> {
        let mut response = ParkedResponse::new(socket, storage, &self.link_wait);
        response.park(UnsentBytes::from_error(error)?, batch.bytes, &batch.origins, locate).await;
        self.is_parked.set(true);
        let result = response.send(memory).await;
        self.is_parked.set(false);
        if let Some(all) = fetched.filter(|_| result.is_ok()) {
            all.set(all.get() + Sent::copy(batch.bytes));
        }
        result
    }

    /// The next queued reply, or `None` at the end. No waker is needed: one task first reads
    /// requests and queues their replies, and then polls the sending. A wake-up would only cost one
    /// more poll for each request.
    fn poll_next(&self) -> Poll<Option<Queued>> {
        match self.queue.borrow_mut().pop_front() {
            None if !self.complete.get() => Poll::Pending,
            next => Poll::Ready(next),
        }
    }

    /// The next reply, if it is ready now.
    fn pop_ready(&self) -> Option<(Reply, u64)> {
        let mut next = self.queue.borrow_mut().pop_front()?;
        // This poll needs no waker, because `send_all` registers one when it awaits the reply.
        match next.pending.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(reply) => Some((reply, next.bytes)),
            Poll::Pending => {
                self.queue.borrow_mut().push_front(next);
                None
            }
        }
    }
}

/// Replies that leave in one send.
#[derive(Default)]
struct Batch {
    parts: Vec<Bytes>,
    bytes: usize,
    count: usize,
    /// The bytes that their requests count in `Replies::unanswered`.
    request_bytes: u64,
    memory: Option<Held>,
    has_fetch: bool,
    origins: Vec<ReadOrigin>,
    hang_up: Option<String>,
}

impl Batch {
    fn add(&mut self, reply: Reply, request_bytes: u64) {
        self.count += 1;
        self.request_bytes += request_bytes;
        match reply {
            Reply::Parts(parts) => self.add_parts(parts),
            Reply::Large(parts, memory) => self.add_held(parts, memory),
            Reply::Fetched(parts, memory, mut origins) => {
                for origin in &mut origins {
                    origin.start += self.bytes;
                }
                self.origins = origins;
                self.has_fetch = true;
                self.add_held(parts, memory);
            }
            Reply::Nothing => {}
            Reply::HangUp(why) => self.hang_up = Some(why),
        }
    }

    fn add_held(&mut self, parts: Vec<Bytes>, memory: Held) {
        // Such a request is handled after all replies before it are sent.
        assert!(self.memory.is_none(), "a send has at most one response with its own memory");
        self.memory = Some(memory);
        self.add_parts(parts);
    }

    fn add_parts(&mut self, parts: Vec<Bytes>) {
        self.bytes += parts.iter().map(Bytes::len).sum::<usize>();
        if self.parts.is_empty() {
            self.parts = parts;
        } else {
            self.parts.extend(parts);
        }
    }

    fn takes_more(&self) -> bool {
        self.bytes < SEND_BYTES_MAX && self.hang_up.is_none()
    }

    /// Sends the replies. `fetched` is `Some` if one of them is a fetch response, and counts its
    /// bytes.
    async fn send(&mut self, socket: &Stream, fetched: Option<&Cell<Sent>>) -> io::Result<()> {
        let parts = std::mem::take(&mut self.parts);
        match fetched {
            Some(all) => socket.send_records(parts).await.map(|sent| all.set(all.get() + sent)),
            None if parts.is_empty() => Ok(()),
            None => socket.send(parts).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: usize = 1024;

    /// A connection with the largest window that sends produces of this size as long as it may. None is answered.
    fn filled(budget: &Rc<Budget>, request_bytes: usize) -> Replies {
        let replies = Replies::new(budget);
        replies.window.set(Window::OPEN);
        while replies.has_capacity(Instant(0)) {
            replies.push(Box::pin(std::future::pending()), request_bytes, Instant(0));
        }
        replies
    }

    #[test]
    fn one_connection_takes_a_small_part_of_the_budget() {
        let budget = Budget::new(1000 * KIB as u64);
        assert_eq!(filled(&budget, KIB).open.get(), 100);
        assert_eq!(budget.used(), 0, "it has ended");
        assert_eq!(filled(&Budget::new(1 << 30), 1023 * KIB).open.get(), 8);
    }

    #[test]
    fn a_full_budget_stops_no_connection() {
        let budget = Budget::new(1000 * KIB as u64);
        let waiting: Vec<_> = (0..50).map(|_| filled(&budget, 140 * KIB)).collect();
        assert_eq!((budget.free(), waiting[49].open.get()), (0, 5));
        assert_eq!(filled(&budget, 100).open.get(), 5);
    }
}
