//! The whole daemon, over its sockets: `flowstoned dev` on one machine, clients on others.
//!
//! What runs is [`Boot::run`], as `flowstoned` runs it on each shard: connections, handlers,
//! metadata log, groups, logs and recovery.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use flowstone_batch::Codec;
use flowstone_broker::{Boot, Probe, Served};
use flowstone_config::{Config, ShardPlacement};
use flowstone_runtime::sim::{Control, MachineId, World};
use flowstone_runtime::sleep;

use crate::crowd;
use crate::members::Members;
use crate::nemesis::{Kinds, Victim};
use crate::passing::Passing;
use crate::records::{Style, Times};
use crate::routes::{Commits, drawn_limits};
use crate::seeds::Stats;
use crate::workload::{Plan, Workload};

/// Rounds of faults.
const ROUNDS: u64 = 4;
/// The daemon's port.
const PORT: u16 = 9092;
/// Memory for caches and requests: little, so that reads go to the disk.
const MEMORY_BYTES: u64 = 16 << 20;
/// Of a record's value: five of them are a batch of almost `max.message.bytes`.
const LARGE_BYTES: usize = 180_000;
/// How long the load continues after the faults. Each request must then be answered.
const HEALTHY_FOR: Duration = Duration::from_millis(300);
/// How long clients and daemon may take to finish once everything is mended.
const FINISHES_WITHIN: Duration = Duration::from_mins(10);

/// Plays it.
pub fn play(world: &World) -> Stats {
    let (control, machine) = (world.control(), world.machine("broker"));
    control.lend_pages();
    let address = SocketAddr::new(world.address(machine), PORT);
    let draw = |bound: u64| control.random() % bound;
    let shards = 1 + draw(3) as usize;
    // Segments that end every few batches, or never in a run's time.
    let segment_ms = [Some(60), Some(300), None, None, None, None][draw(6) as usize];
    let retention_ms = [Some(1_000 + draw(4_000)), None, None, None][draw(4) as usize];
    let topics_pass = draw(4) == 0;
    let members = [3, 2].get(draw(6) as usize).copied().unwrap_or(0);
    let configs = [("segment.ms", segment_ms), ("retention.ms", retention_ms)];
    let configs = configs.into_iter().filter_map(|(key, ms)| Some((key, ms?.to_string())));
    let codecs = [Codec::None, Codec::None, Codec::None, Codec::Lz4, Codec::Zstd, Codec::Snappy];
    let style = || Style {
        times: Times::drawn(draw(7)),
        codec: codecs[draw(6) as usize],
        // Seldom, a batch takes more than a shard's memory for requests.
        value_bytes_max: if draw(12) == 0 { LARGE_BYTES } else { 100 << draw(7) },
    };
    let plan = Plan {
        partitions: (0..=draw(3)).map(|_| style()).collect(),
        producers: 3,
        pause_max: Duration::from_millis(20),
        replicas: 1,
        configs: configs.collect(),
    };
    let kinds = Kinds::draw(&control);
    control.note(format_args!("{kinds:?}, {shards} shards, {members} members, {plan:?}"));
    let group = Members::new(world.control(), address, plan.partitions.len() as i32);
    let members: Vec<_> = (0..members).map(|_| world.machine("member")).collect();
    let workload = Workload::new(world.control(), plan, &[address]);
    let clients: Vec<_> =
        workload.clients().into_iter().map(|c| (world.machine("client"), c)).collect();
    let passing = Passing::new(world.control(), address);
    let other = world.machine("client");
    let others: Vec<MachineId> =
        clients.iter().map(|(machine, _)| *machine).chain([other]).chain(members.clone()).collect();
    world.run(async move {
        let commits = Commits::default();
        let boot = || {
            workload.hurry(Duration::ZERO);
            start_watched(&control, machine, shards, &commits);
        };
        boot();
        workload.create_topic().await;
        for (machine, client) in clients {
            control.spawn_on(machine, client);
        }
        let has_members = !members.is_empty();
        for machine in members {
            control.spawn_on(machine, Rc::clone(&group).run());
        }
        if topics_pass {
            control.spawn_on(other, Rc::clone(&passing).run());
        }
        let victim =
            Victim { control: &control, machine, others: &others, boot: &boot, stops: true };
        let mut stats = victim.torment(ROUNDS, kinds).await;
        control.set_time_limit(control.now().after(FINISHES_WITHIN));
        workload.all_are_served().await;
        workload.hurry(Duration::ZERO);
        sleep(HEALTHY_FOR).await;
        workload.stop().await;
        if topics_pass {
            stats.topics = u64::from(passing.stop().await);
        }
        stats.generations = group.stop().await as u64;
        stats += victim.torment(0, kinds).await; // Once more from the disk.
        workload.final_check().await;
        if has_members {
            group.final_check().await;
        }
        if control.random().is_multiple_of(4) {
            crowd::is_served(&workload).await;
        }
        (stats.sent, stats.acknowledged) = workload.counts();
        stats.commits = commits.total();
        stats
    })
}

/// Starts the daemon so that its writes take both routes, and counts them.
fn start_watched(control: &Control, machine: MachineId, shards: usize, commits: &Commits) {
    let mut config = dev_config();
    config.settings.shard_placement = drawn_placement(control, shards);
    let boot = Boot::new(config, shards, MEMORY_BYTES, Served::Dev, BTreeMap::new());
    boot.route_by(drawn_limits());
    let commits = commits.clone();
    let watch = move |probe: Probe| commits.watch(move || probe.commits());
    run_boot(control, machine, shards, boot, Rc::new(watch));
}

/// Starts the daemon, with so much memory for caches and requests; where it cannot start, its
/// process ends.
pub fn start(control: &Control, machine: MachineId, shards: usize, memory_bytes: u64) {
    run(control, machine, shards, memory_bytes, dev_config(), Served::Dev);
}

/// How one run of a node places its partitions. Each move empties a journal, so half of the runs have few or none.
pub fn drawn_placement(control: &Control, shards: usize) -> ShardPlacement {
    use ShardPlacement::{Fixed, Load, Random};
    if shards == 1 { Load } else { [Fixed, Load, Random, Random][control.random() as usize % 4] }
}

fn dev_config() -> Config {
    let set = [
        ("offsets.topic.num.partitions", "3"),
        ("flowstone.shard.placement", "fixed"),
        // As soon as the broker looks after its logs, once a second.
        ("log.retention.check.interval.ms", "500"),
        // Committed offsets are compacted once a second.
        ("log.cleaner.backoff.ms", "0"),
        ("log.cleaner.max.compaction.lag.ms", "300"),
        // A run is over in the time that Kafka waits for a group's first members.
        ("group.initial.rebalance.delay.ms", "50"),
        ("group.min.session.timeout.ms", "100"),
    ]
    .map(|(key, value)| (key.to_owned(), value.to_owned()));
    let loaded = Config::dev("/data", PORT, &set).unwrap_or_else(|problems| panic!("{problems:?}"));
    loaded.config
}

/// Starts the daemon with this configuration.
pub fn run(
    control: &Control,
    machine: MachineId,
    shards: usize,
    memory_bytes: u64,
    config: Config,
    served: Served,
) {
    run_probed(control, machine, shards, memory_bytes, config, served, Rc::new(drop));
}

/// The same. `started` gets a probe of each shard, on that shard.
pub fn run_probed(
    control: &Control,
    machine: MachineId,
    shards: usize,
    memory_bytes: u64,
    config: Config,
    served: Served,
    started: Rc<dyn Fn(Probe)>,
) {
    let boot = Boot::new(config, shards, memory_bytes, served, BTreeMap::new());
    run_boot(control, machine, shards, boot, started);
}

fn run_boot(
    control: &Control,
    machine: MachineId,
    shards: usize,
    boot: Arc<Boot>,
    started: Rc<dyn Fn(Probe)>,
) {
    let (control, kept) = (control.clone(), Rc::new(boot));
    control.clone().boot(machine, shards, move |shard| {
        let (boot, control) = (Arc::clone(&kept), control.clone());
        let started = Rc::clone(&started);
        async move {
            Arc::clone(&boot).run_probed(shard, &*started).await;
            if let Err(why) = boot.outcome() {
                control.note(format_args!("the daemon ends: {why:#}"));
                control.crash(machine);
            }
        }
    });
}
