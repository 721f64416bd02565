//! What does not work on this broker now, although the broker answers. DescribeLogDirs tells it to `flowstone cluster health`,
//! `can-stop` and `doctor`.

use crate::broker::Broker;
use flowstone_base::node::{CONTROLLER_SHARD, Node};
use flowstone_controller::told_directory;
use flowstone_metadata::Image;
use flowstone_quorum::MetadataQuorum;
use flowstone_runtime::now;
use flowstone_shard::shard::Shard;
use flowstone_store::{DiskProblem, LogDir, LogState};
use flowstone_types::{NodeId, PartitionId, Uuid};
use flowstone_wire::symptoms::{BrokenReplicas, Symptoms};
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// A node gets metadata twice a second. The election of a new active controller takes less than this.
const METADATA_AGE_MAX: Duration = Duration::from_secs(5);
/// With older metadata, a node has missed a response of the active controller.
const METADATA_LATE: Duration = Duration::from_secs(1);

/// The log directories that take no writes, each with the reason.
type BrokenDirs = BTreeMap<Uuid, String>;

/// Makes a test write to each directory, and adds what is wrong to `symptoms`. Returns the directories that take no writes.
pub async fn check(broker: &Rc<Broker>, symptoms: &mut Symptoms) -> BTreeSet<Uuid> {
    let node = &broker.node;
    let dirs = Arc::new(broken_dirs(node).await);
    symptoms.metadata_problem = match dirs.get(&node.metadata_dir.directory_id()) {
        Some(why) => why.clone(),
        None => metadata_problem(broker).await.unwrap_or_default(),
    };
    let ids = dirs.keys().copied().collect();
    let of_shard = move |broker: Rc<Broker>| {
        let own = broken_replicas(&broker, &dirs).into_iter();
        let mut all = silent_followers(&broker);
        all.extend(own.map(|(id, reason)| (id, NodeId::NONE, reason)));
        ready(all)
    };
    let mut groups: BTreeMap<(Uuid, NodeId, String), Vec<i32>> = BTreeMap::new();
    for (id, follower, reason) in broker.survey(of_shard).await.into_iter().flatten() {
        groups.entry((id.topic, follower, reason)).or_default().push(id.index);
    }
    let image = broker.view.image();
    for ((topic, follower, reason), partitions) in groups {
        let Some(topic) = image.topics.with_id(topic).map(|it| it.name.to_string()) else {
            continue;
        };
        symptoms.broken.push(BrokenReplicas {
            topic,
            partitions,
            reason,
            follower: follower.0,
            ..BrokenReplicas::default()
        });
    }
    ids
}

async fn broken_dirs(node: &Node) -> BrokenDirs {
    let mut broken = BrokenDirs::new();
    let all = || node.dirs.iter().chain([&node.metadata_dir]);
    // The test writes run at the same time, so several disks that hang take no longer than one.
    for dir in all() {
        dir.refresh_test_write(node.direct_io);
    }
    for dir in all() {
        let describe = |problem: DiskProblem| format!("{} {problem}", dir.path().display());
        let problem = dir.check_writes().await;
        broken.extend(problem.map(|problem| (dir.directory_id(), describe(problem))));
    }
    broken
}

async fn metadata_problem(broker: &Rc<Broker>) -> Option<String> {
    let judge = |quorum: &MetadataQuorum| {
        if quorum.waits_for_space() {
            return Some("the disk of its metadata log is full".to_owned());
        }
        let hangs_for = quorum.bypassed_for();
        if hangs_for > METADATA_AGE_MAX {
            let seconds = hangs_for.as_secs();
            return Some(format!("its metadata log has waited for its disk for {seconds} s"));
        }
        let age = quorum.stale_for();
        (age > METADATA_AGE_MAX)
            .then(|| format!("it has applied no metadata for {} s", age.as_secs()))
    };
    let ask = move |broker: &Rc<Broker>| ready(broker.quorum().replica().and_then(judge));
    broker.call(CONTROLLER_SHARD, ask).await
}

/// Whether the metadata log waits for disk space. Runs on the shard with the metadata quorum.
pub(super) fn is_metadata_disk_full(broker: &Broker) -> bool {
    broker.quorum().replica().is_some_and(MetadataQuorum::waits_for_space)
}

fn stale_for(broker: &Broker) -> Duration {
    broker.quorum().replica().map_or(Duration::ZERO, MetadataQuorum::stale_for)
}

/// Notes whether the active controller has answered a heartbeat.
pub(super) fn note_heartbeat(broker: &Broker, is_answered: bool) {
    let stale_since = &broker.membership().stale_since;
    let is_stale = is_answered && stale_for(broker) > METADATA_LATE;
    stale_since.set(is_stale.then(|| stale_since.get().unwrap_or_else(now)));
}

/// Whether this broker has applied no metadata for a session in which the active controller has worked. That is never so while
/// the quorum is lost. Runs on the shard with the metadata quorum.
pub(super) fn has_old_metadata(broker: &Broker) -> bool {
    let session_ms = broker.node.config.settings.broker_session_timeout_ms.max(0) as u64;
    let limit = Duration::from_millis(session_ms).max(METADATA_AGE_MAX);
    let stale_since = broker.membership().stale_since.get();
    stale_since.is_some_and(|since| now().since(since).min(stale_for(broker)) >= limit)
}

/// The in-sync followers for which this shard's leaders wait in vain. If only the link between two brokers is cut, nobody else
/// knows of that.
fn silent_followers(shard: &Shard) -> Vec<(PartitionId, NodeId, String)> {
    let reason = format!("it does not answer the leader, broker {}", shard.node.id);
    let mut silent = Vec::new();
    shard.replicas.for_each(|partition| {
        for follower in partition.replica().awaited_silent_followers() {
            silent.push((partition.id, follower, reason.clone()));
        }
    });
    silent
}

fn broken_replicas(shard: &Shard, dirs: &BrokenDirs) -> Vec<(PartitionId, String)> {
    const OFFLINE: &str = "its log is offline";
    let mut broken = Vec::new();
    shard.replicas.for_each(|partition| {
        let reason = match (dirs.get(&partition.log.directory_id()), partition.log.state()) {
            (Some(why), _) => why.as_str(),
            (None, LogState::Full) => "its disk is full",
            (None, LogState::Failed(_)) => OFFLINE,
            _ if partition.remote().is_some_and(|it| it.conflict().is_some()) => {
                "its log disagrees with tiered storage, see `flowstone tiered status`"
            }
            (None, LogState::Online | LogState::Closed) => return,
        };
        broken.push((partition.id, reason.to_owned()));
    });
    broken.extend(shard.replicas.offline().into_iter().map(|id| (id, OFFLINE.to_owned())));
    let hanging: Vec<Uuid> = dirs.keys().copied().collect();
    let unopened = unopened_in(shard, &shard.view.image(), &hanging);
    broken.extend(unopened.into_iter().map(|id| (id, "its log cannot be opened".to_owned())));
    broken
}

/// The replicas of a shard whose logs are not open yet, and wait for one of these directories.
pub(super) fn unopened_in(shard: &Shard, image: &Image, directories: &[Uuid]) -> Vec<PartitionId> {
    let waits = |id: &PartitionId| {
        let Some(topic) = image.topics.with_id(id.topic) else { return false };
        let Some(partition) = topic.partition(id.index) else { return false };
        let holder = shard.node.dirs.iter().find(|dir| dir.holds(&topic.name, id.index));
        let directory =
            holder.map(LogDir::directory_id).or(told_directory(partition, shard.node.id));
        // A log without a directory waits for the logs before it.
        directory.map_or(!directories.is_empty(), |it| directories.contains(&it))
    };
    shard.replicas.unopened().into_iter().filter(waits).collect()
}
