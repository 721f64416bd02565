//! Encodes and counts the response to a Fetch.
//!
//! Most responses have only records and offsets, and are written directly. All others are built from the structs of the message.

use super::call::{Call, Response, without_successes};
use crate::connections::client::Client;
use crate::connections::parked_response::{ORIGIN_BYTES_MIN, ReadOrigin};
use crate::connections::replies::{Pending, Reply};
use crate::counters::counts::Counted;
use crate::leader_hints::LeaderHints;
use crate::quotas::enforce;
use crate::shard::Shard;
use bytes::Bytes;
use flowstone_base::budget::Held;
use flowstone_partition::Isolation;
use flowstone_quotas::Kind;
use flowstone_replicas::fetch::partition_read::{PartitionRead, ReadResult};
use flowstone_replicas::fetch::places::Places;
use flowstone_replicas::fetch::session::PartitionKey;
use flowstone_runtime::wall_clock;
use flowstone_types::{Offset, PartitionId};
use flowstone_wire::fetch::{PlainPartition, PlainResponse};
use flowstone_wire::messages::fetch_response::{
    AbortedTransaction, EpochEndOffset, FetchableTopicResponse, LeaderIdAndEpoch, NodeEndpoint,
    PartitionData,
};
use flowstone_wire::messages::{BrokerId, FetchResponse, ProducerId};
use flowstone_wire::pipelining::Pipelining;
use flowstone_wire::{ErrorCode, string};
use std::future::ready;
use std::iter::once;
use std::mem::take;

/// From this version on, a broker that does not lead a partition names the leader (KIP-951).
const LEADER_HINTS_SINCE_VERSION: i16 = 16;

/// The content of a Fetch response, before it is encoded.
pub struct Fetched<'a> {
    /// The fetch session; 0 for none.
    pub session_id: i32,
    pub is_follower: bool,
    pub isolation: Isolation,
    /// The tagged field for a follower that pipelines its requests.
    pub pipelining: Option<Pipelining>,
    pub places: &'a Places<PartitionKey>,
    /// A result for each partition that was read. Encoding moves their records into the response.
    pub reads: &'a mut [ReadResult],
    /// The indexes in `reads` of the partitions that the response includes, in order.
    pub told: &'a [usize],
}

impl Fetched<'_> {
    /// `memory` counts the buffers of the records.
    pub fn encode(mut self, call: Call<'_>, mut memory: Held) -> Reply {
        let throttle_time_ms = throttle(call, self.is_follower);
        if !self.is_follower {
            self.count_use(call.shard, call.client);
        }
        let large = self.large_reads();
        let (reply, positions) =
            if self.told.iter().all(|at| self.reads[*at].as_ref().is_ok_and(is_plain)) {
                let encoded = self.encode_plain(call, throttle_time_ms, !large.is_empty());
                let freed: usize =
                    self.reads.iter().flatten().map(|read| read.borrowed_bytes).sum();
                memory.set(memory.bytes() - freed as u64);
                encoded
            } else {
                self.encode_any(call, throttle_time_ms)
            };
        let Reply::Parts(parts) = reply else { return reply };
        let placed = |(nth, origin): (usize, _)| ReadOrigin { start: positions[nth], ..origin };
        Reply::Fetched(parts, memory, large.into_iter().map(placed).collect())
    }

    /// The origins of the large reads, each with its index in `told`, and without its position. If the
    /// response must give up its memory (`parking.rs`), their records are sent from their segments.
    fn large_reads(&self) -> Vec<(usize, ReadOrigin)> {
        let large = self.told.iter().enumerate().filter_map(|(nth, at)| {
            let read = self.reads[*at].as_ref().ok().filter(|it| it.bytes >= ORIGIN_BYTES_MIN)?;
            let place = self.places.at(*at);
            let id = place.found().ok()?.id;
            let bytes = read.parts.iter().map(Bytes::len).sum();
            Some((nth, ReadOrigin { id, from: Offset(place.wanted.offset), start: 0, bytes }))
        });
        large.collect()
    }

    /// Notes the consumer as a user of each topic that it could read.
    fn count_use(&self, shard: &Shard, client: &Client) {
        let key = |at: &usize| &self.places.at(*at).wanted.key;
        for of_topic in self.told.chunk_by(|a, b| key(a).is_beside(key(b))) {
            let reads = of_topic.iter().flat_map(|at| &self.reads[*at]);
            let bytes = reads.flat_map(|read| &read.parts).map(Bytes::len).sum();
            if let Some(at) = of_topic.iter().find(|at| self.reads[**at].is_ok())
                && let Ok(found) = self.places.at(*at).found()
            {
                let users = &shard.node.status.users;
                client.count_use(users, found.id.topic, false, bytes, wall_clock());
            }
        }
    }

    /// With `needs_positions`, also returns the position of each partition's records in the frame.
    fn encode_plain(
        &mut self,
        call: Call<'_>,
        throttle_time_ms: i32,
        needs_positions: bool,
    ) -> (Reply, Vec<usize>) {
        let Self { session_id, is_follower, isolation, pipelining, places, ref mut reads, told } =
            *self;
        let plain = |at: &usize| {
            let key = &places.at(*at).wanted.key;
            let Ok(read) = &mut reads[*at] else { unreachable!("a plain partition has no error") };
            PlainPartition {
                topic: &key.topic,
                topic_id: key.topic_id,
                index: key.index,
                high_watermark: read.high_watermark.0,
                last_stable_offset: read.last_stable_offset.0,
                log_start_offset: read.log_start.0,
                records: take(&mut read.parts),
                is_copied: read.borrowed_bytes > 0,
            }
        };
        let response = PlainResponse {
            throttle_time_ms,
            session_id,
            is_read_committed: isolation == Isolation::ReadCommitted,
            pipelining,
            partitions: told.iter().map(plain).collect(),
        };
        let Call { shard, reply_to, began, .. } = call;
        let mut positions = Vec::new();
        let encoded =
            response.encode(reply_to, |at| positions.extend(needs_positions.then_some(at)));
        let counted = Counted { key: reply_to.api as i16, is_from_follower: is_follower };
        shard.metrics.answered(counted, reply_to.version, &[], began);
        (encoded.map_or_else(|error| Reply::HangUp(error.to_string()), Reply::Parts), positions)
    }

    /// Also returns the position of each partition's records in the frame.
    fn encode_any(&mut self, call: Call<'_>, throttle_time_ms: i32) -> (Reply, Vec<usize>) {
        let Self { session_id, is_follower, isolation, pipelining, places, ref mut reads, told } =
            *self;
        let mut response = FetchResponse::default()
            .with_throttle_time_ms(throttle_time_ms)
            .with_session_id(session_id);
        let key = |at: &usize| &places.at(*at).wanted.key;
        for of_topic in told.chunk_by(|a, b| key(a).is_beside(key(b))) {
            let PartitionKey { topic, topic_id, .. } = key(&of_topic[0]);
            let data = |at: &usize| partition_data(key(at).index, &reads[*at], isolation);
            let topic = FetchableTopicResponse::default()
                .with_topic(topic.clone())
                .with_topic_id(*topic_id)
                .with_partitions(of_topic.iter().map(data).collect());
            response.responses.push(topic);
        }
        if let Some(pipelining) = pipelining {
            pipelining.add_to(&mut response.unknown_tags);
        }
        if call.client.version >= LEADER_HINTS_SINCE_VERSION {
            tell_leaders(call.shard, call.client, &mut response);
        }
        let slices = |at: &usize| reads[*at].as_mut().map_or_default(|it| take(&mut it.parts));
        encode(call, is_follower, response, told.iter().map(slices).collect())
    }
}

/// The reply to a fetch that is refused, throttled or abandoned. It has no partitions.
pub fn without_partitions(call: Call<'_>, is_follower: bool, response: FetchResponse) -> Pending {
    let response = response.with_throttle_time_ms(throttle(call, is_follower));
    Box::pin(ready(encode(call, is_follower, response, Vec::new()).0))
}

/// All error codes in a response.
pub fn errors(response: &FetchResponse) -> impl Iterator<Item = i16> {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    once(response.error_code).chain(partitions.map(|partition| partition.error_code))
}

/// Charges the time of a consumer's request to its quota. Returns its throttle time.
fn throttle(Call { shard, client, .. }: Call<'_>, is_follower: bool) -> i32 {
    if is_follower { 0 } else { enforce::charge(shard, client, &[Kind::Request], || 0) }
}

/// Encodes a response. `records` has the slices of each partition, in the order of the response.
fn encode(
    Call { shard, client, reply_to, began, .. }: Call<'_>,
    is_follower: bool,
    response: FetchResponse,
    records: Vec<Vec<Bytes>>,
) -> (Reply, Vec<usize>) {
    let response = Response::new(response, |response| without_successes(&mut errors(response)));
    response.note_refusal(&client.last_refusal);
    response.encode_fetch(shard, reply_to, is_follower, records, began)
}

/// Whether [`partition_data`] would have only its records and its offsets.
fn is_plain(read: &PartitionRead) -> bool {
    read.aborted.is_empty()
        && read.expired.is_none()
        && !read.is_moved
        && read.elsewhere.is_none()
        && read.diverging.is_none()
}

fn partition_data(index: i32, read: &ReadResult, isolation: Isolation) -> PartitionData {
    let data = PartitionData::default().with_partition_index(index);
    let read = match read {
        Ok(read) => read,
        Err(refusal) => {
            return data
                .with_error_code(refusal.code as i16)
                .with_high_watermark(-1)
                .with_last_stable_offset(-1)
                .with_log_start_offset(-1)
                .with_aborted_transactions(None);
        }
    };
    let mut data = data
        .with_high_watermark(read.high_watermark.0)
        .with_last_stable_offset(read.last_stable_offset.0)
        .with_log_start_offset(read.log_start.0)
        // The records are passed to the encoder separately, so that they are not copied.
        .with_records(Some(Bytes::new()));
    let aborted = read.aborted.iter().map(|aborted| {
        AbortedTransaction::default()
            .with_producer_id(ProducerId(aborted.producer.0))
            .with_first_offset(aborted.first.0)
    });
    data.aborted_transactions = (isolation == Isolation::ReadCommitted).then(|| aborted.collect());
    if let Some(expired) = read.expired {
        expired.add_to(&mut data.unknown_tags);
    }
    if read.is_moved {
        data.error_code = ErrorCode::OffsetMovedToTieredStorage as i16;
    }
    if let Some(near) = read.elsewhere {
        data.preferred_read_replica = BrokerId(near.0);
    }
    if let Some(parted) = read.diverging {
        data.diverging_epoch =
            EpochEndOffset::default().with_epoch(parted.epoch.0).with_end_offset(parted.end.0);
    }
    data
}

/// Names the leaders of partitions that this broker does not lead.
fn tell_leaders(shard: &Shard, client: &Client, response: &mut FetchResponse) {
    let codes = [ErrorCode::NotLeaderOrFollower as i16, ErrorCode::FencedLeaderEpoch as i16];
    let needs_hint = |data: &PartitionData| codes.contains(&data.error_code);
    let topics = &mut response.responses;
    if !topics.iter().flat_map(|topic| &topic.partitions).any(needs_hint) {
        return;
    }
    let mut hints = LeaderHints::new(&shard.node, shard.view.image(), client.listener);
    for topic in topics {
        let id = topic.topic_id;
        for data in topic.partitions.iter_mut().filter(|data| needs_hint(data)) {
            let (leader, epoch) =
                hints.leader_of(PartitionId { topic: id, index: data.partition_index });
            data.current_leader = LeaderIdAndEpoch::default()
                .with_leader_id(BrokerId(leader.0))
                .with_leader_epoch(epoch.0);
        }
    }
    let endpoints = hints.leaders.into_values().map(|broker| {
        NodeEndpoint::default()
            .with_node_id(BrokerId(broker.id.0))
            .with_host(string(broker.endpoint.host))
            .with_port(i32::from(broker.endpoint.port))
            .with_rack(broker.rack.map(string))
    });
    response.node_endpoints = endpoints.collect();
}
