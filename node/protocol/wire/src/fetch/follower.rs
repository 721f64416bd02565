//! Encodes a follower's Fetch request, and decodes the leader's response. Both are done field by
//! field, which costs less than building the message's structs.

use std::ops::RangeInclusive;

use bytes::Bytes;
use flowstone_schema::extensions::{FETCH_ACKNOWLEDGEMENT, FETCH_PIPELINING};
use flowstone_schema::{DecodeError, Encoding, Field, Problem, Reader, Writer, read_tags};
use flowstone_types::{LeaderEpoch, NodeId, Offset, PartitionId, Uuid};

use super::{Few, NO_TAGS, put_compact_length, put_tag, put_varint};
use crate::EncodeError;
use crate::client::{self, ResponseError};
use crate::messages::FetchRequest;
use crate::messages::fetch_response::{AbortedTransaction, EpochEndOffset};
use crate::pipelining::{Acknowledgement, Pipelining};
use crate::tombstones::ExpiredBelow;

/// From this version on, the replica id is in the tagged field ReplicaState (KIP-903).
const REPLICA_STATE_SINCE: i16 = 15;
/// From this version on, a partition may tell its high watermark (KIP-1166).
const HIGH_WATERMARK_SINCE: i16 = 18;
/// The tag of Kafka's field ReplicaState in a request.
const REPLICA_STATE: u32 = 1;
/// The tag of Kafka's field HighWatermark in a partition of a request.
const HIGH_WATERMARK: u32 = 1;
/// The tag of Kafka's field DivergingEpoch in a partition of a response.
const DIVERGING_EPOCH: u32 = 0;
/// The bytes of a partition of a response without records.
const PARTITION_BYTES_MIN: usize = 37;

/// A follower's Fetch request.
pub struct FollowerRequest<'a> {
    /// The follower.
    pub replica: NodeId,
    /// Its broker epoch; -1 if it has none.
    pub broker_epoch: i64,
    /// How long the leader waits for records.
    pub max_wait_ms: i32,
    /// How many bytes of records end the leader's wait.
    pub min_bytes: i32,
    /// The size limit of the response.
    pub max_bytes: i32,
    /// The size limit of each partition's records.
    pub partition_max_bytes: i32,
    /// The fetch session.
    pub session_id: i32,
    /// The number of this request in that session.
    pub session_epoch: i32,
    /// What has become of the earlier responses.
    pub acknowledgement: &'a Acknowledgement,
    /// The partitions. Consecutive partitions of one topic are encoded as one topic entry.
    pub partitions: Few<FollowerPartition>,
    /// The partitions that leave the session.
    pub forgotten: &'a [PartitionId],
}

/// A partition in a follower's request.
pub struct FollowerPartition {
    /// The partition.
    pub id: PartitionId,
    /// The leader epoch that the follower knows.
    pub current_leader_epoch: LeaderEpoch,
    /// The end of the follower's log, all of which is durable.
    pub fetch_offset: Offset,
    /// The epoch of the follower's last batch, or [`LeaderEpoch::NONE`].
    pub last_fetched_epoch: LeaderEpoch,
    /// The follower's log start offset.
    pub log_start: Offset,
    /// The follower's high watermark, or `i64::MAX` to leave the field out.
    pub high_watermark: Offset,
}

/// What a follower needs of a Fetch response.
#[derive(PartialEq, Debug)]
pub struct LeaderResponse {
    /// The error of the whole request.
    pub error_code: i16,
    /// The fetch session; 0 for none.
    pub session_id: i32,
    /// `None` if the leader does not support overlapping fetches. Apache Kafka does not support
    /// them.
    pub pipelining: Option<Pipelining>,
    /// The partitions of all topics.
    pub partitions: Vec<(PartitionId, LeaderAnswer)>,
}

/// One partition of a [`LeaderResponse`].
#[derive(Clone, PartialEq, Debug)]
pub struct LeaderAnswer {
    /// The partition's error code.
    pub error_code: i16,
    /// The leader's high watermark.
    pub high_watermark: Offset,
    /// The leader's last stable offset.
    pub last_stable_offset: Offset,
    /// The leader's log start offset.
    pub log_start: Offset,
    /// The last epoch that both logs may share, and its end, if they diverge (KIP-595).
    pub diverging: Option<(LeaderEpoch, Offset)>,
    /// The offset after the last tombstone or marker that the leader has removed.
    pub expired: Option<ExpiredBelow>,
    /// Batches, as a slice of the frame. The last one may be incomplete.
    pub records: Bytes,
}

impl FollowerRequest<'_> {
    /// The versions that have topic ids.
    pub const VERSIONS: RangeInclusive<i16> = 13..=18;

    /// The whole frame, with its length prefix.
    pub fn encode(
        &self,
        version: i16,
        correlation_id: i32,
        client_id: &str,
    ) -> Result<Bytes, EncodeError> {
        assert!(Self::VERSIONS.contains(&version), "a follower does not send version {version}");
        client::encode_with::<FetchRequest>(version, correlation_id, Some(client_id), |out| {
            self.write(version, out);
            Ok(())
        })
    }

    fn write(&self, version: i16, out: &mut Writer) {
        let has_state = version >= REPLICA_STATE_SINCE;
        if !has_state {
            out.put(&self.replica.0.to_be_bytes());
        }
        out.put(&self.max_wait_ms.to_be_bytes());
        out.put(&self.min_bytes.to_be_bytes());
        out.put(&self.max_bytes.to_be_bytes());
        out.put(&[0]); // IsolationLevel
        out.put(&self.session_id.to_be_bytes());
        out.put(&self.session_epoch.to_be_bytes());
        put_by_topic(
            &self.partitions,
            |partition| partition.id.topic,
            |partition, out| partition.write(version, self.partition_max_bytes, out),
            out,
        );
        put_by_topic(
            self.forgotten,
            |id| id.topic,
            |id, out| out.put(&id.index.to_be_bytes()),
            out,
        );
        put_compact_length(0, out); // RackId
        out.put(&[u8::from(has_state) + 1]);
        if has_state {
            // The last byte says that the struct has no tagged fields.
            let mut state = [0; 13];
            state[..4].copy_from_slice(&self.replica.0.to_be_bytes());
            state[4..12].copy_from_slice(&self.broker_epoch.to_be_bytes());
            put_tag(REPLICA_STATE, &state, out);
        }
        put_varint(FETCH_ACKNOWLEDGEMENT as usize, out);
        put_varint(self.acknowledgement.bytes(), out);
        self.acknowledgement.write(|bytes| out.put(bytes));
    }
}

/// Appends an array of topics, each with its id and an array of its items.
fn put_by_topic<T>(
    items: &[T],
    topic: impl Fn(&T) -> Uuid,
    put_item: impl Fn(&T, &mut Writer),
    out: &mut Writer,
) {
    let topics = || items.chunk_by(|a, b| topic(a) == topic(b));
    put_compact_length(topics().count(), out);
    for of_topic in topics() {
        out.put(&topic(&of_topic[0]).to_bytes());
        put_compact_length(of_topic.len(), out);
        for item in of_topic {
            put_item(item, out);
        }
        out.put(&NO_TAGS);
    }
}

impl FollowerPartition {
    fn write(&self, version: i16, max_bytes: i32, out: &mut Writer) {
        out.put(&self.id.index.to_be_bytes());
        out.put(&self.current_leader_epoch.0.to_be_bytes());
        out.put(&self.fetch_offset.0.to_be_bytes());
        out.put(&self.last_fetched_epoch.0.to_be_bytes());
        out.put(&self.log_start.0.to_be_bytes());
        out.put(&max_bytes.to_be_bytes());
        let tells = version >= HIGH_WATERMARK_SINCE && self.high_watermark.0 != i64::MAX;
        out.put(&[u8::from(tells)]);
        if tells {
            put_tag(HIGH_WATERMARK, &self.high_watermark.0.to_be_bytes(), out);
        }
    }
}

impl LeaderResponse {
    /// Decodes the response to a [`FollowerRequest`] of this version. `frame` has no length prefix.
    pub fn decode(version: i16, frame: Bytes) -> Result<Self, ResponseError> {
        client::decode_with::<FetchRequest, _>(version, frame, |reader| {
            Self::read(Encoding::of::<FetchRequest>(version), reader)
                .map_err(|error| error.within("FetchResponse"))
        })
    }

    fn read(encoding: Encoding, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        i32::read(encoding, reader)?; // ThrottleTimeMs
        let error_code = i16::read(encoding, reader)?;
        let session_id = i32::read(encoding, reader)?;
        // The peer's counts may be false, so the list grows only as far as the frame has bytes.
        let mut partitions = Vec::new();
        for _ in 0..array_length(reader)? {
            let topic = Uuid::read(encoding, reader)?;
            let count = array_length(reader)? as usize;
            partitions.reserve(count.min(reader.remaining() / PARTITION_BYTES_MIN));
            for _ in 0..count {
                let id = PartitionId { topic, index: i32::read(encoding, reader)? };
                partitions.push((id, LeaderAnswer::read(encoding, reader)?));
            }
            read_tags(reader, &mut |_, _| Ok(false))?;
        }
        let mut pipelining = None;
        read_tags(reader, &mut |tag, value| {
            if tag == FETCH_PIPELINING {
                pipelining = Pipelining::of_value(value.take(value.remaining())?);
            }
            Ok(tag == FETCH_PIPELINING)
        })?;
        Ok(Self { error_code, session_id, pipelining, partitions })
    }
}

impl LeaderAnswer {
    /// An answer without records, and with an unknown last stable offset.
    pub const fn without_records(high_watermark: Offset, log_start: Offset) -> Self {
        Self {
            error_code: 0,
            high_watermark,
            last_stable_offset: Offset(-1),
            log_start,
            diverging: None,
            expired: None,
            records: Bytes::new(),
        }
    }

    /// Reads the fields that follow the partition's index.
    fn read(encoding: Encoding, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let error_code = i16::read(encoding, reader)?;
        let high_watermark = Offset(i64::read(encoding, reader)?);
        let last_stable_offset = Offset(i64::read(encoding, reader)?);
        let log_start = Offset(i64::read(encoding, reader)?);
        Option::<Vec<AbortedTransaction>>::read(encoding, reader)?;
        i32::read(encoding, reader)?; // PreferredReadReplica
        let records = Option::<Bytes>::read(encoding, reader)?.unwrap_or_default();
        let mut diverging = None;
        let other_tags = read_tags(reader, &mut |tag, value| {
            if tag == DIVERGING_EPOCH {
                let EpochEndOffset { epoch, end_offset, .. } = Field::read(encoding, value)?;
                diverging = (epoch >= 0).then_some((LeaderEpoch(epoch), Offset(end_offset)));
            }
            Ok(tag == DIVERGING_EPOCH)
        })?;
        Ok(Self {
            error_code,
            high_watermark,
            last_stable_offset,
            log_start,
            diverging,
            expired: ExpiredBelow::of(&other_tags),
            records,
        })
    }
}

/// Reads the length of an array that may not be null, in a flexible version.
fn array_length(reader: &mut Reader<'_>) -> Result<u32, DecodeError> {
    Ok(reader.varint()?.checked_sub(1).ok_or(Problem::Null)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::PREFIX_LEN;
    use crate::messages::fetch_request::{
        FetchPartition, FetchTopic, ForgottenTopic, ReplicaState,
    };
    use crate::messages::fetch_response::PartitionData;
    use crate::messages::{BrokerId, FetchResponse};
    use crate::{Api, ReplyTo};
    use flowstone_random::Random;
    use flowstone_schema::Message;

    /// The same request in the structs of `messages`.
    fn as_structs(own: &FollowerRequest<'_>, version: i16) -> FetchRequest {
        let partition = |own_partition: &FollowerPartition| {
            FetchPartition::default()
                .with_partition(own_partition.id.index)
                .with_current_leader_epoch(own_partition.current_leader_epoch.0)
                .with_fetch_offset(own_partition.fetch_offset.0)
                .with_last_fetched_epoch(own_partition.last_fetched_epoch.0)
                .with_log_start_offset(own_partition.log_start.0)
                .with_partition_max_bytes(own.partition_max_bytes)
                .with_high_watermark(own_partition.high_watermark.0)
        };
        let topics = own.partitions.chunk_by(|a, b| a.id.topic == b.id.topic).map(|of_topic| {
            FetchTopic::default()
                .with_topic_id(of_topic[0].id.topic)
                .with_partitions(of_topic.iter().map(partition).collect())
        });
        let forgotten = own.forgotten.chunk_by(|a, b| a.topic == b.topic).map(|ids| {
            ForgottenTopic::default()
                .with_topic_id(ids[0].topic)
                .with_partitions(ids.iter().map(|id| id.index).collect())
        });
        let state = ReplicaState::default()
            .with_replica_id(BrokerId(own.replica.0))
            .with_replica_epoch(own.broker_epoch);
        let mut request = FetchRequest::default()
            .with_replica_id(BrokerId(if version >= 15 { -1 } else { own.replica.0 }))
            .with_replica_state(state)
            .with_max_wait_ms(own.max_wait_ms)
            .with_min_bytes(own.min_bytes)
            .with_max_bytes(own.max_bytes)
            .with_session_id(own.session_id)
            .with_session_epoch(own.session_epoch)
            .with_topics(topics.collect())
            .with_forgotten_topics_data(forgotten.collect());
        own.acknowledgement.add_to(&mut request.unknown_tags);
        request
    }

    #[test]
    fn a_request_has_the_bytes_of_the_structs() {
        assert_eq!(*FollowerRequest::VERSIONS.end(), FetchRequest::VERSION_MAX);
        let mut random = Random::new(1);
        let mut below = |limit: u64| (random.bits() % limit) as i64;
        for version in FollowerRequest::VERSIONS {
            for (case, count) in [0, 1, 2, 5, 300].repeat(6).into_iter().enumerate() {
                let topics = 1 + below(3) as u64;
                let id = |index| PartitionId { topic: Uuid(below(topics) as u128), index };
                let ids: Vec<_> = (0..count).map(id).collect();
                let partition = |id: &PartitionId| FollowerPartition {
                    id: *id,
                    current_leader_epoch: LeaderEpoch(below(1 << 31) as i32),
                    fetch_offset: Offset(below(1 << 60)),
                    last_fetched_epoch: LeaderEpoch(below(3) as i32 - 1),
                    log_start: Offset(below(1 << 60)),
                    high_watermark: Offset(if below(2) == 0 { i64::MAX } else { below(1 << 60) }),
                };
                let acknowledgement = Acknowledgement {
                    unanswered: case as u8 % 4,
                    unflushed: case as u32,
                    ahead: ids.iter().step_by(2).map(|id| (*id, Offset(case as i64))).collect(),
                };
                let own = FollowerRequest {
                    replica: NodeId(case as i32),
                    broker_epoch: case as i64 * 1000 - 1,
                    max_wait_ms: 500,
                    min_bytes: 1,
                    max_bytes: 10 << 20,
                    partition_max_bytes: 1 << 20,
                    session_id: 77,
                    session_epoch: case as i32 - 1,
                    acknowledgement: &acknowledgement,
                    partitions: ids.iter().map(partition).collect(),
                    forgotten: &ids[..ids.len() * (case % 3) / 2],
                };
                let expected = client::encode(&as_structs(&own, version), version, 9, Some("me"));
                assert!(own.encode(version, 9, "me") == expected, "version {version}, case {case}");
            }
        }
    }

    /// What a follower needs of the structs of `messages`.
    fn of_structs(response: &FetchResponse) -> LeaderResponse {
        let answer = |data: &PartitionData| {
            let EpochEndOffset { epoch, end_offset, .. } = data.diverging_epoch;
            LeaderAnswer {
                error_code: data.error_code,
                high_watermark: Offset(data.high_watermark),
                last_stable_offset: Offset(data.last_stable_offset),
                log_start: Offset(data.log_start_offset),
                diverging: (epoch >= 0).then_some((LeaderEpoch(epoch), Offset(end_offset))),
                expired: ExpiredBelow::of(&data.unknown_tags),
                records: data.records.clone().unwrap_or_default(),
            }
        };
        let mut partitions = Vec::new();
        for topic in &response.responses {
            let id = |index| PartitionId { topic: topic.topic_id, index };
            partitions
                .extend(topic.partitions.iter().map(|it| (id(it.partition_index), answer(it))));
        }
        LeaderResponse {
            error_code: response.error_code,
            session_id: response.session_id,
            pipelining: Pipelining::of(&response.unknown_tags),
            partitions,
        }
    }

    #[test]
    fn a_response_reads_as_the_structs_do() {
        let mut random = Random::new(1);
        for version in FollowerRequest::VERSIONS {
            for case in 0..30 {
                let mut response = FetchResponse::example(version, &mut || random.bits());
                if case % 3 > 0 {
                    Pipelining { has_waited: case % 3 == 1 }.add_to(&mut response.unknown_tags);
                    for data in response.responses.iter_mut().flat_map(|it| &mut it.partitions) {
                        ExpiredBelow(Offset(case)).add_to(&mut data.unknown_tags);
                    }
                }
                let expected = of_structs(&response);
                let mut parts = Vec::new();
                let reply_to = ReplyTo { api: Api::Fetch, version, correlation_id: 9 };
                reply_to.encode(&response.into(), &mut parts).unwrap();
                let frame = Bytes::from(parts.concat()).slice(PREFIX_LEN..);
                for end in 0..frame.len() {
                    assert!(LeaderResponse::decode(version, frame.slice(..end)).is_err(), "{end}");
                }
                assert_eq!(LeaderResponse::decode(version, frame), Ok(expected));
            }
        }
    }

    #[test]
    fn a_count_without_its_elements_is_an_error() {
        let head = [0; 15];
        let huge = [0xff, 0xff, 0xff, 0xff, 0x0f];
        for rest in [&huge[..], &[&[2][..], &[7; 16], &huge].concat(), &[0, 0]] {
            assert!(LeaderResponse::decode(17, [&head, rest].concat().into()).is_err());
        }
    }
}
