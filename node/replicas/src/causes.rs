//! What a request has waited for.

use flowstone_runtime::{shard_index, stalled_since, turn_began};
use flowstone_store::Log;
use flowstone_types::{Instant, NodeId, Offset};

/// A shorter wait is not examined for stalls and rolls.
pub(crate) const EXAMINED_NANOS_MIN: u64 = 5_000_000;

/// The cause of a wait. Log directories are given by [`Log::dir_index`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Cause {
    /// The shard with this index was busy, or its thread did not run.
    Shard(u16),
    /// A write or a flush in this log directory.
    Write(u16),
    /// A new segment in this log directory.
    Roll(u16),
    /// A read in this log directory.
    Read(u16),
    /// This follower. `None` if the leader cannot name a follower, as with too few in-sync
    /// replicas.
    Follower(Option<NodeId>),
    /// Tiered storage.
    TieredStorage,
    /// The checks of batches, and their compression.
    Checks,
    /// The log of a new partition.
    NewLog,
    /// The transaction coordinator verifies the write.
    Transaction,
    /// The partition moves to another shard or another leader.
    Move,
    /// Memory for a response.
    Memory,
    /// Earlier requests of the same connection.
    EarlierRequests,
    /// The peer does not read its response.
    Peer,
}

impl Cause {
    /// The values of [`Cause::name`].
    pub const NAMES: [&str; 13] = [
        "shard",
        "write",
        "roll",
        "read",
        "follower",
        "tiered_storage",
        "checks",
        "new_log",
        "transaction",
        "move",
        "memory",
        "earlier_requests",
        "peer",
    ];

    /// Its name in metrics and in the log.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Shard(_) => "shard",
            Self::Write(_) => "write",
            Self::Roll(_) => "roll",
            Self::Read(_) => "read",
            Self::Follower(_) => "follower",
            Self::TieredStorage => "tiered_storage",
            Self::Checks => "checks",
            Self::NewLog => "new_log",
            Self::Transaction => "transaction",
            Self::Move => "move",
            Self::Memory => "memory",
            Self::EarlierRequests => "earlier_requests",
            Self::Peer => "peer",
        }
    }

    /// Blames the current shard instead, if it has stalled for more than half of this wait. The
    /// shard has then noticed the end of the wait late.
    #[must_use]
    pub fn unless_stalled(self, from: Instant, to: Instant) -> Self {
        let stalled = stalled_since(from).saturating_sub(stalled_since(to));
        if stalled * 2 > to.since(from) { Self::Shard(shard_index() as u16) } else { self }
    }
}

/// The nanoseconds of a wait for `cause` that started at `began` and ends now. `None` if there was
/// no wait.
#[inline]
pub fn since(began: Instant, cause: Cause) -> Option<(u64, Cause)> {
    let ended = turn_began();
    (ended > began).then(|| (ended.0 - began.0, cause))
}

/// How many nanoseconds a read of `log` from `offset` has waited since `began`, and for what.
/// `None` if it has not waited.
#[inline]
pub(crate) fn of_read(log: &Log, offset: Offset, began: Instant) -> Option<(u64, Cause)> {
    let ended = turn_began();
    (ended > began).then(|| {
        let is_local = offset >= log.local_start();
        let cause =
            if is_local { Cause::Read(log.dir_index() as u16) } else { Cause::TieredStorage };
        (ended.0 - began.0, cause.unless_stalled(began, ended))
    })
}
