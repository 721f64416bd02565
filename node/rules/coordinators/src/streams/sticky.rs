//! The assignor `sticky`: balances the tasks, and leaves them where their state is.
//!
//! Active tasks are balanced exactly: the numbers of two members differ by one at most. Standby tasks then even out the
//! totals, as far as they can without two copies of a task in one process.

use alloc::collections::BTreeSet;
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;

/// The tasks of one subtopology.
#[derive(Clone, Copy, Debug)]
pub struct TaskSet {
    /// The number of tasks.
    pub count: usize,
    /// Whether the tasks have state stores. Only such tasks get standbys.
    pub is_stateful: bool,
}

/// A member with its tasks. A task is the position of its [`TaskSet`], and its partition.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct TaskHolder {
    /// The member's process. The processes are numbered from 0, without gaps.
    pub process: usize,
    /// The active tasks.
    pub active: Vec<(usize, usize)>,
    /// The standby tasks.
    pub standby: Vec<(usize, usize)>,
    /// The tasks whose state is on the disk of the process. A higher offset stands for more recent state.
    pub offsets: Vec<((usize, usize), i64)>,
}

/// The members that had a task, and the processes that have it now.
#[derive(Clone, Default)]
struct Holders {
    was_active: Option<usize>,
    were_standby: Vec<usize>,
    processes: Vec<usize>,
    /// The processes that have its state, each with its offset. The most recent state comes first.
    states: Vec<(Reverse<i64>, usize)>,
}

/// The processes with state that are considered for one task.
const STATES_MAX: usize = 4;

impl Holders {
    fn note_state(&mut self, process: usize, offset: i64) {
        let known = self.states.iter().position(|(_, other)| *other == process);
        let offset = known.map_or(offset, |at| offset.max(self.states.remove(at).0.0));
        self.states.push((Reverse(offset), process));
        self.states.sort_unstable();
        self.states.truncate(STATES_MAX);
    }

    /// The member that should run the task, by the `choice` from 0 on: its last owner, a standby, then those with its state.
    fn candidate(&self, choice: usize, loads: &Loads<'_>) -> Option<usize> {
        match choice {
            0 => self.was_active,
            1 => self.were_standby.iter().copied().min_by_key(|member| loads.counts[*member]),
            _ => loads.least_of(self.states.get(choice - 2)?.1),
        }
    }

    /// Whether another process than that of the last owner has the state, and whether its state is the most recent.
    fn state_elsewhere(&self, members: &[TaskHolder]) -> (bool, bool) {
        let own = self.was_active.map(|member| members[member].process);
        let other = self.states.iter().position(|(_, process)| Some(*process) != own);
        (other.is_some(), other == Some(0))
    }
}

/// Assigns all tasks to `members`, which have their previous tasks. Each stateful task gets `standbys` further copies, if
/// there are enough processes.
pub fn assign_tasks(sets: &[TaskSet], members: &[TaskHolder], standbys: usize) -> Vec<TaskHolder> {
    let mut result: Vec<_> =
        members.iter().map(|it| TaskHolder { process: it.process, ..Default::default() }).collect();
    if members.is_empty() {
        return result;
    }
    let mut holders: Vec<_> = sets.iter().map(|set| vec![Holders::default(); set.count]).collect();
    for (member, previous) in members.iter().enumerate() {
        for &((set, partition), offset) in &previous.offsets {
            if let Some(task) = holders.get_mut(set).and_then(|set| set.get_mut(partition)) {
                task.note_state(previous.process, offset);
            }
        }
        let tasks = previous.active.iter().map(|task| (task, true));
        for (&(set, partition), is_active) in
            tasks.chain(previous.standby.iter().map(|task| (task, false)))
        {
            match holders.get_mut(set).and_then(|set| set.get_mut(partition)) {
                Some(task) if is_active => task.was_active = Some(member),
                Some(task) => task.were_standby.push(member),
                None => {}
            }
        }
    }
    let tasks =
        sets.iter().enumerate().flat_map(|(at, set)| (0..set.count).map(move |it| (at, it)));
    // A member that has too many tasks then keeps some of each subtopology.
    let mut tasks: Vec<(usize, usize)> = tasks.collect();
    tasks.sort_unstable_by_key(|(set, partition)| (*partition, *set));
    let mut loads = Loads::new(members);

    let mut share = Share::new(tasks.len(), &loads);
    let mut open = tasks.clone();
    // A member gives up the last tasks. Tasks with few places to go choose first.
    open.sort_by_key(|&(set, partition)| {
        let task = &holders[set][partition];
        (task.state_elsewhere(members), task.states.len())
    });
    for choice in 0..2 + STATES_MAX {
        open.retain(|&(set, partition)| {
            let task = &mut holders[set][partition];
            let candidate = task.candidate(choice, &loads);
            let Some(member) = share.take(candidate.into_iter(), &loads) else { return true };
            task.processes.push(loads.add(member));
            result[member].active.push((set, partition));
            false
        });
    }
    // In the order of subtopologies, so that the tasks of each are spread over all members.
    open.sort_unstable();
    for (set, partition) in open {
        let member = loads.least(&[]).expect("there is a member");
        holders[set][partition].processes.push(loads.add(member));
        result[member].active.push((set, partition));
    }

    let copies = 1 + standbys.min(loads.processes.len() - 1);
    let active_count = tasks.len();
    tasks.retain(|(set, _)| copies > 1 && sets[*set].is_stateful);
    let mut share = Share::new(active_count + tasks.len() * (copies - 1), &loads);
    for is_sticky in [true, false] {
        for &(set, partition) in &tasks {
            let task = &mut holders[set][partition];
            while task.processes.len() < copies {
                let member = if is_sticky {
                    let before = task.was_active.iter().chain(&task.were_standby).copied();
                    let free = before.filter(|it| !task.processes.contains(&members[*it].process));
                    share.take(free, &loads).or_else(|| {
                        let mut free =
                            task.states.iter().filter(|(_, it)| !task.processes.contains(it));
                        free.find_map(|(_, it)| share.take(loads.least_of(*it).into_iter(), &loads))
                    })
                } else {
                    loads.least(&task.processes)
                };
                let Some(member) = member else { break };
                task.processes.push(loads.add(member));
                result[member].standby.push((set, partition));
            }
        }
        tasks.sort_unstable();
    }
    result
}

/// How many tasks a member may keep: `each`, and one more for `larger` members.
struct Share {
    each: usize,
    larger: usize,
}

impl Share {
    fn new(tasks: usize, loads: &Loads<'_>) -> Self {
        let each = tasks / loads.counts.len();
        let over = loads.counts.iter().filter(|count| **count > each).count();
        Self { each, larger: (tasks % loads.counts.len()).saturating_sub(over) }
    }

    /// The candidate with the fewest tasks, if it may have another.
    fn take(
        &mut self,
        candidates: impl Iterator<Item = usize>,
        loads: &Loads<'_>,
    ) -> Option<usize> {
        let member = candidates.min_by_key(|member| loads.counts[*member])?;
        if loads.counts[member] >= self.each {
            let is_allowed = loads.counts[member] == self.each;
            self.larger = self.larger.checked_sub(1).filter(|_| is_allowed)?;
        }
        Some(member)
    }
}

/// The number of tasks of each member, sorted so that the member with the fewest is found at once.
struct Loads<'a> {
    members: &'a [TaskHolder],
    counts: Vec<usize>,
    processes: Vec<Process>,
    /// The [`Process::rank`] of each process, and its number.
    ranked: BTreeSet<((usize, usize), usize)>,
}

#[derive(Clone, Default)]
struct Process {
    /// The number of tasks of each member, and the member.
    members: BTreeSet<(usize, usize)>,
    tasks: usize,
}

impl Process {
    /// The fewest tasks of a member, then the tasks for each member in 1024ths.
    fn rank(&self) -> (usize, usize) {
        let (fewest, _) = self.members.first().expect("processes are numbered without gaps");
        (*fewest, self.tasks * 1024 / self.members.len())
    }
}

impl<'a> Loads<'a> {
    fn new(members: &'a [TaskHolder]) -> Self {
        let count = members.iter().map(|member| member.process + 1).max().unwrap_or(0);
        let mut processes = vec![Process::default(); count];
        for (member, TaskHolder { process, .. }) in members.iter().enumerate() {
            processes[*process].members.insert((0, member));
        }
        let ranked = processes.iter().map(Process::rank).zip(0..).collect();
        Self { members, counts: vec![0; members.len()], processes, ranked }
    }

    /// The member with the fewest tasks, outside of these processes.
    fn least(&self, excluded: &[usize]) -> Option<usize> {
        let (_, process) = self.ranked.iter().find(|(_, process)| !excluded.contains(process))?;
        self.least_of(*process)
    }

    /// The member of a process with the fewest tasks.
    fn least_of(&self, process: usize) -> Option<usize> {
        self.processes[process].members.first().map(|(_, member)| *member)
    }

    /// Counts a task of `member`. Returns the member's process.
    fn add(&mut self, member: usize) -> usize {
        let number = self.members[member].process;
        let process = &mut self.processes[number];
        let count = &mut self.counts[member];
        self.ranked.remove(&(process.rank(), number));
        process.members.remove(&(*count, member));
        *count += 1;
        process.tasks += 1;
        process.members.insert((*count, member));
        self.ranked.insert((process.rank(), number));
        number
    }
}
