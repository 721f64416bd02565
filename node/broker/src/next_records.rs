//! Reads the timestamps of the records at which groups stand, for ListOffsets. A Fetch would count as a consumer's traffic.
//!
//! Describe on the topic is enough, because a search by time reveals the same timestamps.

use flowstone_base::refusal::Refusal;
use flowstone_log::windows::headers;
use flowstone_replicas::partition::Partition;
use flowstone_runtime::deadline;
use flowstone_shard::shard::Shard;
use flowstone_types::{Instant, Offset, Timestamp, Uuid};
use flowstone_wire::lag::{NEXT_RECORDS_MAX, NextRecord, NextRecords};
use flowstone_wire::messages::{ListOffsetsRequest, ListOffsetsResponse};
use std::collections::BTreeMap;
use std::iter::once;
use std::rc::Rc;

/// The reads that one request has in progress. Each holds one batch in memory.
const READS_AT_ONCE: usize = 16;
/// The markers and empty batches that are passed in search of a record.
const BATCHES_MAX: usize = 16;
/// No record has an earlier timestamp.
const ANY_TIME: Timestamp = Timestamp(i64::MIN);

/// The offsets that a request asks for, by the positions of the topic and of the partition in the request.
pub struct Asked(BTreeMap<(usize, usize), NextRecords>);

impl Asked {
    /// Empty for the requests of consumers.
    pub fn of(request: &ListOffsetsRequest) -> Self {
        let mut asked = BTreeMap::new();
        for (topic_at, topic) in request.topics.iter().enumerate() {
            for (at, partition) in topic.partitions.iter().enumerate() {
                let offsets = NextRecords::of(&partition.unknown_tags);
                asked.extend(offsets.map(|offsets| ((topic_at, at), offsets)));
            }
        }
        Self(asked)
    }

    /// Adds the records that can be read until `until`. A partition with an error gets none: the client may lack the permission.
    pub async fn answer(
        self,
        shard: &Rc<Shard>,
        until: Instant,
        mut response: ListOffsetsResponse,
    ) -> ListOffsetsResponse {
        let mut answers = BTreeMap::new();
        let mut reads = Vec::new();
        for (place, asked) in self.0 {
            let topic = &response.topics[place.0];
            let partition = &topic.partitions[place.1];
            if partition.error_code == 0 {
                answers.insert(place, NextRecords::default());
                let id = shard.view.resolve(&topic.name, Uuid::ZERO, partition.partition_index);
                let offsets = asked.all.iter().take(NEXT_RECORDS_MAX - reads.len());
                reads.extend(offsets.map(|it| (place, id.clone(), Offset(it.from))));
            }
        }
        for some in reads.chunks(READS_AT_ONCE) {
            let items = some.iter().map(|(_, id, from)| (id.clone(), *from)).collect();
            let reading = Box::pin(shard.scatter(once(((), items)), next_record));
            let Some(found) = deadline(until, reading).await else { break };
            let found = found.into_iter().flat_map(|((), all)| all);
            for ((place, ..), record) in some.iter().zip(found) {
                answers.get_mut(place).expect("it was inserted").all.extend(record.ok());
            }
        }
        for ((topic_at, at), records) in answers {
            records.add_to(&mut response.topics[topic_at].partitions[at].unknown_tags);
        }
        response
    }
}

async fn next_record(partition: Rc<Partition>, from: Offset) -> Result<NextRecord, Refusal> {
    let log = &partition.log;
    let end = partition.high_watermark();
    let mut at = from.max(log.log_start());
    let skips_tiered = at < log.local_start();
    at = at.max(log.local_start());
    let unknown = NextRecord { from: from.0, skips_tiered, ..NextRecord::default() };
    for _ in 0..BATCHES_MAX {
        if at >= end {
            return Ok(NextRecord { offset: end.0, ..unknown });
        }
        let read = log.read(at, end, 1, true).await?;
        let is_marker = headers(&read.parts).any(|(_, header)| header.attributes.is_control());
        if !is_marker
            && let Some((offset, timestamp, _)) = log.record_at(&read.parts, ANY_TIME, at).await?
        {
            return Ok(NextRecord { offset: offset.0, timestamp: timestamp.0, ..unknown });
        }
        at = read.next;
    }
    Ok(unknown)
}
