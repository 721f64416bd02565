//! Large batches in topics of their own. The ledger does not hear of them.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use flowstone_batch::HEADER_LEN;
use flowstone_client::{Error, check};
use flowstone_mirror::join_all;
use flowstone_runtime::{Buffer, Connection, connect, random_u64, sleep};
use flowstone_wire::client::{Request, decode, encode};

use super::commands::create_unjudged;
use super::ledger::TopicPartition;
use super::run::Run;
use crate::client::{CLIENT_ID, fetch_request, one_record, produce_error, produce_request};

/// The free space of a small disk, and the part of it that records take.
const FREE_BYTES: u64 = 20 << 20;
const FILLED_BYTES: u64 = FREE_BYTES / 8 * 7;
/// The two disks of a simulated machine share its capacity. A full disk cannot take back the journals of the other one.
const OTHER_JOURNALS_BYTES: u64 = 2 << 20;
/// Almost `max.message.bytes`.
const LARGE_BYTES: usize = 950_000;
/// A large batch takes 48 s on such a link. librdkafka waits for 60 s.
const SLOW_BYTES_PER_SECOND: usize = 20_000;
/// Together, the clients need more memory than a broker has for them.
const SLOW_CONSUMERS: usize = 6;
const SLOW_PRODUCERS: usize = 2;
/// A slow client gives up after this time without a byte.
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// Makes all disks small, and fills most of them with records. The later steps meet these disks.
pub async fn fill_small_disks(run: &Run) {
    let site = run.site();
    let topic = "filler";
    let count = 4 + random_u64() % 8;
    create_unjudged(run, topic, count as i32, usize::MAX).await;
    let used = site.members.iter().map(|it| run.control.disk_used(it.machine)).max();
    let of_other_disk = if run.has("two-disks") { OTHER_JOURNALS_BYTES } else { 0 };
    set_capacity(run, used.map(|it| it + of_other_disk + FREE_BYTES));
    let batch = one_record(&vec![7; 150_000 + random_u64() as usize % 300_000]);
    for number in 0..FILLED_BYTES / batch.len() as u64 {
        write(run, TopicPartition { topic, index: (number % count) as i32 }, &batch).await;
    }
}

/// Adds space for the end of a run, in which producers go on until the slowest consumer has its backlog.
pub fn enlarge_small_disks(run: &Run) {
    if let Some(capacity) = run.site().capacity.get() {
        set_capacity(run, Some(capacity + FREE_BYTES));
    }
}

fn set_capacity(run: &Run, capacity: Option<u64>) {
    let site = run.site();
    site.capacity.set(capacity);
    site.members.iter().for_each(|it| run.control.set_capacity(it.machine, capacity));
}

/// Consumers and producers behind slow links move one large batch each. They finish, unless their broker has a fault.
pub async fn use_slow_links(run: &Run) {
    let topic = "large";
    let pattern = (0..=250).collect::<Vec<u8>>();
    create_unjudged(run, topic, 1, 2).await;
    let batch = one_record(&pattern.repeat(LARGE_BYTES / pattern.len()));
    let broker = write(run, TopicPartition::first(topic), &batch).await;
    let address = run.site().address(broker);
    let client = async |is_consumer: bool| {
        let is_served = if is_consumer {
            let response = exchange_slowly(address, 11, &fetch_request(topic, 0, 0)).await;
            let records = response.and_then(|mut it| it.responses[0].partitions[0].records.take());
            records.is_some_and(|it| it.get(HEADER_LEN..batch.len()) == batch.get(HEADER_LEN..))
        } else {
            // The leader may have moved meanwhile, so any response counts.
            exchange_slowly(address, 9, &produce_request(topic, 0, batch.clone())).await.is_some()
        };
        assert!(
            is_served || run.struck.borrow().contains(&broker),
            "Live: a client behind a slow link is not served: broker {broker}, consumer {is_consumer}"
        );
    };
    let numbers = 0..SLOW_CONSUMERS + SLOW_PRODUCERS;
    join_all(numbers.map(|it| run.clients.turn(client(it < SLOW_CONSUMERS))), usize::MAX).await;
}

/// Returns the broker that has acknowledged the batch.
pub async fn write(run: &Run, partition: TopicPartition, batch: &Bytes) -> i32 {
    let request = produce_request(partition.topic, partition.index, batch.clone());
    run.insist("a write to a disk with space", async |client| {
        let leader = run.site().leader(partition).ok_or(Error::UnknownBroker(-1))?;
        let response = client.call_in(leader, 9, &request).await?;
        check(|| partition.to_string(), produce_error(&response), None).map(|()| leader)
    })
    .await
}

/// Sends a request and reads its response on a slow link. `None` if the connection breaks.
async fn exchange_slowly<R: Request>(
    address: SocketAddr,
    version: i16,
    request: &R,
) -> Option<R::Response> {
    let mut frame = encode(request, version, 0, Some(CLIENT_ID)).expect("it is valid");
    let connection = connect(address).await.ok()?;
    while !frame.is_empty() {
        let piece = frame.split_to(SLOW_BYTES_PER_SECOND.min(frame.len()));
        patiently(&connection, connection.send(vec![piece])).await.ok()?;
        sleep(Duration::from_secs(1)).await;
    }
    let receive = async |bytes| {
        let receiving = connection.recv_exact(Buffer::with_capacity(bytes), bytes);
        let (result, buffer) = patiently(&connection, receiving).await;
        result.is_ok().then(|| buffer.freeze())
    };
    let length = u32::from_be_bytes(*receive(4).await?.first_chunk()?) as usize;
    let mut frame = Vec::new();
    while frame.len() < length {
        frame.extend_from_slice(&receive(SLOW_BYTES_PER_SECOND.min(length - frame.len())).await?);
        sleep(Duration::from_secs(1)).await;
    }
    Some(decode::<R>(version, frame.into()).expect("the response is valid"))
}

/// Ends the connection if a transfer takes too long. A transfer must not be dropped.
async fn patiently<T>(connection: &Connection, transfer: impl Future<Output = T>) -> T {
    let watch = async {
        sleep(SILENCE_MAX).await;
        connection.shutdown();
        std::future::pending().await
    };
    futures_lite::future::or(transfer, watch).await
}
