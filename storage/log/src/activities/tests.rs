//! The table's meaning, and that it has no deadlock. node/store tests each row with real tasks.

use super::*;

#[test]
fn the_activities_of_a_row_exclude_each_other_and_the_right_one_has_priority() {
    for &(left, right) in CONFLICTS {
        let mut all = Activities::default();
        all.begin(left);
        all.ask(right);
        assert!(!all.may_begin(right) && !all.may_begin(left));
        all.end(left);
        assert_eq!(all.may_begin(left), left == right);
        all.withdraw(right);
        all.begin(right);
        assert!(all.has(right) && !all.may_begin(left));
        all.end(right);
        assert_eq!(all, Activities::default());
    }
}

#[test]
fn commits_go_on_beside_readers_retention_compaction_and_moves() {
    let mut all = Activities::default();
    for activity in [Read, Read, Retention, Store, Tombstones, Pass, PassStep] {
        all.begin(activity);
    }
    all.ask(Swap);
    all.ask(Move);
    assert!([Commit, Write, Flush].iter().all(|it| all.may_begin(*it)));
}

/// What the store's tasks wait for, each activity inside of the one before.
const TASKS: [&[Activity]; 19] = [
    &[Commit, Allocate, Write],
    &[Commit, Allocate, Flush],
    &[Commit, Flush],
    &[Allocate],
    &[Write],
    &[Read],
    &[Retention, Store],
    &[Retention, Flush],
    &[Pass, Read],
    &[Pass, Tombstones],
    &[Pass, PassStep, Flush],
    &[Pass, PassStep, Swap],
    &[Repair, Read],
    &[Repair, PassStep, Swap],
    &[Suspend, Allocate, Write],
    &[Suspend, Flush],
    &[Suspend, Exclusive],
    &[Move, Suspend, Exclusive],
    &[Close, Suspend, Exclusive],
];

#[test]
fn no_three_tasks_wait_for_each_other() {
    for (at, first) in TASKS.iter().enumerate() {
        for (at, second) in TASKS.iter().enumerate().skip(at) {
            for third in &TASKS[at..] {
                try_all_orders([first, second, third]);
            }
        }
    }
}

/// A task has two steps for each activity, to ask and to begin, and a last step that ends them all.
fn try_all_orders(tasks: [&[Activity]; 3]) {
    let mut seen = alloc::collections::BTreeSet::new();
    let mut left = vec![([0_usize; 3], Activities::default())];
    while let Some((steps, before)) = left.pop() {
        let mut goes_on = before == Activities::default();
        for (at, task) in tasks.iter().enumerate() {
            let mut steps = steps;
            let mut all = before.clone();
            match (task.get(steps[at] / 2), steps[at] % 2) {
                (Some(next), 0) => all.ask(*next),
                (Some(next), _) if all.may_begin(*next) => {
                    all.withdraw(*next);
                    all.begin(*next);
                }
                (None, 0) => task.iter().for_each(|activity| all.end(*activity)),
                _ => continue,
            }
            goes_on = true;
            steps[at] += 1;
            left.extend(seen.insert(steps).then_some((steps, all)));
        }
        assert!(goes_on, "deadlock of {tasks:?} after {steps:?} steps");
    }
}
