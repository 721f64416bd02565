//! A group of any type: its offsets, which outlive a change of type, and the state of its protocol.
//!
//! Each type has a module of its own. What all types must answer is matched here.

use crate::classic::{ClassicGroup, State};
use crate::consumer::ConsumerGroup;
use crate::error::Error;
use crate::offsets::Offsets;
use crate::records::{self, Record};
use crate::request::{OffsetCommit, Text};
use crate::share::ShareGroup;
use crate::streams::StreamsGroup;
use crate::writes::WriteId;
use alloc::boxed::Box;
use alloc::vec::Vec;
use flowstone_state_memory::Charge;
use flowstone_types::{Instant, Timestamp};

#[derive(Debug)]
pub(crate) struct Group {
    pub kind: Kind,
    pub offsets: Offsets,
    /// The last write that changed the group's type, a consumer group or a streams group. Answers to members wait for it.
    pub last_write: WriteId,
    /// The group's part of the node's memory.
    pub charge: Charge,
    /// What it has of the reserve, in addition.
    pub borrowed: Charge,
}

#[derive(Debug)]
pub(crate) enum Kind {
    /// A group that only has offsets is a classic group too.
    Classic(Box<ClassicGroup>),
    Consumer(Box<ConsumerGroup>),
    Streams(Box<StreamsGroup>),
    Share(Box<ShareGroup>),
}

impl Group {
    /// A group without members and offsets.
    pub fn new(id: &Text, now: Timestamp) -> Self {
        Self {
            kind: Kind::simple(id, now),
            offsets: Offsets::default(),
            last_write: WriteId::LOADED,
            charge: Charge::default(),
            borrowed: Charge::default(),
        }
    }

    /// Whether the group has no offsets and never had a member. It then need not be kept.
    pub fn is_unused(&self) -> bool {
        self.offsets.is_empty() && matches!(&self.kind, Kind::Classic(group) if group.is_unused())
    }
}

impl Kind {
    /// A classic group without a record of its own.
    pub fn simple(id: &Text, now: Timestamp) -> Self {
        Self::Classic(Box::new(ClassicGroup::new(id.clone(), now)))
    }

    /// Kafka's name of the type.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Classic(_) => "classic",
            Self::Share(_) => "share",
            Self::Consumer(_) => "consumer",
            Self::Streams(_) => "streams",
        }
    }

    /// Kafka's name of the state.
    pub fn state(&self) -> &'static str {
        match self {
            Self::Classic(group) => group.state.name(),
            Self::Consumer(group) => group.state(),
            Self::Streams(group) => group.state(),
            Self::Share(group) => group.state(),
        }
    }

    pub fn member_count(&self) -> usize {
        match self {
            Self::Classic(group) => group.roster.len(),
            Self::Consumer(group) => group.members().len(),
            Self::Streams(group) => group.members().len(),
            Self::Share(group) => group.members().len(),
        }
    }

    /// Whether the group has no members, and no rebalance is in progress.
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Classic(group) => matches!(group.state, State::Empty),
            Self::Consumer(_) | Self::Streams(_) | Self::Share(_) => self.member_count() == 0,
        }
    }

    /// The memory for the group, without its offsets.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Classic(group) => group.bytes(),
            Self::Consumer(group) => group.bytes(),
            Self::Streams(group) => group.bytes(),
            Self::Share(group) => group.bytes(),
        }
    }

    /// No timeout of the group is earlier than this.
    pub fn wake(&self) -> Instant {
        match self {
            Self::Classic(group) => {
                debug_assert!(
                    group.wake <= group.earliest_deadline(),
                    "a time-out would be missed"
                );
                group.wake
            }
            Self::Consumer(group) => group.wake,
            Self::Streams(group) => group.wake,
            Self::Share(group) => group.wake,
        }
    }

    /// Whether the group's tombstones are being written.
    pub fn is_dead(&self) -> bool {
        matches!(self, Self::Classic(group) if matches!(group.state, State::Dead))
    }

    pub fn is_subscribed_to(&self, topic: &str) -> bool {
        match self {
            Self::Classic(group) => group.is_subscribed_to(topic),
            Self::Consumer(group) => group.is_subscribed_to(topic),
            Self::Streams(group) => group.is_subscribed_to(topic),
            Self::Share(_) => false,
        }
    }

    pub fn may_commit(&self, commit: &OffsetCommit, in_transaction: bool) -> Result<(), Error> {
        match self {
            Self::Classic(group) => group.may_commit(commit, in_transaction),
            Self::Consumer(group) => group.may_commit(commit, in_transaction),
            Self::Streams(group) => group.may_commit(commit, in_transaction),
            Self::Share(_) => Err(Error::GroupIdNotFound),
        }
    }

    /// The retention time of offsets counts from here, or from the commit if that is later. `None` if no offset may
    /// expire now.
    ///
    /// For a classic group, Kafka always counts from the time at which the group became empty. So in Kafka, an offset
    /// that a tool sets days later is removed within minutes.
    pub fn retained_since(&self) -> Option<Timestamp> {
        match self {
            Self::Classic(group) => group.retained_since(),
            Self::Consumer(group) => Some(group.empty_since().unwrap_or(Timestamp::NONE)),
            Self::Streams(group) => Some(group.empty_since().unwrap_or(Timestamp::NONE)),
            Self::Share(_) => Some(Timestamp::NONE),
        }
    }

    /// The tombstones that end the group, without those of its offsets.
    pub fn tombstones(&self, id: &Text) -> Vec<Record> {
        match self {
            Self::Classic(_) => [records::group_tombstone(id)].into(),
            Self::Consumer(group) => group.tombstones(),
            Self::Streams(group) => group.tombstones(),
            Self::Share(group) => group.tombstones(),
        }
    }
}
