//! Who may commit and delete the offsets of a classic group, and when they expire.

use super::group::{ClassicGroup, State};
use crate::error::Error;
use crate::request::OffsetCommit;
use flowstone_types::Timestamp;

impl ClassicGroup {
    /// Makes Kafka's checks, in its order.
    pub fn may_commit(&self, commit: &OffsetCommit, in_transaction: bool) -> Result<(), Error> {
        let empty = match self.state {
            State::Dead => return Err(Error::CoordinatorNotAvailable),
            State::Empty => true,
            State::Preparing(_) | State::Completing { .. } | State::Stable { .. } => false,
        };
        if commit.generation < 0 && empty {
            return Ok(()); // The client is a tool, or a consumer that assigns its own partitions.
        }
        if commit.generation >= 0 || !commit.member.is_empty() || commit.instance.is_some() {
            self.validate(&commit.member, commit.instance.as_ref())?;
            if commit.generation != self.generation {
                return Err(Error::IllegalGeneration);
            }
        } else if !in_transaction {
            // In a group with members, only they may commit. Producers need not name their consumer.
            return Err(Error::UnknownMemberId);
        }
        match self.state {
            // The member knows the generation, but not yet its assignment.
            State::Completing { .. } if !in_transaction => Err(Error::RebalanceInProgress),
            State::Empty
            | State::Preparing(_)
            | State::Completing { .. }
            | State::Stable { .. }
            | State::Dead => Ok(()),
        }
    }

    /// Offsets of a group with members may be deleted only if the topics of its members are known (KIP-496).
    pub fn may_delete_offsets(&self) -> Result<(), Error> {
        match self.state {
            State::Dead => Err(Error::GroupIdNotFound),
            State::Empty => Ok(()),
            State::Preparing(_) | State::Completing { .. } | State::Stable { .. } => {
                if self.uses_consumer_protocol() { Ok(()) } else { Err(Error::NonEmptyGroup) }
            }
        }
    }

    /// See [`Kind::retained_since`](crate::group::Kind::retained_since).
    pub fn retained_since(&self) -> Option<Timestamp> {
        match self.state {
            State::Empty => Some(self.state_since.unwrap_or(Timestamp::NONE)),
            // The offset may belong to a topic that the members no longer read.
            State::Stable { .. } if self.uses_consumer_protocol() && self.subscribed.is_some() => {
                Some(Timestamp::NONE)
            }
            State::Stable { .. } | State::Preparing(_) | State::Completing { .. } | State::Dead => {
                None
            }
        }
    }
}
