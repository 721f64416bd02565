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
use crate::nemesis::{Kinds, Victim};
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

/// The setting with which no partition changes its shard.
pub const FIXED: (&str, &str) = ("flowstone.shard.placement", "fixed");
/// The settings with which logs and groups do their periodic work within a run.
pub const QUICK: &[(&str, &str)] = &[
    ("offsets.topic.num.partitions", "3"),
    // As soon as the broker looks after its logs, once a second.
    ("log.retention.check.interval.ms", "500"),
    // Committed offsets are compacted once a second.
    ("log.cleaner.backoff.ms", "0"),
    ("log.cleaner.max.compaction.lag.ms", "300"),
];

/// `flowstoned dev` on a machine of its own.
#[derive(Clone)]
pub struct Dev {
    /// The world.
    pub control: Control,
    /// The machine.
    pub machine: MachineId,
    /// What clients connect to.
    pub address: SocketAddr,
    memory_bytes: u64,
}

impl Dev {
    /// It has so much memory for caches and requests, and does not run yet.
    pub fn new(world: &World, memory_bytes: u64) -> Self {
        let machine = world.machine("broker");
        let address = SocketAddr::new(world.address(machine), PORT);
        Self { control: world.control(), machine, address, memory_bytes }
    }

    /// Starts it with these settings. Unless they have `flowstone.shard.placement`, that is drawn.
    pub fn start(&self, shards: usize, set: &[(&str, &str)]) {
        run(&self.control, self.machine, shards, self.boot(shards, set), Rc::new(drop));
    }

    fn boot(&self, shards: usize, set: &[(&str, &str)]) -> Arc<Boot> {
        let set: Vec<_> = set.iter().map(|it| (it.0.to_owned(), it.1.to_owned())).collect();
        let mut config = Config::dev("/data", PORT, &set).expect("the settings are valid").config;
        if set.iter().all(|(key, _)| key != FIXED.0) {
            config.settings.shard_placement = drawn_placement(&self.control, shards);
        }
        Boot::new(config, shards, self.memory_bytes, Served::Dev, BTreeMap::new())
    }
}

/// Plays it.
pub fn play(world: &World) -> Stats {
    let control = world.control();
    let broker = Dev::new(world, MEMORY_BYTES);
    control.lend_pages();
    let draw = |bound: u64| control.random() % bound;
    let shards = 1 + draw(3) as usize;
    // Segments that end every few batches, or never in a run's time.
    let segment_ms = [Some(60), Some(300), None, None, None, None][draw(6) as usize];
    let retention_ms = [Some(1_000 + draw(4_000)), None, None, None][draw(4) as usize];
    let has_crowd = draw(4) == 0;
    let pause_max = Duration::from_millis(15 + 2 * draw(6));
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
        pause_max,
        replicas: 1,
        configs: configs.collect(),
    };
    let kinds = Kinds::draw(&control);
    control.note(format_args!("{kinds:?}, {shards} shards, {plan:?}"));
    let workload = Workload::new(world.control(), plan, &[broker.address]);
    let clients: Vec<_> =
        workload.clients().into_iter().map(|c| (world.machine("client"), c)).collect();
    let machine = broker.machine;
    let others = clients.iter().map(|it| it.0).collect::<Vec<_>>();
    world.run(async move {
        let commits = Commits::default();
        let boot = || {
            workload.hurry(Duration::ZERO);
            let boot = broker.boot(shards, QUICK);
            let commits = commits.clone();
            boot.route_by(drawn_limits());
            let watch = move |probe: Probe| commits.watch(move || probe.commits());
            run(&control, machine, shards, boot, Rc::new(watch));
        };
        boot();
        workload.create_topic().await;
        for (machine, client) in clients {
            control.spawn_on(machine, client);
        }
        let victim = Victim { control: &control, machine, others: &others, boot: &boot };
        let mut stats = victim.torment(ROUNDS, kinds).await;
        control.set_time_limit(control.now().after(FINISHES_WITHIN));
        workload.all_are_served().await;
        workload.hurry(Duration::ZERO);
        sleep(HEALTHY_FOR).await;
        workload.stop().await;
        stats += victim.torment(0, kinds).await; // Once more from the disk.
        workload.final_check().await;
        if has_crowd {
            crowd::is_served(&workload).await;
        }
        stats += workload.counts();
        stats.commits = commits.total();
        stats
    })
}

/// How one run of a node places its partitions. Each move empties a journal, so half of the runs have few or none.
pub(super) fn drawn_placement(control: &Control, shards: usize) -> ShardPlacement {
    use ShardPlacement::{Fixed, Load, Random};
    if shards == 1 { Load } else { [Fixed, Load, Random, Random][control.random() as usize % 4] }
}

/// Starts the daemon. `started` gets a probe of each shard, on that shard. If the daemon cannot start, its process ends.
pub(super) fn run(
    control: &Control,
    machine: MachineId,
    shards: usize,
    boot: Arc<Boot>,
    started: Rc<dyn Fn(Probe)>,
) {
    let control = control.clone();
    let kept = Rc::new(boot);
    control.clone().boot(machine, shards, move |shard| {
        let boot = Arc::clone(&kept);
        let control = control.clone();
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
