//! The range assignor: cuts each topic into one range for each subscriber, in the order of the members.
//!
//! Topics with the same subscribers and as many partitions are cut alike.

use super::Assigned;
use alloc::vec;
use alloc::vec::Vec;

pub(super) fn assign(
    partition_counts: &[i32],
    member_count: usize,
    subscribers: &[Vec<usize>],
) -> Vec<Vec<Assigned>> {
    let mut assignment = vec![Vec::new(); member_count];
    for (topic, (count, members)) in partition_counts.iter().zip(subscribers).enumerate() {
        let mut start = 0;
        for (place, member) in members.iter().enumerate() {
            // Rounding up gives the first members the extra partitions.
            let members_left = members.len() - place;
            let end = start + ((count - start) as usize).div_ceil(members_left) as i32;
            assignment[*member].extend((start..end).map(|partition| (topic, partition)));
            start = end;
        }
    }
    assignment
}
