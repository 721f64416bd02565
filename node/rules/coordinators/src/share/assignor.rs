//! The `simple` assignor of share groups, for one topic.
//!
//! Each partition gets the same number of members: the fewest with which every member has a partition. Members get about as
//! many partitions, and keep those that they had where that allows.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

/// A member that subscribes to the topic.
pub(super) struct Subscriber {
    /// Its previous partitions of the topic.
    pub previous: Vec<i32>,
    /// The number of its partitions of other topics.
    pub load: usize,
}

/// The partitions of each member.
pub(super) fn assign(partitions: &BTreeSet<i32>, members: &[Subscriber]) -> Vec<BTreeSet<i32>> {
    let mut assigned = alloc::vec![BTreeSet::new(); members.len()];
    if partitions.is_empty() || members.is_empty() {
        return assigned;
    }
    let sharing = members.len().div_ceil(partitions.len());
    let seats = sharing * partitions.len();
    let each = seats / members.len();
    let mut spare = seats % members.len();
    let mut free: BTreeMap<i32, usize> = partitions.iter().map(|index| (*index, sharing)).collect();
    let mut keep = |member: &Subscriber, kept: &mut BTreeSet<i32>, most: usize| {
        for index in &member.previous {
            if let Some(free) = free.get_mut(index).filter(|free| **free > 0 && kept.len() < most) {
                *free -= usize::from(kept.insert(*index));
            }
        }
    };
    for (member, kept) in members.iter().zip(&mut assigned) {
        keep(member, kept, each);
    }
    for (member, kept) in members.iter().zip(&mut assigned) {
        if spare > 0 {
            keep(member, kept, each + 1);
            spare -= usize::from(kept.len() > each);
        }
    }
    let rank = |at: usize, count: usize| (count, members[at].load, at);
    let mut by_load: BTreeSet<_> =
        (0..members.len()).map(|at| rank(at, assigned[at].len())).collect();
    for (index, free) in free {
        for _ in 0..free {
            let lightest = by_load.iter().find(|(.., at)| !assigned[*at].contains(&index));
            let (count, load, at) = *lightest.expect("no partition has more seats than members");
            by_load.remove(&(count, load, at));
            by_load.insert(rank(at, count + 1));
            assigned[at].insert(index);
        }
    }
    assigned
}
