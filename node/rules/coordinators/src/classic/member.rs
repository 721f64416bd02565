//! A member of a classic group.

use super::subscription::topic_count;
use crate::groups::RequestId;
use crate::request::{Protocol, Text};
use alloc::vec::Vec;
use bytes::Bytes;
use core::time::Duration;
use flowstone_state_memory::{entry_bytes, text_bytes};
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

    /// The memory for the member, without its assignment.
    pub fn bytes(&self, id: &str) -> usize {
        let texts = [&self.client_id, &self.client_host].into_iter().chain(&self.instance);
        MEMBER_BYTES
            + text_bytes(id)
            + texts.map(|it| text_bytes(it)).sum::<usize>()
            + protocol_bytes(&self.protocols)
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

/// The memory for a member without its texts and protocols.
pub(super) const MEMBER_BYTES: usize = entry_bytes::<(Text, Member)>();

/// The memory for a member's protocols, with their counts in the roster and their topics in the group.
pub(crate) fn protocol_bytes(protocols: &[Protocol]) -> usize {
    let topics = protocols.iter().map(|it| topic_count(&it.metadata)).max().unwrap_or(0);
    let one = |it: &Protocol| {
        size_of::<Protocol>()
            + entry_bytes::<(Text, usize)>()
            + text_bytes(&it.name)
            + it.metadata.len()
    };
    protocols.iter().map(one).sum::<usize>() + topics * size_of::<u64>()
}
