//! The requests that are sent, and how their replies are read: produce v13 and fetch v13 (topics by id, as Kafka 4.3's own clients
//! send them), produce v9 (topics by name), Metadata v12, ListOffsets v7, CreateTopics v7, DeleteTopics v6, ApiVersions v3,
//! SaslHandshake v1, SaslAuthenticate v2, InitProducerId v4, DescribeQuorum v0.
//!
//! Pure: bytes in, bytes out. A produce frame is built once and sent as it is, again and again: its correlation id is its own
//! number, and replies come in order, so nothing in it changes from one sending to the next.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;

use crate::wire::{Reader, Writer, varint_bytes};

pub type TopicId = [u8; 16];

/// Bytes of a batch before its records.
const BATCH_HEADER_BYTES: usize = 61;
/// Bytes of a batch that its checksum does not cover: base offset, length, leader epoch, magic, the checksum.
const BATCH_UNSUMMED_BYTES: usize = 21;

/// A frame with a flexible header.
pub fn request(api: i16, version: i16, correlation: i32, body: impl FnOnce(&mut Writer)) -> Bytes {
    let mut out = Writer::default();
    out.i32(0).i16(api).i16(version).i32(correlation);
    out.i16(5).raw(b"blast").tags(); // A client id is no compact string, even in flexible versions.
    body(&mut out);
    let len = i32::try_from(out.0.len() - 4).expect("a frame below 2 GiB");
    out.0[..4].copy_from_slice(&len.to_be_bytes());
    out.0.into()
}

/// What one batch holds.
#[derive(Clone, Copy, Debug)]
pub struct BatchShape {
    /// Bytes of each value.
    pub value_bytes: usize,
    /// Records, however many bytes they come to.
    pub records: i32,
}

impl BatchShape {
    /// As many records as fit into a batch of `bytes`, one at least.
    pub fn filling(bytes: usize, value_bytes: usize) -> Self {
        // Lengths and deltas of a record are at most 3 + 1 + 3 + 3 + 1 + 3 + 1 bytes in batches up to 1 MB.
        let records = bytes.saturating_sub(BATCH_HEADER_BYTES) / (value_bytes + 15);
        Self { value_bytes, records: records.max(1) as i32 }
    }
}

/// An uncompressed batch whose every value begins with `stamp`, so that a record shows where it belongs.
pub fn batch(shape: BatchShape, stamp: &str, now_ms: i64) -> Vec<u8> {
    let mut records = Writer::default();
    let mut noise: u64 = 0x9e37_79b9_7f4a_7c15;
    for at in 0..shape.records {
        let mut value = stamp.as_bytes()[..stamp.len().min(shape.value_bytes)].to_vec();
        value.resize_with(shape.value_bytes, || b' ' + (next_noise(&mut noise) >> 57) as u8 % 95);
        record(&mut records, at, None, &value);
    }
    batch_of(&records, shape.records, BatchProducer::NONE, now_ms)
}

/// The next number of a fixed sequence. Only its high bits look random.
pub const fn next_noise(noise: &mut u64) -> u64 {
    *noise = noise.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
    *noise
}

/// Appends the record with this offset delta.
pub fn record(records: &mut Writer, at: i32, key: Option<&[u8]>, value: &[u8]) {
    let key_length = key.map_or(-1, |key| key.len() as i64);
    let key = key.unwrap_or_default();
    let varints = [i64::from(at), key_length, value.len() as i64];
    // The attributes, the timestamp delta and the number of headers have one byte each.
    let length = 3 + varints.map(varint_bytes).iter().sum::<usize>() + key.len() + value.len();
    records.varint(length as i64).i8(0).varint(0).varint(i64::from(at));
    records.varint(key_length).raw(key).varint(value.len() as i64).raw(value).varint(0);
}

/// What a batch says about its producer.
#[derive(Clone, Copy)]
pub struct BatchProducer {
    attributes: i16,
    id: i64,
    epoch: i16,
    sequence: i32,
}

impl BatchProducer {
    pub const NONE: Self = Self::idempotent(-1, -1, -1);

    pub const fn idempotent(id: i64, epoch: i16, sequence: i32) -> Self {
        Self { attributes: 0, id, epoch, sequence }
    }

    /// The first batch of a transaction.
    pub const fn transactional(id: i64, epoch: i16) -> Self {
        Self { attributes: 0x10, id, epoch, sequence: 0 }
    }
}

/// An uncompressed batch of `count` records.
pub fn batch_of(records: &Writer, count: i32, origin: BatchProducer, now_ms: i64) -> Vec<u8> {
    let BatchProducer { attributes, id, epoch, sequence } = origin;
    let mut out = Writer(Vec::with_capacity(BATCH_HEADER_BYTES + records.0.len()));
    out.i64(0).i32((BATCH_HEADER_BYTES - 12 + records.0.len()) as i32).i32(-1).i8(2).i32(0);
    out.i16(attributes).i32(count - 1).i64(now_ms).i64(now_ms);
    out.i64(id).i16(epoch).i32(sequence).i32(count).raw(&records.0);
    let crc =
        crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &out.0[BATCH_UNSUMMED_BYTES..]);
    out.0[17..21].copy_from_slice(&(crc as u32).to_be_bytes());
    out.0
}

/// A produce of one batch to one partition.
pub fn produce(correlation: i32, acks: i16, topic: TopicId, partition: i32, batch: &[u8]) -> Bytes {
    produce_to(None, correlation, acks, TopicKey::Id(topic), &[(partition, batch)])
}

/// How a produce names its topic. Older brokers take only the name.
#[derive(Clone, Copy)]
pub enum TopicKey<'a> {
    Id(TopicId),
    Name(&'a str),
}

/// The same with a batch for each of several partitions, with or without a transactional id.
pub fn produce_to(
    transactional_id: Option<&str>,
    correlation: i32,
    acks: i16,
    topic: TopicKey<'_>,
    batches: &[(i32, impl AsRef<[u8]>)],
) -> Bytes {
    const TIMEOUT_MS: i32 = 30_000;
    /// More than the fields around a batch, or around all batches, usually take.
    const FIELDS_BYTES: usize = 64;
    let version = if matches!(topic, TopicKey::Id(_)) { 13 } else { 9 };
    request(0, version, correlation, |out| {
        let bytes: usize = batches.iter().map(|(_, it)| it.as_ref().len() + FIELDS_BYTES).sum();
        out.0.reserve(bytes + FIELDS_BYTES);
        match transactional_id {
            Some(id) => out.string(id),
            None => out.uvarint(0),
        };
        out.i16(acks).i32(TIMEOUT_MS).uvarint(2);
        match topic {
            TopicKey::Id(id) => out.raw(&id),
            TopicKey::Name(name) => out.string(name),
        };
        out.uvarint(batches.len() as u64 + 1);
        for (partition, batch) in batches {
            let batch = batch.as_ref();
            out.i32(*partition).uvarint(batch.len() as u64 + 1).raw(batch).tags();
        }
        out.tags().tags();
    })
}

/// A reply after its header and its throttle time.
pub fn body(reply: &[u8]) -> Result<Reader<'_>> {
    let mut reader = Reader(reply);
    reader.i32()?;
    reader.tags()?;
    reader.i32()?;
    Ok(reader)
}

/// The correlation id of a reply (without its length prefix), and its first error code if it is to a produce of one topic.
pub fn produced(reply: &[u8]) -> Result<(i32, i16)> {
    produced_to(TopicKey::Id(TopicId::default()), reply)
}

/// The same for a produce that has named its topic in this way.
pub fn produced_to(topic: TopicKey<'_>, reply: &[u8]) -> Result<(i32, i16)> {
    let mut reader = Reader(reply);
    let correlation = reader.i32()?;
    reader.tags()?;
    one(reader.length()?)?;
    match topic {
        TopicKey::Id(id) => reader.raw(id.len())?,
        TopicKey::Name(_) => reader.bytes()?,
    };
    for _ in 0..reader.length()?.filter(|count| *count > 0).context("a reply about no partition")? {
        reader.i32()?;
        let error = reader.i16()?;
        if error != 0 {
            return Ok((correlation, error));
        }
        reader.raw(24)?; // Offsets and time.
        reader.length()?; // No record has an error.
        reader.bytes()?;
        reader.tags()?;
    }
    Ok((correlation, 0))
}

fn one(length: Option<usize>) -> Result<()> {
    if length != Some(1) {
        bail!("a reply about {length:?} topics or partitions, to a request about one");
    }
    Ok(())
}

/// Where a fetch of one partition begins.
#[derive(Clone, Copy, Debug)]
pub struct Position {
    pub partition: i32,
    pub offset: i64,
}

/// How a fetch waits, and how much it takes.
#[derive(Clone, Copy, Debug)]
pub struct FetchShape {
    pub max_wait_ms: i32,
    pub partition_bytes: i32,
}

/// The fetch session of a request (KIP-227).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Session {
    pub id: i32,
    pub epoch: i32,
}

impl Session {
    pub const NONE: Self = Self { id: 0, epoch: -1 };
    /// Asks for a session.
    pub const NEW: Self = Self { id: 0, epoch: 0 };

    /// The session of the next request, after a response with this id. A broker that has no session to give answers 0.
    pub fn next(self, id: i32) -> Self {
        if id == 0 { Self::NEW } else { Self { id, epoch: self.epoch.checked_add(1).unwrap_or(1) } }
    }
}

/// A fetch of one topic.
pub fn fetch(
    correlation: i32,
    session: Session,
    topic: TopicId,
    from: &[Position],
    shape: FetchShape,
) -> Bytes {
    const FETCH_BYTES_MAX: i32 = 50 << 20; // As consumers have it.
    request(1, 13, correlation, |out| {
        out.i32(-1).i32(shape.max_wait_ms).i32(1).i32(FETCH_BYTES_MAX).i8(0);
        out.i32(session.id).i32(session.epoch);
        if from.is_empty() {
            out.uvarint(1).uvarint(1).string("").tags();
            return;
        }
        out.uvarint(2).raw(&topic).uvarint(from.len() as u64 + 1);
        for Position { partition, offset } in from {
            out.i32(*partition)
                .i32(-1)
                .i64(*offset)
                .i32(-1)
                .i64(-1)
                .i32(shape.partition_bytes)
                .tags();
        }
        out.tags().uvarint(1).string("").tags();
    })
}

/// What a fetch brought of one partition.
#[derive(Debug)]
pub struct Fetched<'a> {
    pub partition: i32,
    pub error: i16,
    pub high_watermark: i64,
    pub records: &'a [u8],
}

/// Reads a reply to [`fetch`] and tells each partition; an error of the whole request fails it. Returns the session's id.
pub fn fetched(reply: &[u8], mut each: impl FnMut(Fetched<'_>) -> Result<()>) -> Result<i32> {
    let mut reader = body(reply)?;
    let error = reader.i16()?;
    if error != 0 {
        bail!("fetch: error code {error}");
    }
    let session_id = reader.i32()?;
    for _ in 0..reader.length()?.unwrap_or(0) {
        reader.raw(16)?;
        for _ in 0..reader.length()?.unwrap_or(0) {
            let partition = reader.i32()?;
            let error = reader.i16()?;
            let high_watermark = reader.i64()?;
            reader.raw(16)?; // Last stable offset, log start.
            for _ in 0..reader.length()?.unwrap_or(0) {
                reader.raw(16)?;
                reader.tags()?;
            }
            reader.i32()?; // Preferred replica.
            let records = reader.bytes()?;
            reader.tags()?;
            each(Fetched { partition, error, high_watermark, records })?;
        }
        reader.tags()?;
    }
    Ok(session_id)
}

/// One whole batch among what was fetched.
#[derive(Debug)]
pub struct Batch<'a> {
    pub base_offset: i64,
    pub records: i32,
    pub bytes: &'a [u8],
}

impl Batch<'_> {
    /// The offset after its last record.
    pub fn next_offset(&self) -> i64 {
        self.base_offset + i64::from(self.records)
    }

    /// Fails unless its checksum is right and every record's value begins with `stamp`.
    pub fn check(&self, stamp: &str) -> Result<()> {
        self.each_record(|_, value| {
            let stamp = &stamp.as_bytes()[..stamp.len().min(value.len())];
            ensure!(value.starts_with(stamp), "a record of another partition");
            Ok(())
        })
    }

    /// Checks the checksum, and passes on the key and the value of each record. A null key is empty.
    pub fn each_record(&self, mut each: impl FnMut(&[u8], &[u8]) -> Result<()>) -> Result<()> {
        let mut reader = Reader(self.bytes);
        let header = reader.raw(BATCH_HEADER_BYTES)?;
        let crc = crc_fast::checksum(
            crc_fast::CrcAlgorithm::Crc32Iscsi,
            &self.bytes[BATCH_UNSUMMED_BYTES..],
        );
        ensure!((crc as u32).to_be_bytes() == header[17..21], "a batch has a wrong checksum");
        for _ in 0..self.records {
            let mut record = Reader(reader.varint_prefixed()?);
            record.raw(1)?;
            record.uvarint()?; // The timestamp delta.
            record.uvarint()?; // The offset delta.
            each(record.varint_prefixed()?, record.varint_prefixed()?)?;
        }
        ensure!(reader.0.is_empty(), "a batch has bytes after its last record");
        Ok(())
    }
}

/// The whole batches in fetched records; a last one that was cut off is left out, as Kafka lets a broker do.
pub fn batches(mut records: &[u8]) -> impl Iterator<Item = Batch<'_>> {
    std::iter::from_fn(move || {
        let int = |at: usize| Some(i32::from_be_bytes(*records.get(at..)?.first_chunk()?));
        let bytes = records.get(..12 + usize::try_from(int(8)?).ok()?)?;
        let base_offset = i64::from_be_bytes(*records.first_chunk()?);
        let batch = Batch { base_offset, records: int(23)? + 1, bytes };
        records = &records[bytes.len()..];
        Some(batch)
    })
}

/// The first request of a client.
pub fn api_versions() -> Bytes {
    request(18, 3, 1, |out| {
        out.string("blast").string("1").tags();
    })
}

/// Chooses a mechanism. This request has no flexible version.
pub fn sasl_handshake(mechanism: &str) -> Bytes {
    let mut out = Writer::default();
    out.i32(12 + mechanism.len() as i32).i16(17).i16(1).i32(1).i16(-1);
    out.i16(mechanism.len() as i16).raw(mechanism.as_bytes());
    out.0.into()
}

/// Reads a reply to [`api_versions`] or [`sasl_handshake`].
pub fn accepted(reply: &[u8]) -> Result<()> {
    let mut reader = Reader(reply);
    reader.i32()?;
    match reader.i16()? {
        0 => Ok(()),
        error => bail!("error code {error}"),
    }
}

/// A message of a login.
pub fn sasl_message(message: &str) -> Bytes {
    request(36, 2, 1, |out| {
        out.string(message).tags();
    })
}

/// Reads a reply to [`sasl_message`].
pub fn sasl_answer(reply: &[u8]) -> Result<String> {
    let mut reader = Reader(reply);
    reader.i32()?;
    reader.tags()?;
    let error = reader.i16()?;
    let why = String::from_utf8_lossy(reader.bytes()?);
    if error != 0 {
        bail!("error code {error}: {why}");
    }
    Ok(String::from_utf8(reader.bytes()?.to_vec())?)
}

/// Asks for the id of an idempotent producer.
pub fn init_producer() -> Bytes {
    request(22, 4, 1, |out| {
        out.uvarint(0).i32(i32::MAX).i64(-1).i16(-1).tags();
    })
}

/// The id and the epoch in a reply to [`init_producer`].
pub fn producer_id(reply: &[u8]) -> Result<(i64, i16)> {
    let mut reader = body(reply)?;
    match reader.i16()? {
        0 => Ok((reader.i64()?, reader.i16()?)),
        error => bail!("InitProducerId: error code {error}"),
    }
}

/// Asks for one topic.
pub fn metadata(topic: &str) -> Bytes {
    request(3, 12, 1, |out| {
        out.uvarint(2).raw(&[0; 16]).string(topic).tags().i8(0).i8(0).tags();
    })
}

/// What Metadata says of one topic.
#[derive(Debug)]
pub struct Topic {
    /// The id and the address of each broker.
    pub brokers: Vec<(i32, String)>,
    pub id: TopicId,
    pub partitions: i32,
    /// Each partition with its leader, in order.
    pub leaders: Vec<(i32, i32)>,
    /// The size of the smallest ISR, if there is a partition.
    pub isr_min: Option<usize>,
    /// The first error among the topic's and its partitions', if not 0.
    pub error: i16,
}

/// Reads a reply to [`metadata`].
pub fn topic(reply: &[u8]) -> Result<Topic> {
    let mut reader = body(reply)?;
    let mut brokers = Vec::new();
    for _ in 0..reader.length()?.unwrap_or(0) {
        let broker = reader.i32()?;
        let host = String::from_utf8_lossy(reader.bytes()?);
        brokers.push((broker, format!("{host}:{}", reader.i32()?)));
        reader.bytes()?;
        reader.tags()?;
    }
    reader.bytes()?;
    reader.i32()?;
    one(reader.length()?)?;
    let mut error = reader.i16()?;
    reader.bytes()?;
    let id = *reader.raw(16)?.first_chunk().context("an id")?;
    reader.raw(1)?;
    let partitions = reader.length()?.unwrap_or(0);
    let mut leaders = Vec::new();
    let mut isr_sizes = Vec::new();
    for _ in 0..partitions {
        let own = reader.i16()?;
        error = if error == 0 { own } else { error };
        leaders.push((reader.i32()?, reader.i32()?));
        reader.i32()?;
        skip_brokers(&mut reader)?; // The replicas.
        isr_sizes.push(skip_brokers(&mut reader)?);
        skip_brokers(&mut reader)?; // Those that are offline.
        reader.tags()?;
    }
    leaders.sort_unstable();
    let isr_min = isr_sizes.into_iter().min();
    Ok(Topic { brokers, id, partitions: partitions as i32, leaders, isr_min, error })
}

/// Returns the length of a list of broker ids.
fn skip_brokers(reader: &mut Reader<'_>) -> Result<usize> {
    let count = reader.length()?.unwrap_or(0);
    reader.raw(4 * count)?;
    Ok(count)
}

/// Asks for the state of the metadata quorum.
pub fn describe_quorum() -> Bytes {
    request(55, 0, 1, |out| {
        out.uvarint(2).string("__cluster_metadata").uvarint(2).i32(0).tags().tags().tags();
    })
}

/// The id of the active controller in a reply to [`describe_quorum`].
pub fn active_controller(reply: &[u8]) -> Result<i32> {
    let mut reader = Reader(reply);
    reader.i32()?;
    reader.tags()?;
    let error = reader.i16()?;
    ensure!(error == 0, "DescribeQuorum: error code {error}");
    one(reader.length()?)?;
    reader.bytes()?;
    one(reader.length()?)?;
    reader.i32()?;
    let error = reader.i16()?;
    ensure!(error == 0, "DescribeQuorum: error code {error}");
    reader.i32()
}

/// Asks for the end offsets of these partitions.
pub fn list_ends(topic: &str, partitions: &[i32]) -> Bytes {
    const LATEST: i64 = -1;
    request(2, 7, 1, |out| {
        out.i32(-1).i8(0).uvarint(2).string(topic).uvarint(partitions.len() as u64 + 1);
        for &partition in partitions {
            out.i32(partition).i32(-1).i64(LATEST).tags();
        }
        out.tags().tags();
    })
}

/// The sum of the end offsets in a reply to [`list_ends`].
pub fn ends(reply: &[u8]) -> Result<i64> {
    let mut reader = body(reply)?;
    one(reader.length()?)?;
    reader.bytes()?;
    let mut sum = 0;
    for _ in 0..reader.length()?.unwrap_or(0) {
        let partition = reader.i32()?;
        let error = reader.i16()?;
        if error != 0 {
            bail!("the end of partition {partition}: error code {error}");
        }
        reader.i64()?;
        sum += reader.i64()?;
        reader.i32()?;
        reader.tags()?;
    }
    Ok(sum)
}

/// How long the broker may take over topics.
const TOPICS_TIMEOUT_MS: i32 = 60_000;

/// Creates topics.
pub fn create_topics(
    topics: &[String],
    partitions: i32,
    replicas: i16,
    configs: &[(String, String)],
) -> Bytes {
    request(19, 7, 1, |out| {
        out.uvarint(topics.len() as u64 + 1);
        for topic in topics {
            out.string(topic).i32(partitions).i16(replicas).uvarint(1);
            out.uvarint(configs.len() as u64 + 1);
            for (key, value) in configs {
                out.string(key).string(value).tags();
            }
            out.tags();
        }
        out.i32(TOPICS_TIMEOUT_MS).i8(0).tags();
    })
}

/// Fails where a topic was not created.
pub fn created(reply: &[u8]) -> Result<()> {
    let mut reader = body(reply)?;
    for _ in 0..reader.length()?.unwrap_or(0) {
        let name = String::from_utf8_lossy(reader.bytes()?).into_owned();
        reader.raw(16)?;
        let error = reader.i16()?;
        let message = String::from_utf8_lossy(reader.bytes()?).into_owned();
        if error != 0 {
            bail!("creating {name}: error code {error} {message}");
        }
        reader.raw(6)?;
        for _ in 0..reader.length()?.unwrap_or(0) {
            reader.bytes()?;
            reader.bytes()?;
            reader.raw(3)?;
            reader.tags()?;
        }
        reader.tags()?;
    }
    Ok(())
}

/// Deletes topics by name.
pub fn delete_topics(topics: &[String]) -> Bytes {
    request(20, 6, 1, |out| {
        out.uvarint(topics.len() as u64 + 1);
        for topic in topics {
            out.string(topic).raw(&[0; 16]).tags();
        }
        out.i32(TOPICS_TIMEOUT_MS).tags();
    })
}

/// Fails where a topic was not deleted.
pub fn deleted(reply: &[u8]) -> Result<()> {
    let mut reader = body(reply)?;
    for _ in 0..reader.length()?.unwrap_or(0) {
        let name = String::from_utf8_lossy(reader.bytes()?).into_owned();
        reader.raw(16)?;
        let error = reader.i16()?;
        if error != 0 {
            bail!("deleting {name}: error code {error}");
        }
        reader.bytes()?;
        reader.tags()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHAPE: BatchShape = BatchShape { value_bytes: 100, records: 3 };

    #[test]
    fn a_batch_is_what_it_says() {
        let bytes = batch(SHAPE, "t-7 ", 1);
        let found: Vec<_> = batches(&bytes).collect();
        assert_eq!(found.len(), 1);
        assert_eq!((found[0].base_offset, found[0].next_offset()), (0, 3));
        assert!(found[0].check("t-7 ").is_ok());
        assert!(found[0].check("t-8 ").is_err());
        let mut torn = bytes.clone();
        torn[70] ^= 1;
        assert!(batches(&torn).next().unwrap().check("t-7 ").is_err());
        assert_eq!(batches(&bytes[..bytes.len() - 1]).count(), 0);
    }

    #[test]
    fn batches_fill_what_they_may() {
        for bytes in [16 << 10, 64 << 10, 1_000_000] {
            let len = batch(BatchShape::filling(bytes, 1000), "t", 1).len();
            assert!(len <= bytes && len > bytes - 1100 - bytes / 200, "{len} of {bytes}");
        }
        assert_eq!(BatchShape::filling(10, 1000).records, 1);
    }

    #[test]
    fn replies_are_read() {
        let mut reply = Writer::default();
        reply
            .i32(5)
            .tags()
            .uvarint(2)
            .raw(&[1; 16])
            .uvarint(2)
            .i32(0)
            .i16(6)
            .i64(-1)
            .i64(-1)
            .i64(-1);
        assert_eq!(produced(&reply.0).unwrap(), (5, 6));
        assert!(produced(&reply.0[..20]).is_err());
        let mut two = Writer::default();
        two.i32(5).tags().uvarint(3);
        assert!(produced(&two.0).is_err(), "two topics were not asked about");
    }

    #[test]
    fn ends_add_up() {
        let mut reply = Writer::default();
        reply.i32(1).tags().i32(0).uvarint(2).string("t").uvarint(3);
        for (partition, end) in [(0, 40), (1, 2)] {
            reply.i32(partition).i16(0).i64(-1).i64(end).i32(0).tags();
        }
        assert_eq!(ends(&reply.0).unwrap(), 42);
        reply.0[17..19].copy_from_slice(&6_i16.to_be_bytes());
        assert!(ends(&reply.0).is_err(), "a partition without its leader has no end");
    }

    #[test]
    fn fetched_partitions_are_told() {
        let records = batch(SHAPE, "x", 1);
        let mut reply = Writer::default();
        reply.i32(1).tags().i32(0).i16(0).i32(0).uvarint(2).raw(&[1; 16]).uvarint(2);
        reply.i32(4).i16(0).i64(9).i64(9).i64(0).uvarint(0).i32(-1);
        reply.uvarint(records.len() as u64 + 1).raw(&records).tags().tags().tags();
        let mut seen = Vec::new();
        fetched(&reply.0, |part| {
            seen.push((part.partition, part.high_watermark, batches(part.records).count()));
            Ok(())
        })
        .unwrap();
        assert_eq!(seen, [(4, 9, 1)]);
    }
}
