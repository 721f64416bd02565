//! Properties of the assignors, on seeded groups.

use flowstone_coordinators::{Assigned, Assignor, Subscriber};
use flowstone_random::Random;

/// Topics, and members whose previous assignments may be stale in every way.
fn group(dice: &mut Random, same_topics: bool) -> (Vec<i32>, Vec<Subscriber>) {
    let counts: Vec<i32> = (0..=dice.below(5)).map(|_| dice.below(12) as i32).collect();
    let member = |_| Subscriber {
        topics: (0..counts.len()).filter(|_| same_topics || dice.below(2) == 0).collect(),
        previous: Vec::new(),
    };
    let mut members: Vec<Subscriber> = (0..=counts[0]).map(member).collect();
    let owners = 1 + dice.below(members.len() + 2);
    for (topic, count) in counts.iter().enumerate() {
        for partition in -1..=*count {
            if let Some(member) = members.get_mut(dice.below(owners)) {
                member.previous.push((topic, partition));
            }
        }
    }
    (counts, members)
}

#[test]
fn each_partition_goes_to_one_subscriber() {
    for seed in 0..500 {
        let (counts, members) = group(&mut Random::new(seed), false);
        for assignor in [Assignor::Uniform, Assignor::Range] {
            let shares = assignor.assign(&counts, &members);
            for (member, share) in members.iter().zip(&shares) {
                assert!(
                    share.iter().all(|(topic, _)| member.topics.contains(topic)),
                    "seed {seed}"
                );
            }
            let mut all = shares.concat();
            all.sort_unstable();
            let topics =
                (0..counts.len()).filter(|at| members.iter().any(|it| it.topics.contains(at)));
            let want: Vec<Assigned> =
                topics.flat_map(|at| (0..counts[at]).map(move |index| (at, index))).collect();
            assert_eq!(all, want, "seed {seed}");
        }
    }
}

#[test]
fn uniform_leaves_no_move_that_would_balance_and_then_keeps_its_result() {
    for seed in 0..500 {
        let (counts, mut members) = group(&mut Random::new(seed), seed % 2 == 0);
        let shares = Assignor::Uniform.assign(&counts, &members);
        for (taker, theirs) in members.iter().zip(&shares) {
            for share in shares.iter().filter(|share| share.len() >= theirs.len() + 2) {
                assert!(
                    share.iter().all(|(topic, _)| !taker.topics.contains(topic)),
                    "seed {seed}"
                );
            }
        }
        for (member, share) in members.iter_mut().zip(&shares) {
            member.previous.clone_from(share);
        }
        assert_eq!(Assignor::Uniform.assign(&counts, &members), shares, "seed {seed}");
    }
}

#[test]
fn uniform_moves_the_fewest_partitions_among_equal_subscriptions() {
    for seed in 0..500 {
        let (counts, members) = group(&mut Random::new(seed), true);
        let shares = Assignor::Uniform.assign(&counts, &members);
        let kept = |(member, share): (&Subscriber, &Vec<Assigned>)| {
            share.iter().filter(|it| member.previous.contains(it)).count()
        };
        let kept: usize = members.iter().zip(&shares).map(kept).sum();
        let exists = |(topic, index): &&Assigned| (0..counts[*topic]).contains(index);
        let had: Vec<usize> =
            members.iter().map(|it| it.previous.iter().filter(exists).count()).collect();
        let total = counts.iter().sum::<i32>() as usize;
        let quota = total / members.len();
        let extra = total % members.len();
        let above = had.iter().filter(|had| **had > quota).count();
        let most = had.iter().map(|had| quota.min(*had)).sum::<usize>() + above.min(extra);
        assert_eq!(kept, most, "seed {seed}");
    }
}

#[test]
fn uniform_spreads_each_topic_when_a_member_joins() {
    let previous = (0..2).flat_map(|topic| (0..4).map(move |index| (topic, index))).collect();
    let members =
        [previous, Vec::new()].map(|previous| Subscriber { topics: vec![0, 1], previous });
    let shares = Assignor::Uniform.assign(&[4, 4], &members);
    assert_eq!(shares[0], [(0, 0), (0, 1), (1, 0), (1, 1)]);
}

#[test]
fn range_cuts_equal_topics_alike() {
    let members = vec![Subscriber { topics: vec![0, 1], previous: vec![(0, 4)] }; 3];
    let shares = Assignor::Range.assign(&[5, 5], &members);
    let both = |indexes: &[i32]| {
        (0..2).flat_map(|topic| indexes.iter().map(move |at| (topic, *at))).collect::<Vec<_>>()
    };
    assert_eq!(shares, [both(&[0, 1]), both(&[2, 3]), both(&[4])]);
}
