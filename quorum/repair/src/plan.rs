//! Makes the snapshot with which a repaired quorum starts.
//!
//! Invariants:
//!
//! - Every epoch, metadata offset and producer id of the snapshot is far above any that the cluster has used. So a node
//!   with older metadata installs the snapshot like any node that is behind, and no number is used twice.
//! - The same files give the same snapshot, in any order. Each controller makes the snapshot by itself.
//! - The snapshot's end offset contains its checksum. If controllers were repaired from different files, their logs
//!   differ for Raft too: the one with the shorter log installs the other snapshot, or the one with the longer log exits.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_controller::{INSPECTED_INCARNATION, unclean_enabled};
use flowstone_log::journal::checksum;
use flowstone_metadata::features::{ELR_VERSION, supported_by_broker};
use flowstone_metadata::log::LogError;
use flowstone_metadata::records::{ConfigRecord, RegisterBrokerRecord, TopicRecord};
use flowstone_metadata::{
    ConfigResource, Delta, Image, LoadError, MetadataRecord, Partition, ResourceKind, Topics,
    snapshot_file,
};
use flowstone_raft::SnapshotId;
use flowstone_raft::control::{KraftVersionRange, KraftVoter, KraftVoters};
use flowstone_types::{LeaderEpoch, NodeId, Offset, PartitionId, Timestamp, Uuid};

use crate::metadata_log::snapshot;
use crate::placement::{Found, Outcome, place};
use crate::saved::{Backup, Metadata, NodeState};
use crate::topics::{self, Kept, TopicChange};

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
/// Kafka's `DirectoryId.UNASSIGNED`.
const UNASSIGNED: Uuid = Uuid(1);

/// A repair.
#[derive(Clone, PartialEq, Debug)]
pub struct Plan {
    /// The node with the latest metadata. `None` for the backup.
    pub latest_node: Option<NodeId>,
    /// The position of the latest metadata.
    pub latest: SnapshotId,
    /// The voters.
    pub voters: Vec<NodeId>,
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
    /// The position of the snapshot.
    pub id: SnapshotId,
    /// The snapshot file.
    pub snapshot: Bytes,
}

/// A partition whose outcome is not [`Outcome::Unchanged`].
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
    /// The end of the most complete log.
    pub end: Option<Offset>,
    /// What the repair means for the partition.
    pub outcome: Outcome,
}

/// Why there is no plan.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PlanError {
    /// A node has two files.
    #[error("there are two state files of node {0}")]
    Twice(NodeId),
    /// The files are from different clusters.
    #[error("the state file of node {node} is from cluster {found}, not from cluster {wanted}")]
    OtherCluster {
        /// The node.
        node: NodeId,
        /// Its cluster id.
        found: String,
        /// The cluster id of the backup, or of the first node.
        wanted: String,
    },
    /// There is nothing to recover from.
    #[error("none of these nodes has metadata. Use `flowstone metadata restore` with a backup")]
    NoMetadata,
    /// The metadata with the highest epoch does not continue that of the cluster.
    #[error(
        "node {0} has the latest metadata, but none of the topics that another file and the brokers' disks have. \
         If newly formatted controllers have run, move their __cluster_metadata-0 out of the log directory, and inspect them again. \
         If all these topics were deleted, move their directories out of the brokers' log directories, and inspect those brokers again"
    )]
    FormattedAgain(NodeId),
    /// There would be no voter.
    #[error("none of these nodes is a controller. Format and inspect the new controllers too")]
    NoController,
    /// The repaired static voters could not elect a leader.
    #[error(
        "a majority of controller.quorum.voters ({}) needs a state file. Format and inspect the new controllers too",
        list(.0)
    )]
    NoMajority(Vec<NodeId>),
    /// Registered brokers have no file.
    #[error(
        "there is no state file of the brokers {ids}. Inspect them too, or add --without {ids} if their disks are lost. \
         Records that only these brokers have can then be lost",
        ids = list(.0)
    )]
    MissingBrokers(Vec<NodeId>),
    /// A counter would overflow.
    #[error("an epoch, an offset or a producer id of this cluster is too high to be raised")]
    Exhausted,
    /// The metadata in a file cannot be read.
    #[error("cannot read the metadata in a file: {0}")]
    Load(#[from] LoadError),
    /// The snapshot cannot be written.
    #[error("cannot write the snapshot: {0}")]
    Write(#[from] LogError),
}

fn list(nodes: &[NodeId]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// Plans a repair. With a backup, configs, ACLs, credentials and quotas are those of the backup. Everything else is
/// from the latest metadata, and from the disks. `without` has the brokers that may lack a state file.
pub fn plan(
    backup: Option<&Backup>,
    nodes: &[NodeState],
    without: &[NodeId],
) -> Result<Plan, PlanError> {
    let mut nodes: Vec<&NodeState> = nodes.iter().collect();
    nodes.sort_by_key(|node| node.config.node_id);
    check(backup, &nodes)?;
    let of_nodes = nodes.iter().map(|node| (Some(NodeId(node.config.node_id)), &node.metadata));
    let all: Vec<_> = of_nodes.chain(backup.map(|backup| (None, &backup.metadata))).collect();
    let readable = all.iter().filter(|(_, metadata)| metadata.exists());
    let latest = readable.max_by_key(|(_, metadata)| (metadata.epoch, metadata.end));
    let &(latest_node, position) = latest.ok_or(PlanError::NoMetadata)?;
    let (head, latest) = snapshot_file::read(&position.snapshot)?;
    let metadata: Vec<&Metadata> = all.iter().map(|(_, metadata)| *metadata).collect();
    if let Some(node) = latest_node
        && lacks_all_topics(&latest, &metadata, &nodes)?
    {
        return Err(PlanError::FormattedAgain(node));
    }
    let base = match backup {
        Some(backup) => snapshot_file::read(&backup.metadata.snapshot)?.1,
        None => latest.clone(),
    };
    let brokers = nodes.iter().filter(|node| node.config.is_broker);
    let brokers: BTreeMap<_, _> =
        brokers.map(|node| (NodeId(node.config.node_id), *node)).collect();
    let is_missing = |id: &NodeId| !brokers.contains_key(id) && !without.contains(id);
    let missing: Vec<NodeId> = latest.brokers.keys().copied().filter(is_missing).collect();
    if !missing.is_empty() {
        return Err(PlanError::MissingBrokers(missing));
    }
    let (kraft_version, voters) = voters(head.kraft_version, &nodes)?;
    let time = Timestamp(nodes.iter().map(|node| node.saved_at_ms).max().unwrap_or(0));
    let counters = Counters::above(&nodes, &metadata, &latest, time).ok_or(PlanError::Exhausted)?;

    let (topics, mut topic_changes) = topics::choose(&base, &latest, &nodes);
    let mut image = Image {
        features: latest.features.clone(), // Data on the disks may need them.
        topics: Topics::default(),
        kept: flowstone_metadata::kept::KeptTopics::default(), // Their ISRs may be outdated.
        next_producer_id: counters.producer_id,
        ..base.clone()
    };
    topics::keep_default_retention(&mut image, &latest);
    image.controllers.clear();
    image.brokers.clone_from(&latest.brokers);
    register(&mut image, &brokers, counters.offset - 1);
    let mut partitions = Vec::new();
    let voter_ids: Vec<NodeId> = voters.voters.iter().map(|voter| NodeId(voter.voter_id)).collect();
    for (name, topic) in &topics {
        let behind = add_topic(&mut image, name, topic, &brokers, counters, &mut partitions);
        // Any voter may become the active controller.
        let allows = |voter: &NodeId| unclean_enabled(&image, *voter, name) == Some(true);
        if behind > 0 && voter_ids.iter().any(allows) {
            let forbid = ConfigRecord {
                resource_type: ResourceKind::Topic.number(),
                resource_name: (*name).into(),
                name: topics::UNCLEAN_KEY.into(),
                value: Some("false".into()),
                ..ConfigRecord::default()
            };
            apply(&mut image, forbid);
            topic_changes.push((name.to_string(), TopicChange::UncleanElection));
        }
    }
    let mut id = SnapshotId { end: Offset(counters.offset), epoch: counters.quorum_epoch };
    let snapshot = snapshot(&image, id, (kraft_version, &voters), time)?;
    id.end = id.end.plus((checksum(&snapshot) % CHECKSUM_OFFSETS).into());
    Ok(Plan {
        latest_node,
        latest: position.id(),
        voters: voter_ids,
        leader_epoch: counters.leader_epoch,
        next_producer_id: counters.producer_id,
        partition_count: topics.values().map(|topic| topic.partitions as usize).sum(),
        topics: topic_changes,
        partitions,
        id,
        snapshot,
    })
}

/// `nodes` are sorted by their ids.
fn check(backup: Option<&Backup>, nodes: &[&NodeState]) -> Result<(), PlanError> {
    let first = nodes.first().ok_or(PlanError::NoController)?;
    let wanted = backup.map_or(&first.cluster_id, |backup| &backup.cluster_id);
    if let Some(other) = nodes.iter().find(|node| node.cluster_id != *wanted) {
        let (node, found) = (NodeId(other.config.node_id), other.cluster_id.clone());
        return Err(PlanError::OtherCluster { node, found, wanted: wanted.clone() });
    }
    match nodes.windows(2).find(|pair| pair[0].config.node_id == pair[1].config.node_id) {
        Some(pair) => Err(PlanError::Twice(NodeId(pair[0].config.node_id))),
        None => Ok(()),
    }
}

/// Whether `latest` has no topic of one of `others`, although brokers have logs of these topics. Controllers that were formatted
/// again begin an empty cluster with the same cluster id, and its epoch and offset can pass those of the real cluster.
fn lacks_all_topics(
    latest: &Image,
    others: &[&Metadata],
    nodes: &[&NodeState],
) -> Result<bool, LoadError> {
    let is_unknown = |id: &Uuid| latest.topics.with_id(*id).is_none();
    let on_disks = nodes.iter().flat_map(|node| &node.replicas).map(|log| log.topic_id);
    let unknown: BTreeSet<Uuid> = on_disks.filter(is_unknown).collect();
    for other in others.iter().filter(|other| other.exists() && !unknown.is_empty()) {
        let topics = snapshot_file::read(&other.snapshot)?.1.topics;
        if topics.iter().all(|it| is_unknown(&it.id))
            && topics.iter().any(|it| unknown.contains(&it.id))
        {
            return Ok(true);
        }
    }
    Ok(false)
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
        let in_logs = nodes.iter().flat_map(|node| &node.replicas).map(|log| log.last_epoch);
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
            broker.incarnation_id = INSPECTED_INCARNATION;
            broker.log_dirs = if has_directories { node.directories.clone() } else { Vec::new() };
        }
        apply(image, broker);
    }
}

/// Adds a topic to the image. No partition has a leader: the controller elects an eligible replica when its broker starts.
/// Returns the number of replicas that are behind. Without eligible leader replicas, the image does not show them.
fn add_topic(
    image: &mut Image,
    name: &str,
    topic: &Kept<'_>,
    inspected: &BTreeMap<NodeId, &NodeState>,
    counters: Counters,
    changes: &mut Vec<PartitionChange>,
) -> usize {
    apply(image, TopicRecord { name: name.into(), topic_id: topic.id, ..TopicRecord::default() });
    match &topic.configs {
        Some(configs) => image.configs.insert(ConfigResource::topic(name), Arc::clone(configs)),
        None => image.configs.remove(&ConfigResource::topic(name)),
    };
    let (version, has_elr) = (image.metadata_version(), image.feature(ELR_VERSION) > 0);
    let min_isr = [ConfigResource::topic(name), ConfigResource::all_brokers()]
        .iter()
        .find_map(|resource| image.config(resource, "min.insync.replicas")?.parse().ok())
        .unwrap_or(1);
    let (any_logs, mut behind) = (topic.logs.values().next(), 0);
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
        behind += placed.replicas.iter().filter(|it| !placed.eligible.contains(it)).count();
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
            (partition.eligible, partition.last_known) = (placed.eligible[..].into(), first);
        } else {
            partition.isr = first; // A broker that registers leaves an ISR, unless it is the last member.
        }
        if BTreeSet::from_iter(&placed.replicas) == BTreeSet::from_iter(&told.replicas) {
            (partition.adding, partition.removing) = (told.adding.clone(), told.removing.clone());
        }
        apply(image, partition.to_record(PartitionId { topic: topic.id, index }, version));
        if placed.outcome != Outcome::Unchanged {
            changes.push(PartitionChange {
                topic: name.into(),
                index,
                before: known.map(|known| known.replicas.to_vec()).unwrap_or_default(),
                replicas: placed.replicas,
                eligible: placed.eligible,
                end: placed.end,
                outcome: placed.outcome,
            });
        }
    }
    behind
}

fn apply(image: &mut Image, record: impl Into<MetadataRecord>) {
    image.apply(record.into(), &mut Delta::default()).expect("the record was made for this image");
}
