//! Where the logs of the groups' partitions start and end.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_wire::ErrorCode;

use super::brokers::Brokers;
use super::{Group, Log, Place, Progress};
use crate::client::{Cluster, IsolationLevel, block_on};
use crate::failure::Failure;

/// The partitions in one ListOffsets request.
const PARTITIONS_AT_ONCE: usize = 10_000;
/// The timestamp in ListOffsets that asks for the log start offset.
const START: i64 = -2;
/// The timestamp that asks for the end.
pub const END: i64 = -1;

/// One offset of each partition whose leader has told it, by topic and index.
#[derive(Default)]
pub struct Offsets(BTreeMap<String, BTreeMap<i32, i64>>);

impl Offsets {
    pub fn of(&self, partition: &Progress) -> Option<i64> {
        self.0.get(&partition.topic)?.get(&partition.index).copied()
    }

    fn places(&self) -> impl Iterator<Item = (&str, i32)> {
        self.0.iter().flat_map(|(topic, all)| all.keys().map(move |index| (&**topic, *index)))
    }
}

/// The log start offsets.
pub fn starts(brokers: &mut Brokers<'_>, groups: &[Group]) -> Offsets {
    let partitions = groups.iter().flat_map(Group::progress);
    let places: BTreeSet<(&str, i32)> = partitions.map(|it| (&*it.topic, it.index)).collect();
    ask(brokers, places.into_iter(), START)
}

/// Asks for the ends, and gives each partition its log. Drops the empty partitions that have neither a commit nor a reader.
pub fn add_logs(brokers: &mut Brokers<'_>, groups: &mut [Group], starts: &Offsets) {
    let ends = ask(brokers, starts.places(), END);
    for partitions in groups.iter_mut().filter_map(|group| group.partitions.as_mut()) {
        for it in partitions.iter_mut() {
            let offsets = starts.of(it).zip(ends.of(it));
            it.log = offsets.map(|(start, end)| Log { start, end, stable_end: None });
        }
        partitions.retain(|it| {
            it.committed.is_some() || it.reader.is_some() || it.records().value() != Some(0)
        });
    }
}

fn ask<'a>(
    brokers: &mut Brokers<'_>,
    places: impl Iterator<Item = (&'a str, i32)>,
    at: i64,
) -> Offsets {
    let mut by_leader: BTreeMap<i32, Vec<Place>> = BTreeMap::new();
    for (topic, index) in places {
        if let Some(leader) = brokers.leader(topic, index) {
            by_leader.entry(leader).or_default().push((topic.to_owned(), index));
        } else {
            let name = format!("{topic}-{index}");
            let code = ErrorCode::LeaderNotAvailable as i16;
            brokers.note_logs(&name, Failure::Refused { what: name.clone(), code, message: None });
        }
    }
    let mut offsets = Offsets::default();
    for (leader, places) in by_leader {
        for some in places.chunks(PARTITIONS_AT_ONCE) {
            let isolation = IsolationLevel::ReadUncommitted;
            let ask = |it: &mut Cluster| Ok(block_on(it.offsets_in(leader, some, at, isolation))?);
            let answers = brokers.ask(leader, ask).unwrap_or_else(|failure| {
                brokers.note_logs(&format!("the partitions of broker {leader}"), failure);
                Vec::new()
            });
            for ((topic, index), answer) in some.iter().zip(answers) {
                match answer {
                    Ok(offset) => {
                        offsets.0.entry(topic.clone()).or_default().insert(*index, offset);
                    }
                    Err(error) => brokers.note_logs(&format!("{topic}-{index}"), error.into()),
                }
            }
        }
    }
    offsets
}
