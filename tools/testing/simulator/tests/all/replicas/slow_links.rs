//! Clients behind slow links need more memory than their broker has. They all make progress, and delay nobody.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use super::probed::{PRODUCE_VERSION, Probed, TIMEOUT, frame, receive, receive_length};
use bytes::Bytes;
use flowstone_batch::HEADER_LEN;
use flowstone_runtime::{Buffer, Connection, connect, now, sleep, spawn};
use flowstone_simulator::client::{
    delete_request, fetch_request, one_record, produce_error, produce_request,
};
use flowstone_wire::client::decode;
use flowstone_wire::messages::{FetchRequest, ProduceRequest};

const PROPERTIES: &str = "min.insync.replicas=1\nmessage.max.bytes=10000000\nsocket.receive.buffer.bytes=102400\n\
    flowstone.shard.placement=fixed\nlog.segment.delete.delay.ms=1000\nconnections.max.idle.ms=35000\n";
const FETCH_VERSION: i16 = 11;
const SECOND: Duration = Duration::from_secs(1);
const BATCH_BYTES: usize = 950_000;
/// 200 kbit/s.
const SLOW_BYTES_PER_SECOND: usize = 25_000;

/// Plays `story` with a single broker, which has the topics `slow` and `fast`.
fn with_leader(mib: u64, shards: usize, story: impl AsyncFnOnce(Rc<Probed>) + 'static) {
    Probed::with(1, PROPERTIES, (&[shards; 2], mib), async |cluster| {
        cluster.create("slow", 2, &[2]).await;
        cluster.create("fast", 1, &[2]).await;
        sleep(SECOND).await;
        story(cluster).await;
    });
}

fn batch(bytes: usize) -> Bytes {
    let pattern: Vec<_> = (0..=250).collect();
    one_record(&pattern.repeat(bytes / pattern.len()))
}

/// Counts the clients that are done.
#[derive(Default)]
struct Crowd {
    begun: usize,
    done: Rc<Cell<usize>>,
}

impl Crowd {
    fn add(&mut self, client: impl Future<Output = ()> + 'static) {
        let done = Rc::clone(&self.done);
        self.begun += 1;
        spawn(async move {
            client.await;
            done.update(|count| count + 1);
        });
    }

    fn is_done(&self) -> bool {
        self.done.get() == self.begun
    }
}

/// Sends the `first` bytes of a produce at once, and the others at so many bytes a second.
async fn produce_slowly(address: SocketAddr, batch: Bytes, first: usize, rate: usize) {
    let mut frame = frame(PRODUCE_VERSION, &produce_request("slow", 1, batch));
    let connection = connect(address).await.unwrap();
    connection.send(vec![frame.split_to(first)]).await.unwrap();
    while !frame.is_empty() {
        sleep(SECOND).await;
        connection.send(vec![frame.split_to(rate.min(frame.len()))]).await.unwrap();
    }
    let response = receive(&connection, receive_length(&connection).await).await;
    let response = decode::<ProduceRequest>(PRODUCE_VERSION, response).unwrap();
    assert_eq!(produce_error(&response), 0);
}

/// Asks for the batch at offset 1 of a partition.
async fn begin_fetch(address: SocketAddr, partition: i32) -> Connection {
    let request = fetch_request("slow", partition, 1).with_max_bytes(1);
    let connection = connect(address).await.unwrap();
    connection.send(vec![frame(FETCH_VERSION, &request)]).await.unwrap();
    connection
}

/// Reads that batch at so many bytes a second.
async fn consume_slowly(address: SocketAddr, partition: i32, batch: Bytes, rate: usize) {
    let connection = begin_fetch(address, partition).await;
    let length = receive_length(&connection).await;
    let mut frame = Vec::new();
    while frame.len() < length {
        sleep(SECOND).await;
        frame.extend_from_slice(&receive(&connection, rate.min(length - frame.len())).await);
    }
    let response = decode::<FetchRequest>(FETCH_VERSION, frame.into()).unwrap();
    let records = response.responses[0].partitions[0].records.as_ref().unwrap();
    assert!(records[HEADER_LEN..] == batch[HEADER_LEN..]);
}

impl Probed {
    /// Puts `batch` at offset 1 of both partitions of `slow`, and waits until their segments have it.
    async fn fill(&self, large: &Bytes) {
        for partition in 0..2 {
            self.send("slow", partition, batch(1000)).await.unwrap();
            self.send("slow", partition, large.clone()).await.unwrap();
        }
        sleep(SECOND).await;
    }

    /// The time in which a fast client writes `batch` and reads it.
    async fn round_trip(&self, batch: &Bytes) -> Duration {
        let began = now();
        let request = fetch_request("fast", 0, self.send("fast", 0, batch.clone()).await.unwrap());
        let response = self.connect().await.ask(FETCH_VERSION, &request).await.unwrap();
        let records = response.responses[0].partitions[0].records.as_ref().unwrap();
        assert!(records[HEADER_LEN..] == batch[HEADER_LEN..]);
        now().since(began)
    }
}

#[test]
fn seventy_slow_producers_and_seventy_slow_consumers_finish_and_delay_nobody() {
    with_leader(256, 1, async |cluster| {
        let batch = batch(BATCH_BYTES);
        let mut slow = Crowd::default();
        cluster.fill(&batch).await;
        for _ in 0..70 {
            slow.add(produce_slowly(cluster.leader, batch.clone(), 1, SLOW_BYTES_PER_SECOND));
            slow.add(consume_slowly(cluster.leader, 0, batch.clone(), SLOW_BYTES_PER_SECOND));
        }
        let began = now();
        let mut delays = Vec::new();
        while !slow.is_done() {
            assert!(now().since(began) < 45 * SECOND, "a link takes 39 s");
            sleep(2 * SECOND).await;
            delays.push(cluster.round_trip(&batch).await);
        }
        delays.sort();
        assert!(
            delays[delays.len() / 2] < SECOND / 10 && delays[delays.len() - 1] < SECOND,
            "{delays:?}"
        );
    });
}

/// The kernel would not hold the fast request, and each slow one is as large as all the memory for requests.
#[test]
fn producers_that_trickle_on_purpose_do_not_delay_a_large_request() {
    with_leader(16, 1, async |cluster| {
        let batch = batch(2_000_000);
        let mut slow = Crowd::default();
        for _ in 0..6 {
            slow.add(produce_slowly(cluster.leader, batch.clone(), batch.len() + 10, 1));
        }
        sleep(2 * SECOND).await;
        assert!(cluster.round_trip(&batch).await < SECOND);
        sleep(TIMEOUT).await;
        assert_eq!(slow.done.get(), 0);
        sleep(2 * TIMEOUT).await;
        assert!(slow.is_done());
    });
}

/// No spill file can take the records. Half of them are on another shard than their connection.
#[test]
fn a_waiting_response_holds_a_position_in_the_log() {
    with_leader(32, 2, async |cluster| {
        let batch = batch(BATCH_BYTES);
        let mut slow = Crowd::default();
        cluster.fill(&batch).await;
        cluster.control.hang(cluster.machine, "spill");
        for partition in [0, 0, 1, 1].repeat(4) {
            slow.add(consume_slowly(cluster.leader, partition, batch.clone(), 50_000));
        }
        sleep(3 * SECOND).await;
        assert!(cluster.round_trip(&batch).await < SECOND);
        sleep(20 * SECOND).await;
        assert!(slow.is_done());
    });
}

#[test]
fn a_waiting_response_outlasts_its_segment_and_lets_its_space_go() {
    with_leader(16, 1, async |cluster| {
        let batch = batch(BATCH_BYTES);
        let mut slow = Crowd::default();
        cluster.fill(&batch).await;
        for _ in 0..4 {
            slow.add(consume_slowly(cluster.leader, 0, batch.clone(), 8_000));
        }
        sleep(3 * SECOND).await;
        let response = cluster.connect().await.ask(5, &delete_request("slow")).await.unwrap();
        assert_eq!(response.responses[0].error_code, 0);
        sleep(125 * SECOND).await;
        assert!(slow.is_done());
    });
}

/// As after a truncation, the segment has other bytes at the position.
#[test]
fn a_waiting_response_never_sends_other_bytes() {
    with_leader(16, 1, async |cluster| {
        cluster.fill(&batch(BATCH_BYTES)).await;
        let mut waiting = Vec::new();
        for _ in 0..4 {
            waiting.push(begin_fetch(cluster.leader, 0).await);
            sleep(SECOND / 2).await;
        }
        sleep(2 * SECOND).await;
        let files = cluster.control.image(cluster.machine).paths().into_iter();
        let mut segments = files.filter(|it| it.ends_with("slow-0/00000000000000000000.log"));
        cluster.control.corrupt(cluster.machine, &segments.next().unwrap(), 600_000, b"other");
        let buffer = Buffer::with_capacity(BATCH_BYTES);
        let (result, buffer) = waiting[0].recv_exact(buffer, BATCH_BYTES).await;
        assert!(result.is_err() && (400_000..599_000).contains(&buffer.len()), "{}", buffer.len());
    });
}

#[test]
fn clients_that_stand_still_delay_nobody_and_are_closed() {
    with_leader(16, 1, async |cluster| {
        let batch = batch(BATCH_BYTES);
        cluster.fill(&batch).await;
        let frame = frame(PRODUCE_VERSION, &produce_request("slow", 1, batch.clone()));
        let mut stalled = Vec::new();
        for _ in 0..5 {
            let producer = connect(cluster.leader).await.unwrap();
            producer.send(vec![frame.slice(..600_000)]).await.unwrap();
            stalled.push([producer, begin_fetch(cluster.leader, 0).await]);
        }
        sleep(2 * SECOND).await;
        assert!(cluster.round_trip(&batch).await < SECOND);
        let are_closed = || stalled[0].each_ref().map(|it| it.traffic().peer_closed);
        sleep(20 * SECOND).await;
        assert_eq!(are_closed(), [false; 2]);
        sleep(10 * SECOND).await;
        assert_eq!(are_closed(), [true; 2]);
    });
}

#[test]
fn without_a_spill_file_a_producer_that_stands_still_is_closed_for_its_memory() {
    with_leader(16, 1, async |cluster| {
        cluster.control.hang(cluster.machine, "spill");
        let batch = batch(BATCH_BYTES);
        let frame = frame(PRODUCE_VERSION, &produce_request("slow", 1, batch.clone()));
        let stalled = connect(cluster.leader).await.unwrap();
        stalled.send(vec![frame.slice(..600_000)]).await.unwrap();
        let delay = cluster.round_trip(&batch).await;
        assert!((9 * SECOND..12 * SECOND).contains(&delay), "{delay:?}");
        assert!(stalled.traffic().peer_closed);
    });
}
