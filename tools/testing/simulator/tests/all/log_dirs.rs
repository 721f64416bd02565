//! Replicas move between the log directories of their brokers, while clients work and faults come.
//!
//! `SEEDS=n` plays more seeds.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use flowstone_batch::Codec;
use flowstone_log::names;
use flowstone_runtime::sim::{Control, MachineId, World};
use flowstone_runtime::{random_u64, sleep};
use flowstone_simulator::client::{Client, move_request};
use flowstone_simulator::nemesis::{Kinds, Victim};
use flowstone_simulator::records::{Style, Times};
use flowstone_simulator::scenarios::broker::Dev;
use flowstone_simulator::scenarios::cluster::{Member, SHORT_SESSIONS, members_with};
use flowstone_simulator::seeds::Stats;
use flowstone_simulator::workload::{Plan, Workload};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::DescribeLogDirsRequest;

const PORT: u16 = 9092;
const DIRS: &[&str] = &["/data", "/second", "/third"];
/// The workload's topic, and that of its committed offsets.
const TOPICS: [&str; 2] = ["ledger", "__consumer_offsets"];
const PARTITIONS: i32 = 2;
const PATIENCE: Duration = Duration::from_secs(3);

/// Asks a broker to move partitions of a topic. Returns its answer for the first one.
async fn ask_to_move(
    broker: SocketAddr,
    topic: &str,
    partitions: Vec<i32>,
    dir: &str,
) -> Option<ErrorCode> {
    let request = move_request(topic, partitions, dir);
    let mut client = Client::connect(broker, PATIENCE).await.ok()?;
    let response = client.ask(1 + (random_u64() % 2) as i16, &request).await.ok()?;
    ErrorCode::from_number(response.results[0].partitions[0].error_code)
}

/// Whether a broker has the workload's partitions in this directory, and nowhere else.
async fn are_all_in(broker: SocketAddr, dir: &str) -> bool {
    let Ok(mut client) = Client::connect(broker, PATIENCE).await else { return false };
    let request = DescribeLogDirsRequest::default().with_topics(None);
    let Ok(response) = client.ask(4, &request).await else { return false };
    response.results.iter().all(|result| {
        let topics = result.topics.iter().filter(|topic| &**topic.name == TOPICS[0]);
        let futures: Vec<_> =
            topics.flat_map(|it| &it.partitions).map(|it| it.is_future_key).collect();
        futures == if &*result.log_dir == dir { &[false; PARTITIONS as usize][..] } else { &[] }
    })
}

/// Moves, redirects and cancels by chance, until `is_over`.
async fn move_by_chance(brokers: Vec<SocketAddr>, is_over: Rc<Cell<bool>>) {
    let draw = |bound: usize| random_u64() as usize % bound;
    while !is_over.get() {
        let broker = brokers[draw(brokers.len())];
        let partition = draw(PARTITIONS as usize) as i32;
        ask_to_move(broker, TOPICS[draw(4) / 3], vec![partition], DIRS[draw(3)]).await;
        sleep(Duration::from_millis(draw(80) as u64)).await;
    }
}

/// Asks for the third directory before the topic exists.
async fn ask_too_early(broker: SocketAddr) {
    let ask = async |topic, dir| ask_to_move(broker, topic, (0..PARTITIONS).collect(), dir).await;
    while ask(TOPICS[0], DIRS[2]).await != Some(ErrorCode::UnknownTopicOrPartition) {
        sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(ask(TOPICS[0], "/none").await, Some(ErrorCode::LogDirNotFound));
    let long = "t".repeat(249);
    assert_eq!(ask(&long, DIRS[1]).await, Some(ErrorCode::InvalidTopicException));
}

/// One node to torment: its machine, and how it is started.
type Target = (MachineId, Box<dyn Fn()>);

fn play(world: &World, targets: Vec<Target>, format: impl Future<Output = ()> + 'static) -> Stats {
    let control = world.control();
    let draw = |bound: u64| control.random() % bound;
    let segment_ms = [Some(60), Some(300), None][draw(3) as usize];
    let is_alone = targets.len() == 1;
    let retention_ms = (is_alone && draw(3) == 0).then(|| 1_000 + draw(2_000));
    let configs = [("segment.ms", segment_ms), ("retention.ms", retention_ms)];
    let style = || Style { times: Times::Now, codec: Codec::None, value_bytes_max: 100 << draw(6) };
    let plan = Plan {
        partitions: (0..PARTITIONS).map(|_| style()).collect(),
        producers: 3,
        pause_max: Duration::from_millis(30),
        replicas: targets.len() as i16,
        configs: configs.into_iter().filter_map(|(key, ms)| Some((key, ms?.to_string()))).collect(),
    };
    let kinds = Kinds::draw(&control);
    control.note(format_args!("{kinds:?}, {plan:?}"));
    let address = |(machine, _): &Target| SocketAddr::new(world.address(*machine), PORT);
    let brokers: Vec<_> = targets.iter().map(address).collect();
    let workload = Workload::new(world.control(), plan, &brokers);
    let clients = world.machine("clients");
    world.run(async move {
        format.await;
        for (_, boot) in &targets {
            boot();
        }
        if is_alone {
            ask_too_early(brokers[0]).await;
        }
        workload.create_topic().await;
        assert!(
            !is_alone || are_all_in(brokers[0], DIRS[2]).await,
            "they are made where they were wished"
        );
        for client in workload.clients() {
            control.spawn_on(clients, client);
        }
        let is_over = Rc::new(Cell::new(false));
        control.spawn_on(clients, move_by_chance(brokers.clone(), is_over.clone()));
        let mut stats = Stats::default();
        for _ in 0..3 {
            let (machine, boot) = &targets[control.random() as usize % targets.len()];
            let others = targets.iter().map(|(other, _)| *other).filter(|other| other != machine);
            let others: Vec<_> = others.chain([clients]).collect();
            workload.hurry(Duration::ZERO);
            let boot = &|| {
                workload.hurry(Duration::ZERO);
                boot();
            };
            let victim = Victim { control: &control, machine: *machine, others: &others, boot };
            stats += victim.torment(2, kinds).await;
        }
        is_over.set(true);
        control.set_time_limit(control.now().after(Duration::from_mins(10)));
        workload.all_are_served().await;
        for (broker, (machine, _)) in brokers.into_iter().zip(&targets) {
            while !are_all_in(broker, DIRS[1]).await {
                ask_to_move(broker, TOPICS[0], (0..PARTITIONS).collect(), DIRS[1]).await;
                sleep(Duration::from_millis(100)).await;
            }
            assert_one_copy(&control, *machine);
        }
        workload.stop().await;
        workload.final_check().await;
        stats += workload.counts();
        stats
    })
}

/// No other directory has segments of the workload's topic, except those that are given up.
fn assert_one_copy(control: &Control, machine: MachineId) {
    for path in control.image(machine).paths() {
        let name = path.iter().nth(2).unwrap_or_default().to_string_lossy();
        let is_given_up = name.ends_with(names::DELETE_DIR) || name.ends_with(names::STRAY_DIR);
        if name.starts_with(TOPICS[0]) && !is_given_up {
            let is_own = names::parse_partition_dir(&name).is_some();
            assert!(is_own && path.starts_with(DIRS[1]), "{}", path.display());
        }
    }
}

/// One node. Each record has one copy.
fn alone(world: &World) -> Stats {
    let broker = Dev::new(world, 16 << 20);
    let machine = broker.machine;
    let shards = 1 + world.random() as usize % 2;
    let boot = move || {
        let set = [
            ("log.dirs", &*DIRS.join(",")),
            ("offsets.topic.num.partitions", "3"),
            ("log.retention.check.interval.ms", "500"),
        ];
        broker.start(shards, &set);
    };
    play(world, vec![(machine, Box::new(boot))], async {})
}

/// Three nodes. Followers truncate their logs.
fn cluster(world: &World) -> Stats {
    let properties = format!("log.dirs={}\n{SHORT_SESSIONS}", DIRS.join(","));
    let members = members_with(world, 3, true, &properties, || 1);
    let target = |member: &Member| -> Target {
        let member = member.clone();
        let control = world.control();
        (member.machine, Box::new(move || member.boot(&control)))
    };
    let targets = members.iter().map(target).collect();
    let control = world.control();
    play(world, targets, async move {
        for member in &members {
            member.format_others(&control, &DIRS[1..]).await;
            member.format(&control).await;
        }
    })
}

fn pass(play: fn(&World) -> Stats, seeds: u64) {
    pass_these(play, 0..std::env::var("SEEDS").map_or(seeds, |seeds| seeds.parse().unwrap()));
}

fn pass_these(play: fn(&World) -> Stats, seeds: std::ops::Range<u64>) {
    let count = seeds.end - seeds.start;
    let stats = crate::seeds::pass(play, seeds);
    assert!(stats.acknowledged > 50 * count && (count == 1 || stats.power_losses > 0), "{stats:?}");
}

#[test]
fn the_only_replica_moves_and_loses_nothing() {
    pass(alone, 8);
}

#[test]
fn leaders_and_followers_move_and_lose_nothing() {
    pass(cluster, 2);
}

/// The flush after the last rename of a switch fails, before the controller knows where the replica is.
#[test]
fn a_switch_that_fails_leaves_one_directory_with_the_partitions_name() {
    pass_these(alone, 15..16);
}
