//! What metrics tell of the groups of a coordinator.

use crate::groups::Groups;
use crate::request::Text;
use alloc::vec::Vec;
use core::ops::Bound;
use flowstone_types::LeaderEpoch;

/// What metrics tell of one group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupFigures {
    /// Its id.
    pub id: Text,
    /// Kafka's name of its type.
    pub group_type: &'static str,
    /// Kafka's name of its state.
    pub state: &'static str,
    /// How many members it has.
    pub members: usize,
    /// The offsets that it committed and that no crash can take back, by topic.
    pub committed: Vec<(Text, Vec<OffsetFigures>)>,
}

/// One committed offset.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OffsetFigures {
    /// The partition's index.
    pub partition: i32,
    /// The next offset to read.
    pub offset: i64,
    /// See [`Commit::in_epoch`](crate::Commit::in_epoch).
    pub in_epoch: Option<LeaderEpoch>,
}

impl Groups {
    /// The groups behind `after`, in the order of their ids, until they have at least `enough` offsets in all. A group
    /// counts as one more. Without groups, the last one was seen.
    pub fn figures_after(&self, after: Option<&Text>, enough: usize) -> Vec<GroupFigures> {
        let first = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut seen = 0;
        let groups = self.by_id.range::<Text, _>((first, Bound::Unbounded));
        let groups = groups.take_while(|(_, group)| {
            let more = seen < enough;
            seen += 1 + group.offsets.len();
            more
        });
        let figures = groups.map(|(id, group)| {
            let committed = group.offsets.all_durable().map(|(topic, partitions)| {
                let offsets = partitions.into_iter().map(|(partition, it)| OffsetFigures {
                    partition,
                    offset: it.offset,
                    in_epoch: it.in_epoch,
                });
                (topic.clone(), offsets.collect())
            });
            GroupFigures {
                id: id.clone(),
                group_type: group.kind.name(),
                state: group.kind.state(),
                members: group.kind.member_count(),
                committed: committed.collect(),
            }
        });
        figures.collect()
    }
}
