//! A read_committed consumer of one partition. Like Kafka's, it skips aborted transactions by the list in each response.

use std::collections::BTreeSet;
use std::time::Duration;

use flowstone_batch::{ControlType, Limits, batches, records};
use flowstone_runtime::sleep;
use flowstone_wire::messages::FetchRequest;
use flowstone_wire::messages::fetch_request::{FetchPartition, FetchTopic};
use flowstone_wire::topic_name;

use super::brokers::{Brokers, TOPIC};

/// A few batches, so that responses end inside of transactions.
const FETCH_BYTES: i32 = 700;

pub struct Consumer {
    brokers: Brokers,
    partition: i32,
    offset: i64,
    /// The transaction of each record so far.
    read: Vec<usize>,
}

impl Consumer {
    pub const fn new(brokers: Brokers, partition: i32) -> Self {
        Self { brokers, partition, offset: 0, read: Vec::new() }
    }

    /// Reads until no transaction is open. A new leader's high watermark may be behind for a moment.
    pub async fn read_to_end(mut self) -> Vec<usize> {
        let mut quiet = 0;
        while quiet < 10 {
            let before = self.offset;
            quiet = if self.fetch().await == before { quiet + 1 } else { 0 };
            if self.offset == before {
                sleep(Duration::from_millis(500)).await;
            }
        }
        self.read
    }

    /// Fetches once. Returns the high watermark.
    pub async fn fetch(&mut self) -> i64 {
        let partition = FetchPartition::default()
            .with_partition(self.partition)
            .with_fetch_offset(self.offset)
            .with_partition_max_bytes(FETCH_BYTES);
        let topic = FetchTopic::default().with_topic(topic_name(TOPIC));
        let request = FetchRequest::default()
            .with_isolation_level(1)
            .with_topics(vec![topic.with_partitions(vec![partition])]);
        let response = self.brokers.ask((4, self.partition), &request, |response| {
            response.responses[0].partitions[0].error_code
        });
        let found =
            response.await.expect("a fetch succeeds").responses.remove(0).partitions.remove(0);
        let (bytes, mut listed) = (found.records.unwrap_or_default(), found.aborted_transactions);
        let mut aborted = BTreeSet::new();
        // The last batch may be cut off.
        for (at, header, batch) in batches(&bytes).map_while(Result::ok) {
            let (producer, last) = (header.producer_id.0, header.last_offset().0);
            assert!(last < found.last_stable_offset, "offset {last} is not stable");
            if let Some(listed) = &mut listed {
                let begun = listed.extract_if(.., |it| it.first_offset <= last);
                aborted.extend(begun.map(|it| it.producer_id.0));
            }
            let batch = bytes.slice(at..at + batch.len());
            let mut all = records(&batch, &Limits::default()).expect("the batch is valid");
            let record = all.next().expect("it has one record").expect("the record is valid");
            if header.attributes.is_control() {
                if ControlType::of(&record) == Ok(Some(ControlType::Abort)) {
                    aborted.remove(&producer);
                }
            } else if !aborted.contains(&producer) {
                let value = record.value.expect("it has a value");
                self.read
                    .push(u64::from_be_bytes(*value.first_chunk().expect("a number")) as usize);
            }
            self.offset = last + 1;
        }
        found.high_watermark
    }
}
