//! The share sessions of one connection. A session remembers the partitions of a consumer, and holds its locks.
//!
//! As in Kafka, a session ends with its connection.

use crate::Text;
use crate::partition::Holder;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use flowstone_types::PartitionId;

/// The epoch of a ShareFetch that opens a session.
pub const OPEN_EPOCH: i32 = 0;
/// The epoch of a request that closes its session.
pub const CLOSE_EPOCH: i32 = -1;
/// Partitions of one session: 320 kB. A consumer gets this many from one broker only if its group has few members.
pub const SESSION_PARTITIONS_MAX: usize = 10_000;

/// Whose session.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SessionKey {
    /// The group.
    pub group: Text,
    /// The member.
    pub member: Text,
}

/// Why a request does not fit its session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SessionError {
    /// The connection has no such session.
    NotFound,
    /// The session expects another epoch.
    InvalidEpoch,
    /// The session would have more than [`SESSION_PARTITIONS_MAX`] partitions.
    TooManyPartitions,
}

/// One session.
#[derive(Debug)]
pub struct Session {
    /// Identifies the session to share partitions.
    pub holder: Holder,
    /// The epoch of the next request.
    epoch: i32,
    partitions: BTreeSet<PartitionId>,
    /// The number of fetches so far.
    turn: usize,
}

/// The sessions of a connection. `group.share.max.share.sessions` limits those of all connections.
#[derive(Default, Debug)]
pub struct Sessions(BTreeMap<SessionKey, Session>);

impl Sessions {
    /// Whether there is such a session.
    pub fn contains(&self, key: &SessionKey) -> bool {
        self.0.contains_key(key)
    }

    /// Adds a session without partitions.
    pub fn add(&mut self, key: SessionKey, holder: Holder) {
        let partitions = BTreeSet::new();
        self.0.insert(key, Session { holder, epoch: OPEN_EPOCH, partitions, turn: 0 });
    }

    /// The session of a request with this epoch. [`OPEN_EPOCH`] begins a session anew, which keeps its locks.
    pub fn advance(&mut self, key: &SessionKey, epoch: i32) -> Result<&mut Session, SessionError> {
        let session = self.0.get_mut(key).ok_or(SessionError::NotFound)?;
        if ![OPEN_EPOCH, CLOSE_EPOCH, session.epoch].contains(&epoch) {
            return Err(SessionError::InvalidEpoch);
        }
        session.epoch = epoch.checked_add(1).unwrap_or(1);
        Ok(session)
    }

    /// Removes a session.
    pub fn remove(&mut self, key: &SessionKey) -> Option<Session> {
        self.0.remove(key)
    }

    /// Removes any session.
    pub fn pop(&mut self) -> Option<(SessionKey, Session)> {
        self.0.pop_first()
    }
}

impl Session {
    /// Applies the partitions that a ShareFetch of this epoch names and forgets. Returns those that have left the session.
    pub fn update(
        &mut self,
        epoch: i32,
        named: &BTreeSet<PartitionId>,
        forgotten: &[PartitionId],
    ) -> Result<Vec<PartitionId>, SessionError> {
        let kept = if epoch == OPEN_EPOCH { 0 } else { self.partitions.difference(named).count() };
        if kept + named.len() > SESSION_PARTITIONS_MAX {
            return Err(SessionError::TooManyPartitions);
        }
        self.partitions.extend(named);
        let mut left = match epoch {
            OPEN_EPOCH => self.partitions.difference(named).copied().collect(),
            _ => forgotten.to_vec(),
        };
        left.retain(|partition| self.partitions.remove(partition));
        Ok(left)
    }

    /// The partitions. Each call begins with another one, so that all are served if a response has room for few.
    pub fn rotated(&mut self) -> Vec<PartitionId> {
        let mut partitions: Vec<_> = self.partitions.iter().copied().collect();
        partitions.rotate_left(self.turn % self.partitions.len().max(1));
        self.turn = self.turn.wrapping_add(1);
        partitions
    }
}
