//! Clients fill all their shares of a leader's memory, while its producers wait for a follower.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use super::probed::{PRODUCE_VERSION, Probed, TIMEOUT, frame, receive, receive_length};
use flowstone_batch::BatchBuilder;
use flowstone_runtime::sim::DiskFaults;
use flowstone_runtime::{connect, now, sleep, spawn, wall_clock};
use flowstone_simulator::client::{
    Client, fetch_request, one_record, produce_error, produce_request, transactional_id,
};
use flowstone_types::{Instant, Offset, ProducerId};
use flowstone_wire::client::decode;
use flowstone_wire::messages::ProduceRequest;
use flowstone_wire::{Api, ErrorCode};

/// A follower that is cut off stays in the ISR, so produces wait for it.
const PROPERTIES: &str = "replica.lag.time.max.ms=30000\nreplica.socket.timeout.ms=30000\nflowstone.silence.ms=0\nmin.insync.replicas=1\n";
/// So many that a follower's fetch needs a buffer of its own.
const PARTITIONS: i32 = 160;
/// The longest time without an acknowledgement.
const GAP_MAX: Duration = Duration::from_secs(1);

/// How many producers send how many requests of which size, each without waiting for responses.
const PRODUCERS: [(usize, usize, usize); 2] = [(2, 1000, 10), (24, 4, 140_000)];

/// When each produce was acknowledged.
type Acks = Rc<RefCell<Vec<Instant>>>;

/// Plays `story` with little memory. Broker 2 has the only replica of the topic `alone`.
fn play(properties: &str, story: impl AsyncFnOnce(Rc<Probed>) + 'static) {
    Probed::with(1, &[PROPERTIES, properties].concat(), (&[1; 4], 16), async |cluster| {
        cluster.create("alone", 1, &[2]).await;
        sleep(Duration::from_secs(1)).await;
        story(cluster).await;
    });
}

/// Sends `count` requests at once, to one partition after the other, as librdkafka does.
async fn produce(leader: SocketAddr, first: usize, count: usize, bytes: usize, acks: Acks) {
    let batch = one_record(&vec![7; bytes]);
    let request = |number: usize| {
        let request = produce_request("wide", number as i32 % PARTITIONS, batch.clone());
        frame(PRODUCE_VERSION, &request.with_timeout_ms(TIMEOUT.as_millis() as i32))
    };
    let frames = (first..first + count).map(request).collect();
    let connection = connect(leader).await.unwrap();
    let sender = connection.clone();
    spawn(async move { sender.send(frames).await.unwrap() });
    for _ in 0..count {
        let frame = receive(&connection, receive_length(&connection).await).await;
        let response = decode::<ProduceRequest>(PRODUCE_VERSION, frame).unwrap();
        assert_eq!(produce_error(&response), 0);
        acks.borrow_mut().push(now());
    }
}

/// Begins a large request, and then sends a byte now and then until the broker closes the connection.
async fn send_slowly(leader: SocketAddr, api: Api) {
    let mut bytes = 200_000_i32.to_be_bytes().to_vec();
    bytes.extend((api as i16).to_be_bytes());
    bytes.resize(100_000, 0);
    let connection = connect(leader).await.unwrap();
    while connection.send(vec![bytes.into()]).await.is_ok() {
        sleep(Duration::from_millis(500)).await;
        bytes = vec![0];
    }
}

/// Asks for more records than its socket takes, and reads none.
async fn leave_unread(leader: SocketAddr) {
    let connection = connect(leader).await.unwrap();
    connection.send(vec![frame(11, &fetch_request("alone", 0, 0))]).await.unwrap();
    sleep(TIMEOUT).await;
}

/// A producer of a topic without followers is served at once.
async fn produce_alone(client: &mut Client, bytes: usize) {
    let request = produce_request("alone", 0, one_record(&vec![7; bytes]));
    let began = now();
    let response = client.ask(PRODUCE_VERSION, &request).await.unwrap();
    assert_eq!(produce_error(&response), 0);
    assert!(now().since(began) < GAP_MAX, "{bytes} bytes took {:?}", now().since(began));
}

#[test]
fn overload_slows_clients_down_and_stops_nothing() {
    play("", async |cluster| {
        let Probed { ref control, ref members, leader, .. } = *cluster;
        cluster.create("wide", PARTITIONS, &[2, 3, 4]).await;
        sleep(Duration::from_secs(3)).await;
        let mut alone = cluster.connect().await;
        produce_alone(&mut alone, 900_000).await;

        let link = [members[1].machine, members[3].machine];
        control.cut(link[0], link[1]);
        let acks = Acks::default();
        for (producers, count, bytes) in PRODUCERS {
            for producer in 0..producers {
                spawn(produce(leader, producer * count, count, bytes, Rc::clone(&acks)));
            }
        }
        for _ in 0..8 {
            spawn(send_slowly(leader, Api::Fetch));
            spawn(send_slowly(leader, Api::Metadata));
            spawn(leave_unread(leader));
        }
        for bytes in [10, 10_000, 100_000].repeat(4) {
            sleep(Duration::from_millis(250)).await;
            produce_alone(&mut alone, bytes).await;
        }
        assert!(acks.borrow().is_empty(), "the producers wait for the follower");

        control.heal(link[0], link[1]);
        let healed = now();
        let all: usize = PRODUCERS.iter().map(|(producers, count, _)| producers * count).sum();
        while acks.borrow().len() < all {
            let last = acks.borrow().last().copied().unwrap_or(healed);
            assert!(now().since(last) < GAP_MAX, "{} of {all} acknowledged", acks.borrow().len());
            sleep(Duration::from_millis(100)).await;
            produce_alone(&mut alone, 10_000).await;
        }
        assert!(cluster.isrs("wide").iter().all(|isr| *isr == (3, false)), "an ISR has changed");
    });
}

/// Sends the first write of a transaction, and notes when it is told to retry.
async fn begin_transaction(leader: SocketAddr, producer: i64, retries: Acks) {
    let mut batch =
        BatchBuilder::new(Offset::ZERO).producer(ProducerId(producer), 0, 0).transactional();
    batch.push(wall_clock(), None, Some(&vec![7; 200_000][..]), &[]);
    let id = transactional_id(&format!("producer-{producer}"));
    let request = produce_request("alone", 0, batch.build()).with_transactional_id(Some(id));
    let mut client = Client::connect(leader, TIMEOUT).await.unwrap();
    let response = client.ask(PRODUCE_VERSION, &request).await.unwrap();
    assert_eq!(produce_error(&response), ErrorCode::NotEnoughReplicas as i16);
    retries.borrow_mut().push(now());
}

#[test]
fn a_coordinator_that_hangs_holds_up_only_its_own_producers() {
    const TRANSACTIONS: usize = 8;
    play("", async |cluster| {
        let Probed { ref control, ref members, leader, .. } = *cluster;
        cluster.create("__transaction_state", 1, &[3]).await;
        sleep(Duration::from_secs(3)).await;
        let mut alone = cluster.connect().await;

        control.cut(members[1].machine, members[2].machine);
        let retries = Acks::default();
        for producer in 0..TRANSACTIONS {
            spawn(begin_transaction(leader, producer as i64, Rc::clone(&retries)));
        }
        sleep(Duration::from_millis(100)).await;
        assert!(retries.borrow().is_empty(), "the writes wait for their coordinator");
        produce_alone(&mut alone, 200_000).await;
        sleep(TIMEOUT).await;
        assert_eq!(retries.borrow().len(), TRANSACTIONS);
    });
}

/// Sends more than the write buffer of a log directory and the memory for requests take.
fn flood(leader: SocketAddr, topic: &'static str) {
    for _ in 0..24 {
        spawn(async move {
            let mut client = Client::connect(leader, TIMEOUT).await.unwrap();
            let request = produce_request(topic, 0, one_record(&vec![7; 200_000]));
            let _ = client.ask(PRODUCE_VERSION, &request).await;
        });
    }
}

#[test]
fn a_log_directory_that_hangs_holds_up_only_its_own_producers() {
    play("log.dirs=/data,/second\n", async |cluster| {
        let Probed { ref control, leader, machine, .. } = *cluster;
        cluster.create("stuck", 1, &[2]).await;
        sleep(Duration::from_secs(1)).await;
        let files = control.image(machine).paths();
        let is_second = |topic| files.iter().any(|it| it.starts_with(format!("/second/{topic}-0")));
        assert_ne!(is_second("stuck"), is_second("alone"));
        control.hang(machine, if is_second("stuck") { "/second/" } else { "/data/" });
        flood(leader, "stuck");
        sleep(Duration::from_secs(1)).await;
        produce_alone(&mut cluster.connect().await, 200_000).await;
    });
}

/// If the second batch were stored, each retry of the first one would be out of order.
#[test]
fn no_batch_overtakes_one_that_was_refused_for_a_hanging_disk() {
    play("", async |cluster| {
        let Probed { ref control, leader, machine, .. } = *cluster;
        let write = async |sequence| {
            let mut batch = BatchBuilder::new(Offset::ZERO).producer(ProducerId(1), 0, sequence);
            batch.push(wall_clock(), None, Some(b"value"), &[]);
            cluster.send("alone", 0, batch.build()).await
        };
        assert_eq!(cluster.send("alone", 0, one_record(b"first")).await, Ok(0));
        let stuck_for = Duration::from_secs(15);
        let faults = DiskFaults { stuck: 1.0, stuck_for, ..DiskFaults::default() };
        control.set_disk_faults(machine, faults);
        flood(leader, "alone");
        sleep(Duration::from_secs(1)).await;
        assert_eq!(write(0).await, Err(ErrorCode::RequestTimedOut));
        control.set_disk_faults(machine, DiskFaults::default());
        sleep(stuck_for).await;
        assert_eq!(write(1).await, Err(ErrorCode::OutOfOrderSequenceNumber));
        assert_eq!([write(0).await.err(), write(1).await.err()], [None; 2]);
    });
}

/// The slow request keeps its memory, because the spill file hangs.
#[test]
fn a_request_that_waits_for_memory_is_not_idle() {
    play("connections.max.idle.ms=2000\n", async |cluster| {
        let Probed { ref control, leader, machine, .. } = *cluster;
        control.hang(machine, "spill");
        let batch = one_record(&vec![7; 900_000]);
        let frame = frame(PRODUCE_VERSION, &produce_request("alone", 0, batch.clone()));
        spawn(async move {
            let slow = connect(leader).await.unwrap();
            for start in (0..frame.len()).step_by(100_000) {
                let piece = frame.slice(start..frame.len().min(start + 100_000));
                slow.send(vec![piece]).await.unwrap();
                sleep(Duration::from_secs(1)).await;
            }
        });
        sleep(Duration::from_secs(1)).await;
        let began = now();
        assert_eq!(cluster.send("alone", 0, batch).await.err(), None);
        assert!(now().since(began) > Duration::from_secs(5), "it has waited for the slow one");
    });
}
