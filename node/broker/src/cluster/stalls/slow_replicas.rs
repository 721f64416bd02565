//! Takes the replicas of slow disks out of their ISRs. `replica_dirs.rs` brings them back.
//!
//! The leaders of a broker with old metadata leave in the same way, because it needs no metadata. They would miss each move, and as
//! coordinators they would send markers to former leaders. Its followers stay: they could not return if the ISR needed them.
//!
//! The first request reports the disks, and asks which replicas could leave. A controller that does not know the question grants
//! nothing. Then the leaders among them prepare to step down, and the second request makes the change.

use super::probe::Probe;
use super::timing::in_force;
use crate::broker::Broker;
use crate::cluster::{controller_link, health};
use flowstone_base::life::Stage;
use flowstone_controller::LOST_DIRECTORY;
use flowstone_controller::messages::{AssignReplicasToDirsRequest, SlowReplica};
use flowstone_metadata::floor;
use flowstone_partition::stalls::{DiskSpeed, Timing};
use flowstone_replicas::partition::Partition;
use flowstone_replicas::traffic::add;
use flowstone_runtime::local::Notify;
use flowstone_runtime::{deadline, now, sleep};
use flowstone_shard::shard::Shard;
use flowstone_types::{Instant, LeaderEpoch, NodeId, PartitionId, Uuid, millis};
use flowstone_wire::symptoms::Kind;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::rc::Rc;
use std::time::Duration;
use tracing::warn;

/// How often the report of a slow disk is repeated.
pub(super) const REPORT_EVERY: Duration = Duration::from_secs(1);
/// What the operator is told of leaders that do not step down.
const STAYS: &str = "leaders stay on a slow disk, because producers with acks=0 would lose records. To move them anyway, run `flowstone cluster drain`";

/// The speeds of the log directories, and whether the metadata advances.
#[derive(Default)]
pub(super) struct Speeds {
    by_directory: RefCell<BTreeMap<Uuid, DiskSpeed>>,
    has_old_metadata: Cell<bool>,
    worsened: Notify,
}

impl Speeds {
    pub fn set(&self, directory: Uuid, speed: DiskSpeed) {
        if self.by_directory.borrow_mut().insert(directory, speed) < Some(speed) {
            self.worsened.notify_all();
        }
    }

    /// Notes whether the broker has old metadata.
    pub fn check_metadata(&self, broker: &Broker) {
        let is_old = health::has_old_metadata(broker);
        if !self.has_old_metadata.replace(is_old) && is_old {
            warn!(
                "this broker has applied no metadata for broker.session.timeout.ms, although the active controller answers"
            );
            self.worsened.notify_all();
        }
    }

    fn at_least(&self, least: DiskSpeed) -> Vec<Uuid> {
        self.by_directory
            .borrow()
            .iter()
            .filter(|(_, speed)| **speed >= least)
            .map(|(id, _)| *id)
            .collect()
    }
}

/// The brokers that share partitions with a slow disk.
#[derive(Default)]
pub(super) struct Peers {
    probes: BTreeMap<NodeId, Probe>,
    /// Those that have answered the last probe in time.
    answering: Vec<i32>,
}

impl Peers {
    pub(super) async fn probe(&mut self, shard: &Shard, replicas: &[SlowReplica], timing: Timing) {
        let image = shard.view.image();
        let began = now();
        let partitions = replicas.iter().filter_map(|it| image.topics.partition(it.id()));
        let mut ids: BTreeSet<NodeId> =
            partitions.flat_map(|it| it.replicas.iter().copied()).collect();
        ids.retain(|id| *id != shard.node.id && image.is_active(*id));
        self.probes.retain(|id, _| ids.contains(id));
        for id in ids {
            self.probes.entry(id).or_default().send(shard, id, 2 * timing.limit);
        }
        for probe in self.probes.values() {
            deadline(began.after(timing.limit / 2), probe.ended()).await;
        }
        let answering = self.probes.iter().filter(|(_, probe)| probe.answered() >= began);
        self.answering = answering.map(|(id, _)| id.0).collect();
    }
}

/// Whether a replica has left its ISR because `directory` is slow, and the ISR keeps its floor without it. Once a write hangs for
/// `replica.lag.time.max.ms`, `min.insync.replicas` are enough: an idle replica would join, and stop the next producer.
pub fn stays_out(shard: &Shard, id: PartitionId, directory: Uuid) -> bool {
    let mut dirs = shard.node.dirs.iter();
    let Some(dir) = dirs.find(|dir| dir.directory_id() == directory && dir.is_slow()) else {
        return false;
    };
    let hangs =
        dir.oldest_write_age() >= millis(shard.node.config.settings.replica_lag_time_ms_max);
    is_out_above_floor(shard, id, hangs)
}

/// Whether a replica is in the lost directory, and its ISR keeps the floor without it. If its disk `hangs`, that floor is
/// `min.insync.replicas`.
pub(super) fn is_out_above_floor(shard: &Shard, id: PartitionId, hangs: bool) -> bool {
    let me = shard.node.id;
    let image = shard.view.image();
    let (Some(told), Ok(settings)) = (image.topics.partition(id), shard.view.settings(id.topic))
    else {
        return false;
    };
    let rack = |node: &NodeId| image.rack(*node);
    let min_isr = usize::try_from(settings.min_insync_replicas).unwrap_or(1);
    let isr = told.isr.iter().map(rack);
    told.replicas.iter().zip(&*told.directories).any(|place| place == (&me, &LOST_DIRECTORY))
        && (floor::is_kept(isr.clone().chain([rack(&me)]), isr, min_isr)
            || hangs && told.isr.len() >= min_isr.max(1))
}

/// Tells the controller of slow disks until the node stops.
pub(super) async fn report(broker: Rc<Broker>, speeds: Rc<Speeds>) {
    // Leaders whose request got no answer. They ask again even if the disk is quick by now: only a new epoch ends their step down.
    let mut unanswered = Vec::new();
    let mut peers = Peers::default();
    while broker.life.stage() < Stage::Stopping {
        let worsened = speeds.worsened.notified();
        let patience = || in_force(&broker.view).map_or(Duration::ZERO, Timing::interval);
        unanswered = leave(&broker, &peers, unanswered, patience()).await;
        let has_doubts =
            speeds.has_old_metadata.get() || !speeds.at_least(DiskSpeed::Doubtful).is_empty();
        if has_doubts && broker.view.image().metadata_version().has_directories() {
            let granted = ask_who_may_leave(&broker, &mut peers, &speeds).await;
            if unanswered.is_empty() {
                unanswered = leave(&broker, &peers, granted, patience()).await;
            }
        }
        let is_over = !has_doubts && unanswered.is_empty();
        deadline(if is_over { Instant::NEVER } else { now().after(REPORT_EVERY) }, worsened).await;
    }
}

async fn ask_who_may_leave(
    broker: &Rc<Broker>,
    peers: &mut Peers,
    speeds: &Speeds,
) -> Vec<SlowReplica> {
    let slow = speeds.at_least(DiskSpeed::Slow);
    let mut replicas = Vec::new();
    let has_old_metadata = speeds.has_old_metadata.get();
    if let Some(timing) = in_force(&broker.view).filter(|_| has_old_metadata || !slow.is_empty()) {
        let slow = slow.clone();
        let of_shard = move |broker: Rc<Broker>| {
            if !broker.node.status.has_acks_0_producer() {
                broker.replicas.for_each(Partition::forget_acks_0);
            }
            ready(in_sync_on(&broker, &slow, has_old_metadata))
        };
        replicas = broker.on_all(of_shard).await.concat();
        peers.probe(broker, &replicas, timing).await;
    }
    let request = AssignReplicasToDirsRequest {
        slow_directories: speeds.at_least(DiskSpeed::Doubtful),
        may_leave: replicas.clone(),
        ..AssignReplicasToDirsRequest::default()
    };
    let asked = now();
    let interval = in_force(&broker.view).map_or(Duration::ZERO, Timing::interval);
    let results = ask(broker, peers, request).await;
    // A controller on the same storage answers when the stall is over. The next test write shows that.
    if now().since(asked) > interval && results.contains(&true) {
        sleep(3 * interval).await;
    }
    let has_caught_up = has_old_metadata && !health::has_old_metadata(broker);
    if has_caught_up || speeds.at_least(DiskSpeed::Slow) != slow {
        return Vec::new();
    }
    granted(replicas, results)
}

pub(super) fn granted(replicas: Vec<SlowReplica>, results: Vec<bool>) -> Vec<SlowReplica> {
    replicas
        .into_iter()
        .zip(results)
        .filter_map(|(replica, is_granted)| is_granted.then_some(replica))
        .collect()
}

/// The in-sync replicas of a shard in these directories, and with `all_leaders` its other leaders. Leaders that must stay are
/// left out.
fn in_sync_on(shard: &Shard, directories: &[Uuid], all_leaders: bool) -> Vec<SlowReplica> {
    let image = shard.view.image();
    let is_in_sync =
        |id| image.topics.partition(id).is_some_and(|it| it.isr.contains(&shard.node.id));
    let (staying, others): (Vec<_>, Vec<_>) = shard
        .replicas
        .all()
        .into_iter()
        .filter(|it| {
            let may_step_down = all_leaders && it.is_led() && !it.replica().must_keep_leading();
            (may_step_down || directories.contains(&it.log.directory_id())) && is_in_sync(it.id)
        })
        .partition(|it| it.replica().must_keep_leading());
    for topic in staying.iter().map(|it| &*it.topic).collect::<BTreeSet<_>>() {
        let subject = format!("topic {topic} on broker {}", shard.node.id);
        shard
            .metrics
            .symptoms
            .borrow_mut()
            .note(now(), Kind::SlowReplicas, subject, || STAYS.to_owned());
    }
    let open = others.iter().map(|it| (it.id, it.is_led().then(|| it.leader_epoch())));
    let unopened = health::unopened_in(shard, &image, directories);
    let unopened = unopened.into_iter().filter(|id| is_in_sync(*id)).map(|id| {
        let led = image.topics.partition(id).filter(|it| it.leader == shard.node.id);
        (id, led.map(|it| it.leader_epoch))
    });
    let replica = |(id, leader_epoch): (PartitionId, Option<LeaderEpoch>)| SlowReplica {
        topic_id: id.topic,
        partition_index: id.index,
        leader_epoch: leader_epoch.unwrap_or(LeaderEpoch::NONE).0,
        ..SlowReplica::default()
    };
    open.chain(unopened).map(replica).collect()
}

/// Has replicas leave their ISRs. Leaders wait for their followers up to `patience`. Returns the leaders for which the outcome is unknown.
pub(super) async fn leave(
    broker: &Rc<Broker>,
    peers: &Peers,
    replicas: Vec<SlowReplica>,
    patience: Duration,
) -> Vec<SlowReplica> {
    let leads = |replica: &SlowReplica| replica.leader_epoch != LeaderEpoch::NONE.0;
    let until = now().after(patience);
    let prepare = move |owner: &Rc<Broker>, id, replica: SlowReplica| {
        let partition = owner.replicas.find(id);
        let epoch = LeaderEpoch(replica.leader_epoch);
        if partition.is_none() && leads(&replica) {
            owner.replicas.step_down_when_open(id, epoch);
        }
        async move {
            match partition.filter(|_| leads(&replica)) {
                Some(leader) => leader.prepare_to_step_down(epoch, until).await.then_some(replica),
                None => Some(replica),
            }
        }
    };
    let prepared =
        broker.on_owners(replicas.into_iter().map(|it| (it.id(), it)).collect(), prepare).await;
    let prepared: Vec<SlowReplica> = prepared.into_iter().flatten().collect();
    if prepared.is_empty() {
        return prepared;
    }
    let request = AssignReplicasToDirsRequest {
        leave: prepared.clone(),
        ..AssignReplicasToDirsRequest::default()
    };
    let results = ask(broker, peers, request).await;
    if results.is_empty() {
        return prepared.into_iter().filter(leads).collect();
    }
    let left = granted(prepared, results);
    let leaders: Vec<_> = left
        .iter()
        .filter(|it| leads(it))
        .map(|it| (it.id(), LeaderEpoch(it.leader_epoch)))
        .collect();
    if left.iter().any(|it| !it.is_damaged) {
        add(&broker.replicas.work.stalls.slow_removals, left.len() as u64);
        warn!(
            replicas = left.len(),
            leaders = leaders.len(),
            "replicas have left their ISRs, because their disk is slow or the metadata is old (flowstone.silence.ms)"
        );
    }
    let step_down = |owner: &Rc<Broker>, id, epoch| {
        if let Some(partition) = owner.replicas.find(id) {
            partition.stepped_down(epoch);
        }
        ready(())
    };
    broker.on_owners(leaders, step_down).await;
    Vec::new()
}

/// There are no results if the request has failed.
pub(super) async fn ask(
    broker: &Rc<Broker>,
    peers: &Peers,
    mut request: AssignReplicasToDirsRequest,
) -> Vec<bool> {
    request.broker_id = broker.node.id.0;
    request.broker_epoch = broker.node.broker_epoch();
    request.answering_brokers.clone_from(&peers.answering);
    controller_link::ask(broker, request).await.map_or_default(|response| response.granted)
}
