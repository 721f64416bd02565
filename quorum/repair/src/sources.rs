//! Finds the latest metadata in the files of a repair, and refuses files that do not belong together.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use flowstone_controller::INSPECTED_INCARNATION;
use flowstone_metadata::features::METADATA_VERSION;
use flowstone_metadata::{Image, LoadError, Topic, snapshot_file};
use flowstone_raft::SnapshotId;
use flowstone_raft::snapshot::SnapshotHead;
use flowstone_types::{NodeId, Timestamp, Uuid};

use crate::error::PlanError;
use crate::salvage;
use crate::saved::{Backup, Metadata, NodeState, Replica};

/// What the operator has decided.
#[derive(Clone, Default, Debug)]
pub struct Choices {
    /// The brokers and voters that may lack a state file.
    pub without: Vec<NodeId>,
    /// The id of the live topic with each of these names. `None` if there is no such topic.
    pub topics: BTreeMap<String, Option<Uuid>>,
    /// Whether credentials return to the backup too.
    pub restores_credentials: bool,
    /// Whether the SCRAM users of the nodes get the passwords in the nodes' JAAS configurations.
    pub sets_node_users: bool,
}

/// What a plan is made from.
pub struct Sources<'a> {
    /// Sorted by their ids.
    pub nodes: Vec<&'a NodeState>,
    pub brokers: BTreeMap<NodeId, &'a NodeState>,
    /// That of all nodes, and then that of the backup.
    pub metadata: Vec<&'a Metadata>,
    pub backup: Option<Image>,
    /// The metadata at `position`, with the records that damaged logs have after it.
    pub latest: Image,
    /// `None` for the backup.
    pub latest_node: Option<NodeId>,
    pub position: SnapshotId,
    pub salvaged_records: usize,
    pub kraft_version: i16,
    /// Whether the cluster may have had changes that `latest` lacks.
    pub may_be_outdated: bool,
    /// The topics that a metadata log or an older image has, and `latest` does not.
    pub deleted: BTreeSet<Uuid>,
    /// Those of them that only the backup lacks. Their deletion is in no log, so the backup may be of another history.
    pub only_missing_in_backup: BTreeSet<Uuid>,
    /// The time of the last inspection.
    pub time: Timestamp,
}

impl<'a> Sources<'a> {
    pub fn read(
        backup: Option<&'a Backup>,
        nodes: &'a [NodeState],
        choices: &Choices,
    ) -> Result<Self, PlanError> {
        let mut nodes: Vec<&NodeState> = nodes.iter().collect();
        nodes.sort_by_key(|node| node.id());
        check(backup, &nodes)?;
        let of_nodes = nodes.iter().map(|node| &node.metadata);
        let metadata: Vec<&Metadata> = of_nodes.chain(backup.map(|it| &it.metadata)).collect();
        let newest =
            metadata.iter().enumerate().max_by_key(|(_, it)| (it.exists(), it.epoch, it.end));
        let (at, newest) = newest.expect("there is a node");
        let (head, mut latest) = load(newest)?;
        let position = if newest.exists() { newest.id() } else { SnapshotId::BOOTSTRAP };
        let salvaged_records = salvage::apply(&mut latest, position, &metadata);
        if !latest.features.contains_key(METADATA_VERSION) {
            return Err(PlanError::NoMetadata);
        }
        let has_lost_changes = |node: &&NodeState| {
            node.metadata.is_damaged
                || (node.metadata.has_unreadable_end && node.metadata.end >= position.end.0)
                || (node.has_lost_metadata() && node.has_run_as_broker())
        };
        let brokers = nodes.iter().filter(|node| node.config.is_broker);
        let voters = head.iter().flat_map(|it| &it.voters).flat_map(|it| &it.voters);
        let voters = voters.map(|it| NodeId(it.voter_id));
        let (inspected, absent): (Vec<NodeId>, Vec<NodeId>) = voters
            .filter(|id| !choices.without.contains(id))
            .partition(|id| nodes.iter().any(|node| node.id() == *id));
        let mut sources = Self {
            brokers: brokers.map(|node| (node.id(), *node)).collect(),
            backup: backup.map(|it| load(&it.metadata)).transpose()?.map(|(_, image)| image),
            latest,
            latest_node: nodes.get(at).map(|node| node.id()),
            position,
            salvaged_records,
            kraft_version: head.as_ref().map_or(0, |it| it.kraft_version),
            // The inspected nodes may have been down while the other brokers got changes.
            may_be_outdated: !choices.without.is_empty()
                || !absent.is_empty()
                || nodes.iter().any(has_lost_changes)
                || nodes.iter().all(|node| node.has_lost_metadata()),
            deleted: metadata.iter().flat_map(|it| &it.deleted_topics).copied().collect(),
            only_missing_in_backup: BTreeSet::new(),
            time: Timestamp(nodes.iter().map(|node| node.saved_at_ms).max().unwrap_or(0)),
            metadata,
            nodes,
        };
        sources.compare_files(choices)?;
        // Two repairs that each have a majority have a voter in common, so they cannot both get a quorum.
        if sources.kraft_version > 0 && absent.len() >= inspected.len().max(1) {
            return Err(PlanError::MissingVoters(absent));
        }
        Ok(sources)
    }

    /// The latest metadata of a topic, even of a deleted one.
    pub fn topic(&self, id: Uuid) -> Option<&Arc<Topic>> {
        let kept = self.latest.kept.with_id(id).map(|kept| &kept.topic);
        self.latest.topics.with_id(id).or(kept).or_else(|| self.backup.as_ref()?.topics.with_id(id))
    }

    /// Whether everybody may use a resource without ACLs. A state file that does not tell counts as a yes.
    pub fn is_open_without_acls(&self) -> bool {
        self.nodes.iter().any(|node| !node.config.denies_without_acls)
    }

    /// Compares each file with the latest metadata. The images are large, so one is loaded at a time.
    fn compare_files(&mut self, choices: &Choices) -> Result<(), PlanError> {
        let mut topics = Vec::new();
        let mut outdated = Vec::new();
        for (at, metadata) in self.metadata.iter().enumerate() {
            let (_, image) = load(metadata)?;
            let node = self.nodes.get(at).filter(|node| self.has_started_since(node, &image));
            outdated.extend(node.map(|node| node.id()));
            topics.push(topic_ids(&image));
        }
        self.check_history(&topics, choices)?;
        if !outdated.is_empty() {
            return Err(PlanError::Outdated(outdated));
        }
        let is_missing =
            |id: &NodeId| !self.brokers.contains_key(id) && !choices.without.contains(id);
        let missing: Vec<NodeId> = self.latest.brokers.keys().copied().filter(is_missing).collect();
        if !missing.is_empty() {
            return Err(PlanError::MissingBrokers(missing));
        }
        let known: BTreeSet<Uuid> = topics.into_iter().flatten().collect();
        if self.nodes.iter().all(|node| node.metadata.id() != self.position) {
            self.only_missing_in_backup = &(&known - &self.deleted) - &topic_ids(&self.latest);
        }
        self.deleted.extend(known);
        self.deleted.retain(|id| self.latest.topics.with_id(*id).is_none());
        Ok(())
    }

    /// Whether a broker has registered after its inspection. `own` is its metadata.
    ///
    /// Its disks lack the latest broker epoch also if they are new, or if its last start has failed. The time tells these cases apart.
    fn has_started_since(&self, node: &NodeState, own: &Image) -> bool {
        let Some(registered) = self.latest.brokers.get(&node.id()) else { return false };
        let is_from_repair =
            [Uuid::ZERO, INSPECTED_INCARNATION].contains(&registered.incarnation_id);
        let in_metadata = own.brokers.get(&node.id()).map_or(-1, |it| it.broker_epoch);
        let on_disks = node.broker_epoch.max(in_metadata);
        if is_from_repair || on_disks >= registered.broker_epoch {
            return false;
        }
        let mut starts = self.metadata.iter().flat_map(|it| &it.registrations);
        let start = starts.find(|it| it.broker_epoch == registered.broker_epoch);
        // A registration that only snapshots have was before the inspection of the node with the latest metadata.
        let latest = self.nodes.iter().find(|it| Some(it.id()) == self.latest_node);
        let at_the_latest = latest.filter(|_| on_disks >= 0).map(|it| it.saved_at_ms);
        start.map(|it| it.time_ms).or(at_the_latest).is_some_and(|time| node.saved_at_ms < time)
    }

    /// Controllers that were formatted again begin an empty cluster with the same cluster id, and its epoch and offset can pass
    /// those of the real cluster. So can those of a backup from before the cluster was built again. `topics` has the topics of each file.
    fn check_history(&self, topics: &[BTreeSet<Uuid>], choices: &Choices) -> Result<(), PlanError> {
        let live = topic_ids(&self.latest);
        let known = &live | &self.deleted;
        let is_unknown = |log: &&Replica| {
            !known.contains(&log.topic_id) && !choices.topics.contains_key(&log.topic)
        };
        let logs = || self.nodes.iter().flat_map(|node| &node.replicas);
        let unknown: BTreeSet<Uuid> = logs().filter(is_unknown).map(|log| log.topic_id).collect();
        let real = topics.iter().find(|it| it.is_disjoint(&live) && !it.is_disjoint(&unknown));
        if let Some(real) = real.filter(|_| self.salvaged_records == 0) {
            let others = self.nodes.iter().zip(topics);
            if self.latest_node.is_none() {
                let newer = others.filter(|(_, own)| !own.is_disjoint(real));
                return Err(PlanError::BuiltAgain(newer.map(|(node, _)| node.id()).collect()));
            }
            let others = others.filter(|(it, own)| it.metadata.exists() && own.is_disjoint(real));
            return Err(PlanError::FormattedAgain(others.map(|(node, _)| node.id()).collect()));
        }
        let has_unknown_records = |node: &&&NodeState| {
            !node.has_lost_metadata()
                && node.replicas.iter().filter(is_unknown).any(|it| it.end > 0)
        };
        let brokers: Vec<_> =
            self.nodes.iter().filter(has_unknown_records).map(|it| it.id()).collect();
        if live.is_empty() && !brokers.is_empty() {
            return Err(PlanError::NoKnownTopic(brokers));
        }
        Ok(())
    }
}

/// The image is empty if there is no metadata.
fn load(metadata: &Metadata) -> Result<(Option<SnapshotHead>, Image), LoadError> {
    if !metadata.exists() {
        return Ok((None, Image::default()));
    }
    let (head, image) = snapshot_file::read(&metadata.snapshot)?;
    Ok((Some(head), image))
}

/// The topics and the kept topics.
fn topic_ids(image: &Image) -> BTreeSet<Uuid> {
    image.topics.iter().chain(image.kept.all().map(|kept| &kept.topic)).map(|it| it.id).collect()
}

/// `nodes` are sorted by their ids.
fn check(backup: Option<&Backup>, nodes: &[&NodeState]) -> Result<(), PlanError> {
    let first = nodes.first().ok_or(PlanError::NoController)?;
    let wanted = backup.map_or(&first.cluster_id, |backup| &backup.cluster_id);
    if let Some(other) = nodes.iter().find(|node| node.cluster_id != *wanted) {
        let node = NodeId(other.config.node_id);
        let found = other.cluster_id.clone();
        return Err(PlanError::OtherCluster { node, found, wanted: wanted.clone() });
    }
    match nodes.windows(2).find(|pair| pair[0].config.node_id == pair[1].config.node_id) {
        Some(pair) => Err(PlanError::Twice(NodeId(pair[0].config.node_id))),
        None => Ok(()),
    }
}
