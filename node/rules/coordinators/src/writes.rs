//! The writes in progress, and the purpose of each.
//!
//! Separate because this ensures that clients are not answered too early.

use crate::changes::Change;
use crate::classic::Member;
use crate::group::Kind;
use crate::groups::RequestId;
use crate::offsets::OffsetKey;
use crate::pending::Marker;
use crate::request::{Answer, Text};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_types::ProducerId;

/// Identifies an [`Effect::Append`](crate::Effect::Append). Later writes have higher ids.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct WriteId(pub u64);

impl WriteId {
    /// Stands for everything that was loaded from the log. It is older than any write.
    pub(crate) const LOADED: Self = Self(0);
    /// Stands for the records that were loaded before they were committed, if there are any. Their outcome is reported as
    /// that of a write: see [`Loading::uncommitted`](crate::Loading::uncommitted).
    pub const UNCOMMITTED: Self = Self(1);
    /// Later than any write.
    pub(crate) const LAST: Self = Self(u64::MAX);

    pub(crate) const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// The purpose of a write: what to do once it is durable, and what to undo if it is refused.
#[derive(Debug)]
pub(crate) enum Then {
    /// A classic group was created, without members.
    Created { group: Text },
    /// A classic group lost its last member.
    Emptied,
    /// A leader has sent an assignment.
    Assigned { group: Text, generation: i32, assignments: BTreeMap<Text, Bytes> },
    /// Static members have returned with new ids, and replace their old ids.
    Replaced { group: Text, returned: Vec<Replacement> },
    /// A consumer group has changed, or a group has another type.
    Changed(Change),
    /// Offsets were committed or removed, or groups were deleted with their offsets.
    Offsets {
        keys: Vec<OffsetKey>,
        deleted: Vec<(Text, Kind)>,
        answer: Option<(RequestId, Answer)>,
    },
    /// Offsets were committed in a transaction.
    Pending { producer: ProducerId, keys: Vec<OffsetKey>, answer: (RequestId, Answer) },
    /// A marker ends a transaction with these offsets.
    Marker { marker: Marker, keys: BTreeSet<OffsetKey> },
    /// They are from an earlier coordinator, and were not committed yet when this one read them.
    Loaded(Vec<OffsetKey>),
    /// The records of a group that had ended without tombstones have got them.
    Leftovers { group: Text },
}

#[derive(Debug)]
pub(crate) struct Replacement {
    pub generation: i32,
    pub instance: Text,
    pub old_id: Text,
    pub old: Member,
    pub new_id: Text,
    /// The leader before. From version 9 on, the client is told who leads now (KIP-814).
    pub old_leader: Text,
    pub version: i16,
}

/// There is at most one write for each request in progress, and a few for each timer. So the number of connections limits them.
/// A write outlives a commit that times out, and so `OVERDUE_WRITES_MAX` limits those.
#[derive(Debug)]
pub(crate) struct Writes {
    next: WriteId,
    in_flight: BTreeMap<WriteId, Then>,
}

impl Writes {
    pub const fn new() -> Self {
        Self { next: WriteId::LOADED.next(), in_flight: BTreeMap::new() }
    }

    pub fn begin(&mut self, then: Then) -> WriteId {
        let write = self.next;
        self.next = write.next();
        self.in_flight.insert(write, then);
        write
    }

    /// The id of the next write.
    pub fn next(&self) -> WriteId {
        self.next
    }

    /// Whether records were loaded that are not committed yet.
    pub fn await_loaded(&self) -> bool {
        matches!(self.in_flight.get(&WriteId::UNCOMMITTED), Some(Then::Loaded(_)))
    }

    pub fn is_in_progress(&self, write: WriteId) -> bool {
        self.in_flight.contains_key(&write)
    }

    /// How many writes are in progress.
    pub fn count(&self) -> usize {
        self.in_flight.len()
    }

    /// The oldest write in progress.
    pub fn oldest(&self) -> Option<WriteId> {
        self.in_flight.keys().next().copied()
    }

    /// The newest write in progress.
    pub fn newest(&self) -> Option<WriteId> {
        self.in_flight.keys().next_back().copied()
    }

    pub fn take(&mut self, write: WriteId) -> Option<Then> {
        self.in_flight.remove(&write)
    }

    /// The oldest write up to `through`, with its purpose.
    pub fn take_oldest(&mut self, through: WriteId) -> Option<(WriteId, Then)> {
        let oldest = self.oldest().filter(|oldest| *oldest <= through)?;
        Some((oldest, self.in_flight.remove(&oldest)?))
    }
}
