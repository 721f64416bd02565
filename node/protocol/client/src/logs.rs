//! What a leader tells about its logs, and the deletion of their oldest records. Each call is one attempt.

use std::collections::BTreeMap;

use flowstone_batch::BatchHeader;
use flowstone_wire::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use flowstone_wire::messages::describe_producers_request::TopicRequest;
use flowstone_wire::messages::describe_producers_response::ProducerState;
use flowstone_wire::messages::fetch_request::{FetchPartition, FetchTopic};
use flowstone_wire::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use flowstone_wire::messages::{
    BrokerId, DeleteRecordsRequest, DescribeProducersRequest, FetchRequest, ListOffsetsRequest,
};
use flowstone_wire::{ErrorCode, Uuid, by_topic, topic_name};

use crate::{Cluster, Connection, Error, IsolationLevel, Network, Socket, Topic, check};

/// First version of Fetch that names topics by their id.
const TOPIC_IDS_SINCE: i16 = 13;
/// A broker that is short of memory has no records for a fetch that cannot wait.
const BATCH_WAIT_MS: i32 = 500;

/// A number that tells a batch from another one at the same offsets, as in a log that was restored and has grown again.
/// It says nothing about the records. `None` if compaction has changed the batch.
pub fn batch_identity(header: &BatchHeader) -> Option<u32> {
    let is_whole =
        header.count - 1 == header.last_offset_delta && header.delete_horizon().is_none();
    let fields = [
        header.base_offset.0,
        header.count.into(),
        header.producer_id.0,
        header.base_sequence.into(),
        header.base_timestamp.0,
    ];
    // FNV-1a. Backups and offsets topics store its result.
    let mix = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    is_whole.then(|| fields.into_iter().flat_map(i64::to_be_bytes).fold(0x811c_9dc5, mix))
}

impl<S: Socket> Connection<S> {
    /// The header of the batch that has this offset. `None` if retention or compaction has removed it.
    pub async fn batch_at(
        &self,
        (topic, id, index): (&str, Uuid, i32),
        offset: i64,
    ) -> Result<Option<BatchHeader>, Error> {
        let partition = FetchPartition::default().with_partition(index).with_fetch_offset(offset);
        let asked =
            FetchTopic::default().with_partitions(vec![partition.with_partition_max_bytes(1)]);
        let request = FetchRequest::default().with_min_bytes(1).with_max_bytes(1);
        let response = self.call(|version| {
            request.with_max_wait_ms(BATCH_WAIT_MS).with_topics(vec![
                if version >= TOPIC_IDS_SINCE {
                    asked.with_topic_id(id)
                } else {
                    asked.with_topic(topic_name(topic))
                },
            ])
        });
        let response = response.await?;
        let what = || format!("fetch of {topic}-{index}");
        check(what, response.error_code, None)?;
        let data = response.responses.into_iter().flat_map(|it| it.partitions).next();
        let data = data.ok_or_else(|| self.unanswered())?;
        if data.error_code != ErrorCode::OffsetOutOfRange as i16 {
            check(what, data.error_code, None)?;
        }
        let header = BatchHeader::parse(&data.records.unwrap_or_default()).ok();
        Ok(header.filter(|header| header.base_offset.0 <= offset && header.count > 0))
    }

    /// The offsets of partitions that this broker leads, in the same order. [`Cluster::offsets`] describes `at`.
    pub async fn offsets(
        &self,
        partitions: &[(String, i32)],
        at: i64,
        isolation: IsolationLevel,
    ) -> Result<Vec<Result<i64, Error>>, Error> {
        let asked = partitions.iter().map(|(topic, index)| {
            (topic, ListOffsetsPartition::default().with_partition_index(*index).with_timestamp(at))
        });
        let topics = by_topic(asked, |topic, partitions| {
            ListOffsetsTopic::default().with_name(topic_name(topic)).with_partitions(partitions)
        });
        let request = ListOffsetsRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_isolation_level(isolation as i8);
        let response = self.call(|_| request.with_topics(topics)).await?;
        let answers = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|it| ((topic.name.as_str(), it.partition_index), it))
        });
        let answers: BTreeMap<_, _> = answers.collect();
        let answer = |(topic, index): &(String, i32)| {
            let found = answers.get(&(topic.as_str(), *index)).ok_or_else(|| self.unanswered())?;
            check(|| format!("offsets of {topic}-{index}"), found.error_code, None)
                .map(|()| found.offset)
        };
        Ok(partitions.iter().map(answer).collect())
    }

    /// The error for a partition that a response leaves out.
    pub fn unanswered(&self) -> Error {
        let cause = "a partition is missing".to_owned();
        Error::Malformed { address: self.address().to_owned(), cause }
    }
}

impl<N: Network> Cluster<N> {
    /// The producers that have an open transaction in one of these partitions.
    pub async fn producers_in_transactions(
        &mut self,
        topic: &Topic,
        indices: &[i32],
    ) -> Result<Vec<ProducerState>, Error> {
        let name = &topic.name;
        let mut all = Vec::new();
        for (leader, indices) in topic.by_leader(indices)? {
            let asked =
                TopicRequest::default().with_name(topic_name(name)).with_partition_indexes(indices);
            let request = DescribeProducersRequest::default().with_topics(vec![asked]);
            let response = self.call(leader, |_| request).await?;
            for it in response.topics.into_iter().flat_map(|it| it.partitions) {
                check(
                    || format!("producers of {name}-{}", it.partition_index),
                    it.error_code,
                    None,
                )?;
                all.extend(it.active_producers);
            }
        }
        all.retain(|it| it.current_txn_start_offset >= 0);
        Ok(all)
    }

    /// Deletes the records before the offset that `left` has for their partition. The partitions that are done are taken out of
    /// `left`, also if another partition fails.
    pub async fn delete_records(
        &mut self,
        topic: &str,
        left: &mut BTreeMap<i32, i64>,
    ) -> Result<(), Error> {
        self.forget(topic);
        let indices: Vec<i32> = left.keys().copied().collect();
        let timeout_ms = i32::try_from(self.timeout.as_millis() * 9 / 10).unwrap_or(i32::MAX);
        let mut result = Ok(());
        for (leader, indices) in self.topic(topic).await?.by_leader(&indices)? {
            let partitions = indices.iter().map(|index| {
                DeleteRecordsPartition::default()
                    .with_partition_index(*index)
                    .with_offset(left[index])
            });
            let wanted = DeleteRecordsTopic::default().with_name(topic_name(topic));
            let request = DeleteRecordsRequest::default()
                .with_topics(vec![wanted.with_partitions(partitions.collect())])
                .with_timeout_ms(timeout_ms);
            let response = self.call(leader, |_| request).await?;
            for it in response.topics.into_iter().flat_map(|it| it.partitions) {
                let index = it.partition_index;
                match check(|| format!("partition {topic}-{index}"), it.error_code, None) {
                    Ok(()) => drop(left.remove(&index)),
                    Err(error) => result = Err(error),
                }
            }
        }
        result
    }
}
