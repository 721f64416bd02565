//! A task in one of its roles, and the lists in which messages and records have tasks.

use crate::request::Text;
use alloc::string::ToString;
use alloc::vec::Vec;
use flowstone_messages::streams::{TaskAssignment, TaskIds};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Role {
    Active,
    Standby,
    /// Only Apache Kafka's records have this role. The next target assignment revokes it.
    Warmup,
}

pub(super) const ROLES: [Role; 3] = [Role::Active, Role::Standby, Role::Warmup];

/// The work for one partition of a subtopology's input.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Task {
    pub role: Role,
    pub subtopology: Text,
    pub partition: i32,
}

impl Task {
    pub fn in_role(&self, role: Role) -> Self {
        Self { role, ..self.clone() }
    }
}

/// The tasks of one subtopology.
pub(super) fn each_task<'a>(
    role: Role,
    subtopology: &str,
    partitions: &'a [i32],
) -> impl Iterator<Item = Task> + use<'a> {
    let subtopology = Text::from(subtopology);
    partitions.iter().map(move |at| Task { role, subtopology: subtopology.clone(), partition: *at })
}

/// The tasks in one list for each of the [`ROLES`].
pub(super) fn from_lists(lists: [&[TaskIds]; 3]) -> impl Iterator<Item = Task> {
    ROLES.into_iter().zip(lists).flat_map(|(role, list)| {
        list.iter().flat_map(move |it| each_task(role, &it.subtopology_id, &it.partitions))
    })
}

/// Groups sorted tasks by role and subtopology.
pub(super) fn listed<'a>(tasks: impl IntoIterator<Item = &'a Task>) -> TaskAssignment {
    let mut lists: [Vec<TaskIds>; 3] = Default::default();
    for task in tasks {
        let list = &mut lists[task.role as usize];
        match list.last_mut() {
            Some(last) if last.subtopology_id == *task.subtopology => {
                last.partitions.push(task.partition);
            }
            Some(_) | None => list.push(TaskIds {
                subtopology_id: task.subtopology.to_string(),
                partitions: [task.partition].into(),
                ..TaskIds::default()
            }),
        }
    }
    let [active_tasks, standby_tasks, warmup_tasks] = lists;
    TaskAssignment { active_tasks, standby_tasks, warmup_tasks, ..TaskAssignment::default() }
}
