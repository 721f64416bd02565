//! A compacted topic that the transactions write to. Tombstones and markers expire much sooner than a node is back after a fault.
//!
//! At the end, a `read_committed` consumer gets the same from every replica: the last committed record of each key that is not
//! deleted, with its offset and timestamp, and nothing else.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_runtime::sim::Control;
use flowstone_runtime::{now, random_u64, sleep, wall_clock};

use super::brokers::Brokers;
use super::consumer::{Consumer, Source};
use super::producer::Written;
use crate::scenarios::cluster::SHORT_TOMBSTONES;

pub const TABLE: &str = "table";
/// The keys of an abort marker and of a commit marker.
const MARKER_KEYS: [[u8; 4]; 2] = [[0, 0, 0, 0], [0, 0, 0, 1]];
/// The size of a large value. A few fill the smallest `segment.bytes`, so that a pass has several groups of segments.
const LARGE_BYTES: usize = 300 << 10;
/// How long a replica may take to remove the next record, once no transaction is open. All records may take much longer,
/// because a pass of four keys runs only once a second.
const PROGRESS_WITHIN: Duration = Duration::from_mins(1);

pub struct Table {
    has_large_values: bool,
    /// The acknowledged records by offset, each with the number of its transaction.
    written: RefCell<BTreeMap<i64, (usize, Written)>>,
}

impl Table {
    pub fn new(control: &Control) -> Self {
        Self { has_large_values: control.random().is_multiple_of(5), written: RefCell::default() }
    }

    /// Lines of `server.properties`. In some runs, a pass takes only four keys.
    pub fn properties(control: &Control) -> String {
        let map_bytes = if control.random().is_multiple_of(3) { 80 } else { 1 << 20 };
        format!(
            "{SHORT_TOMBSTONES}log.cleaner.backoff.ms=0\nlog.cleaner.dedupe.buffer.size={map_bytes}\n"
        )
    }

    pub async fn create(mut brokers: Brokers) {
        let configs = [
            ("cleanup.policy", "compact"),
            ("max.compaction.lag.ms", "300"),
            ("min.cleanable.dirty.ratio", "0"),
            ("segment.bytes", "1048576"),
        ];
        brokers.create(TABLE, 1, 3, &configs).await;
    }

    /// The records of a batch. Keys go out of use, so a wrong value is not overwritten later.
    pub fn draw(&self, transaction: usize) -> Vec<Written> {
        let record = |_| {
            let key = match random_u64() % 12 {
                marker @ (0 | 1) => MARKER_KEYS[marker as usize].to_vec(),
                other => (transaction as u64 / 4 + other % 5).to_string().into_bytes(),
            };
            let mut value = (transaction as u64).to_be_bytes().to_vec();
            if self.has_large_values && random_u64().is_multiple_of(8) {
                value.resize(LARGE_BYTES, 0);
            }
            let value = (!random_u64().is_multiple_of(3)).then(|| value.into());
            Written { timestamp: wall_clock(), key: Some(key.into()), value }
        };
        (0..=random_u64() % 3).map(record).collect()
    }

    /// Notes that a batch was acknowledged with this offset.
    pub fn note(&self, transaction: usize, offset: i64, records: &[Written]) {
        let records = records.iter().map(|it| (transaction, without_padding(it.clone())));
        self.written.borrow_mut().extend((offset..).zip(records));
    }

    /// Waits until every replica has the table of the `committed` transactions.
    pub async fn judge(&self, replicas: &[SocketAddr], committed: &BTreeSet<usize>) {
        let mut last = BTreeMap::new();
        for (offset, (transaction, record)) in self.written.take() {
            if committed.contains(&transaction) {
                last.insert(record.key.clone(), (offset, record));
            }
        }
        let expected: BTreeMap<_, _> =
            last.into_values().filter(|it| it.1.value.is_some()).collect();
        for replica in replicas {
            let mut fewest = usize::MAX;
            let mut until = now();
            // A pass between two fetches may remove a marker, so one wrong result is no failure.
            while let found = read(*replica).await
                && found != expected
            {
                if found.len() < fewest {
                    fewest = found.len();
                    until = now().after(PROGRESS_WITHIN);
                }
                let missing = only_in(&expected, &found);
                let extra = only_in(&found, &expected);
                let what = if missing.is_empty() { "keeps records" } else { "lacks records" };
                assert!(
                    now() < until,
                    "a replica {what}: {replica} lacks {missing:?}, keeps {extra:?}"
                );
                sleep(Duration::from_secs(2)).await;
            }
        }
    }
}

fn without_padding(record: Written) -> Written {
    let value = record.value.map(|value| Bytes::copy_from_slice(&value[..size_of::<u64>()]));
    Written { value, ..record }
}

fn only_in(one: &BTreeMap<i64, Written>, other: &BTreeMap<i64, Written>) -> Vec<i64> {
    one.keys().filter(|offset| one.get(offset) != other.get(offset)).copied().collect()
}

/// The committed records of one replica, by offset.
async fn read(replica: SocketAddr) -> BTreeMap<i64, Written> {
    let mut consumer = Consumer::new(Brokers::new(Rc::from([replica])), TABLE, 0);
    loop {
        let before = consumer.offset;
        let high_watermark = consumer.fetch(Source::AnyReplica).await;
        if consumer.offset == high_watermark {
            break;
        } else if consumer.offset == before {
            sleep(Duration::from_millis(500)).await;
        }
    }
    let records = consumer.read.into_iter().map(|it| {
        let record = Written { timestamp: it.timestamp, key: it.key, value: it.value };
        (it.offset.0, without_padding(record))
    });
    records.collect()
}
