//! The replicated data path: which logs a start removes, how long `acks=all` waits, and what a full disk needs.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use super::cluster::{Cluster, PATIENCE};
use flowstone_runtime::sim::{DiskFaults, DiskOperation};
use flowstone_runtime::{File, OpenOptions, connect, fs, now, sleep, spawn};
use flowstone_simulator::client::{
    Client, create_on_request, fetch_request, list_offsets_request, metadata_request, one_record,
    produce_error, produce_request,
};
use flowstone_simulator::scenarios::cluster::Member;
use flowstone_wire::client::encode;
use flowstone_wire::messages::fetch_request::{FetchPartition, FetchTopic};
use flowstone_wire::messages::{BrokerId, ElectLeadersRequest, FetchRequest, MetadataRequest};
use flowstone_wire::{ErrorCode, topic_name};

/// Kafka's defaults. So no short timer ends a wait that the broker must end by itself.
const DEFAULT_TIMEOUTS: &str = "broker.heartbeat.interval.ms=2000\nbroker.session.timeout.ms=9000\n\
                                replica.lag.time.max.ms=30000\nreplica.socket.timeout.ms=30000\n";

/// Writes to another topic from now on, whether that succeeds or not.
async fn start_other_load(cluster: &Cluster, replicas: &[i32]) {
    let mut client = create(cluster, "other", 1, replicas).await;
    spawn(async move {
        loop {
            error_of_produce(&mut client, "other", 0, b"value").await;
            sleep(Duration::from_millis(10)).await;
        }
    });
}

/// Creates a topic whose partitions all have these replicas, and writes a record to each. Returns a client of their leader.
async fn create(cluster: &Cluster, name: &str, partitions: i32, replicas: &[i32]) -> Client {
    let request = create_on_request(name, partitions, replicas, &[]).with_timeout_ms(1_000);
    let leader: SocketAddr = cluster.broker(replicas[0]).unwrap().1;
    let mut client = Client::connect(leader, PATIENCE).await.unwrap();
    assert_eq!(client.ask(5, &request).await.unwrap().topics[0].error_code, 0);
    sleep(Duration::from_secs(1)).await;
    for index in 0..partitions {
        produce(&mut client, name, index).await;
    }
    client
}

/// Starts to create a topic on broker 4. Returns a client of that broker as soon as its metadata has the topic.
async fn client_of_new_topic(cluster: &Cluster, name: &str) -> Client {
    let address = cluster.broker(4).unwrap().1;
    let mut creator = Client::connect(address, PATIENCE).await.unwrap();
    let mut client = Client::connect(address, PATIENCE).await.unwrap();
    let request = create_on_request(name, 1, &[4], &[]).with_timeout_ms(1_000);
    spawn(async move { drop(creator.ask(5, &request).await) });
    let all = MetadataRequest::default().with_topics(None);
    loop {
        let topics = client.ask(8, &all).await.unwrap().topics;
        if topics.iter().any(|it| it.name == Some(topic_name(name))) {
            return client;
        }
    }
}

/// Writes a record with `acks=all`. Returns how long that took.
async fn produce(client: &mut Client, topic: &str, index: i32) -> Duration {
    produce_value(client, topic, index, b"value").await
}

async fn produce_value(client: &mut Client, topic: &str, index: i32, value: &[u8]) -> Duration {
    let began = now();
    assert_eq!(error_of_produce(client, topic, index, value).await, 0);
    now().since(began)
}

async fn error_of_produce(client: &mut Client, topic: &str, index: i32, value: &[u8]) -> i16 {
    let request = produce_request(topic, index, one_record(value)).with_timeout_ms(1_000);
    client.ask(8, &request).await.unwrap().responses[0].partition_responses[0].error_code
}

/// The contents of the first segment in each directory of `member` whose name fits.
fn segments(cluster: &Cluster, member: &Member, fits: impl Fn(&str) -> bool) -> Vec<Vec<u8>> {
    let is_wanted = |path: &PathBuf| {
        path.ends_with("00000000000000000000.log")
            && fits(&path.parent().unwrap().to_string_lossy())
    };
    let disk = cluster.control.image(member.machine);
    disk.paths().into_iter().filter(is_wanted).map(|path| disk.read(&path)).collect()
}

/// After a restore of older metadata, a broker has replicas that the metadata does not assign to it. Here they are copied there:
/// the metadata never assigned `u-0` to the broker, and removed `t-0` from it before this replica existed.
#[test]
fn a_replica_that_the_metadata_does_not_know_is_kept() {
    Cluster::with(async |cluster| {
        let control = &cluster.control;
        let member = &cluster.members[3];
        let other = &cluster.members[4];
        create(&cluster, "u", 1, &[other.id]).await;
        cluster.until("it moves", async |it| it.assign(&[5, 6]).await).await;
        sleep(Duration::from_secs(2)).await;
        control.crash(member.machine);
        control.power_on(member.machine);
        let mut files = control.files(other.machine);
        files.retain(|path, _| path.starts_with("/data/t-0") || path.starts_with("/data/u-0"));
        control.spawn_on(member.machine, async move {
            for (path, bytes) in files {
                fs::create_dir_all(path.parent().unwrap()).await.unwrap();
                fs::write_atomic(&path, bytes).await.unwrap();
            }
            fs::sync_dir(Path::new("/data")).await.unwrap();
        });
        sleep(Duration::from_secs(5)).await;
        let is_live = |dir: &str| dir == "/data/t-0" || dir == "/data/u-0";
        let copied = segments(&cluster, member, is_live);
        assert_eq!(copied.len(), 2);
        member.boot(control);
        cluster.until("it has looked", async |it| segments(it, member, is_live).is_empty()).await;
        assert_eq!(segments(&cluster, member, |dir| dir.ends_with("-stray")), copied);
    });
}

/// kafka-go's connections and the admin client of kafkajs do not retry after NOT_LEADER_OR_FOLLOWER.
#[test]
fn produce_and_list_offsets_wait_for_the_log_of_a_new_partition() {
    Cluster::with(async |cluster| {
        let latency = (Duration::from_millis(20), Duration::from_millis(20));
        let slow = DiskFaults { latency, ..DiskFaults::default() };
        cluster.control.set_disk_faults(cluster.broker(4).unwrap().0.machine, slow);
        let mut client = client_of_new_topic(&cluster, "written").await;
        let of_produce = error_of_produce(&mut client, "written", 0, b"value").await;

        let mut client = client_of_new_topic(&cluster, "listed").await;
        let listed = client.ask(5, &list_offsets_request("listed", 0, -1)).await.unwrap();
        assert_eq!((of_produce, listed.topics[0].partitions[0].error_code), (0, 0));
    });
}

#[test]
fn requests_wait_one_second_in_all_for_a_new_log_that_hangs() {
    Cluster::with_properties(&[DEFAULT_TIMEOUTS], async |cluster| {
        let mut other = create(&cluster, "old", 1, &[4]).await;
        cluster.control.hang(cluster.broker(4).unwrap().0.machine, "/data/new-0/");
        let mut client = client_of_new_topic(&cluster, "new").await;
        let began = now();
        assert!(produce(&mut other, "old", 0).await < Duration::from_millis(100));
        for _ in 0..3 {
            let error = error_of_produce(&mut client, "new", 0, b"value").await;
            assert_eq!(error, ErrorCode::NotLeaderOrFollower as i16);
        }
        let waited = now().since(began).as_millis();
        assert!((900..1_100).contains(&waited), "{waited} ms");
    });
}

/// A consumer without a session that keeps the order of its partitions would never get the second one.
#[test]
fn a_first_batch_beyond_its_limit_leaves_room_for_other_partitions() {
    Cluster::with(async |cluster| {
        let mut client = create(&cluster, "u", 2, &[4]).await;
        produce_value(&mut client, "u", 0, &vec![7; 100_000]).await;
        let partitions = [(0, 1), (1, 0)].map(|(index, offset)| {
            let partition = FetchPartition::default().with_partition(index);
            partition.with_fetch_offset(offset).with_partition_max_bytes(1_000)
        });
        let topic = FetchTopic::default().with_topic(topic_name("u"));
        let fetch =
            FetchRequest::default().with_topics(vec![topic.with_partitions(partitions.into())]);
        let fetched = client.ask(4, &fetch).await.unwrap();
        let bytes =
            [0, 1].map(|at| fetched.responses[0].partitions[at].records.as_ref().unwrap().len());
        assert!(bytes[0] > 100_000 && bytes[1] > 0, "{bytes:?}");
    });
}

#[test]
fn a_synchronous_producer_waits_no_longer_with_many_partitions() {
    Cluster::with(async |cluster| {
        let slow_one = async |name: &str, partitions: i32, in_a_row: i32| {
            let mut client = create(&cluster, name, partitions, &[4, 5, 6]).await;
            let mut took = Vec::new();
            for at in 0..100 {
                took.push(produce(&mut client, name, at / in_a_row % partitions).await);
            }
            took.sort();
            took[89]
        };
        let bound = slow_one("one", 1, 1).await + Duration::from_millis(3);
        for (name, in_a_row) in [("round-robin", 1), ("sticky", 10)] {
            let took = slow_one(name, 24, in_a_row).await;
            assert!(took < bound, "{name}: {took:?}, and not below {bound:?}");
        }
    });
}

async fn add_second_log_directories(cluster: &Cluster) {
    let control = &cluster.control;
    for broker in &cluster.members[3..] {
        control.crash(broker.machine);
        broker.format_others(control, &["/second"]).await;
        sleep(Duration::from_secs(1)).await;
        broker.configured("log.dirs=/data,/second\n").boot(control);
        cluster.until("all are in sync", async |it| it.led().await.1.len() == 3).await;
    }
}

/// The follower gets more records than its write buffer for that directory holds.
#[test]
fn a_follower_with_a_hanging_disk_copies_the_partitions_of_its_other_disks() {
    Cluster::with_properties(&[DEFAULT_TIMEOUTS], async |cluster| {
        add_second_log_directories(&cluster).await;
        let mut client = create(&cluster, "u", 6, &[4, 5]).await;
        let follower = cluster.broker(5).unwrap().0;
        let (hanging, healthy): (Vec<i32>, Vec<i32>) = (0..6).partition(|index| {
            !segments(&cluster, follower, |dir| dir == format!("/second/u-{index}")).is_empty()
        });
        cluster.control.hang(follower.machine, "/second");
        cluster.control.keep_trace(usize::MAX);
        let leader = cluster.broker(4).unwrap().1;
        let mut waits = Vec::new();
        for &index in hanging.iter().cycle().take(12) {
            let mut other = Client::connect(leader, PATIENCE).await.unwrap();
            spawn(async move {
                error_of_produce(&mut other, "u", index, &vec![7; 900_000]).await;
            });
            sleep(Duration::from_millis(150)).await;
            waits.push(produce(&mut client, "u", healthy[0]).await);
        }
        waits.sort();
        // One response waits until the disk counts as hanging.
        assert!(waits[10].as_millis() < 100 && waits[11].as_millis() < 1_000, "{waits:?}");
        assert!(cluster.control.trace().contains("its disk does not finish earlier writes"));
    });
}

/// The follower's broker is not fenced, and the replica never fetches again.
#[test]
fn acks_all_does_not_wait_out_the_lag_time_of_a_follower_whose_log_directory_fails() {
    Cluster::with_properties(&[DEFAULT_TIMEOUTS], async |cluster| {
        let control = &cluster.control;
        add_second_log_directories(&cluster).await;
        // The new replicas go to the empty directories.
        let mut client = create(&cluster, "new", 1, &[4, 5, 6]).await;
        start_other_load(&cluster, &[4, 5, 6]).await;
        let follower = cluster.broker(5).unwrap().0.machine;
        control.fail_next(follower, DiskOperation::Write, "/second", 1);
        let began = now();
        while error_of_produce(&mut client, "new", 0, b"value").await != 0 {
            assert!(now().since(began) < Duration::from_secs(5), "acks=all still waits");
        }
        sleep(Duration::from_secs(1)).await;
        let metadata = client.ask(8, &MetadataRequest::default().with_topics(None)).await.unwrap();
        let topic = metadata.topics.iter().find(|it| it.name == Some(topic_name("new"))).unwrap();
        assert_eq!(topic.partitions[0].isr_nodes, [4, 6].map(BrokerId));
        assert_eq!(metadata.brokers.len(), 3);
    });
}

/// The old leader stays in the ISR, so `acks=all` waits for its truncation. Another topic keeps its journal busy.
#[test]
fn acks_all_continues_soon_after_an_election_although_a_busy_broker_must_truncate() {
    const MILLI: Duration = Duration::from_millis(1);
    Cluster::with_properties(&[DEFAULT_TIMEOUTS], async |cluster| {
        let control = &cluster.control;
        let (leader, mut replicas) = cluster.led().await;
        replicas.sort_by_key(|id| *id == leader);
        let [(new, new_address), (third, _), (old, address)] =
            [0, 1, 2].map(|at| cluster.broker(replicas[at]).unwrap());
        let mut busy = create(&cluster, "busy", 1, &[leader]).await;
        // Its segment gets space for all that follows: the journal would be idle while the segment grows.
        for bytes in [900_000, 100_000] {
            produce_value(&mut busy, "busy", 0, &vec![7; bytes]).await;
        }
        // A record arrives during each write of the journal.
        cluster.set_latency(old.id, 2 * MILLI);
        spawn(async move {
            loop {
                spawn(async move {
                    produce(&mut Client::connect(address, PATIENCE).await.unwrap(), "busy", 0)
                        .await;
                });
                sleep(MILLI).await;
            }
        });

        sleep(100 * MILLI).await; // The journal's first file is made.

        // The old leader hands over, but the controller gets its answer late.
        let controllers = || cluster.members[..3].iter().map(|controller| controller.machine);
        assert!(cluster.assign(&replicas).await);
        controllers().for_each(|to| control.delay(old.machine, to, "-to-controller"));
        spawn(async move {
            let mut client = Client::connect(new_address, PATIENCE).await.unwrap();
            client
                .ask(1, &ElectLeadersRequest::default().with_topic_partitions(None))
                .await
                .unwrap();
        });
        sleep(300 * MILLI).await;

        // It hears of the election only after the heal, and takes a record with acks=0 that no follower gets.
        controllers().for_each(|from| control.delay(from, old.machine, "raft-client-"));
        for follower in [new, third] {
            control.cut(old.machine, follower.machine);
        }
        let large = produce_request("t", 0, one_record(&[9; 1_000])).with_acks(0);
        let connection = connect(address).await.unwrap();
        connection.send(vec![encode(&large, 8, 0, None).unwrap()]).await.unwrap();
        sleep(50 * MILLI).await;
        let has_it = |bytes: &Vec<u8>| bytes.chunks(400).any(|part| part == [9; 400]);
        assert!(control.files(old.machine).values().any(has_it));
        controllers().for_each(|to| control.release(old.machine, to, "-to-controller"));
        sleep(100 * MILLI).await;
        controllers().for_each(|from| control.release(from, old.machine, "raft-client-"));
        for follower in [new, third] {
            control.heal(old.machine, follower.machine);
        }
        let mut client = Client::connect(new_address, PATIENCE).await.unwrap();
        let took = produce(&mut client, "t", 0).await;
        assert!(took < 250 * MILLI, "{took:?}");
        assert_eq!(cluster.led().await.1.len(), 3, "the old leader has the record too");
        let fetch = fetch_request("t", 0, 0);
        let fetched = client.ask(4, &fetch).await.unwrap();
        let records = fetched.responses[0].partitions[0].records.as_ref().unwrap();
        assert!(records.windows(5).any(|part| part == b"value"));
        assert!(records.len() < 1_000, "only the old leader had the large record");
    });
}

/// A leader that returns alone below `min.insync.replicas` serves the records below this offset.
#[test]
fn the_high_watermark_is_stored_every_five_seconds() {
    Cluster::with(async |cluster| {
        let mut client = create(&cluster, "u", 1, &[4, 5]).await;
        for end in [2, 3] {
            produce(&mut client, "u", 0).await;
            sleep(Duration::from_secs(7)).await;
            for member in &cluster.members[3..5] {
                let path = Path::new("/data/replication-offset-checkpoint");
                let stored =
                    String::from_utf8(cluster.control.image(member.machine).read(path)).unwrap();
                assert!(stored.contains(&format!("u 0 {end}\n")), "{stored}");
            }
        }
    });
}

/// With the default `segment.bytes`, all records are in active segments.
#[test]
fn retention_frees_the_full_disks_of_all_replicas() {
    Cluster::with(|cluster| fill_and_free(cluster, -1, [2, 2, 2]));
}

/// The replicas stop at different offsets. The one with the shortest log becomes the leader, so the others must truncate theirs.
#[test]
fn retention_frees_full_disks_with_records_that_are_not_committed() {
    Cluster::with(|cluster| fill_and_free(cluster, 1, [10, 7, 8]));
}

/// A follower's high watermark is behind its log, and the leaders change.
#[test]
fn retention_frees_disks_that_acks_1_has_filled_at_the_same_time() {
    Cluster::with(|cluster| fill_and_free(cluster, 1, [2, 2, 2]));
}

/// The followers' disks fill first. One of them gets space, and is eligible to lead long before it has caught up.
#[test]
fn a_full_leader_stays_until_its_successor_has_the_records_of_acks_1() {
    Cluster::with(async |cluster| {
        assert!(cluster.configure(2, "min.insync.replicas", "2").await);
        sleep(Duration::from_secs(2)).await;
        let control = &cluster.control;
        let (leader, brokers) = cluster.led().await;
        let machine = |id| cluster.broker(id).unwrap().0.machine;
        for &id in &brokers {
            let free = if id == leader { 40 << 20 } else { 2 << 20 };
            control.set_capacity(machine(id), Some(control.disk_used(machine(id)) + free));
        }
        let address = cluster.broker(leader).unwrap().1;
        let mut end = 1;
        while cluster.produce_with(address, 500_000, 1).await == Some(ErrorCode::None) {
            end += 1;
            sleep(Duration::from_millis(200)).await;
        }
        sleep(Duration::from_secs(5)).await;
        for id in brokers.into_iter().filter(|id| *id != leader) {
            control.cut(machine(leader), machine(id));
            control.set_capacity(machine(id), None);
            sleep(Duration::from_secs(5)).await;
            control.heal(machine(leader), machine(id));
        }
        cluster.until("it takes records", async |it| it.produce(10).await).await;
        let latest = list_offsets_request("t", 0, -1);
        let found = cluster.ask(cluster.led().await.0, 1, &latest).await;
        assert!(found.topics[0].partitions[0].offset > end, "{found:?} after {end}");
    });
}

#[test]
fn retention_frees_full_disks_under_other_load_with_the_default_timeouts() {
    Cluster::with_properties(&[DEFAULT_TIMEOUTS], async |cluster| {
        start_other_load(&cluster, &[4, 5, 6]).await;
        fill_and_free(cluster, -1, [2, 2, 2]).await;
    });
}

/// The batches of another topic take all the memory that may wait for space. So the replica of `t` refuses records, and keeps none.
#[test]
fn a_replica_that_refuses_records_for_a_full_disk_leaves_the_isr_and_retention_brings_it_back() {
    for is_leader in [true, false] {
        Cluster::with(async move |cluster| {
            assert!(cluster.configure(2, "file.delete.delay.ms", "0").await);
            for _ in 0..10 {
                assert!(cluster.produce(900_000).await);
            }
            let (leader, in_sync) = cluster.led().await;
            let full = in_sync.into_iter().find(|id| (*id == leader) == is_leader).unwrap();
            let mut client = create(&cluster, "wide", 30, &[full]).await;
            let control = &cluster.control;
            let machine = cluster.broker(full).unwrap().0.machine;
            control.set_capacity(machine, Some(control.disk_used(machine)));
            for index in 0..30 {
                error_of_produce(&mut client, "wide", index, &vec![0; 900_000]).await;
            }
            cluster.until("the others take records", async |it| it.produce(10).await).await;
            sleep(Duration::from_secs(5)).await;
            assert!(!cluster.led().await.1.contains(&full));
            // That frees 9 MB, which would not be enough for a batch of each partition.
            assert!(cluster.configure(2, "retention.ms", "1000").await);
            cluster.until("all are in sync", async |it| it.led().await.1.len() == 3).await;
            assert_eq!(error_of_produce(&mut client, "wide", 29, b"value").await, 0);
        });
    }
}

#[test]
fn the_reserve_lets_a_broker_replay_its_journal_on_a_full_disk() {
    Cluster::with(async |cluster| {
        start_with_a_journal_on_a_full_disk(&cluster, true).await;
        cluster.until("it is in sync", async |it| it.led().await.1.len() == 3).await;
        assert!(
            cluster.control.trace().contains("the replay of the journal uses the reserve file")
        );
    });
}

#[test]
fn a_broker_that_has_no_space_for_its_journal_ends_and_starts_once_there_is_space() {
    Cluster::with(async |cluster| {
        let control = &cluster.control;
        let member = &cluster.members[3];
        start_with_a_journal_on_a_full_disk(&cluster, false).await;
        control.set_capacity(member.machine, Some(0)); // Other programs take all that it frees.
        control.ended(member.machine).await;
        assert!(control.trace().contains("the daemon ends: /data cannot be recovered"));
        control.set_capacity(member.machine, None);
        member.boot(control);
        cluster.until("it is in sync", async |it| it.led().await.1.len() == 3).await;
        assert!(control.trace().contains("journal replayed into the segments"));
    });
}

/// A power failure has undone the allocation of a segment whose records are in the journal. Other files have taken that space.
async fn start_with_a_journal_on_a_full_disk(cluster: &Cluster, has_reserve: bool) {
    let control = &cluster.control;
    let member = &cluster.members[3];
    // The first records are written before there is a journal file. They stay in the segment's first page.
    for (bytes, pause_ms) in [(10, 100); 30].into_iter().chain([(5_000, 0); 10]) {
        assert!(cluster.produce(bytes).await);
        sleep(Duration::from_millis(pause_ms)).await;
    }
    control.crash(member.machine);
    control.power_on(member.machine);
    control.spawn_on(member.machine, async move {
        let path = Path::new("/data/t-0/00000000000000000000.log");
        let options = OpenOptions { write: true, ..OpenOptions::default() };
        File::open(path, options).await.unwrap().set_len(4_096).await.unwrap();
        if !has_reserve {
            fs::remove_file(Path::new("/data/flowstone-reserve")).await.unwrap();
        }
    });
    cluster.until("it is fenced", async |it| it.brokers().await == [5, 6]).await;
    control.set_capacity(member.machine, Some(control.disk_used(member.machine)));
    control.keep_trace(usize::MAX);
    member.boot(control);
}

/// `free_mib` is the space of the leader, and of its followers.
async fn fill_and_free(cluster: Rc<Cluster>, acks: i16, free_mib: [u64; 3]) {
    assert!(cluster.configure(2, "file.delete.delay.ms", "0").await);
    assert!(cluster.configure(2, "min.insync.replicas", "2").await);
    sleep(Duration::from_secs(2)).await;
    let control = &cluster.control;
    let (leader, mut brokers) = cluster.led().await;
    brokers.sort_by_key(|id| *id != leader);
    for (id, free) in brokers.into_iter().zip(free_mib) {
        let machine = cluster.broker(id).unwrap().0.machine;
        control.set_capacity(machine, Some(control.disk_used(machine) + (free << 20)));
    }
    let leader = cluster.broker(leader).unwrap().1;
    while cluster.produce_with(leader, 100_000, acks).await == Some(ErrorCode::None) {}
    sleep(Duration::from_secs(10)).await;
    while cluster.produce(100_000).await {} // Truncations may have freed some space.
    assert!(cluster.configure(2, "retention.ms", "1000").await);
    cluster.until("there is space", async |it| it.produce(100_000).await).await;
    cluster.until("all are in sync", async |it| it.led().await.1.len() == 3).await;
}

/// After a response that names a leader, librdkafka does not ask for metadata.
#[test]
fn a_leader_that_is_cut_off_does_not_name_itself_to_producers() {
    Cluster::with(async |cluster| {
        let leader = cluster.led().await.0;
        let (_, address) = cluster.broker(leader).unwrap();
        cluster.set_isolated(leader, true);
        let refuses = async |it: &Cluster| {
            it.produce_with(address, 10, -1).await == Some(ErrorCode::NotLeaderOrFollower)
        };
        cluster.until("it refuses records", refuses).await;
        let response =
            cluster.ask(leader, 10, &produce_request("t", 0, one_record(b"value"))).await;
        let answer = &response.responses[0].partition_responses[0];
        assert_eq!(answer.error_code, ErrorCode::NotLeaderOrFollower as i16);
        assert_eq!((answer.current_leader.leader_id.0, response.node_endpoints.len()), (-1, 0));
    });
}

/// The controllers and one follower are lost for longer than a session, and than the patience for a follower.
#[test]
fn a_leader_that_is_cut_off_sends_away_only_the_producers_that_it_refuses() {
    Cluster::with_properties(&[DEFAULT_TIMEOUTS], async |cluster| {
        cluster.place("t", &[4, 5, 6]).await;
        (1..=3).chain([6]).for_each(|id| cluster.crash(id));
        sleep(Duration::from_secs(12)).await;
        for (acks, code, leader) in
            [(1, ErrorCode::None, 4), (-1, ErrorCode::NotLeaderOrFollower, -1)]
        {
            let mut client = cluster.connect(4).await;
            let produce = produce_request("t", 0, one_record(b"value")).with_acks(acks);
            assert_eq!(produce_error(&client.ask(9, &produce).await.unwrap()), code as i16);
            let told = client.ask(8, &metadata_request("t")).await.unwrap();
            assert_eq!(told.topics[0].partitions[0].leader_id.0, leader, "with acks={acks}");
        }
    });
}
