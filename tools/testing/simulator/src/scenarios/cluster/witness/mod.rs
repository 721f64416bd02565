//! Looks into every shard of a cluster after each of its steps, and holds what it sees against the rules. A broken rule is a panic.
//!
//! | file | its rules are about |
//! | --- | --- |
//! | `partition.rs` | the replicas of a partition, and its committed records |
//! | `metadata.rs` | the committed metadata, from one offset to the next |
//! | `image.rs` | a single image |
//! | `sessions.rs` | the brokers that the active controller fences and replaces |
//!
//! The rules of this file:
//!
//! - An epoch of the metadata quorum has one leader.
//! - Images are equal at equal offsets.
//! - A broker gets its epoch only after its registration is committed.

mod image;
mod metadata;
mod partition;
mod sessions;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use flowstone_broker::{Probe, ReplicaState};
use flowstone_config::MirrorState;
use flowstone_metadata::{ConfigResource, Delta, Image};
use flowstone_repair::NodeState;
use flowstone_runtime::sim::Control;
use flowstone_store::Log;
use flowstone_types::{Instant, LeaderEpoch, NodeId, Offset, PartitionId};

use crate::workload::{TOPIC, Workload};
use metadata::Metadata;
use partition::Partition;
use sessions::{Leadership, Sessions};

/// What was seen of a cluster.
#[derive(Default)]
pub struct Witness(RefCell<Seen>);

#[derive(Default)]
struct Seen {
    /// The images that shards have followed.
    images: BTreeMap<Offset, Arc<Image>>,
    /// The offset of each node's latest image.
    followed: BTreeMap<NodeId, Offset>,
    quorum_leaders: BTreeMap<LeaderEpoch, NodeId>,
    metadata: Metadata,
    sessions: Sessions,
    partitions: BTreeMap<PartitionId, Partition>,
    /// The topics whose unclean elections may lose committed records.
    may_lose: BTreeSet<&'static str>,
    /// The rules of a single scenario.
    more_rules: Option<Box<ReplicaRules>>,
    is_dismissed: bool,
}

type ReplicaRules = dyn Fn(NodeId, ReplicaState, &Log);

/// What one shard was like after its last step.
#[derive(Default)]
struct Before {
    image: Offset,
    broker_epoch: Option<i64>,
    quorum_epoch: Option<LeaderEpoch>,
    /// What its controller was like, if that was active.
    controller: Option<Leadership>,
    replicas: Vec<ReplicaState>,
    /// Empty. It is kept to reuse its memory.
    spare: Vec<ReplicaState>,
}

impl Witness {
    /// Watches the shard whose code runs now. A node has one watcher of its images, so `on_image` gets them too.
    pub fn watch(
        self: &Rc<Self>,
        control: &Control,
        node: NodeId,
        probe: Rc<Probe>,
        on_image: impl Fn(&Arc<Image>, Offset, Option<&Delta>) + 'static,
    ) {
        let witness = Rc::clone(self);
        let last = RefCell::new(None);
        probe.watch_images(move |image, offset, delta| {
            on_image(image, offset, delta);
            let before = last.replace(Some(Arc::clone(image)));
            if witness.is_watching() {
                witness.0.borrow_mut().published(image, offset, before.as_deref().zip(delta));
            }
        });
        let witness = Rc::clone(self);
        let before = RefCell::default();
        self.0.borrow_mut().sessions.started(node, &probe);
        control.after_each_step(move || {
            if witness.is_watching() {
                witness.0.borrow_mut().step(node, &probe, &mut before.borrow_mut());
            }
        });
    }

    /// Ends all checks. They do not hold in a cluster whose committed metadata or records have gone back in time.
    pub fn dismiss(&self) {
        self.0.borrow_mut().is_dismissed = true;
    }

    /// Whether it has seen all steps of the cluster.
    pub fn is_watching(&self) -> bool {
        !self.0.borrow().is_dismissed
    }

    /// Lets the consumers of a workload know the newest leader epochs.
    pub fn tell_epochs(self: &Rc<Self>, workload: &Workload) {
        let witness = Rc::clone(self);
        workload.know_epochs(move |partition| {
            let (image, _) = witness.image();
            let told = image.topics.named(TOPIC).and_then(|topic| topic.partition(partition));
            told.map_or(-1, |told| told.leader_epoch.0)
        });
    }

    /// Shows each new state of a replica to `rules`, which must not ask the witness.
    pub fn also_check(&self, rules: impl Fn(NodeId, ReplicaState, &Log) + 'static) {
        self.0.borrow_mut().more_rules = Some(Box::new(rules));
    }

    /// From its first unclean election on, a partition of this topic may lose committed records.
    pub fn allow_loss(&self, topic: &'static str) {
        self.0.borrow_mut().may_lose.insert(topic);
    }

    /// No reassignment asks for another number of replicas.
    pub fn expect_constant_replication_factors(&self) {
        self.0.borrow_mut().metadata.expect_constant_replication_factors();
    }

    /// The process of a broker is about to end without a clean shutdown.
    pub fn note_kill(&self, node: NodeId) {
        let seen = &mut *self.0.borrow_mut();
        let Some(epoch) = seen.sessions.broker_epochs(node).max() else { return };
        let unflushed = seen.partitions.iter().filter(|(_, it)| it.is_unflushed_on(node));
        seen.metadata.note_kill(node, epoch, unflushed.map(|(id, _)| *id).collect());
    }

    /// `flowstone metadata inspect` has read the logs of a stopped node.
    pub fn note_inspection(&self, state: &NodeState) {
        let seen = &mut *self.0.borrow_mut();
        let node = NodeId(state.config.node_id);
        for log in state.replicas.iter().filter(|log| !log.is_future) {
            let id = PartitionId { topic: log.topic_id, index: log.index };
            if let Some(partition) = seen.partitions.get_mut(&id) {
                partition.inspected(node, Offset(log.end), LeaderEpoch(log.last_epoch));
            }
        }
    }

    /// The newest image that any shard follows, and its offset.
    pub fn image(&self) -> (Arc<Image>, Offset) {
        let seen = self.0.borrow();
        let newest = seen.images.last_key_value();
        newest.map_or_default(|(offset, image)| (Arc::clone(image), *offset))
    }

    /// The offset of a node's latest image.
    pub fn followed_by(&self, node: NodeId) -> Offset {
        self.0.borrow().followed.get(&node).copied().unwrap_or_default()
    }

    /// The leader of the newest epoch of the metadata quorum.
    pub fn quorum_leader(&self) -> Option<NodeId> {
        self.0.borrow().quorum_leaders.last_key_value().map(|(_, node)| *node)
    }

    /// When an active controller last heard of a broker that it has not told to shut down.
    pub fn last_heard(&self, node: NodeId) -> Option<Instant> {
        self.0.borrow().sessions.last_heard(node)
    }

    /// The latest state of a replica.
    pub fn replica(&self, id: PartitionId, node: NodeId) -> Option<ReplicaState> {
        self.0.borrow().partitions.get(&id)?.replica(node)
    }

    /// The highest high watermark that a replica of the partition has had.
    pub fn committed(&self, id: PartitionId) -> Offset {
        self.0.borrow().partitions.get(&id).map_or(Offset::ZERO, Partition::high_watermark)
    }
}

impl Seen {
    fn step(&mut self, node: NodeId, probe: &Probe, before: &mut Before) {
        if let Some((image, offset)) = probe.image().filter(|(_, offset)| *offset != before.image) {
            assert!(offset > before.image, "node {node}: its image went back to offset {offset}");
            before.image = offset;
            self.followed.insert(node, offset);
            let first = self.images.entry(offset).or_insert_with(|| Arc::clone(&image));
            assert!(*first == image, "node {node} has another image at offset {offset}");
        }
        let epoch = probe.leads_quorum_in();
        if epoch != before.quorum_epoch {
            before.quorum_epoch = epoch;
            before.controller = None;
            if let Some(epoch) = epoch {
                let first = *self.quorum_leaders.entry(epoch).or_insert(node);
                assert!(first == node, "nodes {first} and {node} lead the quorum in epoch {epoch}");
            }
        }
        if epoch.is_some() {
            probe.controller(|controller| {
                let (image, offset) = controller.committed();
                self.commit(image, offset, true);
                self.sessions.step(&controller, &mut before.controller);
            });
        }
        if before.broker_epoch.is_none() {
            // A broker epoch is the offset of the decision that has registered the broker.
            let epoch = probe.broker_epoch();
            before.broker_epoch = (epoch >= 0).then_some(epoch);
            assert!(
                epoch < self.metadata.offset().0,
                "a decision is answered before it is committed: broker {node} has the epoch {epoch}"
            );
        }
        let Before { replicas, spare, .. } = before;
        probe.replicas(|replica| {
            let Some(state) = replica.state() else { return };
            // The order seldom changes.
            let mut earlier = replicas.get(spare.len()).into_iter().chain(&*replicas);
            let last = earlier.find(|last| last.id == state.id);
            if last != Some(&state) {
                let partition = self.partitions.entry(state.id).or_default();
                partition.is_compacted |= last.is_none() && is_compacted(probe, state.id);
                partition.changed(node, last, state, &replica);
                if let Some(rules) = &self.more_rules {
                    rules(node, state, replica.log());
                }
            }
            spare.push(state);
        });
        std::mem::swap(replicas, spare);
        spare.clear();
    }

    /// A node has a new image. `change` has its last image and the delta, unless the new one is its first, or from a snapshot.
    fn published(&mut self, image: &Image, offset: Offset, change: Option<(&Image, &Delta)>) {
        self.metadata.published(image, offset, change);
        self.commit(image, offset, change.is_some());
    }

    /// An image is committed. It does not follow from the earlier ones if it is from a snapshot, which a repair may have written.
    fn commit(&mut self, image: &Image, offset: Offset, follows: bool) {
        if offset <= self.metadata.offset() {
            return;
        }
        let delta = self.metadata.commit(image, offset, follows);
        for topic in delta.topics_deleted.values() {
            for (index, _) in topic.partitions() {
                let id = PartitionId { topic: topic.id, index };
                self.partitions
                    .entry(id)
                    .or_default()
                    .deleted(self.may_lose.contains(&*topic.name));
            }
        }
        for (topic, index) in delta.partitions {
            let id = PartitionId { topic, index };
            let topic = image.topics.with_id(topic);
            let topic = topic.expect("a changed partition has a topic");
            let partition = self.partitions.entry(id).or_default();
            let durability = image.config(&ConfigResource::topic(&topic.name), DURABILITY);
            partition.is_unflushed |= durability.is_some_and(|it| it != "flushed");
            let told = topic.partition(index).expect("it is of this image");
            partition.has_lost |= told.recovering && self.may_lose.contains(&*topic.name);
            partition.decided(told);
        }
    }
}

const DURABILITY: &str = "flowstone.durability";

/// A return of the mirror turns compaction off while it moves a topic's records, but their gaps stay.
fn is_compacted(probe: &Probe, id: PartitionId) -> bool {
    let Some((image, _)) = probe.image() else { return false };
    let Some(topic) = image.topics.with_id(id.topic) else { return false };
    let resource = ConfigResource::topic(&topic.name);
    let mark = image.config(&resource, MirrorState::SOURCE_KEY).unwrap_or_default();
    let is_returning = mark.contains("/saving") || mark.contains("/filling");
    is_returning || image.config(&resource, "cleanup.policy") == Some("compact")
}
