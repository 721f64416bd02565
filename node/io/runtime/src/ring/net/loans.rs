//! The pages that were spliced to one peer and that it has not read. They count as memory of their shard until it has.
//!
//! This is only bookkeeping. No byte changes if a loan ends too early. The loans outlive the connection, because the peer's
//! receive queue does.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use super::socket_table::SocketTable;
use crate::memory::{Loan, shard_share};
use crate::{sleep, spawn};

/// The peer's socket is looked up after one in this many bytes of the shard's memory was sent. A
/// lookup costs as much as sending 200 KB.
const LOOK_SHARE: usize = 64;
/// The limits of those bytes.
const LOOK_BYTES_MIN: usize = 2 << 20;
const LOOK_BYTES_MAX: usize = 32 << 20;
/// The socket is also looked up in this interval, while there are loans.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// The loans to one peer.
pub(super) struct Loans {
    sockets: Rc<SocketTable>,
    peer: SocketAddr,
    local: SocketAddr,
    cookie: u64,
    /// Each with the number of bytes that the connection had sent up to its end.
    unread: RefCell<VecDeque<(u64, Loan)>>,
    /// How many bytes were sent at the last look.
    looked_at: Cell<u64>,
    is_watched: Cell<bool>,
}

impl Loans {
    /// Returns `None` if the peer's socket is not in the table.
    pub(super) fn new(
        sockets: &Rc<SocketTable>,
        peer: SocketAddr,
        local: SocketAddr,
    ) -> Option<Rc<Self>> {
        let cookie = sockets.find(peer, local).ok()??.cookie;
        let (unread, looked_at, is_watched) = Default::default();
        Some(Rc::new(Self {
            sockets: Rc::clone(sockets),
            peer,
            local,
            cookie,
            unread,
            looked_at,
            is_watched,
        }))
    }

    /// Keeps `loan` until the peer has read `end` bytes.
    pub(super) fn add(self: &Rc<Self>, end: u64, loan: Loan) {
        self.unread.borrow_mut().push_back((end, loan));
        if self.is_watched.replace(true) {
            return;
        }
        let loans = Rc::clone(self);
        spawn(async move {
            while !loans.unread.borrow().is_empty() {
                sleep(LOOK_EVERY).await;
                loans.end_those_read();
            }
            loans.is_watched.set(false);
        });
    }

    /// Ends loans if enough was sent since the last look. The connection has sent `sent` bytes in all.
    pub(super) fn end_those_read_if_due(&self, sent: u64) {
        let interval = (shard_share() / LOOK_SHARE).clamp(LOOK_BYTES_MIN, LOOK_BYTES_MAX);
        if sent - self.looked_at.get() >= interval as u64 {
            self.looked_at.set(sent);
            self.end_those_read();
        }
    }

    fn end_those_read(&self) {
        // After an error, the next look tries again.
        let Ok(found) = self.sockets.find(self.peer, self.local) else { return };
        let read =
            found.filter(|found| found.cookie == self.cookie).map_or(u64::MAX, |found| found.read);
        let mut unread = self.unread.borrow_mut();
        while unread.pop_front_if(|(end, _)| *end <= read).is_some() {}
    }
}
