//! Encodes a *plain* Fetch response: one with records and offsets, but without errors, aborted
//! transactions or hints. Most responses are plain, and writing their fields directly costs less
//! than building the message's structs.

use bytes::Bytes;
use flowstone_schema::extensions::FETCH_PIPELINING;
use flowstone_schema::{self as schema, Encoding, Field, Writer};
use flowstone_types::Uuid;

use super::{Few, put_length, put_no_tags, put_tag};
use crate::messages::{FetchResponse, TopicName};
use crate::pipelining::Pipelining;
use crate::{Api, EncodeError, ReplyTo, frame};

/// Up to this many bytes of records are copied into the frame. That costs less than sending them as
/// separate slices.
const COPIED_BYTES_MAX: usize = 4 << 10;
/// The most bytes of a frame without topics.
const HEAD_BYTES: usize = 32;
/// The most bytes that a topic adds besides its name and its partitions.
const TOPIC_BYTES: usize = 22;
/// The most bytes that a partition adds besides its records.
const PARTITION_BYTES: usize = 42;

/// A Fetch response of which all partitions are plain.
pub struct PlainResponse<'a> {
    /// How long the client is throttled.
    pub throttle_time_ms: i32,
    /// The fetch session; 0 for none.
    pub session_id: i32,
    /// Whether each partition has an empty list of aborted transactions. Otherwise that list is null.
    pub is_read_committed: bool,
    /// The tagged field for a follower that sends its next fetch before this response arrives.
    pub pipelining: Option<Pipelining>,
    /// The partitions. Consecutive partitions of one topic are encoded as one topic entry.
    pub partitions: Few<PlainPartition<'a>>,
}

/// A partition of a response that has only records and offsets.
#[derive(Clone)]
pub struct PlainPartition<'a> {
    /// The topic's name. It is empty from version 13 on.
    pub topic: &'a TopicName,
    /// The topic's id. It is zero before version 13.
    pub topic_id: Uuid,
    /// The partition's index.
    pub index: i32,
    /// Its high watermark.
    pub high_watermark: i64,
    /// Its last stable offset.
    pub last_stable_offset: i64,
    /// Its log start offset.
    pub log_start_offset: i64,
    /// Its batches, as slices of the log.
    pub records: Vec<Bytes>,
    /// Whether the records must be copied, so that the frame does not keep their buffers in memory.
    pub is_copied: bool,
}

impl PlainResponse<'_> {
    /// The parts of the whole frame, with its length prefix. `placed` is called for each partition in
    /// turn, with the position of its records in the frame.
    pub fn encode(
        mut self,
        reply_to: ReplyTo,
        placed: impl FnMut(usize),
    ) -> Result<Vec<Bytes>, EncodeError> {
        assert_eq!(reply_to.api, Api::Fetch, "a response to another request");
        let ReplyTo { api, version, correlation_id } = reply_to;
        let failed = |reason| EncodeError { what: api.row().name, version, reason };
        let record_bytes: usize = self.partitions.iter().map(PlainPartition::record_bytes).sum();
        let topics = self.partitions.chunk_by(PlainPartition::is_beside);
        let mut frame_bytes =
            HEAD_BYTES + topics.map(|it| TOPIC_BYTES + it[0].topic.len()).sum::<usize>();
        for partition in &mut self.partitions {
            partition.is_copied |= record_bytes <= COPIED_BYTES_MAX;
            frame_bytes +=
                PARTITION_BYTES + if partition.is_copied { partition.record_bytes() } else { 0 };
        }
        let mut out = frame::begin_with(frame_bytes);
        let encoding = Encoding::of::<FetchResponse>(version);
        out.put(&correlation_id.to_be_bytes());
        put_no_tags(encoding, &mut out);
        self.write(encoding, placed, &mut out).map_err(failed)?;
        frame::finish(&mut out).map_err(failed)?;
        let mut parts = Vec::with_capacity(out.parts_max());
        out.into_parts(&mut parts);
        Ok(parts)
    }

    /// Writes the body.
    fn write(
        &mut self,
        encoding: Encoding,
        mut placed: impl FnMut(usize),
        out: &mut Writer,
    ) -> Result<(), schema::EncodeError> {
        out.put(&self.throttle_time_ms.to_be_bytes());
        if encoding.version >= 7 {
            out.put(&0i16.to_be_bytes()); // ErrorCode
            out.put(&self.session_id.to_be_bytes());
        }
        put_length(self.partitions.chunk_by(PlainPartition::is_beside).count(), encoding, out);
        for partitions in self.partitions.chunk_by_mut(PlainPartition::is_beside) {
            if encoding.version >= 13 {
                out.put(&partitions[0].topic_id.to_bytes());
            } else {
                partitions[0].topic.write(encoding, out)?;
            }
            put_length(partitions.len(), encoding, out);
            for partition in partitions {
                partition.write_head(encoding, self.is_read_committed, out);
                put_length(partition.record_bytes(), encoding, out);
                placed(out.written());
                if partition.is_copied {
                    partition.records.iter().for_each(|slice| out.put(slice));
                } else {
                    partition.records.drain(..).for_each(|slice| out.share(slice));
                }
                put_no_tags(encoding, out);
            }
            put_no_tags(encoding, out);
        }
        match self.pipelining {
            Some(pipelining) if encoding.flexible => {
                out.put(&[1]);
                put_tag(FETCH_PIPELINING, pipelining.value(), out);
            }
            _ => put_no_tags(encoding, out),
        }
        Ok(())
    }
}

impl PlainPartition<'_> {
    #[inline]
    fn record_bytes(&self) -> usize {
        self.records.iter().map(Bytes::len).sum()
    }

    /// Whether both partitions belong to the same topic. If both names are empty, as from Fetch
    /// version 13 on, only the ids are compared, which is faster.
    #[inline]
    fn is_beside(&self, other: &Self) -> bool {
        let have_no_names = self.topic.is_empty() && other.topic.is_empty();
        self.topic_id == other.topic_id && (have_no_names || self.topic == other.topic)
    }

    /// Appends the fields before the records.
    fn write_head(&self, encoding: Encoding, is_read_committed: bool, out: &mut Writer) {
        out.put(&self.index.to_be_bytes());
        out.put(&0i16.to_be_bytes()); // ErrorCode
        out.put(&self.high_watermark.to_be_bytes());
        out.put(&self.last_stable_offset.to_be_bytes());
        if encoding.version >= 5 {
            out.put(&self.log_start_offset.to_be_bytes());
        }
        // AbortedTransactions: empty or null.
        if is_read_committed {
            put_length(0, encoding, out);
        } else if encoding.flexible {
            out.put(&[0]);
        } else {
            out.put(&(-1i32).to_be_bytes());
        }
        if encoding.version >= 11 {
            out.put(&(-1i32).to_be_bytes()); // PreferredReadReplica
        }
    }
}

/// Appends the length of an array or of a byte field.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::fetch_response::{FetchableTopicResponse, PartitionData};
    use crate::topic_name;
    use flowstone_random::Random;
    use flowstone_schema::Message;

    /// The same response, by the structs of `messages`.
    fn by_structs(plain: &PlainResponse<'_>, reply_to: ReplyTo) -> Vec<u8> {
        let mut response = FetchResponse::default()
            .with_throttle_time_ms(plain.throttle_time_ms)
            .with_session_id(plain.session_id);
        for partition in &plain.partitions {
            let topic = FetchableTopicResponse::default()
                .with_topic(partition.topic.clone())
                .with_topic_id(partition.topic_id);
            let last = response.responses.last();
            if last.is_none_or(|it| it.topic != topic.topic || it.topic_id != topic.topic_id) {
                response.responses.push(topic);
            }
            let data = PartitionData::default()
                .with_partition_index(partition.index)
                .with_high_watermark(partition.high_watermark)
                .with_last_stable_offset(partition.last_stable_offset)
                .with_log_start_offset(partition.log_start_offset)
                .with_aborted_transactions(plain.is_read_committed.then(Vec::new))
                .with_records(Some(partition.records.concat().into()));
            response.responses.last_mut().unwrap().partitions.push(data);
        }
        if let Some(pipelining) = plain.pipelining {
            pipelining.add_to(&mut response.unknown_tags);
        }
        let mut parts = Vec::new();
        reply_to.encode(&response.into(), &mut parts).unwrap();
        parts.concat()
    }

    #[test]
    fn the_bytes_are_those_of_the_structs() {
        let mut random = Random::new(1);
        let mut below = |limit: u64| (random.bits() % limit) as usize;
        let names = ["", "a", "b"].map(topic_name);
        for version in FetchResponse::VERSION_MIN..=FetchResponse::VERSION_MAX {
            for (case, count) in [0, 1, 2, 5, 300].repeat(12).into_iter().enumerate() {
                let topics = [1, 3][below(2)];
                let bytes_max = [1, 200, 3000][below(3)];
                let partition = |_| PlainPartition {
                    topic: &names[if version >= 13 { 0 } else { below(topics) }],
                    topic_id: Uuid(if version >= 13 { below(topics) as u128 } else { 0 }),
                    index: below(1 << 31) as i32,
                    high_watermark: below(1 << 60) as i64,
                    last_stable_offset: below(1 << 60) as i64,
                    log_start_offset: below(1 << 60) as i64,
                    records: (0..below(3))
                        .map(|at| vec![at as u8 + 1; below(bytes_max)].into())
                        .collect(),
                    is_copied: below(2) == 0,
                };
                let plain = PlainResponse {
                    throttle_time_ms: case as i32,
                    session_id: if version >= 7 { 77 } else { 0 },
                    is_read_committed: case % 2 == 0,
                    pipelining: (case % 3 > 0).then_some(Pipelining { has_waited: case % 3 == 1 }),
                    partitions: (0..count).map(partition).collect(),
                };
                let reply_to = ReplyTo { api: Api::Fetch, version, correlation_id: 9 };
                let expected = by_structs(&plain, reply_to);
                let records: Vec<_> =
                    plain.partitions.iter().map(|it| it.records.concat()).collect();
                let mut positions = Vec::new();
                let encoded = plain.encode(reply_to, |at| positions.push(at)).unwrap().concat();
                assert_eq!(positions.len(), records.len());
                for (at, records) in positions.into_iter().zip(records) {
                    assert!(encoded[at..].starts_with(&records), "version {version}, case {case}");
                }
                assert!(encoded == expected, "version {version}, case {case}");
            }
        }
    }

    #[test]
    fn only_few_records_are_copied() {
        let reply_to = ReplyTo { api: Api::Fetch, version: 17, correlation_id: 9 };
        let many = COPIED_BYTES_MAX + 1;
        for (bytes, is_copied, is_shared) in
            [(COPIED_BYTES_MAX, false, false), (many, false, true), (many, true, false)]
        {
            let records = Bytes::from(vec![7; bytes]);
            let partition = PlainPartition {
                topic: &TopicName::default(),
                topic_id: Uuid(7),
                index: 0,
                high_watermark: 1,
                last_stable_offset: 1,
                log_start_offset: 0,
                records: vec![records.clone()],
                is_copied,
            };
            let response = PlainResponse {
                throttle_time_ms: 0,
                session_id: 0,
                is_read_committed: false,
                pipelining: None,
                partitions: vec![partition].into(),
            };
            let parts = response.encode(reply_to, |_| {}).unwrap();
            assert_eq!(parts.iter().any(|part| part.as_ptr() == records.as_ptr()), is_shared);
        }
    }
}
