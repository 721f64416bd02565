//! The assignor of streams groups.

use flowstone_coordinators::{TaskHolder, TaskSet, assign_tasks};
use flowstone_random::Random;
use std::collections::BTreeSet;

fn members(processes: &[usize]) -> Vec<TaskHolder> {
    processes.iter().map(|process| TaskHolder { process: *process, ..Default::default() }).collect()
}

#[test]
fn a_standby_takes_over_from_a_lost_process() {
    let sets = [TaskSet { count: 6, is_stateful: true }];
    let mut before = assign_tasks(&sets, &members(&[0, 1, 2]), 2);
    before.pop();
    for (old, new) in before.iter().zip(assign_tasks(&sets, &before, 2)) {
        assert!(old.active.iter().all(|task| new.active.contains(task)));
        assert!(new.active.iter().all(|it| old.active.contains(it) || old.standby.contains(it)));
    }
}

#[test]
fn few_tasks_are_spread_over_the_processes() {
    let sets = [TaskSet { count: 2, is_stateful: false }];
    let assigned = assign_tasks(&sets, &members(&[0, 0, 0, 1, 1, 1]), 1);
    let busy = assigned.iter().filter(|it| !it.active.is_empty()).map(|it| it.process);
    assert_eq!(busy.collect::<Vec<_>>(), [0, 1]);
}

#[test]
fn random_groups_are_complete_balanced_and_sticky() {
    for seed in 0..200 {
        let dice = &mut Random::new(seed);
        let set = |_| TaskSet { count: dice.below(9), is_stateful: dice.below(2) == 0 };
        let sets: Vec<_> = (0..3).map(set).collect();
        let standbys = dice.below(3);
        let mut processes = 1;
        let mut all = members(&[0]);
        for _ in 0..6 {
            let process = dice.below(processes + 1);
            processes = processes.max(process + 1);
            all.extend(members(&[process]));
            let next = assign_tasks(&sets, &all, standbys);
            let counts: BTreeSet<_> = next.iter().map(|it| it.active.len()).collect();
            assert!(counts.last().unwrap() - counts.first().unwrap() <= 1, "seed {seed}");
            for (old, new) in all.iter().zip(&next).take(all.len() - 1) {
                let is_kept = new.active.iter().all(|task| old.active.contains(task));
                assert!(is_kept || all.len() == 2, "seed {seed}: only the new member gains");
            }
            for (at, set) in sets.iter().enumerate() {
                for task in (0..set.count).map(|partition| (at, partition)) {
                    let holds = |it: &&TaskHolder| {
                        [&it.active, &it.standby].iter().any(|it| it.contains(&task))
                    };
                    let holders: Vec<_> = next.iter().filter(holds).map(|it| it.process).collect();
                    let copies = if set.is_stateful { processes.min(1 + standbys) } else { 1 };
                    assert_eq!(next.iter().filter(|it| it.active.contains(&task)).count(), 1);
                    assert_eq!(
                        (holders.len(), BTreeSet::from_iter(&holders).len()),
                        (copies, copies)
                    );
                }
            }
            all = next;
        }
    }
}
