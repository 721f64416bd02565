//! Fetches records, passes them to the writer, and knows how far each partition has to be read.

use std::collections::BTreeMap;
use std::time::Instant;

use flowstone_backup::{NotAppended, Place};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::fetch_response::PartitionData;

use super::Session;
use super::problems::Subject;
use crate::backup::fetch::{Wanted, fetch};
use crate::backup::now;
use crate::failure::{Failure, check};

/// The high watermark of a partition at its first fetch, where `--once` ends, or when a manifest was due.
pub(super) struct Goal {
    pub(super) offset: i64,
    time: i64,
}

impl Session<'_> {
    /// Fetches from one leader after the other, while the writer has room. Returns the bytes that were taken.
    pub(super) fn round(&mut self) -> anyhow::Result<usize> {
        let room = self.writer.make_room();
        if !self.problems.note_store(Subject::Segments, room)? {
            return Ok(0);
        }
        let before = self.bytes;
        self.rounds += 1;
        for (leader, wanted) in self.wanted() {
            let began = Instant::now();
            if self.resting.get(&leader).is_some_and(|until| began < *until)
                || self.writer.make_room().is_err()
            {
                continue;
            }
            let fetched = fetch(&mut self.cluster, leader, &wanted, &self.writer);
            let Some(answers) = self.problems.note_request(Subject::Broker(leader), fetched, began)
            else {
                self.resting.insert(leader, Instant::now() + began.elapsed() * 4);
                continue;
            };
            let is_empty = answers
                .values()
                .all(|data| data.records.as_ref().is_none_or(bytes::Bytes::is_empty));
            for (place, data) in answers {
                let taken = self.take(place, &data, is_empty);
                self.problems.note(Subject::Partition(place), taken);
            }
        }
        Ok(self.bytes - before)
    }

    /// The partitions to fetch, by leader. Their order rotates, since a full response leaves out the last ones.
    fn wanted(&mut self) -> BTreeMap<i32, Vec<Wanted>> {
        let (mut all, mut leaderless) = (BTreeMap::<i32, Vec<Wanted>>::new(), Vec::new());
        for (name, generation) in self.generations.iter().map(|(name, it)| (name, *it)) {
            let topic = &self.writer.manifest().topics[&generation];
            if !topic.takes_records() {
                continue; // The next survey begins a new generation, or reads the configs.
            }
            let count = topic.partitions.len() as i32;
            let layout = self.cluster.topics().get(name).filter(|it| topic.id == it.id.to_string());
            let mut by_leader = BTreeMap::<i32, Vec<i32>>::new();
            for place in (0..count).map(|index| Place { generation, index }) {
                match layout
                    .and_then(|it| it.partitions.get(place.index as usize))
                    .map(|it| it.leader)
                {
                    _ if self.options.once && self.has_reached(place) => {}
                    Some(leader @ 0..) => by_leader.entry(leader).or_default().push(place.index),
                    _ => leaderless.push((place, format!("{name}-{}", place.index))),
                }
            }
            for (leader, mut indices) in by_leader {
                rotate(&mut indices, self.rounds);
                let id = layout.expect("it has a leader").id;
                all.entry(leader).or_default().push(Wanted {
                    generation,
                    name: name.clone(),
                    id,
                    indices,
                });
            }
        }
        for topics in all.values_mut() {
            rotate(topics, self.rounds);
        }
        self.problems
            .retain(|subject| !matches!(subject, Subject::Broker(id) if !all.contains_key(id)));
        for (place, name) in leaderless {
            self.problems.note(
                Subject::Partition(place),
                check(|| name, ErrorCode::LeaderNotAvailable as i16, None),
            );
        }
        all
    }

    /// Takes one partition of a response. `is_empty` says that the whole response has no batch.
    fn take(&mut self, place: Place, data: &PartitionData, is_empty: bool) -> Result<(), Failure> {
        let topic = self.writer.manifest().topics[&place.generation].name.clone();
        let (name, (position, _)) =
            (format!("{topic}-{}", place.index), self.writer.position(place));
        let appended = if data.diverging_epoch.end_offset >= 0 {
            Err(NotAppended::Diverged)
        } else if data.error_code == ErrorCode::OffsetOutOfRange as i16 {
            let mut offset = |at| {
                Ok::<_, Failure>(
                    self.cluster.offsets(&topic, &[place.index], at)?.get(&place.index).copied(),
                )
            };
            match (offset(-2)?, offset(-1)?) {
                (Some(start), _) if start > position => {
                    let missed = self.writer.skip_to(place, start);
                    if missed > 0 {
                        self.missed += missed;
                        self.problems.warn(format!("{name}: the cluster has deleted the offsets {position} to {} before they were backed up", start - 1));
                    }
                    self.bar.inc(if self.goals.contains_key(&place) {
                        (start - position) as u64
                    } else {
                        0
                    });
                    return Ok(());
                }
                (_, Some(end)) if (0..position).contains(&end) => Err(NotAppended::Diverged),
                _ => return check(|| format!("fetch of {name}"), data.error_code, None),
            }
        } else {
            check(|| format!("fetch of {name}"), data.error_code, None)?;
            let fetched = data.records.as_deref().unwrap_or_default();
            if self.writer.may_miss_tombstones(place, fetched, now()) {
                let why = format!(
                    "{name}: the backup was behind for longer than delete.retention.ms, so it may lack tombstones after offset {position}"
                );
                return Err(self.end_generation(place.generation, &why));
            }
            self.writer.append(place, fetched)
        };
        match appended {
            Ok(()) => {}
            Err(NotAppended::Diverged) => {
                let why = format!("{name}: the cluster has lost records before offset {position}");
                return Err(self.end_generation(place.generation, &why));
            }
            Err(why) => return Err(Failure::Damaged(format!("{name}: {why}"))),
        }
        let (reached, _) = self.writer.position(place);
        if reached > position {
            self.bytes += data.records.as_ref().map_or(0, bytes::Bytes::len);
        }
        let goal = self.goals.entry(place).or_insert_with(|| {
            self.bar.inc_length((data.high_watermark - position).max(0) as u64);
            Goal { offset: data.high_watermark, time: now() }
        });
        self.bar.inc((reached.min(goal.offset) - position).max(0) as u64);
        // Compaction may leave no batch between the position and the high watermark.
        if is_empty && data.high_watermark >= goal.offset {
            goal.offset = reached.min(goal.offset);
        }
        if reached >= goal.offset {
            let time = if reached >= data.high_watermark { now() } else { goal.time };
            self.writer.see_caught_up(place, time);
        }
        if let Some(keep_ms) = self.options.keep_ms() {
            self.writer.see_log_start(place, data.log_start_offset, keep_ms, now());
        }
        Ok(())
    }

    /// The next survey begins a new generation. Returns the problem to print.
    fn end_generation(&mut self, generation: u32, why: &str) -> Failure {
        self.writer.diverge(generation, now());
        Failure::Damaged(format!(
            "{why}. The records so far stay in generation {generation} of the backup, and the topic is copied again as a new generation"
        ))
    }

    fn has_reached(&self, place: Place) -> bool {
        self.goals.get(&place).is_some_and(|goal| self.writer.position(place).0 >= goal.offset)
    }

    pub(super) fn is_complete(&self) -> bool {
        self.problems.is_empty()
            && self.generations.values().copied().all(|generation| {
                let count = self.writer.manifest().topics[&generation].partitions.len() as i32;
                (0..count).all(|index| self.has_reached(Place { generation, index }))
            })
    }
}

fn rotate<T>(items: &mut [T], steps: usize) {
    items.rotate_left(steps % items.len().max(1));
}
