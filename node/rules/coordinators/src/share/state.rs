//! Which partitions have state in the share coordinators, and the initializations and deletions that change that.

use super::group::{Draft, ShareGroup, TopicState};
use super::request::Initialize;
use crate::error::{Error, Failure};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;
use flowstone_types::{PartitionId, Timestamp, Uuid};

/// If the shell has not reported the end of its work after this time, heartbeats initialize partitions again.
const WORK_TIME_MAX: Duration = Duration::from_secs(30);
/// The pause after an initialization that has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// The start offset with which `share.auto.offset.reset` decides.
const NO_OFFSET: i64 = -1;

impl ShareGroup {
    /// The partitions that have state.
    pub(super) fn initialized(&self) -> Vec<PartitionId> {
        let topics = self.values.topics.iter();
        let partitions = topics.flat_map(|(topic, state)| {
            state.initialized.iter().map(|index| PartitionId { topic: *topic, index: *index })
        });
        partitions.collect()
    }
}

impl Draft<'_> {
    /// The topics for a change. Deleted ones are dropped: the share coordinators delete their state themselves.
    fn topics(&mut self) -> &mut BTreeMap<Uuid, TopicState> {
        let topics = Arc::make_mut(&mut self.group.values.topics);
        topics.retain(|id, _| {
            self.cluster.topic_name(*id).is_some() || self.cluster.kept_topic(*id).is_some()
        });
        topics
    }

    /// Begins the initialization of the subscribed partitions that have no state.
    pub fn initialize_missing(&mut self) -> Option<Initialize> {
        let mut missing = Vec::new();
        let none = BTreeSet::new();
        for topic in
            self.group.counts.subscriptions.topics().filter_map(|name| self.cluster.topic(name))
        {
            let state = self.group.values.topics.get(&topic.id);
            let known = state.map_or(&none, |state| &state.initialized);
            // The group gets all records of partitions that were added to its topic.
            let are_added = known.last().is_some_and(|last| *last as usize + 1 == known.len());
            let start = if are_added { 0 } else { NO_OFFSET };
            let indexes = (0..topic.partitions).filter(|index| !known.contains(index));
            missing.extend(indexes.map(|index| (PartitionId { topic: topic.id, index }, start)));
        }
        if missing.is_empty() {
            return None;
        }
        self.group.epochs.topics_version = None;
        (self.group.values.busy_until <= self.now.clock).then(|| self.begin_initialize(missing))
    }

    pub fn begin_reset(&mut self, offsets: Vec<(PartitionId, i64)>) -> Result<Initialize, Failure> {
        self.check_empty()?;
        let initialize = self.begin_initialize(offsets);
        self.check_growth()?;
        Ok(Initialize { is_reset: true, ..initialize })
    }

    fn begin_initialize(&mut self, start_offsets: Vec<(PartitionId, i64)>) -> Initialize {
        let cluster = self.cluster;
        let topics = self.topics();
        for (PartitionId { topic, index }, _) in &start_offsets {
            let Some(name) = cluster.topic_name(*topic) else { continue };
            let state = topics.entry(*topic).or_default();
            state.name = name;
            state.is_deleting = false;
            state.initializing.insert(*index);
        }
        self.raise_epoch();
        self.group.values.busy_until = self.now.clock.after(WORK_TIME_MAX);
        Initialize { state_epoch: self.group.epochs.group, start_offsets, is_reset: false }
    }

    pub fn end_initialize(&mut self, done: &[PartitionId]) {
        let topics = self.topics();
        let mut has_new = false;
        for PartitionId { topic, index } in done {
            // A partition that is no longer listed was deleted meanwhile.
            if let Some(state) = topics.get_mut(topic)
                && state.initializing.remove(index)
            {
                has_new |= state.initialized.insert(*index);
            }
        }
        let pause = if done.is_empty() { RETRY_PAUSE } else { Duration::ZERO };
        self.group.values.busy_until = self.now.clock.after(pause);
        if has_new {
            self.raise_epoch();
            self.group.epochs.assigned_at = Timestamp(0); // The next heartbeat assigns them.
        }
    }

    /// Begins the deletion of these topics' state, or of all. Returns all their partitions.
    pub fn begin_delete(
        &mut self,
        only: Option<&BTreeSet<Uuid>>,
    ) -> Result<Vec<PartitionId>, Failure> {
        self.check_empty()?;
        let cluster = self.cluster;
        let mut partitions = Vec::new();
        for (id, state) in self.topics() {
            if only.is_none_or(|only| only.contains(id)) {
                let name = cluster.topic_name(*id).unwrap_or_else(|| state.name.clone());
                let topic = cluster.kept_topic(*id).or_else(|| cluster.topic(&name));
                let count = topic.map_or(0, |topic| topic.partitions);
                partitions.extend((0..count).map(|index| PartitionId { topic: *id, index }));
                *state = TopicState { name, is_deleting: true, ..TopicState::default() };
            }
        }
        if !partitions.is_empty() {
            self.group.values.busy_until = self.now.clock.after(WORK_TIME_MAX);
        }
        Ok(partitions)
    }

    pub fn end_delete(&mut self, deleted: &BTreeSet<Uuid>) {
        self.topics().retain(|id, state| !(state.is_deleting && deleted.contains(id)));
        self.group.values.busy_until = self.now.clock;
    }

    fn check_empty(&self) -> Result<(), Failure> {
        if !self.group.members().is_empty() {
            return Err(Failure::new(Error::NonEmptyGroup, "The group is not empty."));
        }
        Ok(())
    }
}
