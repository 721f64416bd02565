//! Two mirror processes share a transactional and a compacted topic between two clusters of three brokers, in either mode.
//!
//! Brokers of both clusters get faults, the link is cut, and the mirror processes are killed and paused. At the end, a
//! `read_committed` consumer must get the same records in both clusters, and in `mode = exact` the same offsets. The
//! mirror topic is then promoted with an open transaction, and must take the records of a local producer.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_batch::{BatchBuilder, Codec, Record};
use flowstone_client::mirror::state_of;
use flowstone_client::{
    Acks, Cluster, Error, Fetcher, IsolationLevel, NewTopic, Outgoing, Producer as Writer,
};
use flowstone_mirror::{Config, Flow, FlowConfig, Host};
use flowstone_runtime::sim::{Control, World};
use flowstone_runtime::{sleep, wall_clock};
use flowstone_types::{Offset, ProducerId, Timestamp, Uuid};
use flowstone_wire::ErrorCode;

use super::brokers::{Brokers, PARTITIONS, TOPIC};
use super::producer::Producer;
use super::{FINISHES_WITHIN, PROPERTIES, Run};
use crate::nemesis::Kinds;
use crate::network::Simulated;
use crate::scenarios::cluster::{
    EAGER_CLEANER, ONE_REPLICA, SHORT_SESSIONS, addresses, members_with, start_all,
};
use crate::seeds::Stats;
use crate::workload::start_on;

const FAULTS: usize = 5;
/// Faults of a short run.
const SHORT_FAULTS: usize = 2;
const COMPACTED: &str = "c";
const KEYS: u64 = 5;
const TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than the session of a mirror process, so that the other process takes over.
const OUTAGE_MS_MAX: u64 = 13_000;

type Client = Cluster<Simulated>;

pub(crate) struct Process(pub Control);

impl Host for Process {
    fn wall_clock(&self) -> Timestamp {
        wall_clock()
    }

    fn log(&self, line: &str) {
        self.0.note(line);
    }

    fn rule_for(&self, _: &str, _: bool) -> Result<Option<String>, String> {
        Ok(None)
    }

    fn unused_rules(&self, _: &[&str]) -> Vec<String> {
        Vec::new()
    }

    fn protect(&self, topic: &str, _: &Bytes) -> Result<Option<Bytes>, String> {
        panic!("{topic} has no field rule")
    }
}

/// Plays it.
pub fn play(world: &World) -> Stats {
    play_with(world, world.control().random().is_multiple_of(2), false)
}

/// Plays it in `mode = exact` or `mode = copy`. A short run has one broker as the target.
pub fn play_with(world: &World, is_exact: bool, is_short: bool) -> Stats {
    let control = world.control();
    let (target_brokers, faults) = if is_short { (1, SHORT_FAULTS) } else { (3, FAULTS) };
    let properties =
        [PROPERTIES, SHORT_SESSIONS, EAGER_CLEANER, "group.initial.rebalance.delay.ms=0\n"]
            .concat();
    let [source, target] = [(7, 3), (8, target_brokers)].map(|(id, count)| {
        let properties = [properties.as_str(), if count == 1 { ONE_REPLICA } else { "" }].concat();
        let members =
            members_with(world, count, true, &properties, || 1 + control.random() as usize % 2);
        members.into_iter().map(|member| member.in_cluster(Uuid(id))).collect::<Vec<_>>()
    });
    let (from, to) = (addresses(&control, &source), addresses(&control, &target));
    let kinds = Kinds::draw(&control);
    let clients = world.machine("clients");
    let mirrors = ["mirror 1", "mirror 2"].map(|name| world.machine(name));
    let keys = [
        ("b->a.enabled", "false"),
        ("mode", if is_exact { "exact" } else { "copy" }),
        ("replication.factor", &to.len().to_string()),
        ("offset.storage.replication.factor", &to.len().to_string()),
        ("offset.storage.partitions", "2"),
        ("refresh.topics.interval.seconds", "5"),
        ("emit.heartbeats.enabled", "false"),
    ];
    let config = flows(&from, &to, &keys).remove(0);
    control.note(format_args!("exact: {is_exact}, {kinds:?}"));
    world.run(async move {
        start_all(&control, &[&source[..], &target].concat()).await;
        Brokers::new(Rc::clone(&from)).create_topics().await;
        let run = Rc::<Run>::default();
        let mut ends = Vec::new();
        for (number, id) in ["a", "b"].into_iter().enumerate() {
            let brokers = Brokers::new(Rc::clone(&from));
            let producer = Producer::new(brokers, control.clone(), Rc::clone(&run), number, id);
            ends.push(start_on(&control, clients, producer.run()));
        }
        ends.push(start_on(&control, clients, write_keys(client(&from), Rc::clone(&run))));
        let boot = |machine| {
            let config = config.clone();
            let host = Rc::new(Process(control.clone()));
            control.boot(machine, 1, move |_| {
                let flow = Flow::new(config.clone(), Simulated, Simulated, host.clone());
                async move { Box::pin(flow.run()).await.expect("the configuration is right") }
            });
        };
        mirrors.into_iter().for_each(boot);

        let mut stats = Stats::default();
        for _ in 0..faults {
            run.until_next_commit().await;
            sleep(Duration::from_millis(control.random() % 2_000)).await;
            let mirror = mirrors[control.random() as usize % 2];
            let outage = Duration::from_millis(control.random() % OUTAGE_MS_MAX);
            let members = if control.random().is_multiple_of(3) { &source } else { &target };
            match control.random() % 7 {
                0 => {
                    control.crash(mirror);
                    stats.crashes += 1;
                    sleep(outage * (control.random() % 2) as u32).await;
                    boot(mirror);
                }
                1 => control.pause(mirror, outage),
                2 => {
                    let ways =
                        || members.iter().flat_map(|it| mirrors.map(|mirror| (it.machine, mirror)));
                    ways().for_each(|(broker, mirror)| control.cut(broker, mirror));
                    sleep(outage / 2).await;
                    ways().for_each(|(broker, mirror)| control.heal(broker, mirror));
                }
                3 => {
                    // If this is the group's coordinator, the process loses its session, and the other takes over.
                    let broker = target[control.random() as usize % target.len()].machine;
                    control.cut(broker, mirror);
                    sleep(outage + TIMEOUT).await;
                    control.heal(broker, mirror);
                }
                _ => {
                    let member = &members[control.random() as usize % members.len()];
                    stats += member.torment(&control, members, &mirrors, 1, kinds).await;
                }
            }
        }
        control.set_time_limit(control.now().after(FINISHES_WITHIN));
        run.is_over.set(true);
        for ended in ends {
            ended.await.expect("a producer runs to its end");
        }
        stats.sent = run.transactions.borrow().len() as u64;
        stats.acknowledged = until_equal(&from, &to, is_exact).await;
        if is_exact {
            promote(&to).await;
        }
        stats
    })
}

fn list(addresses: &[SocketAddr]) -> String {
    addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// The flow from the plant, and the flow from the cloud. `more` keys replace the usual ones.
pub(crate) fn flows(
    plant: &[SocketAddr],
    cloud: &[SocketAddr],
    more: &[(&str, &str)],
) -> Vec<FlowConfig> {
    let keys = [
        ("clusters", "a,b"),
        ("a.bootstrap.servers", &list(plant)),
        ("b.bootstrap.servers", &list(cloud)),
        ("a.request.timeout.ms", "3000"),
        ("b.request.timeout.ms", "3000"),
        ("a->b.enabled", "true"),
        ("b->a.enabled", "true"),
        ("mode", "exact"),
        ("replication.policy.class", "org.apache.kafka.connect.mirror.IdentityReplicationPolicy"),
        ("refresh.topics.interval.seconds", "2"),
    ];
    let keys = keys.iter().chain(more).map(|it| (it.0.to_owned(), it.1.to_owned()));
    Config::parse(keys).expect("the keys are right").flows
}

pub(crate) fn client(addresses: &[SocketAddr]) -> Client {
    Cluster::new(Simulated, &list(addresses), TIMEOUT).expect("the addresses are right")
}

/// Repeats a call until it succeeds.
async fn surely<T>(mut call: impl AsyncFnMut() -> Result<T, Error>) -> T {
    loop {
        match call().await {
            Ok(done) => return done,
            Err(_) => sleep(Duration::from_millis(200)).await,
        }
    }
}

fn record(number: u64) -> BTreeMap<i32, Vec<Outgoing>> {
    let key = Some(vec![(number % KEYS) as u8]);
    let value = Some(number.to_be_bytes().to_vec());
    BTreeMap::from([(
        0,
        vec![Outgoing { key, value, headers: Vec::new(), timestamp: wall_clock().0 }],
    )])
}

/// Writes ascending numbers to the compacted topic.
async fn write_keys(mut cluster: Client, run: Rc<Run>) {
    let configs = [("cleanup.policy".to_owned(), "compact".to_owned())].into();
    let topic =
        NewTopic { name: COMPACTED.to_owned(), partitions: 1, replication_factor: 3, configs };
    surely(async || match cluster.create_topic(&topic).await {
        Err(error) if error.is(ErrorCode::TopicAlreadyExists) => Ok(()),
        created => created,
    })
    .await;
    let mut number = 0;
    while !run.is_over.get() {
        let mut writer =
            surely(async || Writer::new(&mut cluster, COMPACTED, Acks::All, Codec::Lz4).await)
                .await;
        while !run.is_over.get() && writer.send(&mut cluster, &record(number)).await.is_ok() {
            number += 1;
            sleep(Duration::from_millis(150)).await;
        }
        number += 1;
    }
}

/// What a `read_committed` consumer gets, and whether no transaction is open.
pub(crate) async fn read(
    cluster: &mut Client,
    topic: &str,
    index: i32,
) -> Result<(Vec<Record>, bool), Error> {
    let stable =
        cluster.visible_offsets(topic, &[index], -1, IsolationLevel::ReadCommitted).await?[&index];
    let end = cluster.offsets(topic, &[index], -1).await?[&index];
    let mut fetcher =
        Fetcher::new(topic.to_owned(), [(index, 0)].into(), IsolationLevel::ReadCommitted);
    let mut records = Vec::new();
    while fetcher.positions[&index] < stable {
        records.extend(
            fetcher
                .poll(cluster, Duration::from_millis(100), drop)
                .await?
                .into_iter()
                .flat_map(|it| it.records),
        );
    }
    Ok((records, stable == end))
}

/// Waits until the target has caught up. Returns the number of records in the transactional topic.
async fn until_equal(from: &[SocketAddr], to: &[SocketAddr], is_exact: bool) -> u64 {
    let seen = |records: Vec<Record>| {
        records
            .into_iter()
            .map(|it| (is_exact.then_some(it.offset), it.timestamp, it.key, it.value))
            .collect::<Vec<_>>()
    };
    let mut source = client(from);
    let mut target = client(to);
    let mut count = 0;
    for (topic, index) in (0..PARTITIONS).map(|index| (TOPIC, index)).chain([(COMPACTED, 0)]) {
        loop {
            let (copy, is_copy_stable) =
                surely(async || read(&mut target, topic, index).await).await;
            let (original, is_stable) =
                surely(async || read(&mut source, topic, index).await).await;
            let copy = seen(copy);
            let original = seen(original);
            let is_equal = if topic == COMPACTED {
                let latest = |records: &[(_, _, Option<Bytes>, _)]| {
                    records
                        .iter()
                        .cloned()
                        .map(|record| (record.2.clone(), record))
                        .collect::<BTreeMap<_, _>>()
                };
                let distinct: std::collections::BTreeSet<_> =
                    copy.iter().map(|record| &record.3).collect();
                assert_eq!(distinct.len(), copy.len(), "the compacted topic has a record twice");
                latest(&copy) == latest(&original)
            } else {
                let first =
                    copy.iter().zip(&original).position(|(copy, original)| copy != original);
                assert_eq!(
                    first.map(|at| (&copy[at], &original[at])),
                    None,
                    "{topic}-{index} differs at record {first:?}"
                );
                copy.len() == original.len()
            };
            if is_equal && is_stable && is_copy_stable {
                count += if topic == TOPIC { copy.len() as u64 } else { 0 };
                break;
            }
            sleep(Duration::from_secs(1)).await;
        }
    }
    count
}

/// The source's next batches are a record of the producer id that a local producer has too, and an open transaction.
async fn promote(to: &[SocketAddr]) {
    let mut target = client(to);
    let mut writer =
        surely(async || Writer::new(&mut target, TOPIC, Acks::All, Codec::None).await).await;
    let refused =
        writer.send(&mut target, &record(0)).await.expect_err("a mirror topic refuses producers");
    assert!(refused.is(ErrorCode::InvalidRequest) || refused.may_pass(), "{refused}");
    let mut writer =
        surely(async || Writer::new(&mut target, TOPIC, Acks::All, Codec::None).await).await;
    let (id, epoch) = writer.identity().expect("it is idempotent");
    let configs = surely(async || target.topic_config(TOPIC).await).await.own;
    let (before, _) = surely(async || read(&mut target, TOPIC, 0).await).await;
    let end = surely(async || target.offsets(TOPIC, &[0], -1).await).await[&0] + 100;
    let mut plain = BatchBuilder::new(Offset(end)).producer(id, epoch, 0);
    let mut open =
        BatchBuilder::new(Offset(end + 1)).producer(ProducerId(1 << 40), 0, 0).transactional();
    for batch in [&mut plain, &mut open] {
        batch.push(wall_clock(), None, Some(b"of the source"), &[]);
    }
    let batches = Bytes::from([plain.build(), open.build()].concat());
    let written =
        surely(async || target.write_mirrored((TOPIC, 0), state_of(&configs).1, 0, &batches).await)
            .await;
    assert_eq!(written, end + 2);
    surely(async || {
        let is_promoted = state_of(&target.topic_config(TOPIC).await?.own).0.is_writable();
        if is_promoted { Ok(()) } else { target.promote(TOPIC).await.map(drop) }
    })
    .await;
    sleep(Duration::from_secs(2)).await; // Until the leader has the new config.
    let at =
        writer.send(&mut target, &record(1)).await.expect("a promoted topic takes producers")[&0];
    let (after, is_stable) = surely(async || read(&mut target, TOPIC, 0).await).await;
    let new: Vec<i64> = after[before.len()..].iter().map(|record| record.offset.0).collect();
    assert!(
        is_stable && at > end + 3,
        "the open transaction is aborted, and the record is no duplicate"
    );
    assert_eq!(new, [end, at]);
}
