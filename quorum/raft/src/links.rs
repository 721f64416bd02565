//! The requests in flight: at most one to each peer, each with a timeout.
//!
//! Invariants:
//!
//! - A response is accepted once, and only in the state that sent the request. A change of state drops all
//!   requests in flight. So a late response from an earlier epoch is ignored (KAFKA-18991).
//! - After a failure, a peer gets no request for `retry.backoff`.

use crate::io::RequestId;
use crate::settings::Timers;
use alloc::collections::BTreeMap;
use flowstone_types::{Instant, NodeId};

/// A peer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Peer {
    /// A replica.
    Node(NodeId),
    /// A bootstrap server, by its index in the list.
    Bootstrap(usize),
}

/// The purpose of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Asked {
    /// Vote, `pre_vote` or not.
    Vote,
    /// BeginQuorumEpoch.
    Begin,
    /// EndQuorumEpoch.
    End,
    /// Fetch, sent to the leader.
    Fetch,
    /// Fetch, sent to any node that may know the leader.
    Discover,
    /// FetchSnapshot.
    Piece,
    /// UpdateRaftVoter.
    Update,
    /// AddRaftVoter or RemoveRaftVoter, sent to join the quorum.
    Join,
    /// ApiVersions.
    Versions,
}

/// All peers with a request in flight, or in a pause after a failure.
#[derive(Clone, Debug, Default)]
pub struct Links {
    last: u64,
    links: BTreeMap<Peer, Link>,
}

#[derive(Clone, Copy, Debug)]
enum Link {
    Waiting { id: RequestId, asked: Asked, deadline: Instant },
    LeftAlone { until: Instant },
}

impl Links {
    /// Whether a request may be sent to this peer.
    pub fn is_ready(&self, peer: Peer) -> bool {
        !self.links.contains_key(&peer)
    }

    /// Whether this peer has failed, and gets no request for a while.
    pub fn is_left_alone(&self, peer: Peer) -> bool {
        matches!(self.links.get(&peer), Some(Link::LeftAlone { .. }))
    }

    /// Whether such a request is in flight to any peer.
    pub fn is_asking(&self, what: Asked) -> bool {
        self.links
            .values()
            .any(|link| matches!(link, Link::Waiting { asked, .. } if *asked == what))
    }

    /// Notes a new request.
    pub fn ask(&mut self, peer: Peer, asked: Asked, now: Instant, timers: &Timers) -> RequestId {
        assert!(self.is_ready(peer), "one request at a time to each");
        self.last += 1;
        let id = RequestId(self.last);
        let deadline = now.after(timers.request_timeout);
        self.links.insert(peer, Link::Waiting { id, asked, deadline });
        id
    }

    /// Ends a request when its response has come. Returns the peer and the purpose. `None` if the request was
    /// dropped.
    pub fn answered(&mut self, answered: RequestId) -> Option<(Peer, Asked)> {
        let (peer, asked) = self.links.iter().find_map(|(peer, link)| match link {
            Link::Waiting { id, asked, .. } if *id == answered => Some((*peer, *asked)),
            Link::Waiting { .. } | Link::LeftAlone { .. } => None,
        })?;
        self.links.remove(&peer);
        Some((peer, asked))
    }

    /// Starts the pause after a failure of a peer.
    pub fn leave_alone(&mut self, peer: Peer, now: Instant, timers: &Timers) {
        self.links.insert(peer, Link::LeftAlone { until: now.after(timers.retry_backoff) });
    }

    /// Drops all requests in flight.
    pub fn forget(&mut self) {
        self.links.retain(|_, link| matches!(link, Link::LeftAlone { .. }));
    }

    /// Drops requests that have timed out, and ends pauses that are over. Returns the purpose of a dropped
    /// request.
    pub fn expire(&mut self, now: Instant, timers: &Timers) -> Option<Asked> {
        self.links.retain(|_, link| !matches!(link, Link::LeftAlone { until } if *until <= now));
        let (peer, given_up) = self.links.iter().find_map(|(peer, link)| match link {
            Link::Waiting { asked, deadline, .. } if *deadline <= now => Some((*peer, *asked)),
            Link::Waiting { .. } | Link::LeftAlone { .. } => None,
        })?;
        self.leave_alone(peer, now, timers);
        Some(given_up)
    }

    /// When [`expire`](Self::expire) must be called next.
    pub fn next_deadline(&self) -> Option<Instant> {
        let deadline = |link: &Link| match link {
            Link::Waiting { deadline, .. } => *deadline,
            Link::LeftAlone { until } => *until,
        };
        self.links.values().map(deadline).min()
    }
}
