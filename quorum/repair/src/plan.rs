//! Makes the snapshot with which a repaired quorum starts.
//!
//! Invariants:
//!
//! - Every epoch, metadata offset and producer id of the snapshot is far above any that the cluster has used. So a node
//!   with older metadata installs the snapshot like any node that is behind, and no number is used twice.
//! - The snapshot sets `flowstone.repair.pending`, so the brokers delete no record until the operator confirms the repair.
//! - The same files give the same snapshot, in any order. Each controller makes the snapshot by itself.
//! - The snapshot's end offset contains its checksum. If controllers were repaired from different files, their logs
//!   differ for Raft too: the one with the shorter log installs the other snapshot, or the one with the longer log exits.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_controller::{REPAIR_PENDING_KEY, mark_inspected, unclean_enabled};
use flowstone_log::journal::checksum;
use flowstone_metadata::features::{ELR_VERSION, supported_by_broker};
use flowstone_metadata::kept::keep_record;
use flowstone_metadata::records::{RegisterBrokerRecord, TopicRecord};
use flowstone_metadata::{
    ConfigResource, Delta, Image, MetadataRecord, Partition, ResourceKind, Topics,
};
use flowstone_plan::Subject;
use flowstone_raft::SnapshotId;
use flowstone_raft::control::{KraftVersionRange, KraftVoter, KraftVoters};
use flowstone_types::{LeaderEpoch, NodeId, Offset, PartitionId, Timestamp, Uuid};

use crate::deletions::{self, Deletion};
use crate::diff::{self, Difference};
use crate::error::PlanError;
use crate::metadata_log::snapshot;
use crate::node_users;
use crate::placement::{Found, Outcome, place};
use crate::restore;
use crate::saved::{Backup, Metadata, NodeState, TopicDefault};
use crate::sources::{Choices, Sources};
use crate::topic_states;
use crate::topics::{self, Chosen, TopicChange};

/// How far quorum, leader and partition epochs move. The step covers what only absent nodes and clients have seen, and
/// allows 20,000 repairs.
const EPOCH_STEP: i32 = 100_000;
/// How far metadata offsets move, and with them broker epochs. The same for producer ids.
const OFFSET_STEP: i64 = 1_000_000_000;
/// The checksum of the snapshot adds less than this to its end offset.
const CHECKSUM_OFFSETS: u32 = 100_000_000;
/// The next producer id is at least the time of the repair in milliseconds, times this. So the second restore of one
/// backup gives other ids than the first.
const PRODUCER_IDS_PER_MS: i64 = 1_000;
/// How long a deleted topic is kept whose own time is lost: one day.
const KEPT_MS: i64 = 86_400_000;
/// Kafka's `DirectoryId.UNASSIGNED`.
const UNASSIGNED: Uuid = Uuid(1);

/// A repair.
#[derive(Clone, PartialEq, Debug)]
pub struct Plan {
    /// The node with the latest metadata. `None` for the backup.
    pub latest_node: Option<NodeId>,
    /// The position of the latest metadata.
    pub latest: SnapshotId,
    /// Whether the cluster may have had later changes, which are lost.
    pub may_be_outdated: bool,
    /// The number of records after that position that were taken from damaged logs.
    pub salvaged_records: usize,
    /// The voters.
    pub voters: Vec<NodeId>,
    /// The nodes on which the command must run: the voters, the nodes whose metadata log is damaged or has an unreadable end,
    /// and the brokers of `log_starts`.
    pub nodes: Vec<NodeId>,
    /// The leader epoch of all partitions.
    pub leader_epoch: LeaderEpoch,
    /// The first producer id that will be assigned.
    pub next_producer_id: i64,
    /// The number of partitions.
    pub partition_count: usize,
    /// The topics that need the operator's attention.
    pub topics: Vec<(String, TopicChange)>,
    /// The partitions that need the operator's attention.
    pub partitions: Vec<PartitionChange>,
    /// The configs, users, ACLs and quotas that need the operator's attention.
    pub differences: Vec<Difference>,
    /// The topics whose records the repaired cluster may delete.
    pub deletions: Vec<Deletion>,
    /// What the repair changes in each topic, and in the ACLs of other resources.
    pub changes: Vec<flowstone_plan::Difference>,
    /// The logs that may lead, and that have records which another replica has trimmed.
    pub log_starts: Vec<LogStart>,
    /// The position of the snapshot.
    pub id: SnapshotId,
    /// The snapshot file.
    pub snapshot: Bytes,
}

/// A log start that the command raises on a broker's disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogStart {
    /// The broker.
    pub broker: NodeId,
    /// The id of the log directory.
    pub directory: Uuid,
    /// The topic's name, and the partition's index.
    pub partition: (String, i32),
    /// The new log start offset.
    pub start: Offset,
}

/// A partition of the repaired cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionChange {
    /// The topic's name.
    pub topic: String,
    /// The partition's index.
    pub index: i32,
    /// The replicas in the latest metadata.
    pub before: Vec<NodeId>,
    /// The replicas after the repair.
    pub replicas: Vec<NodeId>,
    /// The replicas that may lead.
    pub eligible: Vec<NodeId>,
    /// The highest log start of the replicas.
    pub start: Offset,
    /// The end of the most complete log.
    pub end: Option<Offset>,
    /// What the repair means for the partition.
    pub outcome: Outcome,
}

/// Plans a repair. With a backup, configs, ACLs and quotas are those of the backup. Everything else is from the latest
/// metadata, and from the disks.
pub fn plan(
    backup: Option<&Backup>,
    nodes: &[NodeState],
    choices: &Choices,
) -> Result<Plan, PlanError> {
    let sources = Sources::read(backup, nodes, choices)?;
    let Sources { nodes, brokers, latest, time, .. } = &sources;
    let (kraft_version, voters) = voters(sources.kraft_version, nodes)?;
    let counters =
        Counters::above(nodes, &sources.metadata, latest, *time).ok_or(PlanError::Exhausted)?;
    let mut topics = topics::choose(&sources, choices)?;

    let mut image = match &sources.backup {
        Some(backup) => restore::merge(latest, backup, choices.restores_credentials),
        None => latest.clone(),
    };
    if choices.sets_node_users {
        node_users::set(&mut image, &sources);
    }
    node_users::check(&image, &sources)?;
    image.topics = Topics::default();
    image.next_producer_id = counters.producer_id;
    image.configs =
        image.configs.into_iter().filter(|(it, _)| it.kind != ResourceKind::Topic).collect();
    image.controllers.clear();
    register(&mut image, brokers, counters.offset - 1);
    for topic in &topics.kept {
        add_kept_topic(&mut image, topic, &sources, counters);
    }
    let mut partitions = Vec::new();
    let mut deletions = Vec::new();
    let mut changes = Vec::new();
    let mut log_starts = Vec::new();
    let has_other_acls = !image.acls.keys().eq(latest.acls.keys());
    let voter_ids: Vec<NodeId> = voters.voters.iter().map(|voter| NodeId(voter.voter_id)).collect();
    let is_unclean = |it: &TopicDefault| {
        it.key == restore::UNCLEAN_KEY && it.value.trim().eq_ignore_ascii_case("true")
    };
    let unclean_in_file: Vec<NodeId> = nodes
        .iter()
        .filter(|it| it.config.topic_defaults.iter().any(is_unclean))
        .map(|it| it.id())
        .collect();
    for topic in &topics.live {
        let name = topic.name;
        let placed = add_topic(&mut image, topic, brokers, counters);
        // Any voter may become the active controller.
        let allows = |voter: &NodeId| {
            unclean_enabled(&image, *voter, name).unwrap_or_else(|| unclean_in_file.contains(voter))
        };
        let is_one_behind = placed.iter().any(|it| it.eligible.len() < it.replicas.len());
        if is_one_behind && voter_ids.iter().any(allows) {
            set(&mut image, ConfigResource::topic(name), restore::UNCLEAN_KEY, "false");
            topics.changes.push((name.to_string(), TopicChange::UncleanElection));
        }
        let leaders = deletions::leaders(&image, &sources, topic, &placed);
        deletions.extend(deletions::of_topic(&sources, name, &leaders));
        changes.extend(topic_states::compare((&sources, &image), topic, &leaders, has_other_acls));
        log_starts.extend(placed.iter().flat_map(|it| starts_to_raise(topic, it)));
        partitions.extend(placed.into_iter().filter(|it| it.outcome != Outcome::Unchanged));
    }
    let acl_rows = changes.iter().filter(|row| matches!(row.subject, Subject::Acl(_)));
    let with_other_acls: BTreeSet<&String> = acl_rows.map(|row| &row.topic).collect();
    for (name, change) in &mut topics.changes {
        if *change == TopicChange::Newer && with_other_acls.contains(&*name) {
            *change = TopicChange::NewerWithOtherAcls;
        }
    }
    if has_other_acls {
        changes.extend(topic_states::compare_kept(&sources, &image));
    }
    changes.extend(topic_states::compare_other_resources(&sources, &image));
    set(&mut image, ConfigResource::all_brokers(), REPAIR_PENDING_KEY, "true");
    let mut id = SnapshotId { end: Offset(counters.offset), epoch: counters.quorum_epoch };
    let snapshot = snapshot(&image, id, (kraft_version, &voters), *time)?;
    id.end = id.end.plus((checksum(&snapshot) % CHECKSUM_OFFSETS).into());
    // A node also refuses to start with damage that its last snapshot covers.
    let is_unreadable = |it: &NodeState| it.metadata.is_damaged || it.metadata.has_unreadable_end;
    let is_trimmed = |node: &NodeState| log_starts.iter().any(|it| it.broker == node.id());
    let targets = nodes
        .iter()
        .filter(|it| is_unreadable(it) || is_trimmed(it) || voter_ids.contains(&it.id()));
    Ok(Plan {
        nodes: targets.map(|node| node.id()).collect(),
        latest_node: sources.latest_node,
        latest: sources.position,
        may_be_outdated: sources.may_be_outdated,
        salvaged_records: sources.salvaged_records,
        voters: voter_ids,
        leader_epoch: counters.leader_epoch,
        next_producer_id: counters.producer_id,
        partition_count: topics.live.iter().map(|topic| topic.partitions as usize).sum(),
        topics: topics.changes,
        partitions,
        differences: diff::compare(&sources, &image),
        deletions,
        changes,
        log_starts,
        id,
        snapshot,
    })
}

fn starts_to_raise(topic: &Chosen<'_>, placed: &PartitionChange) -> Vec<LogStart> {
    let logs = topic.logs.get(&placed.index).into_iter().flatten();
    logs.filter(|it| placed.eligible.contains(&it.broker) && it.log.start < placed.start.0)
        .map(|it| LogStart {
            broker: it.broker,
            directory: it.log.directory,
            partition: (topic.name.into(), placed.index),
            start: placed.start,
        })
        .collect()
}

/// The `kraft.version` and the voters. In a dynamic quorum, each controller with a state file is a voter.
fn voters(kraft_version: i16, nodes: &[&NodeState]) -> Result<(i16, KraftVoters), PlanError> {
    let controllers = || nodes.iter().filter(|node| !node.config.controller_listeners.is_empty());
    let configured = &controllers().next().ok_or(PlanError::NoController)?.config.static_voters;
    let is_static = kraft_version == 0 && !configured.is_empty();
    let voter = |node: &&NodeState| KraftVoter {
        voter_id: node.config.node_id,
        voter_directory_id: node.metadata_directory,
        endpoints: node.config.controller_listeners.clone(),
        kraft_version_feature: KraftVersionRange {
            max_supported_version: 1,
            ..KraftVersionRange::default()
        },
        ..KraftVoter::default()
    };
    let is_voter = |voter: &KraftVoter| !is_static || configured.contains(&voter.voter_id);
    let voters: Vec<KraftVoter> = controllers().map(voter).filter(is_voter).collect();
    if is_static && 2 * voters.len() <= configured.len() {
        return Err(PlanError::NoMajority(configured.iter().copied().map(NodeId).collect()));
    }
    Ok((i16::from(!is_static), KraftVoters { voters, ..KraftVoters::default() }))
}

/// The numbers that must never go back.
#[derive(Clone, Copy)]
struct Counters {
    quorum_epoch: LeaderEpoch,
    offset: i64,
    leader_epoch: LeaderEpoch,
    partition_epoch: i32,
    producer_id: i64,
}

impl Counters {
    /// `None` if one of them would overflow.
    fn above(
        nodes: &[&NodeState],
        metadata: &[&Metadata],
        latest: &Image,
        time: Timestamp,
    ) -> Option<Self> {
        fn epoch(seen: impl Iterator<Item = i32>) -> Option<i32> {
            let highest = seen.max().unwrap_or(0).max(0);
            highest.checked_add(2 * EPOCH_STEP).map(|_| highest + EPOCH_STEP)
        }
        let partitions = || latest.topics.iter().flat_map(|topic| topic.partitions());
        let quorum_epochs = nodes.iter().map(|node| node.quorum_epoch);
        let in_logs = nodes.iter().flat_map(|node| node.replicas.iter().chain(&node.kept_logs));
        let in_logs = in_logs.map(|log| log.last_epoch);
        let leader_epochs = partitions().map(|(_, it)| it.leader_epoch.0).chain(in_logs);
        let leader_epoch = epoch(leader_epochs)?;
        // A partition epoch is never below the leader epoch.
        let partition_epochs = partitions().map(|(_, it)| it.partition_epoch);
        let partition_epoch = epoch(partition_epochs.chain([leader_epoch - EPOCH_STEP]))?;
        let broker_epochs = nodes.iter().map(|node| node.broker_epoch);
        let offset = metadata.iter().map(|it| it.end).chain(broker_epochs).max()?;
        let by_time = time.0.checked_mul(PRODUCER_IDS_PER_MS)?;
        Some(Self {
            quorum_epoch: LeaderEpoch(epoch(
                metadata.iter().map(|it| it.epoch).chain(quorum_epochs),
            )?),
            offset: offset.checked_add(2 * OFFSET_STEP).map(|_| offset + OFFSET_STEP)?,
            leader_epoch: LeaderEpoch(leader_epoch),
            partition_epoch,
            producer_id: latest.next_producer_id.checked_add(OFFSET_STEP)?.max(by_time),
        })
    }
}

/// Fences all brokers, in a new epoch. No process has these incarnation ids, so a broker that still runs exits before it
/// applies the snapshot to its logs.
fn register(image: &mut Image, inspected: &BTreeMap<NodeId, &NodeState>, epoch: i64) {
    let has_directories = image.metadata_version().has_directories();
    let ids: Vec<NodeId> = image.brokers.keys().chain(inspected.keys()).copied().collect();
    for id in ids {
        let unknown = || RegisterBrokerRecord {
            broker_id: id.0,
            features: supported_by_broker(),
            ..RegisterBrokerRecord::default()
        };
        let mut broker = RegisterBrokerRecord {
            broker_epoch: epoch,
            incarnation_id: Uuid::ZERO,
            fenced: true,
            in_controlled_shutdown: false,
            ..image.brokers.get(&id).map_or_else(unknown, |known| (**known).clone())
        };
        if let Some(node) = inspected.get(&id) {
            mark_inspected(&mut broker, node.broker_epoch);
            broker.log_dirs = if has_directories { node.directories.clone() } else { Vec::new() };
        }
        apply(image, broker);
    }
}

/// Adds a topic to the image. No partition has a leader: the controller elects an eligible replica when its broker starts.
/// Returns all its partitions.
fn add_topic(
    image: &mut Image,
    topic: &Chosen<'_>,
    inspected: &BTreeMap<NodeId, &NodeState>,
    counters: Counters,
) -> Vec<PartitionChange> {
    let name = topic.name;
    apply(image, TopicRecord { name: name.into(), topic_id: topic.id, ..TopicRecord::default() });
    if !topic.configs.is_empty() {
        image.configs.insert(ConfigResource::topic(name), Arc::new(topic.configs.clone()));
    }
    let version = image.metadata_version();
    let has_elr = image.feature(ELR_VERSION) > 0;
    let min_isr = [ConfigResource::topic(name), ConfigResource::all_brokers()]
        .iter()
        .find_map(|resource| image.config(resource, "min.insync.replicas")?.parse().ok())
        .unwrap_or(1);
    let any_logs = topic.logs.values().next();
    let mut changes = Vec::new();
    for index in 0..topic.partitions {
        let logs = topic.logs.get(&index);
        let known = topic.told.and_then(|topic| topic.partition(index));
        let told = known.cloned().unwrap_or_else(|| {
            let brokers = logs.or(any_logs).into_iter().flatten().map(|found| found.broker);
            let brokers: Vec<NodeId> = brokers.collect();
            let directories = alloc::vec![UNASSIGNED; brokers.len()];
            Arc::new(Partition::new(brokers.clone(), directories, brokers))
        });
        let logs: &[Found<'_>] = logs.map_or(&[], Vec::as_slice);
        let placed = place(&told, logs, min_isr, |broker| !inspected.contains_key(&broker));
        let directory = |broker: &NodeId| {
            let found = logs.iter().find(|found| found.broker == *broker);
            let at = told.replicas.iter().position(|replica| replica == broker);
            let of_absent = at.filter(|_| !inspected.contains_key(broker));
            let of_absent = of_absent.map(|at| told.directories[at]);
            found.map(|found| found.log.directory).or(of_absent).unwrap_or(UNASSIGNED)
        };
        let directories = placed.replicas.iter().map(directory).collect();
        let mut partition = Partition {
            leader_epoch: counters.leader_epoch,
            partition_epoch: counters.partition_epoch,
            ..Partition::new(placed.replicas.clone(), directories, Vec::new())
        };
        let first = placed.eligible.iter().copied().take(1).collect();
        if has_elr {
            partition.eligible = placed.eligible[..].into();
            partition.last_known = first;
        } else {
            partition.isr = first; // A broker that registers leaves an ISR, unless it is the last member.
        }
        if BTreeSet::from_iter(&placed.replicas) == BTreeSet::from_iter(&told.replicas) {
            partition.adding.clone_from(&told.adding);
            partition.removing.clone_from(&told.removing);
        }
        apply(image, partition.to_record(PartitionId { topic: topic.id, index }, version));
        changes.push(PartitionChange {
            topic: name.into(),
            index,
            before: known.map_or_default(|known| known.replicas.to_vec()),
            replicas: placed.replicas,
            eligible: placed.eligible,
            start: placed.start,
            end: placed.end,
            outcome: placed.outcome,
        });
    }
    changes
}

/// Adds a deleted topic whose logs are kept. Its ISRs have the replicas with the most complete logs. No topic may have its name yet.
fn add_kept_topic(
    image: &mut Image,
    topic: &Chosen<'_>,
    sources: &Sources<'_>,
    counters: Counters,
) {
    for placed in add_topic(image, topic, &sources.brokers, counters) {
        let id = PartitionId { topic: topic.id, index: placed.index };
        let mut partition = Partition::clone(image.topics.partition(id).expect("it was added"));
        partition.isr = placed.eligible.into();
        (partition.eligible, partition.last_known) = Default::default();
        apply(image, partition.to_record(id, image.metadata_version()));
    }
    let unknown = (sources.time, Timestamp(sources.time.0.saturating_add(KEPT_MS)));
    let known = sources.latest.kept.with_id(topic.id);
    let (deleted, until) = known.map_or(unknown, |known| (known.deleted, known.until));
    apply(image, keep_record(topic.id, deleted, until));
}

fn set(image: &mut Image, resource: ConfigResource, key: &str, value: &str) {
    Arc::make_mut(image.configs.entry(resource).or_default()).insert(key.into(), value.into());
}

fn apply(image: &mut Image, record: impl Into<MetadataRecord>) {
    image.apply(record.into(), &mut Delta::default()).expect("the record was made for this image");
}
