//! A lane's writes to the target, and what their answers mean.

use std::collections::BTreeMap;

use flowstone_batch::{BatchHeader, Limits, batches, records, sequence_plus, with_producer};
use flowstone_client::{Connection, Error, Network, check};
use flowstone_types::Offset;
use flowstone_wire::messages::ProduceRequest;
use flowstone_wire::messages::produce_request::{PartitionProduceData, TopicProduceData};
use flowstone_wire::mirror::{MirrorWrite, SINCE_VERSION};
use flowstone_wire::{ErrorCode, Uuid, by_topic};

use super::Key;
use super::batches::Chunk;
use super::fetch::Read;
use crate::config::Mode;
use crate::flow::{Flow, RETRY_AFTER};
use crate::state::{Partition, Shared, State};
use crate::topic_configs::is_compacted;
use crate::translation::Run;

/// The last version of Produce whose partitions the producer adds to its transaction.
const TRANSACTION_VERSION_MAX: i16 = 11;
/// After these errors, the batch is certainly not in the target's log.
const NOT_APPENDED: [ErrorCode; 7] = [
    ErrorCode::MessageTooLarge,
    ErrorCode::RecordListTooLarge,
    ErrorCode::InvalidRecord,
    ErrorCode::InvalidTimestamp,
    ErrorCode::UnsupportedCompressionType,
    ErrorCode::TopicAuthorizationFailed,
    ErrorCode::NotEnoughReplicas,
];

/// The name and the id of a topic, and the batches for one of its partitions.
type Produced = (String, Uuid, PartitionProduceData);

/// One Produce request.
#[derive(Default)]
pub(super) struct Write {
    parts: Vec<Part>,
    data: Vec<Produced>,
    pub bytes: usize,
}

/// One partition of it.
struct Part {
    partition: Shared,
    generation: u64,
    chunk: Chunk,
}

impl<N: Network + Clone> Flow<N> {
    /// Moves the partitions past what was read, and returns the requests that must be sent for that, in their order.
    pub(super) async fn admit(&self, mut reads: Vec<Read>) -> Vec<Write> {
        loop {
            self.until(|_| self.is_member() || self.is_stopping()).await;
            reads.retain(|read| {
                read.partition.borrow().generation == read.generation && !self.is_stopping()
            });
            if reads.is_empty()
                || self.config.mode == Mode::Exact
                || self.change(|state| join_transaction(state, &reads))
            {
                break;
            }
            let version = self.state.borrow().transaction.version;
            self.until(|state| state.transaction.version != version).await;
        }
        let mut writes = Vec::<Write>::new();
        let producer = self.state.borrow().transaction.producer;
        for Read { partition: shared, generation, chunks, end } in reads {
            let partition = &mut *shared.borrow_mut();
            let count = chunks.len();
            writes.resize_with(count.max(writes.len()), Write::default);
            for (write, mut chunk) in writes.iter_mut().zip(chunks) {
                let data = if let Some(producing) = &mut partition.producing {
                    let header =
                        BatchHeader::parse(&chunk.bytes).expect("a chunk is a whole batch");
                    let producer = producer.expect("the transaction is open");
                    chunk.bytes =
                        with_producer(&header, &chunk.bytes, producer, producing.sequence);
                    producing.sequence = sequence_plus(producing.sequence, header.count);
                    PartitionProduceData::default().with_index(partition.index)
                } else {
                    let source = partition.topic.mark_text().to_owned();
                    let from = Offset(partition.sent_end);
                    MirrorWrite::Batches { source, from }.to_partition(partition.index)
                };
                let data = data.with_records(Some(chunk.bytes.clone()));
                write.data.push((partition.topic.name.clone(), partition.topic.target_id(), data));
                write.bytes += chunk.bytes.len();
                write.parts.push(Part { partition: shared.clone(), generation, chunk });
            }
            partition.read = end;
            partition.sent_end = end.offset;
            partition.writes += count;
            self.change(|state| {
                state.writes += count;
                state.transaction.has_work |= partition.settle();
            });
        }
        writes
    }

    /// Sends a request, and notes each partition's answer. The error is that of the connection.
    pub(super) async fn write(
        &self,
        target: &Connection<N::Socket>,
        Write { parts, data, .. }: Write,
    ) -> Result<(), Error> {
        let answers = self.produce(target, data).await;
        for (at, part) in parts.into_iter().enumerate() {
            let answer =
                answers.as_ref().map_or_else(|error| Err(error.clone()), |all| all[at].clone());
            let partition = &mut *part.partition.borrow_mut();
            let is_current = partition.generation == part.generation;
            partition.writes -= 1;
            match answer {
                Ok(base_offset) => {
                    self.acknowledged(partition, &part.chunk, base_offset);
                    if is_current {
                        self.recovered(partition);
                    }
                }
                Err(error) if self.config.mode == Mode::Copy => {
                    self.copy_failed(partition, &part.chunk, &error);
                }
                Err(error) if is_current => self.exact_failed(partition, &part.chunk, &error),
                Err(_) => {}
            }
            self.change(|state| {
                state.writes -= 1;
                state.transaction.has_work |= partition.settle();
            });
        }
        answers.map(drop)
    }

    /// Sends one Produce request. Returns the base offset or the error of each partition.
    pub(crate) async fn produce(
        &self,
        target: &Connection<N::Socket>,
        all: Vec<Produced>,
    ) -> Result<Vec<Result<i64, Error>>, Error> {
        let (versions, transactional_id) = match self.config.mode {
            Mode::Copy => (3..=TRANSACTION_VERSION_MAX, Some(self.transactional_id())),
            Mode::Exact => (SINCE_VERSION..=super::TOPIC_IDS_SINCE, None),
        };
        let version = target.version_in::<ProduceRequest>(versions)?;
        let key = |(name, id, data): &Produced| Key::new(version, name, *id, data.index);
        let topics =
            by_topic(all.iter().map(|it| (key(it).0, it.2.clone())), |(name, id), data| {
                TopicProduceData::default()
                    .with_name(name)
                    .with_topic_id(id)
                    .with_partition_data(data)
            });
        let request = ProduceRequest::default()
            .with_transactional_id(transactional_id)
            .with_acks(-1)
            .with_timeout_ms((self.config.target.timeout.as_millis() / 2) as i32)
            .with_topic_data(topics);
        let response = target.call_in(version, &request).await?;
        let answers = response.responses.iter().flat_map(|topic| {
            topic
                .partition_responses
                .iter()
                .map(|it| (Key((topic.name.clone(), topic.topic_id), it.index), it))
        });
        let answers: BTreeMap<Key, _> = answers.collect();
        let answer = |sent: &Produced| {
            let answer = answers.get(&key(sent)).ok_or_else(|| target.unanswered())?;
            let what = || format!("write to {}-{}", sent.0, answer.index);
            check(what, answer.error_code, answer.error_message.as_deref())?;
            Ok(answer.base_offset)
        };
        Ok(all.iter().map(answer).collect())
    }

    fn acknowledged(&self, partition: &mut Partition, chunk: &Chunk, base_offset: i64) {
        let lag = &mut partition.lag;
        lag.written =
            (lag.written.0 + chunk.records as u64, lag.written.1 + chunk.bytes.len() as u64);
        let written_ms = chunk.timestamp.0.min(self.host.wall_clock().0);
        lag.complete_ms = lag.complete_ms.max((written_ms >= 0).then_some(written_ms));
        match &mut partition.producing {
            // The batch before it is missing.
            Some(producing) if producing.is_refused => {
                self.change(|state| state.transaction.must_abort = true);
            }
            Some(producing) => {
                producing.acked.next = chunk.end;
                producing.acked_sequence =
                    sequence_plus(producing.acked_sequence, chunk.records as i32);
                producing.acked.target_end = base_offset + chunk.records;
                for run in &chunk.runs {
                    producing.runs.push(Run { target: base_offset + run.target, ..*run });
                }
            }
            None if partition.copied.is_none_or(|copied| copied.offset < chunk.end.offset) => {
                partition.copied = Some(chunk.end);
            }
            None => {}
        }
    }

    fn exact_failed(&self, partition: &mut Partition, chunk: &Chunk, error: &Error) {
        let sizes = batches(&chunk.bytes).map_while(Result::ok).map(|(_, _, batch)| batch.len());
        let largest = sizes.max().unwrap_or(0);
        let pause = if is_too_large(error) && largest > partition.refused.bytes {
            // The next survey raises the topic's limit. If it cannot, the second refusal stops the partition.
            partition.refused.bytes = largest;
            RETRY_AFTER * 4
        } else if error.is(ErrorCode::OutOfOrderSequenceNumber)
            || error.is(ErrorCode::PolicyViolation)
        {
            RETRY_AFTER // An earlier write is lost, or the topic's state has changed.
        } else {
            return self.fail(partition, error);
        };
        self.warn(error);
        partition.pause(self.now(), pause);
        self.change(|state| state.is_stale = true);
    }

    /// If the target has certainly refused the batch, the transaction can still commit all records before it.
    fn copy_failed(&self, partition: &mut Partition, chunk: &Chunk, error: &Error) {
        let producing = partition.producing.as_mut().expect("a session ends after its writes");
        let follows_refused = std::mem::replace(&mut producing.is_refused, true);
        let is_refused = NOT_APPENDED.iter().any(|code| error.is(*code));
        if follows_refused && (is_refused || error.is(ErrorCode::OutOfOrderSequenceNumber)) {
            return;
        }
        if try_another_way(partition, chunk, error) {
            self.warn(error);
            partition.pause(self.now(), RETRY_AFTER * 4);
        } else if error.is(ErrorCode::InvalidRecord)
            || error.is(ErrorCode::InvalidTimestamp)
            || is_too_large(error)
        {
            let offsets = suspect_offsets(chunk, is_compacted(&partition.topic.target_configs));
            let (topic, index) = partition.name();
            self.stop_partition(partition, format!("{error} `flowstone mirror run --skip {topic}:{index}:{offsets}` continues without these offsets"));
        } else if is_refused || error.is(ErrorCode::InvalidRequest) {
            self.fail(partition, error);
        } else {
            self.warn(error);
            // Longer than the next session needs to begin, so that the other partitions commit without this one.
            partition.pause(self.now(), RETRY_AFTER * 4);
        }
        self.change(|state| {
            state.is_stale = true;
            state.transaction.must_abort |= !is_refused;
        });
    }
}

fn is_too_large(error: &Error) -> bool {
    error.is(ErrorCode::MessageTooLarge) || error.is(ErrorCode::RecordListTooLarge)
}

/// `mode = copy`: splits the batches from now on, or lets the next survey raise the limit that has refused a record.
/// Returns false if that was tried.
fn try_another_way(partition: &mut Partition, chunk: &Chunk, error: &Error) -> bool {
    if !is_too_large(error) {
        return error.is(ErrorCode::InvalidTimestamp)
            && !std::mem::replace(&mut partition.refused.timestamp, true);
    }
    if !std::mem::replace(&mut partition.splits_batches, true) {
        return true;
    }
    // The target may decompress the batch, so its size there is only known to be above the limit.
    let limit = partition.topic.batch_bytes_max();
    let above = if error.is(ErrorCode::MessageTooLarge) { limit } else { 0 };
    let bytes =
        chunk.bytes.len().max(above.min(i32::MAX as usize) + 1).max(partition.refused.bytes);
    std::mem::replace(&mut partition.refused.bytes, bytes) < bytes
}

/// The source's offsets of a refused batch: of its first records without a key if the target needs keys, or else of all.
fn suspect_offsets(chunk: &Chunk, needs_keys: bool) -> String {
    let offsets = || chunk.runs.iter().flat_map(|run| run.source..run.source + run.count);
    let all = records(&chunk.bytes, &Limits::default()).into_iter().flatten().flatten();
    let keyless = all.zip(offsets()).skip_while(|(it, _)| it.key.is_some());
    let mut keyless = keyless.take_while(|(it, _)| needs_keys && it.key.is_none()).map(|it| it.1);
    let (first, last) = match keyless.next() {
        Some(first) => (first, keyless.last().unwrap_or(first)),
        None => (offsets().next().unwrap_or(0), chunk.end.offset - 1),
    };
    if first == last { first.to_string() } else { format!("{first}-{last}") }
}

/// Whether the open transaction has the partitions of these reads. Otherwise it is asked for them.
fn join_transaction(state: &mut State, reads: &[Read]) -> bool {
    let transaction = &mut state.transaction;
    if !transaction.is_open() {
        return false;
    }
    let written = reads
        .iter()
        .filter(|read| !read.chunks.is_empty())
        .map(|read| read.partition.borrow().target_name());
    let missing: Vec<_> = written.filter(|name| !transaction.added.contains(name)).collect();
    let has_all = missing.is_empty();
    transaction.wanted.extend(missing);
    has_all
}
