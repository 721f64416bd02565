//! The replies of one connection, in the order of its requests.
//!
//! Separate from reading, so that a produce that waits for the disk does not hold up the next one. This queue
//! keeps the order. Replies that are ready together leave in one send.

use bytes::Bytes;
use flowstone_base::budget::{Budget, Held};
use flowstone_runtime::{Sent, local::Notify, turn_began};
use flowstone_transport::Stream;
use flowstone_types::Instant;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use thiserror::Error;

/// The outcome of a request.
pub enum Reply {
    /// The response, as slices of its frame.
    Parts(Vec<Bytes>),
    /// The response to a fetch, and the memory that its records hold.
    Fetched(Vec<Bytes>, Held),
    /// The client asked for no response (acks=0).
    Nothing,
    /// The request cannot be answered, for this reason. The connection is closed.
    HangUp(String),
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

/// The memory that a request holds.
pub struct Share {
    /// Counted for its connection until its reply is sent.
    pub of_connection: Held,
    /// Counted for its shard until its reply is made. `None` if the request is small or only waits.
    pub of_shard: Option<Held>,
}

struct Queued {
    pending: Pending,
    share: Share,
}

/// The replies of one connection that are not yet sent.
#[derive(Default)]
pub struct Replies {
    queue: RefCell<VecDeque<Queued>>,
    /// Replies queued or being sent.
    open: Cell<usize>,
    changed: Notify,
    /// When the current send began.
    sending: Cell<Option<Instant>>,
    /// The memory of the current send.
    memory: RefCell<Option<Held>>,
    /// No more requests follow.
    complete: Cell<bool>,
    /// Why no more replies are sent.
    broken: RefCell<Option<Broken>>,
}

impl Replies {
    /// Queues the reply to the request that was read last.
    pub fn push(&self, pending: Pending, share: Share) {
        self.queue.borrow_mut().push_back(Queued { pending, share });
        self.open.set(self.open.get() + 1);
        self.changed.notify_all();
    }

    /// When the current send began. The peer has not taken all of it yet.
    pub fn sending_since(&self) -> Option<Instant> {
        self.sending.get()
    }

    /// The bytes of `budget` that the current send holds.
    pub fn bytes_of(&self, budget: &Rc<Budget>) -> u64 {
        self.memory
            .borrow()
            .as_ref()
            .filter(|held| Rc::ptr_eq(held.budget(), budget))
            .map_or(0, Held::bytes)
    }

    /// Whether replies wait behind the current send.
    pub fn has_queued(&self) -> bool {
        !self.queue.borrow().is_empty()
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

    /// Notes that no more requests follow. Sending ends with the queue.
    pub fn complete(&self) {
        self.complete.set(true);
        self.changed.notify_all();
    }

    /// Sends replies until no more follow. If one cannot be sent, the socket is shut down, which also ends the
    /// reading. Queued requests are still completed. `fetched` counts the bytes of fetch responses.
    /// Other responses count in `budget`.
    pub async fn send_all(&self, socket: &Stream, budget: &Rc<Budget>, fetched: &Cell<Sent>) {
        loop {
            let Some(first) = self.queue.borrow_mut().pop_front() else {
                if self.complete.get() {
                    return;
                }
                self.changed.notified().await;
                continue;
            };
            let mut batch = Batch::default();
            batch.add(first.pending.await, first.share);
            while batch.takes_more()
                && let Some((reply, share)) = self.pop_ready()
            {
                batch.add(reply, share);
            }
            let sent = batch.held.len();
            self.sending.set(Some(turn_began()));
            let fetched = batch.memory.is_some().then_some(fetched);
            let mut memory = batch.memory.take().unwrap_or_else(|| Held::none(budget));
            memory.set(
                memory.bytes().max(batch.bytes as u64) + socket.memory_to_send(batch.bytes) as u64,
            );
            *self.memory.borrow_mut() = Some(memory);
            if self.broken.borrow().is_none()
                && let Err(why) = batch.send(socket, fetched).await
            {
                socket.shutdown();
                *self.broken.borrow_mut() = Some(why);
            }
            self.sending.set(None);
            self.memory.take();
            self.open.set(self.open.get() - sent);
            self.changed.notify_all();
        }
    }

    /// The next reply, if it is ready now.
    fn pop_ready(&self) -> Option<(Reply, Share)> {
        let mut next = self.queue.borrow_mut().pop_front()?;
        // Whoever awaits the reply later registers a waker, so this poll needs none.
        match next.pending.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(reply) => Some((reply, next.share)),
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
    held: Vec<Held>,
    memory: Option<Held>,
    hang_up: Option<String>,
}

impl Batch {
    fn add(&mut self, reply: Reply, share: Share) {
        drop(share.of_shard);
        self.held.push(share.of_connection);
        match reply {
            Reply::Parts(parts) => self.add_parts(parts),
            Reply::Fetched(parts, memory) => {
                self.add_parts(parts);
                // A fetch is handled after all replies before it are sent, so no other fetch is in this batch.
                self.memory = Some(memory);
            }
            Reply::Nothing => {}
            Reply::HangUp(why) => self.hang_up = Some(why),
        }
    }

    fn add_parts(&mut self, parts: Vec<Bytes>) {
        self.bytes += parts.iter().map(Bytes::len).sum::<usize>();
        self.parts.extend(parts);
    }

    fn takes_more(&self) -> bool {
        self.bytes < SEND_BYTES_MAX && self.hang_up.is_none()
    }

    /// `fetched` is there if the batch has a fetch response.
    async fn send(self, socket: &Stream, fetched: Option<&Cell<Sent>>) -> Result<(), Broken> {
        let result = match fetched {
            Some(all) => {
                socket.send_records(self.parts).await.map(|sent| all.set(all.get() + sent))
            }
            None if self.parts.is_empty() => Ok(()),
            None => socket.send(self.parts).await,
        };
        result.map_err(|error| Broken::Lost(error.to_string()))?;
        self.hang_up.map_or(Ok(()), |why| Err(Broken::HungUp(why)))
    }
}
