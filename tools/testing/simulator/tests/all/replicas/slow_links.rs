//! Clients behind slow links need more memory than their broker has. They all make progress, and delay nobody.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use super::overload::{create, receive};
use bytes::Bytes;
use flowstone_batch::HEADER_LEN;
use flowstone_runtime::sim::{Control, MachineId, World};
use flowstone_runtime::{Buffer, Connection, connect, now, sleep, spawn};
use flowstone_simulator::client::{
    CLIENT_ID, Client, delete_request, fetch_request, one_record, produce_request,
};
use flowstone_simulator::scenarios::cluster::members_with;
use flowstone_wire::client::{decode, encode};
use flowstone_wire::messages::{FetchRequest, ProduceRequest};

const PROPERTIES: &str = "min.insync.replicas=1\nmessage.max.bytes=10000000\nsocket.receive.buffer.bytes=102400\n\
    flowstone.shard.placement=fixed\nlog.segment.delete.delay.ms=1000\nconnections.max.idle.ms=35000\n";
const PRODUCE_VERSION: i16 = 9;
const FETCH_VERSION: i16 = 11;
const TIMEOUT: Duration = Duration::from_secs(30);
const SECOND: Duration = Duration::from_secs(1);
const BATCH_BYTES: usize = 950_000;
/// 200 kbit/s.
const SLOW_BYTES_PER_SECOND: usize = 25_000;

/// The broker that leads the topics `slow` and `fast`.
#[derive(Clone)]
struct Leader {
    control: Control,
    address: SocketAddr,
    machine: MachineId,
}

fn with_leader<F: Future<Output = ()> + 'static>(mib: u64, shards: usize, story: fn(Leader) -> F) {
    let world = World::new(1);
    let members = members_with(&world, 1, false, PROPERTIES, || shards);
    let control = world.control();
    world.run(async move {
        for member in &members[..2] {
            member.format(&control).await;
            member.boot_probed(&control, mib << 20, Rc::new(drop));
        }
        sleep(4 * SECOND).await;
        let address = members[1].address(&control);
        create(address, "slow", 2, &[2]).await;
        create(address, "fast", 1, &[2]).await;
        sleep(SECOND).await;
        story(Leader { control, address, machine: members[1].machine }).await;
    });
}

fn batch(bytes: usize) -> Bytes {
    let pattern: Vec<_> = (0..=250).collect();
    one_record(&pattern.repeat(bytes / pattern.len()))
}

async fn receive_length(connection: &Connection) -> usize {
    i32::from_be_bytes(receive(connection, 4).await[..].try_into().unwrap()) as usize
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
    let request = produce_request("slow", 1, batch);
    let mut frame = encode(&request, PRODUCE_VERSION, 0, Some(CLIENT_ID)).unwrap();
    let connection = connect(address).await.unwrap();
    connection.send(vec![frame.split_to(first)]).await.unwrap();
    while !frame.is_empty() {
        sleep(SECOND).await;
        connection.send(vec![frame.split_to(rate.min(frame.len()))]).await.unwrap();
    }
    let response = receive(&connection, receive_length(&connection).await).await;
    let response = decode::<ProduceRequest>(PRODUCE_VERSION, response).unwrap();
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
}

/// Asks for the batch at offset 1 of a partition.
async fn begin_fetch(address: SocketAddr, partition: i32) -> Connection {
    let mut request = fetch_request("slow", partition, 1);
    request.max_bytes = 1;
    let connection = connect(address).await.unwrap();
    let frame = encode(&request, FETCH_VERSION, 0, Some(CLIENT_ID)).unwrap();
    connection.send(vec![frame]).await.unwrap();
    connection
}

/// Reads that batch at so many bytes a second.
async fn consume_slowly(address: SocketAddr, partition: i32, batch: Bytes, rate: usize) {
    let connection = begin_fetch(address, partition).await;
    let (length, mut frame) = (receive_length(&connection).await, Vec::new());
    while frame.len() < length {
        sleep(SECOND).await;
        frame.extend_from_slice(&receive(&connection, rate.min(length - frame.len())).await);
    }
    let response = decode::<FetchRequest>(FETCH_VERSION, frame.into()).unwrap();
    let records = response.responses[0].partitions[0].records.as_ref().unwrap();
    assert!(records[HEADER_LEN..] == batch[HEADER_LEN..]);
}

impl Leader {
    async fn produce(&self, topic: &str, partition: i32, batch: &Bytes) -> i64 {
        let mut client = Client::connect(self.address, TIMEOUT).await.unwrap();
        let request = produce_request(topic, partition, batch.clone());
        let response = client.ask(PRODUCE_VERSION, &request).await.unwrap();
        let result = &response.responses[0].partition_responses[0];
        assert_eq!(result.error_code, 0);
        result.base_offset
    }

    /// Puts `batch` at offset 1 of both partitions of `slow`, and waits until their segments have it.
    async fn fill(&self, large: &Bytes) {
        for partition in 0..2 {
            self.produce("slow", partition, &batch(1000)).await;
            self.produce("slow", partition, large).await;
        }
        sleep(SECOND).await;
    }

    /// The time in which a fast client writes `batch` and reads it.
    async fn round_trip(&self, batch: &Bytes) -> Duration {
        let began = now();
        let request = fetch_request("fast", 0, self.produce("fast", 0, batch).await);
        let mut client = Client::connect(self.address, TIMEOUT).await.unwrap();
        let response = client.ask(FETCH_VERSION, &request).await.unwrap();
        let records = response.responses[0].partitions[0].records.as_ref().unwrap();
        assert!(records[HEADER_LEN..] == batch[HEADER_LEN..]);
        now().since(began)
    }
}

#[test]
fn seventy_slow_producers_and_seventy_slow_consumers_finish_and_delay_nobody() {
    with_leader(256, 1, |leader| async move {
        let (batch, mut slow) = (batch(BATCH_BYTES), Crowd::default());
        leader.fill(&batch).await;
        for _ in 0..70 {
            slow.add(produce_slowly(leader.address, batch.clone(), 1, SLOW_BYTES_PER_SECOND));
            slow.add(consume_slowly(leader.address, 0, batch.clone(), SLOW_BYTES_PER_SECOND));
        }
        let (began, mut delays) = (now(), Vec::new());
        while !slow.is_done() {
            assert!(now().since(began) < 45 * SECOND, "a link takes 39 s");
            sleep(2 * SECOND).await;
            delays.push(leader.round_trip(&batch).await);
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
    with_leader(16, 1, |leader| async move {
        let (batch, mut slow) = (batch(2_000_000), Crowd::default());
        for _ in 0..6 {
            slow.add(produce_slowly(leader.address, batch.clone(), batch.len() + 10, 1));
        }
        sleep(2 * SECOND).await;
        assert!(leader.round_trip(&batch).await < SECOND);
        sleep(TIMEOUT).await;
        assert_eq!(slow.done.get(), 0);
        sleep(2 * TIMEOUT).await;
        assert!(slow.is_done());
    });
}

/// No spill file can take the records. Half of them are on another shard than their connection.
#[test]
fn a_waiting_response_holds_a_position_in_the_log() {
    with_leader(32, 2, |leader| async move {
        let (batch, mut slow) = (batch(BATCH_BYTES), Crowd::default());
        leader.fill(&batch).await;
        leader.control.hang(leader.machine, "spill");
        for partition in [0, 0, 1, 1].repeat(4) {
            slow.add(consume_slowly(leader.address, partition, batch.clone(), 50_000));
        }
        sleep(3 * SECOND).await;
        assert!(leader.round_trip(&batch).await < SECOND);
        sleep(20 * SECOND).await;
        assert!(slow.is_done());
    });
}

#[test]
fn a_waiting_response_outlasts_its_segment_and_lets_its_space_go() {
    with_leader(16, 1, |leader| async move {
        let (batch, mut slow) = (batch(BATCH_BYTES), Crowd::default());
        leader.fill(&batch).await;
        for _ in 0..4 {
            slow.add(consume_slowly(leader.address, 0, batch.clone(), 8_000));
        }
        sleep(3 * SECOND).await;
        let mut admin = Client::connect(leader.address, TIMEOUT).await.unwrap();
        let response = admin.ask(5, &delete_request("slow")).await.unwrap();
        assert_eq!(response.responses[0].error_code, 0);
        sleep(125 * SECOND).await;
        assert!(slow.is_done());
    });
}

/// As after a truncation, the segment has other bytes at the position.
#[test]
fn a_waiting_response_never_sends_other_bytes() {
    with_leader(16, 1, |leader| async move {
        leader.fill(&batch(BATCH_BYTES)).await;
        let mut waiting = Vec::new();
        for _ in 0..4 {
            waiting.push(begin_fetch(leader.address, 0).await);
            sleep(SECOND / 2).await;
        }
        sleep(2 * SECOND).await;
        let files = leader.control.files(leader.machine).into_keys();
        let mut segments = files.filter(|it| it.ends_with("slow-0/00000000000000000000.log"));
        leader.control.corrupt(leader.machine, &segments.next().unwrap(), 600_000, b"other");
        let buffer = Buffer::with_capacity(BATCH_BYTES);
        let (result, buffer) = waiting[0].recv_exact(buffer, BATCH_BYTES).await;
        assert!(result.is_err() && (400_000..599_000).contains(&buffer.len()), "{}", buffer.len());
    });
}

#[test]
fn clients_that_stand_still_delay_nobody_and_are_closed() {
    with_leader(16, 1, |leader| async move {
        let batch = batch(BATCH_BYTES);
        leader.fill(&batch).await;
        let request = produce_request("slow", 1, batch.clone());
        let frame = encode(&request, PRODUCE_VERSION, 0, Some(CLIENT_ID)).unwrap();
        let mut stalled = Vec::new();
        for _ in 0..5 {
            let producer = connect(leader.address).await.unwrap();
            producer.send(vec![frame.slice(..600_000)]).await.unwrap();
            stalled.push([producer, begin_fetch(leader.address, 0).await]);
        }
        sleep(2 * SECOND).await;
        assert!(leader.round_trip(&batch).await < SECOND);
        let are_closed = || stalled[0].each_ref().map(|it| it.traffic().peer_closed);
        sleep(20 * SECOND).await;
        assert_eq!(are_closed(), [false; 2]);
        sleep(10 * SECOND).await;
        assert_eq!(are_closed(), [true; 2]);
    });
}

#[test]
fn without_a_spill_file_a_producer_that_stands_still_is_closed_for_its_memory() {
    with_leader(16, 1, |leader| async move {
        leader.control.hang(leader.machine, "spill");
        let batch = batch(BATCH_BYTES);
        let request = produce_request("slow", 1, batch.clone());
        let frame = encode(&request, PRODUCE_VERSION, 0, Some(CLIENT_ID)).unwrap();
        let stalled = connect(leader.address).await.unwrap();
        stalled.send(vec![frame.slice(..600_000)]).await.unwrap();
        let delay = leader.round_trip(&batch).await;
        assert!((9 * SECOND..12 * SECOND).contains(&delay), "{delay:?}");
        assert!(stalled.traffic().peer_closed);
    });
}
