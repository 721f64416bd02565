//! A read_committed consumer of one partition. Like Kafka's, it skips aborted transactions by the list in each response.

use std::collections::BTreeSet;
use std::time::Duration;

use flowstone_batch::{ControlType, Record, batches};
use flowstone_runtime::{now, sleep};

use super::brokers::{Brokers, OPEN_MAX};
use crate::client::fetch_request;
use crate::records::records_of;

/// A few batches, so that responses end inside of transactions.
const FETCH_BYTES: i32 = 700;

/// Which replica answers a fetch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Source {
    Leader,
    /// One after the other (KIP-392).
    AnyReplica,
}

pub struct Consumer {
    brokers: Brokers,
    topic: &'static str,
    partition: i32,
    pub offset: i64,
    /// The committed records so far.
    pub read: Vec<Record>,
}

impl Consumer {
    pub const fn new(brokers: Brokers, topic: &'static str, partition: i32) -> Self {
        Self { brokers, topic, partition, offset: 0, read: Vec::new() }
    }

    /// The transaction of each record so far.
    pub fn transactions(&self) -> Vec<usize> {
        let number = |record: &Record| record.value.as_ref()?.first_chunk().copied();
        let numbers = self.read.iter().map(|record| number(record).expect("its value is a number"));
        numbers.map(|number| u64::from_be_bytes(number) as usize).collect()
    }

    /// Reads until no transaction is open. A new leader's high watermark may be behind for a moment.
    pub async fn read_to_end(&mut self) {
        let mut quiet = 0;
        let mut moved = now();
        while quiet < 10 {
            let before = self.offset;
            quiet = if self.fetch(Source::Leader).await == before { quiet + 1 } else { 0 };
            if self.offset == before {
                let (topic, partition) = (self.topic, self.partition);
                let is_stuck = now().since(moved) > OPEN_MAX;
                assert!(!is_stuck, "a transaction stays open at {before} of {topic}-{partition}");
                sleep(Duration::from_millis(500)).await;
            } else {
                moved = now();
            }
        }
    }

    /// Fetches once. Returns the high watermark.
    pub async fn fetch(&mut self, source: Source) -> i64 {
        let version = match source {
            Source::Leader => 4,
            Source::AnyReplica => {
                self.brokers.move_on();
                11
            }
        };
        let mut request =
            fetch_request(self.topic, self.partition, self.offset).with_isolation_level(1);
        request.topics[0].partitions[0].partition_max_bytes = FETCH_BYTES;
        let response = self.brokers.ask((version, self.partition), &request, |response| {
            response.responses[0].partitions[0].error_code
        });
        let found =
            response.await.expect("a fetch succeeds").responses.remove(0).partitions.remove(0);
        let bytes = found.records.unwrap_or_default();
        let mut listed = found.aborted_transactions;
        let mut aborted = BTreeSet::new();
        // The last batch may be cut off.
        for (_, header, batch) in batches(&bytes).map_while(Result::ok) {
            let producer = header.producer_id.0;
            let last = header.last_offset().0;
            assert!(last < found.last_stable_offset, "offset {last} is not stable");
            if let Some(listed) = &mut listed {
                let begun = listed.extract_if(.., |it| it.first_offset <= last);
                aborted.extend(begun.map(|it| it.producer_id.0));
            }
            let all = records_of(&bytes.slice_ref(batch));
            if header.attributes.is_control() {
                if all.iter().any(|it| ControlType::of(it) == Ok(Some(ControlType::Abort))) {
                    aborted.remove(&producer);
                }
            } else if !aborted.contains(&producer) {
                self.read.extend(all);
            }
            self.offset = last + 1;
        }
        found.high_watermark
    }
}
