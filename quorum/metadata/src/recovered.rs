//! Where the log of a partition ended when a leader took over after a crash, or by an unclean election.
//!
//! A power failure can remove the end of a log that is not flushed, but groups keep their offsets. New records then get offsets that
//! a group has already passed. With these ends, a coordinator lowers such an offset.
//!
//! They are a tagged field of the partition's records, which Apache Kafka skips.
//!
//! Invariant: the epochs and the ends of a partition both rise.

use crate::Partition;
use alloc::boxed::Box;
use alloc::vec::Vec;
use flowstone_schema::extensions::RECOVERED_ENDS;
use flowstone_schema::{Message, UnknownTags, schema};
use flowstone_types::{LeaderEpoch, Offset};

/// The most ends of one partition. A group that commits nothing during more crashes than this is not protected from the first ones.
const RECOVERED_ENDS_MAX: usize = 8;

schema! {
    /// The tagged field. In a `PartitionChangeRecord`, it replaces all earlier ends.
    message RecoveredEndsField = 0, versions 0..=0, flexible 0 {
        /// The oldest first.
        ends: Vec<StoredEnd>,
    }

    /// A [`RecoveredEnd`].
    struct StoredEnd {
        /// Its leader epoch.
        leader_epoch: i32,
        /// Its end.
        end: i64,
    }
}

/// One leader that began with a recovered log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecoveredEnd {
    /// The leader's epoch.
    pub leader_epoch: LeaderEpoch,
    /// Its log end offset. Records of earlier epochs may have had this offset and higher ones.
    pub end: Offset,
}

impl Partition {
    /// The highest offset that is still valid for a group that stored its position in this leader epoch. `None` if all are valid.
    pub fn recovered_end_after(&self, epoch: LeaderEpoch) -> Option<Offset> {
        self.recovered_ends.iter().find(|it| it.leader_epoch > epoch).map(|it| it.end)
    }

    /// Adds the field to the `tags` of a change that elects a leader whose recovered log ends at `end`.
    pub fn add_recovered_end(&self, end: Offset, tags: &mut UnknownTags) {
        self.add(RecoveredEnd { leader_epoch: LeaderEpoch(self.leader_epoch.0 + 1), end }, tags);
    }

    /// The same for a later change, if the present leader's log ended at `end` when it was elected. An end from the election stays.
    pub fn add_end_of_present_leader(&self, end: Offset, tags: &mut UnknownTags) {
        if self.recovered_ends.last().is_none_or(|it| it.leader_epoch < self.leader_epoch) {
            self.add(RecoveredEnd { leader_epoch: self.leader_epoch, end }, tags);
        }
    }

    fn add(&self, new: RecoveredEnd, tags: &mut UnknownTags) {
        let mut ends: Vec<_> =
            self.recovered_ends.iter().copied().filter(|it| it.end < new.end).collect();
        ends.push(new);
        write(&ends[ends.len().saturating_sub(RECOVERED_ENDS_MAX)..], tags);
    }
}

/// Adds the field to `tags`, if there are ends.
pub(crate) fn write(ends: &[RecoveredEnd], tags: &mut UnknownTags) {
    if ends.is_empty() {
        return;
    }
    let stored = |it: &RecoveredEnd| StoredEnd {
        leader_epoch: it.leader_epoch.0,
        end: it.end.0,
        ..StoredEnd::default()
    };
    let field =
        RecoveredEndsField { ends: ends.iter().map(stored).collect(), ..Default::default() };
    tags.insert(RECOVERED_ENDS, field.to_vec(0).expect("it has no texts").into());
}

/// The ends in `tags`. A field that cannot be read counts as missing, as it does in Apache Kafka.
pub(crate) fn read(tags: &UnknownTags) -> Option<Box<[RecoveredEnd]>> {
    let field = RecoveredEndsField::decode(0, tags.get(RECOVERED_ENDS)?).ok()?;
    let end = |it: &StoredEnd| RecoveredEnd {
        leader_epoch: LeaderEpoch(it.leader_epoch),
        end: Offset(it.end),
    };
    Some(field.ends.iter().map(end).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MetadataVersion;
    use crate::records::PartitionChangeRecord;
    use alloc::vec;
    use flowstone_types::{NodeId, PartitionId, Uuid};

    /// A partition whose leaders from epoch 1 on have recovered logs with these ends.
    fn recovered(ends: impl IntoIterator<Item = i64>) -> Partition {
        let new = Partition::new(vec![NodeId(1)], vec![Uuid::ZERO], vec![NodeId(1)]);
        ends.into_iter().fold(new, |before, end| {
            let mut change = PartitionChangeRecord { leader: 1, ..Default::default() };
            before.add_recovered_end(Offset(end), &mut change.unknown_tags);
            before.changed(change).unwrap()
        })
    }

    #[test]
    fn a_position_is_limited_by_the_lowest_end_of_the_later_epochs() {
        let partition = recovered([100, 300, 200, 400]);
        let limits = [0, 1, 2, 3, 4].map(|epoch| partition.recovered_end_after(LeaderEpoch(epoch)));
        let limits = limits.map(|limit| limit.map(|it| it.0));
        assert_eq!(limits, [Some(100), Some(200), Some(200), Some(400), None]);
    }

    #[test]
    fn a_leader_adds_its_end_only_if_its_election_has_none() {
        let with_end = |before: Partition| {
            let mut change = PartitionChangeRecord::default();
            before.add_end_of_present_leader(Offset(200), &mut change.unknown_tags);
            let after = before.changed(change).unwrap();
            [0, 1, 2].map(|epoch| after.recovered_end_after(LeaderEpoch(epoch)).map(|it| it.0))
        };
        let election = PartitionChangeRecord { leader: 1, ..Default::default() };
        let without_end = recovered([100]).changed(election).unwrap();
        assert_eq!(with_end(without_end), [Some(100), Some(200), None]);
        assert_eq!(with_end(recovered([100, 300])), [Some(100), Some(300), None]);
    }

    #[test]
    fn the_newest_ends_stay_through_other_changes_and_snapshots() {
        let election = PartitionChangeRecord { leader: 1, ..Default::default() };
        let partition = recovered(1..=20).changed(election).unwrap();
        assert_eq!(partition.recovered_ends.len(), RECOVERED_ENDS_MAX);
        assert_eq!(partition.recovered_end_after(LeaderEpoch(19)), Some(Offset(20)));
        let id = PartitionId { topic: Uuid(7), index: 0 };
        let record = partition.to_record(id, MetadataVersion::LATEST);
        assert_eq!(read(&record.unknown_tags), Some(partition.recovered_ends));
    }
}
