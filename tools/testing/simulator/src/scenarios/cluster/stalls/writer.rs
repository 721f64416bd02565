//! A producer that is as patient as Java's, and as loyal: it asks its leader for metadata, until that names another one or none.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_batch::HEADER_LEN;
use flowstone_runtime::{connect, now, random_u64, sleep};
use flowstone_types::Instant;
use flowstone_wire::client::encode;
use flowstone_wire::messages::ProduceRequest;

use crate::client::{CLIENT_ID, Client, leader_in, metadata_request, one_record, produce_request};
use crate::seeds::Stats;
use crate::workload::TOPIC;

/// `request.timeout.ms`.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between two records.
const PAUSE: Duration = Duration::from_millis(200);
/// The pause before another broker is asked.
const BACKOFF: Duration = Duration::from_millis(50);

#[derive(Default)]
pub struct Writer {
    acks: i16,
    brokers: Vec<SocketAddr>,
    sent: Cell<u64>,
    /// The offset of each acknowledged batch, which has one record. With `acks=0`, each batch that was sent.
    acknowledged: RefCell<Vec<(i64, Bytes)>>,
    /// The batches that got an error or no response. A producer would send them again.
    failed: RefCell<Vec<Bytes>>,
    last_at: Cell<Option<Instant>>,
    gap: Cell<Duration>,
    /// The acknowledgements that [`Self::take_count`] has counted.
    counted: Cell<usize>,
    stops: Cell<bool>,
}

impl Writer {
    pub fn new(acks: i16, brokers: &[SocketAddr]) -> Rc<Self> {
        Rc::new(Self { acks, brokers: brokers.to_vec(), ..Self::default() })
    }

    /// Writes until it is stopped. Its first request for metadata creates the topic.
    pub async fn run(self: Rc<Self>) {
        let mut leader = None;
        while !self.stops.get() {
            let any = self.brokers[random_u64() as usize % self.brokers.len()];
            leader = self.write_to(leader.unwrap_or(any)).await;
            sleep(BACKOFF).await;
        }
    }

    /// Writes with `acks=0`, until it is stopped or the broker closes the connection. Nothing tells it of another leader.
    pub async fn run_without_acks(self: Rc<Self>, leader: SocketAddr) {
        let connection = connect(leader).await.expect("no fault has begun");
        while !self.stops.get() {
            let (batch, request) = self.next_batch();
            let frame = encode(&request, 9, 0, Some(CLIENT_ID)).expect("the request is valid");
            if connection.send(vec![frame]).await.is_err() {
                return;
            }
            self.acknowledged.borrow_mut().push((-1, batch));
            sleep(PAUSE).await;
        }
    }

    /// Waits for the next acknowledgement. Returns the longest time between two of them since the last call.
    pub async fn next_gap(&self) -> Duration {
        let before = self.last_at.get();
        while self.last_at.get() == before {
            sleep(BACKOFF).await;
        }
        self.gap.take()
    }

    /// The number of acknowledgements since the last call.
    pub fn take_count(&self) -> usize {
        let count = self.acknowledged.borrow().len();
        count - self.counted.replace(count)
    }

    /// Whether it is in the middle of a pause: its last record has had time to be replicated, and the next one is not sent yet.
    pub fn rests(&self) -> bool {
        let middle = PAUSE / 8..PAUSE * 7 / 8;
        self.last_at.get().is_some_and(|at| middle.contains(&now().since(at)))
    }

    /// Stops in the pause after an acknowledgement, or at once with `acks=0`.
    pub async fn stop(&self) {
        if self.acks != 0 {
            self.next_gap().await;
        }
        self.stops.set(true);
    }

    /// Looks for each acknowledged record in the batches of the whole log.
    pub fn check(&self, log: &[Bytes]) -> Stats {
        let acknowledged = self.acknowledged.borrow();
        for (offset, batch) in acknowledged.iter() {
            let acks = self.acks;
            let found = offset_in(log, batch);
            assert!(acks != 0 || found.is_some(), "a record with acks=0 is lost");
            assert!(
                acks == 0 || found == Some(*offset),
                "an acknowledged record is lost: offset {offset} with acks={acks}"
            );
        }
        Stats { sent: self.sent.get(), acknowledged: acknowledged.len() as u64, ..Stats::default() }
    }

    /// Checks that the log has no batch that a producer without idempotence would have sent again.
    pub fn check_no_duplicates(&self, log: &[Bytes]) {
        for batch in self.failed.borrow().iter() {
            let offset = offset_in(log, batch);
            assert!(
                offset.is_none(),
                "a retry would store a record twice: offset {offset:?} with acks={}",
                self.acks
            );
        }
    }

    /// Writes until the broker refuses. Returns the leader that the broker names then.
    async fn write_to(&self, broker: SocketAddr) -> Option<SocketAddr> {
        let mut client = Client::connect(broker, TIMEOUT).await.ok()?;
        while !self.stops.get() && self.produce(&mut client).await? {
            sleep(PAUSE).await;
        }
        let response = client.ask(8, &metadata_request(TOPIC)).await.ok()?;
        leader_in(&response, 0)?.1
    }

    fn next_batch(&self) -> (Bytes, ProduceRequest) {
        let batch = one_record(&random_u64().to_be_bytes());
        let request = produce_request(TOPIC, 0, batch.clone()).with_acks(self.acks);
        self.sent.update(|count| count + 1);
        (batch, request.with_timeout_ms(TIMEOUT.as_millis() as i32))
    }

    /// Whether a record is acknowledged. `None` without a response.
    async fn produce(&self, client: &mut Client) -> Option<bool> {
        let (batch, request) = self.next_batch();
        self.failed.borrow_mut().push(batch.clone());
        let response = client.ask(9, &request).await.ok()?;
        let answer = &response.responses[0].partition_responses[0];
        if answer.error_code == 0 {
            self.failed.borrow_mut().pop();
            self.acknowledged.borrow_mut().push((answer.base_offset, batch));
            let last = self.last_at.replace(Some(now())).unwrap_or_else(now);
            self.gap.update(|gap| gap.max(now().since(last)));
        }
        Some(answer.error_code == 0)
    }
}

fn offset_in(log: &[Bytes], batch: &Bytes) -> Option<i64> {
    log.iter().position(|it| it[HEADER_LEN..] == batch[HEADER_LEN..]).map(|at| at as i64)
}
