//! The uniform assignor. It works in three steps:
//!
//! 1. Members keep the partitions that they may still have.
//! 2. Each other partition goes to the subscriber with the fewest partitions.
//! 3. A partition moves while one of its subscribers has at least two partitions fewer than its owner.
//!
//! If all members have the same topics, their counts then differ by one at most, and no such assignment moves
//! fewer partitions.

use super::{Assigned, Subscriber};
use alloc::collections::{BTreeMap, BTreeSet, BinaryHeap};
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;

/// Maximum number of topics that step 3 checks in vain: some 50 ms. Only large groups with many different
/// subscriptions reach it. Their assignment is complete, but may be less even.
const MISSES_MAX: usize = 5_000_000;

/// The partitions of one member.
#[derive(Clone, Default)]
struct Share {
    by_topic: BTreeMap<usize, Vec<i32>>,
    count: usize,
}

impl Share {
    fn add(&mut self, topic: usize, partition: i32) {
        self.by_topic.entry(topic).or_default().push(partition);
        self.count += 1;
    }

    /// Takes the partition of `topic` that was added last.
    fn take(&mut self, topic: usize) -> i32 {
        let partitions = self.by_topic.get_mut(&topic).expect("the caller found the topic");
        let partition = partitions.pop().expect("a topic without partitions is removed");
        if partitions.is_empty() {
            self.by_topic.remove(&topic);
        }
        self.count -= 1;
        partition
    }
}

pub(super) fn assign(
    partition_counts: &[i32],
    members: &[Subscriber],
    subscribers: &[Vec<usize>],
) -> Vec<Vec<Assigned>> {
    let mut shares = vec![Share::default(); members.len()];
    let mut free: Vec<Vec<bool>> =
        partition_counts.iter().map(|count| vec![true; *count as usize]).collect();
    for (member, share) in members.iter().zip(&mut shares) {
        for (topic, partition) in &member.previous {
            if member.topics.binary_search(topic).is_ok()
                && free[*topic].get_mut(*partition as usize).is_some_and(core::mem::take)
            {
                share.add(*topic, *partition);
            }
        }
    }
    // Topics with few subscribers leave the least choice, so they come first.
    let mut topics: Vec<usize> = (0..free.len()).filter(|at| free[*at].contains(&true)).collect();
    topics.sort_by_key(|topic| subscribers[*topic].len());
    for topic in topics {
        let mut least: BinaryHeap<_> =
            subscribers[topic].iter().map(|at| Reverse((shares[*at].count, *at))).collect();
        for (partition, _) in (0..).zip(&free[topic]).filter(|(_, is_free)| **is_free) {
            let Some(mut top) = least.peek_mut() else { break };
            let Reverse((count, member)) = &mut *top;
            shares[*member].add(topic, partition);
            *count += 1;
        }
    }
    balance(members, &mut shares);
    let listed = |share: Share| {
        let topics = share.by_topic.into_iter();
        topics.flat_map(|(topic, all)| all.into_iter().map(move |at| (topic, at))).collect()
    };
    shares.into_iter().map(listed).collect()
}

/// Step 3. It ends, because each move lowers the sum of the squares of the counts.
fn balance(members: &[Subscriber], shares: &mut [Share]) {
    let mut by_count: BTreeSet<(usize, usize)> =
        shares.iter().enumerate().map(|(member, share)| (share.count, member)).collect();
    let mut misses = 0;
    let mut moved = true;
    // A move may allow another by a member that had none before, so all are checked again.
    while core::mem::take(&mut moved) {
        let mut givers = by_count.clone();
        while let Some((count, giver)) = givers.pop_last() {
            let mut takers = by_count.iter().take_while(|(other, _)| other + 2 <= count);
            let found = takers.find_map(|(_, taker)| {
                let wanted = |topic: &usize| {
                    let is_wanted = members[*taker].topics.binary_search(topic).is_ok();
                    misses += usize::from(!is_wanted);
                    is_wanted
                };
                // The topic of which the giver has the most, so that each topic is spread too.
                let topics = shares[giver].by_topic.keys().copied().filter(wanted);
                let most =
                    topics.take(TOPICS_COMPARED).max_by_key(|at| shares[giver].by_topic[at].len());
                Some((*taker, most?))
            });
            if misses > MISSES_MAX {
                return;
            }
            let Some((taker, topic)) = found else { continue };
            for member in [giver, taker] {
                by_count.remove(&(shares[member].count, member));
                givers.remove(&(shares[member].count, member));
            }
            let partition = shares[giver].take(topic);
            shares[taker].add(topic, partition);
            for member in [giver, taker] {
                by_count.insert((shares[member].count, member));
                givers.insert((shares[member].count, member));
            }
            moved = true;
        }
    }
}

/// Maximum number of topics among which one move chooses. It keeps a move cheap for members with many topics.
const TOPICS_COMPARED: usize = 64;
