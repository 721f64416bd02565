//! Gives the assignor the members of a streams group, with their tasks and the state on their disks.

use super::group::{Draft, Member};
use super::sticky::{TaskHolder, TaskSet, assign_tasks};
use super::task::{Role, Task};
use super::topology::{Configured, StoredTopology, TASKS_MAX};
use crate::request::Text;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use flowstone_messages::streams::TaskOffset;

/// A subtopology, a partition, and the sum of the offsets that the task's stores have reached.
type Reported = (Text, i32, i64);

/// The last task offsets of each member. As in Kafka, they are not in the log.
#[derive(Clone, Default, Debug)]
pub(super) struct TaskOffsets {
    by_member: BTreeMap<Text, Arc<[Reported]>>,
    bytes: usize,
}

impl TaskOffsets {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn remove(&mut self, member: &str) {
        self.bytes -= self.by_member.remove(member).map_or(0, |all| size_of_val(&*all));
    }
}

impl Draft<'_> {
    /// The offsets only improve the assignment, so they are dropped if there is no memory for them.
    pub(super) fn note_task_offsets(
        &mut self,
        id: &Text,
        offsets: &[TaskOffset],
        stored: &StoredTopology,
    ) {
        let known = offsets.iter().filter_map(|it| {
            let (subtopology, _) = stored.places.get_key_value(&*it.subtopology_id)?;
            Some((subtopology.clone(), it.partition, it.offset))
        });
        let reported: Arc<[Reported]> = known.take(TASKS_MAX).collect();
        let bytes = size_of_val(&*reported);
        self.group.counts.task_offsets.remove(id);
        if self.has_memory_for(bytes) {
            let all = &mut self.group.counts.task_offsets;
            all.bytes += bytes;
            all.by_member.insert(id.clone(), reported);
        }
    }

    /// Begins the target assignment of the group epoch.
    pub(super) fn begin_assignment(
        &mut self,
        stored: Arc<StoredTopology>,
        configured: Arc<Configured>,
    ) {
        let standbys = usize::try_from(self.config.standby_replicas).unwrap_or(0);
        let offsets = self.group.counts.task_offsets.clone();
        let tasks: usize = configured.tasks.values().map(|count| *count as usize).sum();
        let size = tasks * (1 + standbys)
            + self.group.members().len()
            + offsets.bytes / size_of::<Reported>();
        self.run_assignor(size, move |members| {
            assign(members, &stored, &configured, &offsets, standbys)
        });
    }
}

fn assign(
    members: &[(Text, Member)],
    stored: &StoredTopology,
    configured: &Configured,
    offsets: &TaskOffsets,
    standbys: usize,
) -> Vec<BTreeSet<Task>> {
    let ids: Vec<&Text> = configured.tasks.keys().collect();
    let set = |(id, count): (&Text, &i32)| TaskSet {
        count: *count as usize,
        is_stateful: stored.subtopology(id).is_some_and(|it| !it.state_changelog_topics.is_empty()),
    };
    let sets: Vec<_> = configured.tasks.iter().map(set).collect();
    let mut processes = BTreeMap::new();
    let mut holders = Vec::new();
    for (id, member) in members {
        let next = processes.len();
        let process = *processes.entry(&member.metadata.process_id).or_insert(next);
        let mut holder = TaskHolder { process, ..TaskHolder::default() };
        for task in member.target() {
            let Ok(set) = ids.binary_search(&&task.subtopology) else { continue };
            let is_active = task.role == Role::Active;
            let list = if is_active { &mut holder.active } else { &mut holder.standby };
            list.push((set, task.partition as usize));
        }
        let reported = offsets.by_member.get(id);
        for (subtopology, partition, offset) in reported.into_iter().flat_map(|all| all.iter()) {
            let Ok(set) = ids.binary_search(&subtopology) else { continue };
            holder.offsets.push(((set, *partition as usize), *offset));
        }
        holders.push(holder);
    }
    let task = |role, (set, partition): (usize, usize)| Task {
        role,
        subtopology: ids[set].clone(),
        partition: partition as i32,
    };
    let targets = assign_tasks(&sets, &holders, standbys).into_iter().map(|holder| {
        let active = holder.active.into_iter().map(|it| task(Role::Active, it));
        active.chain(holder.standby.into_iter().map(|it| task(Role::Standby, it))).collect()
    });
    targets.collect()
}
