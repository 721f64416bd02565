//! A classic group: its state and its members.
//!
//! The files of this folder have further `impl`s of [`ClassicGroup`], by subject.

use super::member::Member;
use super::roster::Roster;
use super::subscription::subscribed_topics;
use crate::config::{Config, GROUP_MEMBERS_MAX};
use crate::error::Error;
use crate::request::{Joined, JoinedMember, Protocol, Text};
use crate::writes::{Replacement, WriteId};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_state_memory::{node_bytes, text_bytes};
use flowstone_types::{Instant, Timestamp};
use twox_hash::XxHash3_64;

/// The protocol type of consumers. Only their metadata is read, to find their topics.
pub(crate) const CONSUMER_PROTOCOL: &str = "consumer";

#[derive(Debug)]
pub(crate) struct ClassicGroup {
    pub id: Text,
    pub generation: i32,
    pub state: State,
    /// When `state` began; `None` in records from before Kafka 2.1.
    pub state_since: Option<Timestamp>,
    /// `None` in a group that only has offsets (a simple group).
    pub protocol_type: Option<Text>,
    /// The protocol of the current generation.
    pub protocol: Option<Text>,
    /// `None` only if there are no members.
    pub leader: Option<Text>,
    pub roster: Roster,
    /// The sorted hashes of the members' topics. `None` if their metadata does not tell. The names could take ten times the
    /// memory of that metadata.
    pub subscribed: Option<Box<[u64]>>,
    /// The memory for the members' assignments.
    pub assignment_bytes: usize,
    /// Static members that have returned, and wait until the log has their new ids.
    pub returned: Vec<Replacement>,
    /// Whether a record with new ids of other static members is being written.
    pub stores_returned: bool,
    /// No timeout of this group is earlier than this. Others are checked only when this time has come. So a
    /// heartbeat, which only moves a deadline back, need not check the other members.
    pub wake: Instant,
}

#[derive(Clone, Debug)]
pub(crate) enum State {
    /// The group has no members. It may have offsets.
    Empty,
    /// Members join the next generation.
    Preparing(Preparing),
    /// Members wait for the leader's assignment.
    Completing {
        /// Members that have not sent SyncGroup by then are removed.
        sync_by: Instant,
        /// The write that stores the assignment, if it is in progress.
        storing: Option<WriteId>,
    },
    /// Members read, and send heartbeats.
    Stable {
        /// Members that have not sent SyncGroup by then are removed.
        sync_by: Instant,
    },
    /// The group's tombstone is being written.
    Dead,
}

#[derive(Clone, Debug)]
pub(crate) enum Preparing {
    /// The group was empty. Other members get time to join too (KIP-134).
    Initial {
        until: Instant,
        /// The length of this step.
        step: Duration,
        /// How much longer new members can extend the wait.
        remaining: Duration,
        /// Whether a member joined in this step.
        grew: bool,
    },
    /// Members that have not joined by then are removed.
    Rejoining { until: Instant },
}

impl State {
    /// Kafka's name of the state.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Preparing(_) => "PreparingRebalance",
            Self::Completing { .. } => "CompletingRebalance",
            Self::Stable { .. } => "Stable",
            Self::Dead => "Dead",
        }
    }

    fn deadline(&self) -> Instant {
        match self {
            Self::Empty | Self::Dead => Instant::NEVER,
            Self::Preparing(Preparing::Initial { until, .. } | Preparing::Rejoining { until }) => {
                *until
            }
            Self::Completing { sync_by, .. } | Self::Stable { sync_by } => *sync_by,
        }
    }
}

impl ClassicGroup {
    pub fn new(id: Text, now: Timestamp) -> Self {
        Self {
            id,
            generation: 0,
            state: State::Empty,
            state_since: Some(now),
            protocol_type: None,
            protocol: None,
            leader: None,
            roster: Roster::default(),
            subscribed: None,
            assignment_bytes: 0,
            returned: Vec::new(),
            stores_returned: false,
            wake: Instant::NEVER,
        }
    }

    /// Stands for a group of any type while its tombstones are being written.
    pub fn dead(id: Text, now: Timestamp) -> Self {
        Self { state: State::Dead, ..Self::new(id, now) }
    }

    pub fn enter(&mut self, state: State, now: Timestamp) {
        self.wake_by(state.deadline());
        self.state = state;
        self.state_since = Some(now);
    }

    /// Whether the group has no members, and no ids given out.
    pub fn is_vacant(&self) -> bool {
        self.roster.is_empty() && self.roster.invited().is_empty()
    }

    /// Whether the group is vacant, and never had a member.
    pub fn is_unused(&self) -> bool {
        let is_new = self.generation == 0 && self.protocol_type.is_none();
        self.is_vacant() && is_new && matches!(self.state, State::Empty)
    }

    pub fn uses_consumer_protocol(&self) -> bool {
        self.protocol_type.as_deref() == Some(CONSUMER_PROTOCOL)
    }

    /// Whether a member is subscribed to `topic`. A consumer whose metadata cannot be read may be subscribed to
    /// any topic.
    pub fn is_subscribed_to(&self, topic: &str) -> bool {
        match &self.subscribed {
            Some(topics) => topics.binary_search(&XxHash3_64::oneshot(topic.as_bytes())).is_ok(),
            None => self.uses_consumer_protocol(),
        }
    }

    /// The memory for the group, without its offsets.
    pub fn bytes(&self) -> usize {
        const NODES_BYTES: usize =
            node_bytes::<(Text, Member)>() + 2 * node_bytes::<(Text, usize)>();
        // Only a group that has had members has a protocol type.
        let used = self.protocol_type.as_deref().map_or(0, |name| NODES_BYTES + text_bytes(name));
        size_of::<Self>() + used + self.roster.bytes() + self.assignment_bytes
    }

    /// Updates what follows from the members of a new generation.
    pub fn note_generation(&mut self) {
        self.subscribed = self.find_subscribed();
        let assigned = self.roster.iter().map(|(_, member)| member.assignment.len()).sum();
        // The next assignment may be as large as the last one.
        self.assignment_bytes =
            if self.roster.is_empty() { 0 } else { self.assignment_bytes.max(assigned) };
    }

    /// Reads the members' topics from their metadata for the chosen protocol.
    fn find_subscribed(&self) -> Option<Box<[u64]>> {
        if !self.uses_consumer_protocol() {
            return None;
        }
        let mut topics = BTreeSet::new();
        for (_, member) in self.roster.iter() {
            let names = subscribed_topics(member.metadata(self.protocol.as_deref()?)?)?;
            topics.extend(names.map(|name| XxHash3_64::oneshot(name.as_bytes())));
        }
        Some(topics.into_iter().collect())
    }

    pub fn is_leader(&self, member: &str) -> bool {
        self.leader.as_deref() == Some(member)
    }

    /// Makes Kafka's checks of a member's identity, in its order (KIP-345).
    pub fn validate(&self, member: &str, instance: Option<&Text>) -> Result<(), Error> {
        if let Some(instance) = instance {
            match self.roster.static_id(instance) {
                None => return Err(Error::UnknownMemberId),
                Some(current) if &**current != member => return Err(Error::FencedInstanceId),
                Some(_) => {}
            }
        }
        if self.roster.contains(member) { Ok(()) } else { Err(Error::UnknownMemberId) }
    }

    /// Whether a client with these protocols can be a member.
    pub fn supports(&self, protocol_type: &str, protocols: &[Protocol]) -> bool {
        match self.state {
            State::Empty => !protocol_type.is_empty() && !protocols.is_empty(),
            State::Preparing(_) | State::Completing { .. } | State::Stable { .. } | State::Dead => {
                self.protocol_type.as_deref() == Some(protocol_type)
                    && self.roster.shares_one_of(protocols)
            }
        }
    }

    /// Whether `group.max.size` allows this member (KIP-389). During a rebalance, only members that have joined
    /// again count. So if the limit was lowered, the last ones to come are refused.
    pub fn has_room_for(&self, member: &str, config: &Config) -> bool {
        let known = self.roster.member(member);
        let room = match self.state {
            State::Empty | State::Dead => true,
            State::Preparing(_) => {
                known.is_some_and(|m| matches!(m.waiting, super::member::Waiting::Join(_)))
                    || self.roster.awaiting_join() < config.members_max()
            }
            State::Completing { .. } | State::Stable { .. } => {
                known.is_some() || self.roster.len() < config.members_max()
            }
        };
        let invited = self.roster.is_invited(member);
        room && (known.is_some()
            || invited
            || self.roster.len().max(self.roster.invited().len()) < GROUP_MEMBERS_MAX)
    }

    pub fn all_joined(&self) -> bool {
        self.roster.awaiting_join() == self.roster.len() && self.roster.invited().is_empty()
    }

    /// Removes a member, or an id that was given out. If it was the leader, another member becomes the leader.
    pub fn remove(&mut self, member: &str) {
        self.roster.remove(member);
        self.roster.uninvite(member);
        if self.is_leader(member) {
            self.leader = self.roster.iter().next().map(|(id, _)| id.clone());
        }
    }

    /// The answer to a member about the current generation.
    pub fn joined(&self, member: &Text) -> Joined {
        Joined {
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone().unwrap_or_else(|| Text::from("")),
            skip_assignment: false,
            member: member.clone(),
            members: if self.is_leader(member) { self.members_for_leader() } else { Vec::new() },
        }
    }

    fn members_for_leader(&self) -> Vec<JoinedMember> {
        let protocol = self.protocol.as_deref().unwrap_or("");
        let member = |(id, member): (&Text, &Member)| JoinedMember {
            member: id.clone(),
            instance: member.instance.clone(),
            metadata: member.metadata(protocol).cloned().unwrap_or_default(),
        };
        self.roster.iter().map(member).collect()
    }

    /// Restarts the session timeout of `member`.
    pub fn hear_from(&mut self, member: &str, now: Instant) {
        if let Some(member) = self.roster.member_mut(member) {
            member.heard_from(now);
            let deadline = member.deadline;
            self.wake_by(deadline);
        }
    }

    /// Notes that there is a timeout at `deadline`.
    pub fn wake_by(&mut self, deadline: Instant) {
        self.wake = self.wake.min(deadline);
    }

    /// The earliest timeout of the group.
    pub fn earliest_deadline(&self) -> Instant {
        let members = self.roster.iter().map(|(_, member)| member.deadline);
        let invited = self.roster.invited().values().copied();
        members.chain(invited).fold(self.state.deadline(), Instant::min)
    }
}
