//! Reads the committed records of `_schemas` from its leader, and replays them into a table.

use super::topic::{Leader, unavailable};
use crate::broker::Broker;
use bytes::Bytes;
use flowstone_base::refusal::Refusal;
use flowstone_batch::{BatchError, Limits, batches, crc_ok, records};
use flowstone_client::{AbortedTransactions, IsolationLevel};
use flowstone_links::Links;
use flowstone_partition::{ConsumerAnswer, ConsumerRead, Isolation};
use flowstone_registry::Table;
use flowstone_replicas::fetch::reader::ANY_REPLICA;
use flowstone_types::{LeaderEpoch, Offset, PartitionId};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::fetch_request::{FetchPartition, FetchTopic};
use flowstone_wire::messages::fetch_response::AbortedTransaction;
use flowstone_wire::messages::{BrokerId, FetchRequest, ProducerId};
use flowstone_wire::tombstones::ExpiredBelow;
use std::ops::RangeInclusive;
use std::rc::Rc;

/// The bytes of one read. A larger batch is read alone.
const READ_BYTES_MAX: usize = 2 << 20;
/// The versions of Fetch that have topic ids, and [`ANY_REPLICA`]. With that id, ClusterAction is enough.
const VERSIONS: RangeInclusive<i16> = 13..=14;

/// How far the log was read.
#[derive(Clone, Copy)]
pub struct Cursor {
    /// The next offset.
    pub next: Offset,
    /// The leader epoch of the last batch. The leader finds by it whether its log has other records.
    last_epoch: Option<LeaderEpoch>,
}

impl Cursor {
    /// At a place that no batch is known to end at.
    pub const fn at(next: Offset) -> Self {
        Self { next, last_epoch: None }
    }
}

/// A part of the log.
pub struct Read {
    /// The last batch may be incomplete.
    pub batches: Bytes,
    aborted: Vec<AbortedTransaction>,
    /// The last stable offset.
    pub end: Offset,
    /// Whether the log is known to have no batch from the cursor to `end`.
    pub is_gap: bool,
    /// Compaction has removed tombstones below this offset.
    pub expired_below: Option<Offset>,
}

/// Reads on from the cursor. OFFSET_OUT_OF_RANGE means that the leader's log does not continue what was read.
pub async fn read(
    broker: &Rc<Broker>,
    links: &Links,
    leader: Leader,
    cursor: Cursor,
) -> Result<Read, Refusal> {
    if leader.node != broker.node.id {
        return fetch(broker, links, leader, cursor).await;
    }
    let work =
        |owner: &Rc<Broker>, id, (epoch, cursor)| read_here(Rc::clone(owner), id, epoch, cursor);
    broker.on_owners(vec![(leader.partition, (leader.epoch, cursor))], work).await.remove(0)
}

async fn read_here(
    owner: Rc<Broker>,
    id: PartitionId,
    epoch: LeaderEpoch,
    cursor: Cursor,
) -> Result<Read, Refusal> {
    let partition = owner.replicas.get(id)?;
    let asked = ConsumerRead {
        leader_epoch: Some(epoch),
        offset: cursor.next,
        last_fetched_epoch: cursor.last_epoch,
        rack: None,
        isolation: Isolation::ReadCommitted,
    };
    let ConsumerAnswer::Next(next) = partition.consumer_reads(&asked)? else {
        return Err(ErrorCode::OffsetOutOfRange.into());
    };
    let log = &partition.log;
    let from = next.from;
    let end = next.below;
    let mut read = Read {
        batches: Bytes::new(),
        aborted: Vec::new(),
        end,
        is_gap: false,
        expired_below: None,
    };
    if from < end {
        let out = log.read(from, end, READ_BYTES_MAX, true).await?;
        let aborted = log.aborted(from..out.next).await?.into_iter().map(|it| {
            let aborted = AbortedTransaction::default().with_first_offset(it.first.0);
            aborted.with_producer_id(ProducerId(it.producer.0))
        });
        read.aborted = aborted.collect();
        read.batches = out.joined();
        read.is_gap = read.batches.is_empty();
        read.expired_below = log.tombstone_state().expired_below;
        partition.check_epoch(Some(epoch), true)?; // A follower's log may have been truncated during the read.
    }
    Ok(read)
}

async fn fetch(
    broker: &Broker,
    links: &Links,
    leader: Leader,
    cursor: Cursor,
) -> Result<Read, Refusal> {
    let partition = FetchPartition::default()
        .with_current_leader_epoch(leader.epoch.0)
        .with_fetch_offset(cursor.next.0)
        .with_last_fetched_epoch(cursor.last_epoch.unwrap_or(LeaderEpoch::NONE).0)
        .with_partition_max_bytes(READ_BYTES_MAX as i32);
    let topic = FetchTopic::default().with_topic_id(leader.partition.topic);
    let request = FetchRequest::default()
        .with_replica_id(BrokerId(ANY_REPLICA.0))
        .with_isolation_level(IsolationLevel::ReadCommitted as i8)
        .with_max_bytes(READ_BYTES_MAX as i32)
        .with_topics(vec![topic.with_partitions(vec![partition])]);
    let response = leader.call(broker, links, VERSIONS, &request).await?;
    leader.check(broker, response.error_code, None)?;
    let answer = response.responses.into_iter().flat_map(|topic| topic.partitions).next();
    let answer = answer.ok_or_else(|| unavailable("a quota delays the fetch".to_owned()))?;
    leader.check(broker, answer.error_code, None)?;
    if answer.diverging_epoch.end_offset >= 0 {
        return Err(ErrorCode::OffsetOutOfRange.into());
    }
    if answer.preferred_read_replica.0 >= 0 || answer.last_stable_offset < 0 {
        return Err(ErrorCode::NotLeaderOrFollower.into());
    }
    Ok(Read {
        batches: answer.records.unwrap_or_default(),
        aborted: answer.aborted_transactions.unwrap_or_default(),
        end: Offset(answer.last_stable_offset),
        is_gap: false,
        expired_below: ExpiredBelow::of(&answer.unknown_tags).map(|it| it.0),
    })
}

/// Applies the whole batches of a read, and moves the cursor behind them. An unreadable batch is never skipped: its ids
/// would be given out again.
pub fn replay(read: &Read, table: &mut Table, cursor: &mut Cursor) -> Result<(), Refusal> {
    let mut aborted = AbortedTransactions::new(&read.aborted);
    for found in batches(&read.batches) {
        let from = cursor.next;
        let unreadable = |why: String| {
            Refusal::new(ErrorCode::CorruptMessage, format!("at offset {from}: {why}"))
        };
        let invalid = |why: BatchError| unreadable(why.to_string());
        let (at, header, batch) = match found {
            Err(BatchError::Truncated { .. }) => break,
            found => found.map_err(invalid)?,
        };
        if !crc_ok(batch) {
            return Err(unreadable("the batch has a wrong CRC".to_owned()));
        }
        let batch = read.batches.slice(at..at + batch.len());
        if aborted.is_visible(&header, &batch).map_err(invalid)? {
            for record in records(&batch, &Limits::default()).map_err(invalid)? {
                let record = record.map_err(invalid)?;
                if record.offset >= from {
                    table.apply(record.offset.0, record.key.as_deref(), record.value.as_deref());
                }
            }
        }
        let last_epoch = (header.leader_epoch.0 >= 0).then_some(header.leader_epoch);
        *cursor = Cursor { next: header.last_offset().plus(1), last_epoch };
    }
    Ok(())
}
