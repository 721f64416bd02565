//! A member of a classic group.

use crate::groups::RequestId;
use crate::request::{Protocol, Text};
use alloc::vec::Vec;
use bytes::Bytes;
use core::time::Duration;
use flowstone_types::Instant;

/// A member without its id, which the roster has. The roster counts protocols and members that wait for the
/// next generation. So these fields must only be changed through the roster.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub instance: Option<Text>,
    pub client_id: Text,
    pub client_host: Text,
    pub session_timeout: Duration,
    pub rebalance_timeout: Duration,
    /// No two have the same name.
    pub(crate) protocols: Vec<Protocol>,
    pub assignment: Bytes,
    pub(crate) waiting: Waiting,
    /// Whether no JoinGroup of this member has been answered yet. It then has no id for heartbeats.
    pub newcomer: bool,
    /// Whether it has sent the SyncGroup of this generation, or need not send one.
    pub synced: bool,
    /// When its session ends.
    pub deadline: Instant,
}

/// The request on which a member waits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Waiting {
    Nothing,
    Join(RequestId),
    Sync(RequestId),
}

impl Member {
    pub fn is_static(&self) -> bool {
        self.instance.is_some()
    }

    /// The memory for the member's data, without its assignment.
    pub fn bytes(&self, id: &str) -> usize {
        let protocols = self.protocols.iter().map(|p| p.name.len() + p.metadata.len());
        let instance = self.instance.as_ref().map_or(0, |instance| instance.len());
        id.len()
            + instance
            + self.client_id.len()
            + self.client_host.len()
            + protocols.sum::<usize>()
    }

    /// A member that waits for the coordinator need not send heartbeats. A new member has a time limit all the
    /// same.
    pub fn may_be_silent(&self) -> bool {
        !self.newcomer && self.waiting != Waiting::Nothing
    }

    /// This member's metadata for `protocol`.
    pub fn metadata(&self, protocol: &str) -> Option<&Bytes> {
        self.protocols.iter().find(|p| &*p.name == protocol).map(|p| &p.metadata)
    }

    /// Restarts the session timeout at `now`.
    pub fn heard_from(&mut self, now: Instant) {
        self.deadline = now.after(self.session_timeout);
    }
}
