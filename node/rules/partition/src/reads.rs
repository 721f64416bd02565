//! Answers reads: consumers' fetches, and questions about where an epoch ended.
//!
//! Separate because leaders and followers answer in the same way (KIP-392). Nothing here changes a replica.

use crate::effect::Refused;
use crate::leader::NextData;
use crate::metadata::{EpochCache, EpochEnd, LogEnds};
use crate::replica::{Replica, Role};
use core::cmp::Reverse;
use flowstone_types::{Instant, LeaderEpoch, NodeId, Offset};

/// The `isolation.level` of a consumer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Isolation {
    /// Reads all records up to the high watermark.
    ReadUncommitted,
    /// Reads up to the last stable offset. The consumer itself skips the records of aborted transactions.
    ReadCommitted,
}

/// A consumer's fetch of this partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConsumerRead<'a> {
    /// CurrentLeaderEpoch. `None` if the request has none.
    pub leader_epoch: Option<LeaderEpoch>,
    /// The fetch offset.
    pub offset: Offset,
    /// LastFetchedEpoch. `None` if the request has none.
    pub last_fetched_epoch: Option<LeaderEpoch>,
    /// The consumer's rack. `None` before Fetch v11; then only the leader may answer.
    pub rack: Option<&'a str>,
    /// Its isolation level.
    pub isolation: Isolation,
}

/// The answer to a consumer's fetch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConsumerAnswer {
    /// It has consumed records that are not in this log (DivergingEpoch of KIP-595, KIP-320).
    Diverging(EpochEnd),
    /// It may read records.
    Next(NextData),
}

impl LogEnds {
    /// Where this log diverges from one that ends at `offset` with a batch of `last_fetched_epoch`. If this log
    /// has never reached that epoch, the answer is OFFSET_OUT_OF_RANGE, as in Kafka.
    pub(crate) fn diverging(
        &self,
        last_fetched_epoch: Option<LeaderEpoch>,
        offset: Offset,
        epochs: &impl EpochCache,
    ) -> Result<Option<EpochEnd>, Refused> {
        let Some(asked) = last_fetched_epoch else { return Ok(None) };
        let known = epochs.end_of(asked).ok_or(Refused::OffsetOutOfRange)?;
        if offset < self.start {
            return Err(Refused::OffsetOutOfRange);
        }
        let parted = known.epoch < asked || known.end < offset;
        Ok(parted.then_some(known))
    }
}

impl<A, W> Replica<A, W> {
    /// Checks the leader epoch that a client knows (KIP-320).
    pub fn check_leader_epoch(&self, told: Option<LeaderEpoch>) -> Result<(), Refused> {
        match told {
            Some(told) if told < self.leader_epoch => {
                Err(Refused::FencedLeaderEpoch(self.current_leader()))
            }
            Some(told) if told > self.leader_epoch => Err(Refused::UnknownLeaderEpoch),
            Some(_) | None => Ok(()),
        }
    }

    /// Whether somebody who believes in `leader_epoch` may read here. Followers and replicas whose log failed refuse,
    /// if `leader_only`.
    pub fn check_readable(
        &self,
        leader_epoch: Option<LeaderEpoch>,
        leader_only: bool,
    ) -> Result<(), Refused> {
        self.check_leader_epoch(leader_epoch)?;
        match &self.role {
            Role::Leader(_) => Ok(()),
            Role::Follower(_) if !leader_only => Ok(()),
            Role::Follower(_) | Role::Offline(_) => Err(self.not_leader()),
        }
    }

    /// The last stable offset: everything below it is committed and belongs to no open transaction (KIP-98).
    /// `undecided` is the first offset of an open transaction, according to the log.
    pub fn last_stable_offset(&self, undecided: Option<Offset>) -> Offset {
        undecided.map_or(self.high_watermark, |first| first.min(self.high_watermark))
    }

    /// The offset below which consumers with this isolation level may read.
    pub fn readable_end(&self, isolation: Isolation, undecided: Option<Offset>) -> Offset {
        match isolation {
            Isolation::ReadUncommitted => self.high_watermark,
            Isolation::ReadCommitted => self.last_stable_offset(undecided),
        }
    }

    /// Handles a consumer's fetch. A follower also answers, up to its own high watermark. For `undecided`, see
    /// [`Replica::last_stable_offset`].
    pub fn consumer_reads(
        &self,
        read: &ConsumerRead<'_>,
        epochs: &impl EpochCache,
        undecided: Option<Offset>,
    ) -> Result<ConsumerAnswer, Refused> {
        self.check_readable(read.leader_epoch, read.rack.is_none())?;
        if self.sends_consumers_away()
            && read.offset >= self.readable_end(read.isolation, undecided)
        {
            return Err(Refused::CutOff);
        }
        let log = &self.log;
        if let Some(parted) = log.diverging(read.last_fetched_epoch, read.offset, epochs)? {
            return Ok(ConsumerAnswer::Diverging(parted));
        }
        if read.offset < log.start || read.offset > log.end {
            return Err(Refused::OffsetOutOfRange);
        }
        Ok(ConsumerAnswer::Next(NextData {
            from: read.offset,
            below: self.readable_end(read.isolation, undecided).max(read.offset),
            high_watermark: self.high_watermark,
            log_start: log.start,
            has_news: false,
        }))
    }

    /// Answers OffsetForLeaderEpoch: the highest epoch not above `epoch`, and where it ended.
    pub fn offset_for_leader_epoch(
        &self,
        current: Option<LeaderEpoch>,
        epoch: LeaderEpoch,
        epochs: &impl EpochCache,
    ) -> Result<Option<EpochEnd>, Refused> {
        self.check_readable(current, true)?;
        Ok(epochs.end_of(epoch))
    }

    /// The latest offset, for a client's ListOffsets. After an election, the high watermark may still be lower
    /// than what clients were told before. The answer is then OFFSET_NOT_AVAILABLE (KIP-207).
    pub fn latest_offset(
        &self,
        current: Option<LeaderEpoch>,
        isolation: Isolation,
        undecided: Option<Offset>,
    ) -> Result<Offset, Refused> {
        self.check_readable(current, true)?;
        let leader = self.leader_or_refused()?;
        if leader.earlier_high_watermark_max > self.high_watermark {
            return Err(Refused::OffsetNotAvailable);
        }
        Ok(self.readable_end(isolation, undecided))
    }

    /// Does what RackAwareReplicaSelector does (KIP-392): returns the in-sync follower in the consumer's rack
    /// that has the offset and is most caught up. `None` if the consumer should read from this leader.
    pub fn preferred_read_replica<'a>(
        &self,
        rack: &str,
        offset: Offset,
        rack_of: impl Fn(NodeId) -> Option<&'a str>,
        now: Instant,
    ) -> Option<NodeId> {
        let leader = self.leader_or_refused().ok()?;
        if rack.is_empty() || rack_of(self.me) == Some(rack) {
            return None;
        }
        let has_offset = |follower: &&crate::Progress| {
            follower.last.is_some_and(|last| last.log_start <= offset && offset <= last.end)
        };
        leader
            .followers
            .iter()
            .filter(|follower| leader.isr.committed().contains(&follower.node))
            .filter(|follower| rack_of(follower.node) == Some(rack))
            .filter(has_offset)
            .max_by_key(|follower| {
                let behind = follower.caught_up.map(|at| now.since(at));
                (follower.end(), Reverse(behind), follower.node)
            })
            .map(|follower| follower.node)
    }
}
