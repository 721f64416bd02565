//! Looks into every shard of a cluster after each of its steps, and holds what it sees against the rules:
//!
//! - An epoch has one leader, of a partition and of the metadata quorum.
//! - The high watermark of a replica never goes back.
//! - Logs are equal below the high watermark. Records of the same offset and leader epoch are from the same leader.
//! - The newest leader has all committed records.
//! - Each member of its ISR has the records below its high watermark on stable storage.
//! - Images are equal at equal offsets.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use flowstone_broker::{Probe, ProbedReplica, ReplicaState};
use flowstone_metadata::{ConfigResource, Image};
use flowstone_runtime::sim::Control;
use flowstone_types::{LeaderEpoch, NodeId, Offset, PartitionId};

use crate::workload::{TOPIC, Workload};

/// What was seen of a cluster.
#[derive(Default)]
pub struct Witness(RefCell<Seen>);

#[derive(Default)]
struct Seen {
    images: BTreeMap<Offset, Arc<Image>>,
    /// The offset of each node's latest image.
    followed: BTreeMap<NodeId, Offset>,
    quorum_leaders: BTreeMap<LeaderEpoch, NodeId>,
    partitions: BTreeMap<PartitionId, Partition>,
}

#[derive(Default)]
struct Partition {
    /// Whether its topic is compacted.
    is_compacted: bool,
    /// The highest log start offset that each replica has had.
    starts: BTreeMap<NodeId, Offset>,
    leaders: BTreeMap<LeaderEpoch, NodeId>,
    /// The leader epochs of some committed records, by offset. The last one is the last committed record.
    committed: BTreeMap<Offset, LeaderEpoch>,
    /// The latest state of each replica.
    replicas: BTreeMap<NodeId, ReplicaState>,
}

/// What one shard was like after its last step.
#[derive(Default)]
struct Before {
    image: Offset,
    quorum_epoch: Option<LeaderEpoch>,
    replicas: Vec<ReplicaState>,
    /// Empty. It is kept to reuse its memory.
    spare: Vec<ReplicaState>,
}

impl Witness {
    /// Watches the shard whose code runs now.
    pub fn watch(self: &Rc<Self>, control: &Control, node: NodeId, probe: Probe) {
        let (witness, before) = (Rc::clone(self), RefCell::default());
        control.after_each_step(move || {
            witness.0.borrow_mut().step(node, &probe, &mut before.borrow_mut());
        });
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

    /// The newest image that any node has, and its offset.
    pub fn image(&self) -> (Arc<Image>, Offset) {
        let seen = self.0.borrow();
        let newest = seen.images.last_key_value();
        newest.map(|(offset, image)| (Arc::clone(image), *offset)).unwrap_or_default()
    }

    /// The offset of a node's latest image.
    pub fn followed_by(&self, node: NodeId) -> Offset {
        self.0.borrow().followed.get(&node).copied().unwrap_or_default()
    }

    /// The latest state of a replica.
    pub fn replica(&self, id: PartitionId, node: NodeId) -> Option<ReplicaState> {
        self.0.borrow().partitions.get(&id)?.replicas.get(&node).copied()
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
        if let Some(epoch) = epoch.filter(|_| epoch != before.quorum_epoch) {
            let first = *self.quorum_leaders.entry(epoch).or_insert(node);
            assert!(first == node, "nodes {first} and {node} lead the quorum in epoch {epoch}");
        }
        before.quorum_epoch = epoch;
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
            }
            spare.push(state);
        });
        std::mem::swap(replicas, spare);
        spare.clear();
    }
}

fn is_compacted(probe: &Probe, id: PartitionId) -> bool {
    let Some((image, _)) = probe.image() else { return false };
    let Some(topic) = image.topics.with_id(id.topic) else { return false };
    image.config(&ConfigResource::topic(&topic.name), "cleanup.policy") == Some("compact")
}

impl Partition {
    /// Checks the last record below a replica's high watermark.
    fn commits(&mut self, node: NodeId, offset: Offset, epoch: LeaderEpoch, state: &ReplicaState) {
        // A crash can undo a new log start offset after the epochs before it were dropped.
        if epoch == LeaderEpoch::NONE && offset < self.starts[&node] {
            return;
        }
        // A replica that copies a compacted log learns of an epoch only at its first batch that is left.
        let may_be_removed = self.is_compacted
            && self.committed.last_key_value().is_some_and(|(last, _)| offset < *last);
        let first = if may_be_removed {
            self.committed.get(&offset).copied().unwrap_or(epoch)
        } else {
            *self.committed.entry(offset).or_insert(epoch)
        };
        assert!(
            epoch == first || may_be_removed && epoch < first,
            "node {node}: the committed record {offset} is of epoch {epoch} here, and of {first} elsewhere: {state:?}"
        );
    }

    fn changed(
        &mut self,
        node: NodeId,
        last: Option<&ReplicaState>,
        state: ReplicaState,
        replica: &ProbedReplica<'_>,
    ) {
        self.replicas.insert(node, state);
        let ReplicaState { high_watermark, start, end, .. } = state;
        let is_monotonic = last.is_none_or(|last| last.high_watermark <= high_watermark);
        assert!(
            is_monotonic,
            "node {node}: the high watermark went back: {last:?}, then {state:?}"
        );
        let highest_start = self.starts.entry(node).or_default();
        *highest_start = start.max(*highest_start);
        let has = |offset: &Offset| (start..end).contains(offset);
        if let Some(offset) = Some(high_watermark.plus(-1)).filter(has) {
            self.commits(node, offset, replica.epoch_of(offset), &state);
        }
        let Some(epoch) = state.leads_in else { return };
        let first = *self.leaders.entry(epoch).or_insert(node);
        assert!(first == node, "nodes {first} and {node} lead in one epoch: {state:?}");
        if self.leaders.last_key_value().is_some_and(|(newest, _)| *newest > epoch) {
            return; // It does not know of its successor yet.
        }
        if let Some((offset, epoch)) = self.committed.last_key_value() {
            let is_there = *offset < start || has(offset) && replica.epoch_of(*offset) == *epoch;
            assert!(is_there, "leader {node} lacks the committed record {offset}: {state:?}");
        }
        let decided = |it: &ReplicaState| (it.high_watermark, it.partition_epoch, it.leads_in);
        if last.is_some_and(|last| decided(last) != decided(&state)) {
            for member in replica.isr() {
                let of_member = self.replicas.get(&member);
                assert!(
                    of_member.map_or(Offset::ZERO, |it| it.durable) >= high_watermark,
                    "node {member} is in the ISR of leader {node} with {of_member:?}: {state:?}"
                );
            }
        }
    }
}
