//! A change of one partition: its leader, ISR, eligible leader replicas and epochs.
//!
//! Separate because every rule that changes a partition uses this, so that elections are always held in the
//! same way.
//!
//! Invariants (KIP-966):
//!
//! - A leader is active, and its directory is online. It is in the ISR or, if the ISR is empty, an eligible
//!   leader replica. Otherwise the election is unclean, and the recovery state shows that.
//! - A replica that leaves an ISR smaller than `min.insync.replicas` has all committed records. It becomes an
//!   eligible leader replica, unless it had an unclean shutdown. Only with this feature may an ISR become
//!   empty. If the feature is then disabled, the partition keeps its eligible leader replicas until one leads.
//! - A drained broker wins a clean election only if no other broker can. A drain never takes a partition offline.
//! - The same holds for a replica that is not healthy (`health.rs`), unless it leads already.
//! - A reassignment removes a working leader that can hand over only by a [planned move](crate::moves).
//! - Every record with a leader starts a new leader epoch. A shrinking ISR alone does not (KAFKA-15021).

use crate::active::Active;
use crate::partitions::default_directory;
use crate::tiered::is_tiered;
use alloc::vec;
use alloc::vec::Vec;
use flowstone_metadata::features::{self, ELR_VERSION};
use flowstone_metadata::records::{NO_LEADER_CHANGE, PartitionChangeRecord};
use flowstone_metadata::{ConfigResource, Image, MetadataVersion, Partition, raw};
use flowstone_types::{NodeId, PartitionId, Uuid};

/// How to choose a leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Election {
    /// The preferred replica becomes the leader, if possible. A drained leader hands over to any other replica.
    Preferred,
    /// The current leader stays, if possible.
    Online,
    /// The same. If no replica qualifies, any active one is chosen.
    Unclean,
}

/// A broker whose state is changing. The image does not show the change yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mover {
    /// None.
    Nobody,
    /// The broker may become a leader.
    Comes(NodeId),
    /// The broker leaves all ISRs.
    Leaves(NodeId),
    /// The broker may have lost records. It leaves all ISRs, and is no longer an eligible leader replica.
    Lost(NodeId),
}

/// The configs of a topic that affect its partitions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TopicRules {
    /// `min.insync.replicas`, but not more than the number of replicas.
    pub min_isr: usize,
    /// `unclean.leader.election.enable`.
    pub unclean: bool,
}

impl TopicRules {
    /// The election that keeps a leader for the partition, if possible.
    pub const fn election(self) -> Election {
        if self.unclean { Election::Unclean } else { Election::Online }
    }
}

/// The intended change of a partition. [`build`](Self::build) adds everything that follows from it.
#[derive(Debug)]
pub(crate) struct Change<'a> {
    active: &'a Active,
    image: &'a Image,
    before: &'a Partition,
    id: PartitionId,
    rules: TopicRules,
    mover: Mover,
    pub election: Election,
    pub isr: Vec<NodeId>,
    pub replicas: Vec<NodeId>,
    pub removing: Vec<NodeId>,
    pub adding: Vec<NodeId>,
    pub recovering: bool,
    /// The new directory of a replica, if the broker has reported one.
    pub directory: Option<(NodeId, Uuid)>,
    /// In a planned move: the only replicas that may lead afterwards.
    pub candidates: Option<Vec<NodeId>>,
}

/// From this version on, brokers accept a smaller ISR within a leader epoch.
const SHRINKS_IN_EPOCH: MetadataVersion = MetadataVersion(12); // 3.6-IV0

impl<'a> Change<'a> {
    pub fn new(
        active: &'a Active,
        id: PartitionId,
        before: &'a Partition,
        rules: TopicRules,
        mover: Mover,
    ) -> Self {
        let mut isr = before.isr.to_vec();
        if let Mover::Leaves(gone) | Mover::Lost(gone) = mover {
            isr.retain(|node| *node != gone);
        }
        // A replica is eligible only while the leader commits nothing. So this minimum must not be above the leader's.
        let rules = TopicRules { min_isr: before.effective_min_isr(rules.min_isr), ..rules };
        Self {
            election: rules.election(),
            isr,
            replicas: before.replicas.to_vec(),
            removing: before.removing.to_vec(),
            adding: before.adding.to_vec(),
            recovering: before.recovering,
            directory: None,
            candidates: None,
            active,
            image: &active.image,
            before,
            id,
            rules,
            mover,
        }
    }

    /// The record with all changes. `None` if nothing changes.
    pub fn build(mut self) -> Option<PartitionChangeRecord> {
        let before = self.before;
        let version = self.image.metadata_version();
        let elr = self.image.feature(ELR_VERSION) > 0;
        let mut record = PartitionChangeRecord {
            partition_id: self.id.index,
            topic_id: self.id.topic,
            ..PartitionChangeRecord::default()
        };
        self.complete_reassignment();
        let mut eligible = if elr || before.isr.is_empty() { self.eligible() } else { Vec::new() };
        let (leader, unclean) = self.elect(&eligible, elr);
        if leader != before.leader {
            record.leader = leader.0;
            self.active.recovered_logs.add_end(before, &mut record);
            if let Some(place) = eligible.iter().position(|node| *node == leader) {
                eligible.remove(place);
                self.isr = vec![leader];
            }
            if unclean {
                self.isr = vec![leader];
                eligible.clear();
                self.recovering = true;
                if is_tiered(self.image, self.id.topic) {
                    before.add_unclean_epoch(&mut record.unknown_tags);
                }
            }
        }
        // A leader with enough in-sync replicas commits records that the others lack.
        if !self.isr.is_empty() && (!elr || self.isr.len() >= self.rules.min_isr) {
            eligible.clear();
        }
        let told = |record: &PartitionChangeRecord| record.leader != NO_LEADER_CHANGE;
        let leaves = |from: &[NodeId], to: &[NodeId]| from.iter().any(|node| !to.contains(node));
        if !told(&record) && leaves(&before.replicas, &self.replicas) {
            // A replica that was removed must not continue to fetch.
            record.leader = before.leader.0;
        }
        let changed = |was: &[NodeId], is: &[NodeId]| (was != is).then(|| raw(is));
        record.eligible_leader_replicas = changed(&before.eligible, &eligible);
        if !self.isr.is_empty() || elr {
            record.isr = changed(&before.isr, &self.isr);
        }
        let shrinks = record.isr.is_some() && leaves(&before.isr, &self.isr);
        if version < SHRINKS_IN_EPOCH && shrinks && !told(&record) {
            record.leader = before.leader.0;
        }
        if elr {
            record.last_known_elr = self.last_known(&record);
        }
        if version.has_directories() {
            let directories = self.directories();
            record.directories = (*directories != *before.directories).then_some(directories);
        }
        record.replicas = changed(&before.replicas, &self.replicas);
        record.removing_replicas = changed(&before.removing, &self.removing);
        record.adding_replicas = changed(&before.adding, &self.adding);
        if self.recovering != before.recovering {
            record.leader_recovery_state = self.recovering.into();
        }
        let nothing = PartitionChangeRecord {
            partition_id: self.id.index,
            topic_id: self.id.topic,
            ..PartitionChangeRecord::default()
        };
        (record != nothing).then_some(record)
    }

    /// Completes a reassignment if all added replicas are in sync. The others are then removed. If fewer replicas
    /// are added than removed, all that stay must be in sync, so that the ISR does not become smaller.
    fn complete_reassignment(&mut self) {
        if self.adding.is_empty() && self.removing.is_empty() {
            return;
        }
        let stays = |node: &NodeId| !self.removing.contains(node);
        let isr: Vec<_> = self.isr.iter().copied().filter(stays).collect();
        let replicas: Vec<_> = self.replicas.iter().copied().filter(stays).collect();
        let in_sync = |nodes: &[NodeId]| nodes.iter().all(|node| isr.contains(node));
        let added: Vec<_> = self.adding.iter().copied().filter(stays).collect();
        // If an earlier target added a replica that this one removes, it counts only if it is in sync.
        let counts = |node: &&NodeId| !self.adding.contains(node) || self.isr.contains(node);
        let removed = self.removing.iter().filter(counts).count();
        let must_be_in_sync = if added.len() < removed { &replicas } else { &added };
        if isr.is_empty() || !in_sync(must_be_in_sync) {
            return;
        }
        let leader = self.before.leader;
        let could_stay = self.isr.contains(&leader) && self.may_lead(leader);
        let awaits_hand_over = self.candidates.is_none() && hands_over(self.image, leader);
        if !stays(&leader) && could_stay && awaits_hand_over {
            return;
        }
        self.isr = isr;
        self.replicas = replicas;
        self.removing.clear();
        self.adding.clear();
    }

    /// The replicas that have all committed records but are not in the ISR.
    fn eligible(&self) -> Vec<NodeId> {
        if self.isr.len() >= self.rules.min_isr {
            return Vec::new();
        }
        let mut eligible = Vec::new();
        for node in self.before.eligible.iter().chain(&self.before.isr) {
            let lost = self.mover == Mover::Lost(*node);
            let gone = !self.replicas.contains(node);
            if !lost && !gone && !self.isr.contains(node) && !eligible.contains(node) {
                eligible.push(*node);
            }
        }
        eligible
    }

    /// The new leader, and whether it may lack committed records.
    fn elect(&self, eligible: &[NodeId], elr: bool) -> (NodeId, bool) {
        let has_all = |node: &NodeId| {
            self.isr.contains(node) || (self.isr.is_empty() && eligible.contains(node))
        };
        let clean = |node: &NodeId| has_all(node) && self.may_lead(*node);
        let before = self.before.leader;
        let preferred = self.replicas.first().copied();
        let stays = Some(before).filter(clean);
        let healthy = |node: &NodeId| {
            // A planned move has chosen its candidates, and waits for those that are not healthy.
            let is_exempt = *node == before || self.candidates.is_some();
            clean(node) && (is_exempt || self.active.is_healthy_replica(*node, self.before))
        };
        let undrained = |node: &NodeId| healthy(node) && !self.image.is_drained(*node);
        let mut replicas = self.replicas.iter().copied();
        let first = match self.election {
            Election::Preferred => {
                preferred.into_iter().chain(stays).chain(replicas).find(undrained).or(stays)
            }
            Election::Online | Election::Unclean => stays.or_else(|| replicas.find(undrained)),
        };
        let all = || self.replicas.iter().copied();
        let found = first.or_else(|| all().find(healthy)).or_else(|| all().find(clean));
        if let Some(leader) = found {
            return (leader, false);
        }
        // KAFKA-19522: it must not be fenced.
        if elr
            && eligible.is_empty()
            && self.isr.is_empty()
            && let [last] = *self.before.last_known
            && self.replicas.contains(&last) // A reassignment may have removed it.
            && self.may_lead(last)
        {
            return (last, true);
        }
        let anybody = match self.election {
            Election::Unclean => self.replicas.iter().copied().find(|node| self.may_lead(*node)),
            Election::Preferred | Election::Online => None,
        };
        anybody.map_or((NodeId::NONE, false), |leader| (leader, true))
    }

    fn may_lead(&self, node: NodeId) -> bool {
        let active = match self.mover {
            Mover::Comes(coming) if coming == node => true,
            Mover::Leaves(gone) | Mover::Lost(gone) if gone == node => false,
            Mover::Nobody | Mover::Comes(_) | Mover::Leaves(_) | Mover::Lost(_) => {
                self.image.is_active(node)
            }
        };
        let is_candidate = self.candidates.as_ref().is_none_or(|all| all.contains(&node));
        active && is_candidate && self.directory_is_online(node)
    }

    /// Whether the replica's directory is online, as far as is known (KIP-858).
    fn directory_is_online(&self, node: NodeId) -> bool {
        if let Some((told, directory)) = self.directory
            && told == node
        {
            return is_online(self.image, node, directory);
        }
        let place = self.before.replicas.iter().position(|replica| *replica == node);
        // Without a place, it has no directory yet.
        place.is_none_or(|place| is_online(self.image, node, self.before.directories[place]))
    }

    /// The last known leader. It is stored when a partition loses its last leader, and removed when there is a
    /// new one (KIP-966).
    fn last_known(&self, record: &PartitionChangeRecord) -> Option<Vec<i32>> {
        let before = self.before;
        let ran_out = record.isr.as_ref().is_some_and(Vec::is_empty);
        let stays = record.leader == NO_LEADER_CHANGE && before.leader != NodeId::NONE;
        let led = record.leader >= 0 || stays;
        let mut known = match before.leader {
            leader if ran_out && leader != NodeId::NONE => vec![leader],
            _ if led => Vec::new(),
            _ => before.last_known.to_vec(),
        };
        // A reassigned replica has no data any more.
        known.retain(|node| self.replicas.contains(node));
        (*known != *before.last_known).then(|| raw(&known))
    }

    fn directories(&self) -> Vec<Uuid> {
        let before = self.before;
        let of = |node: &NodeId| match self.directory {
            Some((told, directory)) if told == *node => directory,
            Some(_) | None => match before.replicas.iter().position(|replica| replica == node) {
                Some(place) => before.directories[place],
                None => default_directory(self.image, *node),
            },
        };
        self.replicas.iter().map(of).collect()
    }
}

/// Whether this broker hands over its partitions when it is asked.
pub(crate) fn hands_over(image: &Image, broker: NodeId) -> bool {
    image.brokers.get(&broker).is_some_and(|it| features::hands_over(&it.features))
}

/// Kafka's `DirectoryId.LOST`: the directory of a replica whose broker cannot use its log.
pub const LOST_DIRECTORY: Uuid = Uuid(2);

/// Whether the directory of a replica on this broker is online, as far as is known (Kafka's `DirectoryId.isOnline`).
pub fn is_online(image: &Image, broker: NodeId, directory: Uuid) -> bool {
    is_online_among(image.brokers.get(&broker).map_or(&[], |broker| &broker.log_dirs), directory)
}

/// The same for a broker that has registered the directories `online`.
#[inline]
pub fn is_online_among(online: &[Uuid], directory: Uuid) -> bool {
    if !is_known(directory) {
        return directory != LOST_DIRECTORY;
    }
    // A broker without directories was registered before metadata.version 3.7-IV2 (KAFKA-16162).
    online.is_empty() || online.contains(&directory)
}

/// Whether the id belongs to a real directory. Lower ids are reserved by Kafka.
pub(crate) const fn is_known(directory: Uuid) -> bool {
    directory.0 >= 100
}

/// The value of a topic's config, or else the cluster's.
pub(crate) fn topic_config<'a>(image: &'a Image, topic: &str, key: &str) -> Option<&'a str> {
    let own = image.config(&ConfigResource::topic(topic), key);
    own.or_else(|| image.config(&ConfigResource::all_brokers(), key))
}
