//! A compacted topic, one client that writes and deletes its keys, and the table that a replica's log amounts to.
//!
//! Tombstones expire much sooner than a node is back after a fault. Keys go out of use, so a deleted key that a replica keeps
//! is not overwritten later.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;

use bytes::Bytes;
use flowstone_batch::{BatchBuilder, BatchHeader, ControlType, Limits, Record, records};
use flowstone_runtime::{random_u64, wall_clock};
use flowstone_types::{Offset, ProducerId};
use flowstone_wire::ErrorCode;

use crate::client::{create_request, produce_request};
use crate::link::Link;
use crate::workload::{code, pause};

/// The topic's name.
pub const TABLE: &str = "table";
/// No broker hands out this id in a run.
const PRODUCER: ProducerId = ProducerId(1 << 40);

/// The last value of each key.
pub type Table = BTreeMap<Bytes, Bytes>;

/// The only producer of the topic. It is idempotent and sends each batch until it is acknowledged, so it knows the table.
#[derive(Default)]
pub struct Writer {
    table: RefCell<Table>,
    is_stopping: Cell<bool>,
    has_stopped: Cell<bool>,
}

impl Writer {
    /// Creates the topic, and writes until it is stopped.
    pub async fn run(self: Rc<Self>, servers: Rc<[SocketAddr]>) {
        let mut link = Link::new(&servers);
        while !create(&mut link).await {
            pause(100).await;
        }
        let mut sequence = 0;
        while !self.is_stopping.get() {
            let mut batch = BatchBuilder::new(Offset::ZERO).producer(PRODUCER, 0, sequence);
            for _ in 0..=random_u64() % 3 {
                let key = Bytes::from((sequence as u64 / 8 + random_u64() % 6).to_string());
                let value =
                    (!random_u64().is_multiple_of(3)).then(|| Bytes::from(sequence.to_string()));
                batch.push(wall_clock(), Some(&key), value.as_deref(), &[]);
                match value {
                    Some(value) => self.table.borrow_mut().insert(key, value),
                    None => self.table.borrow_mut().remove(&key),
                };
                sequence += 1;
            }
            let batch = batch.build();
            while !produce(&mut link, batch.clone()).await {
                link = Link::new(&servers);
                pause(50).await;
            }
            pause(200).await;
        }
        self.has_stopped.set(true);
    }

    /// Returns the table, once the last batch is acknowledged.
    pub async fn stop(&self) -> Table {
        self.is_stopping.set(true);
        while !self.has_stopped.get() {
            pause(50).await;
        }
        self.table.take()
    }
}

async fn create(link: &mut Link) -> bool {
    let configs = [
        ("cleanup.policy", "compact"),
        ("min.insync.replicas", "2"),
        ("min.cleanable.dirty.ratio", "0"),
    ];
    let request = create_request(TABLE, 1, 3, &configs);
    link.ask(5, &request).await.is_some_and(|response| {
        matches!(
            code(response.topics[0].error_code),
            ErrorCode::None | ErrorCode::TopicAlreadyExists
        )
    })
}

async fn produce(link: &mut Link, batch: Bytes) -> bool {
    let request = produce_request(TABLE, 0, batch);
    link.ask(8, &request).await.is_some_and(|response| {
        code(response.responses[0].partition_responses[0].error_code) == ErrorCode::None
    })
}

/// The table of the committed records in these batches.
pub fn table_of(batches: &[Bytes]) -> Table {
    let (mut committed, mut open) = (Vec::new(), BTreeMap::<i64, Vec<Record>>::new());
    for batch in batches {
        let header = BatchHeader::parse(batch).expect("a whole batch");
        let read = records(batch, &Limits::default()).and_then(Iterator::collect);
        let read: Vec<Record> = read.expect("a replica serves valid records");
        if header.attributes.is_control() {
            let ended = open.remove(&header.producer_id.0).unwrap_or_default();
            if read.iter().any(|marker| ControlType::of(marker) == Ok(Some(ControlType::Commit))) {
                committed.extend(ended);
            }
        } else if header.attributes.is_transactional() {
            open.entry(header.producer_id.0).or_default().extend(read);
        } else {
            committed.extend(read);
        }
    }
    committed.sort_by_key(|record| record.offset);
    let last: BTreeMap<_, _> = committed.into_iter().map(|it| (it.key, it.value)).collect();
    last.into_iter().filter_map(|(key, value)| Some((key?, value?))).collect()
}
