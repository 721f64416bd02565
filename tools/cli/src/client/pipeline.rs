//! Requests and their responses on one connection.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::net::TcpStream;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use flowstone_client::Socket;
use flowstone_mirror::race;

use super::events::{Events, Role};
use super::wire::Wire;
use crate::failure::Failure;

/// After so long a silence, a further connection tests whether the link is cut or the broker is only slow.
const PROBED_AFTER: Duration = Duration::from_secs(2);

/// A socket on which requests overlap. They are sent in the order of their first polls.
pub struct Pipeline {
    wire: Rc<RefCell<Wire>>,
    events: Rc<Events>,
}

impl Socket for Pipeline {
    /// Waits until the kernel has the frame, because the command may end right afterwards.
    async fn send(&self, frame: Bytes) -> Result<(), String> {
        self.push(frame)?;
        let sent = poll_fn(|_| {
            let wire = self.wire.borrow();
            let sent = wire.failure.clone().map(Err).or(wire.has_sent_all().then_some(Ok(())));
            sent.map_or(Poll::Pending, Poll::Ready)
        });
        sent.await
    }

    async fn exchange(&self, frame: Bytes) -> Result<Bytes, String> {
        self.push(frame)?;
        self.wire.borrow_mut().asked += 1;
        let number = self.wire.borrow().asked;
        let response = poll_fn(|_| {
            let mut wire = self.wire.borrow_mut();
            let response = wire.responses.remove(&number).map(Ok);
            response.or_else(|| wire.failure.clone().map(Err)).map_or(Poll::Pending, Poll::Ready)
        });
        match self.events.role {
            Role::Command => response.await,
            Role::Mirror => race(response, async { Err(self.until_cut(number).await) }).await,
        }
    }
}

impl Pipeline {
    pub(super) fn new(events: &Rc<Events>, wire: Wire) -> Self {
        Self { wire: events.watch(wire), events: Rc::clone(events) }
    }

    /// The socket, for `bench`, which drives it itself. Connections with TLS are refused.
    pub fn into_stream(self) -> Result<TcpStream, Failure> {
        let wire =
            Rc::into_inner(self.wire).expect("the events hold it only while they run").into_inner();
        if wire.session.is_some() {
            return Err(Failure::Usage(
                "flowstone bench measures plaintext listeners only".to_owned(),
            ));
        }
        Ok(wire.stream)
    }

    /// Changes how long a response may take. Fails if the connection has ended.
    pub(super) fn set_timeout(&self, timeout: Duration) -> Result<(), String> {
        self.wire.borrow_mut().timeout = timeout;
        self.failure()
    }

    fn push(&self, frame: Bytes) -> Result<(), String> {
        self.wire.borrow_mut().push(frame, self.events.now());
        // Earlier requests must learn of a failure too.
        self.failure().inspect_err(|_| self.events.poll_again())
    }

    fn failure(&self) -> Result<(), String> {
        self.wire.borrow().failure.clone().map_or(Ok(()), Err)
    }

    /// Ends the connection if its link is cut while this request is the oldest. TCP doubles its pauses, and would find
    /// the restored link up to half a timeout later than a new connection.
    async fn until_cut(&self, request: u64) -> String {
        use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
        loop {
            self.events.sleep(PROBED_AFTER).await;
            let (moved, peer, is_oldest) = {
                let wire = self.wire.borrow();
                (wire.moved, wire.stream.peer_addr(), request == wire.answered + 1)
            };
            if is_oldest
                && self.events.now().since(moved) >= PROBED_AFTER / 2
                && let Ok(peer) = peer
                && let Err(error) = self.events.connect(&peer.to_string(), Duration::MAX).await
                && matches!(error.kind(), TimedOut | HostUnreachable | NetworkUnreachable)
                && self.wire.borrow().moved == moved
            {
                self.events.poll_again(); // Later requests must learn of it too.
                return self.wire.borrow_mut().failure.insert("the link is cut".to_owned()).clone();
            }
        }
    }
}
