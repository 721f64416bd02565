//! Who fetches (a consumer or a follower), and how far that reader may read.

use super::session::Wanted;
use super::watch::WatchRef;
use crate::partition::Partition;
use flowstone_base::refusal::Refusal;
use flowstone_metadata::Image;
use flowstone_partition::{
    ConsumerAnswer, ConsumerRead, EpochEnd, FollowerAnswer, FollowerFetch, Isolation, NextData,
};
use flowstone_remote::ConsumerId;
use flowstone_types::{LeaderEpoch, NodeId, Offset};
use flowstone_wire::StrBytes;
use std::sync::Arc;

/// With this replica id, followers answer a fetch too. A broker sends it for a repair.
pub const ANY_REPLICA: NodeId = NodeId(-2);

/// Reads the `isolation_level` of a request.
pub fn isolation(level: i8) -> Isolation {
    if level == 1 { Isolation::ReadCommitted } else { Isolation::ReadUncommitted }
}

/// Who fetches.
#[derive(Clone)]
pub enum Reader {
    /// A consumer.
    Consumer {
        /// Identifies the consumer, for its turns at tiered storage.
        id: ConsumerId,
        /// Which records it may get.
        isolation: Isolation,
        /// Its rack. `None` before Fetch v11; then only leaders answer.
        rack: Option<StrBytes>,
        /// The image with the racks of the brokers, if the consumer may be sent to a nearby replica
        /// (KIP-392).
        racks: Option<Arc<Image>>,
        /// Whether it has sent [`ANY_REPLICA`].
        is_repair: bool,
    },
    /// A follower.
    Follower {
        /// Its node id.
        node: NodeId,
        /// Its broker epoch; -1 if it is unknown.
        broker_epoch: i64,
        /// Whether the fetch has just arrived. Only then do its offsets show which records the
        /// follower has.
        is_new: bool,
        /// Whether it acknowledges the responses of a session, instead of naming its new positions.
        acknowledges: bool,
        /// How many of its earlier fetches had no response when it sent this one.
        unanswered: u8,
        /// Whether one of those responses has records. The follower has memory for one such
        /// response, so this fetch only reports which records are durable.
        only_reports: bool,
    },
}

/// What a reader may read of a partition.
pub enum MayRead {
    /// The reader's log diverges from this one.
    Diverging(EpochEnd),
    /// Records from its offset on.
    Next(NextData),
    /// Nothing here. This replica is nearer (KIP-392).
    Elsewhere(NodeId),
    /// Nothing, because a follower does not copy records that are only in tiered storage (KIP-405).
    Moved,
}

impl Reader {
    /// A consumer that reads only from leaders.
    pub const fn of_leader(id: ConsumerId, isolation: Isolation) -> Self {
        Self::Consumer { id, isolation, rack: None, racks: None, is_repair: false }
    }

    /// Which transactions the reader gets.
    pub fn isolation(&self) -> Isolation {
        match self {
            Self::Consumer { isolation, .. } => *isolation,
            Self::Follower { .. } => Isolation::ReadUncommitted,
        }
    }

    /// The consumer's id. `None` for a follower.
    pub fn consumer(&self) -> Option<ConsumerId> {
        match self {
            Self::Consumer { id, .. } => Some(*id),
            Self::Follower { .. } => None,
        }
    }

    /// Whether it is a follower.
    pub fn is_follower(&self) -> bool {
        matches!(self, Self::Follower { .. })
    }

    /// Whether it is a follower that acknowledges responses.
    pub fn acknowledges(&self) -> bool {
        matches!(self, Self::Follower { acknowledges: true, .. })
    }

    /// Whether it fetches for a repair.
    pub fn is_repair(&self) -> bool {
        matches!(self, Self::Consumer { is_repair: true, .. })
    }

    /// Whether the reader stores the batches in a replica. It then needs the empty batches, and
    /// must know which tombstones were removed.
    pub fn is_replica(&self) -> bool {
        self.is_follower() || self.is_repair()
    }

    /// Whether the reader gets no records of this partition now, such as under a replication
    /// throttle.
    #[inline]
    pub fn is_held_back(&self, partition: &Partition) -> bool {
        match self {
            Self::Consumer { .. } => false,
            Self::Follower { node, only_reports, .. } => {
                *only_reports || partition.holds_back(*node)
            }
        }
    }

    /// The same reader, once its request has been seen.
    #[must_use]
    pub fn seen(&self) -> Self {
        let mut seen = self.clone();
        if let Self::Follower { is_new, .. } = &mut seen {
            *is_new = false;
        }
        seen
    }

    /// Leaves a watch at the partition, for the changes that concern this reader. It must be left before the read, so that no
    /// change during the read is missed.
    pub fn watch<K>(&self, partition: &Partition, wanted: &Wanted<K>, watch: &WatchRef) {
        if let Self::Follower { node, .. } = self {
            partition.watch_log_end(*node, watch);
        }
        if self.awaits_high_watermark(partition, wanted) {
            partition.watch_high_watermark(watch);
        }
    }

    /// A follower that acknowledges responses awaits a high watermark if no further records can carry it.
    fn awaits_high_watermark<K>(&self, partition: &Partition, wanted: &Wanted<K>) -> bool {
        if !self.is_follower() || wanted.high_watermark != i64::MAX {
            return true;
        }
        self.acknowledges()
            && !self.has_more(partition, wanted)
            && partition.high_watermark().0 < wanted.offset
    }

    /// Whether the partition has records that it may read.
    #[inline]
    pub fn has_more<K>(&self, partition: &Partition, wanted: &Wanted<K>) -> bool {
        wanted.offset < self.end_of(partition).0
    }

    /// Whether its session may leave out a partition that has no more records, until its watch reports a change. The
    /// acknowledgement of a follower that still flushes decides that again.
    pub fn may_rest<K>(&self, partition: &Partition, wanted: &Wanted<K>) -> bool {
        match self {
            Self::Consumer { .. } => true,
            Self::Follower { node, acknowledges: true, .. } => {
                wanted.durable < wanted.offset || partition.replica().follower_is_settled(*node)
            }
            Self::Follower { node, .. } => partition.replica().follower_may_rest(*node),
        }
    }

    /// The same for a partition whose last records are in this response. It is false if a read
    /// behind those records could find something to tell, or if the next fetch offset is news.
    pub fn may_rest_behind<K>(&self, partition: &Partition, wanted: &Wanted<K>) -> bool {
        match self {
            Self::Consumer { racks, .. } => {
                racks.is_none()
                    && wanted.last_fetched_epoch < 0
                    && !partition.replica().sends_consumers_away()
            }
            Self::Follower { acknowledges, .. } => *acknowledges,
        }
    }

    /// The end offset of the records that the reader may read.
    #[inline]
    pub fn end_of(&self, partition: &Partition) -> Offset {
        match self {
            Self::Consumer { isolation, .. } => partition.readable_end(*isolation),
            Self::Follower { .. } => partition.log.log_end(),
        }
    }

    /// The follower's fetch of one partition. `None` for a consumer.
    #[inline]
    pub fn follower_fetch<K>(&self, wanted: &Wanted<K>) -> Option<FollowerFetch> {
        let Self::Follower { node, broker_epoch, unanswered, .. } = *self else { return None };
        let told = wanted.high_watermark;
        Some(FollowerFetch {
            node,
            broker_epoch,
            leader_epoch: epoch(wanted.current_leader_epoch),
            offset: Offset(wanted.offset),
            durable: Offset(wanted.durable),
            unanswered,
            last_fetched_epoch: epoch(wanted.last_fetched_epoch),
            log_start: Offset(wanted.log_start),
            high_watermark: (told != i64::MAX).then_some(Offset(told)),
        })
    }

    /// What the reader may read. The leader epochs are checked as in KIP-320.
    pub fn reads<K>(&self, partition: &Partition, wanted: &Wanted<K>) -> Result<MayRead, Refusal> {
        let offset = Offset(wanted.offset);
        match self {
            Self::Consumer { isolation, rack, racks, .. } => {
                let leader_epoch = epoch(wanted.current_leader_epoch);
                let last_fetched_epoch = epoch(wanted.last_fetched_epoch);
                if let (Some(rack), Some(image)) = (rack, racks)
                    && let Some(near) = partition.preferred_read_replica(rack, offset, image)
                {
                    partition.check_epoch(leader_epoch, false)?;
                    return Ok(MayRead::Elsewhere(near));
                }
                let rack = rack.as_deref();
                let isolation = *isolation;
                let read =
                    ConsumerRead { leader_epoch, offset, last_fetched_epoch, rack, isolation };
                Ok(match partition.consumer_reads(&read)? {
                    ConsumerAnswer::Diverging(parted) => MayRead::Diverging(parted),
                    ConsumerAnswer::Next(next) => MayRead::Next(next),
                })
            }
            Self::Follower { is_new, .. } => {
                let fetch = self.follower_fetch(wanted).expect("it is a follower");
                Ok(match partition.follower_reads(&fetch, *is_new)? {
                    FollowerAnswer::Diverging(parted) => MayRead::Diverging(parted),
                    FollowerAnswer::Next(_) if partition.has_moved(offset) => MayRead::Moved,
                    FollowerAnswer::Next(next) => MayRead::Next(next),
                })
            }
        }
    }
}

/// Every negative value means "no epoch", as in Kafka's `FetchRequest.optionalEpoch`.
fn epoch(epoch: i32) -> Option<LeaderEpoch> {
    (epoch >= 0).then_some(LeaderEpoch(epoch))
}
