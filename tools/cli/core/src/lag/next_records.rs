//! The records at which groups stand, for the lag in seconds. The same request finds open transactions.
//!
//! A Flowstone broker tells their timestamps in ListOffsets, which is no traffic of a consumer. From other brokers they are fetched.
//! A record that is not read leaves the seconds a lower bound, and is no fault.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use flowstone_wire::lag::{NEXT_RECORDS_MAX, NextRecord, NextRecords};
use flowstone_wire::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use flowstone_wire::messages::{BrokerId, ListOffsetsRequest};
use flowstone_wire::{by_topic, topic_name};

use super::brokers::Brokers;
use super::logs::END;
use super::{Amount, Group, Next, Place, Progress};
use crate::client::{Cluster, IsolationLevel};
use crate::commands::produce::now_ms;
use crate::failure::Failure;
use crate::reader::Reader;

/// From this version on, ListOffsets has tagged fields.
const TAGS_SINCE: i16 = 6;
/// From this version on, ListOffsets has a time limit (KIP-1075).
const TIMEOUT_SINCE: i16 = 10;
/// Reading takes at most this part of the client's timeout.
const TIMEOUT_DIVISOR: u32 = 4;

/// What is wanted of one partition, and what its leader has told.
#[derive(Default)]
struct Wanted {
    /// By the offset at which a group stands.
    records: BTreeMap<i64, Option<NextRecord>>,
    stable_end: Option<i64>,
    /// Whether the leader has answered, but does not know the field.
    needs_fetch: bool,
}

/// Gives the lagging partitions their next records and their last stable offsets.
pub fn add(brokers: &mut Brokers<'_>, groups: &mut [Group]) {
    let chosen = chosen(groups);
    let mut wanted: BTreeMap<Place, Wanted> = BTreeMap::new();
    for (partition, from) in &chosen {
        wanted.entry(place(partition)).or_default().records.insert(*from, None);
    }
    let time_max = brokers.cluster.timeout / TIMEOUT_DIVISOR;
    ask_leaders(brokers, &mut wanted, time_max);
    fetch_others(brokers, &chosen, &mut wanted, time_max);
    let now = now_ms();
    let partitions = groups.iter_mut().flat_map(|group| group.partitions.iter_mut().flatten());
    for partition in partitions.filter(|it| it.has_waiting()) {
        let Some(told) = wanted.get(&place(partition)) else { continue };
        let record = partition.next_offset().and_then(|from| told.records.get(&from)?.as_ref());
        let log = partition.log.as_mut().expect("a waiting record is in a log");
        log.stable_end = told.stable_end;
        partition.next = record.map_or(Next::Unknown, |record| next(record, log.end, now));
    }
}

/// At most [`NEXT_RECORDS_MAX`] partitions with their next offsets. Each group's largest lag comes first, then each group's second.
fn chosen(groups: &[Group]) -> Vec<(&Progress, i64)> {
    let mut all = Vec::new();
    for group in groups {
        let mut waiting: Vec<_> = group.progress().iter().filter(|it| it.has_waiting()).collect();
        waiting.sort_by_cached_key(|it| Reverse(it.records().value()));
        all.extend(waiting.into_iter().enumerate());
    }
    all.sort_by_cached_key(|(rank, it)| (*rank, Reverse(it.records().value())));
    all.truncate(NEXT_RECORDS_MAX);
    all.into_iter().filter_map(|(_, it)| Some((it, it.next_offset()?))).collect()
}

fn place(partition: &Progress) -> Place {
    (partition.topic.clone(), partition.index)
}

fn ask_leaders(brokers: &mut Brokers<'_>, wanted: &mut BTreeMap<Place, Wanted>, time: Duration) {
    let mut by_leader: BTreeMap<i32, BTreeMap<&Place, &mut Wanted>> = BTreeMap::new();
    for (place, wanted) in wanted {
        if let Some(leader) = brokers.leader(&place.0, place.1) {
            by_leader.entry(leader).or_default().insert(place, wanted);
        }
    }
    for (leader, mut led) in by_leader {
        let ask = |it: &mut Cluster| it.call(leader, |version| request(&led, time, version));
        let Ok(response) = brokers.ask(leader, ask) else { continue };
        for topic in &response.topics {
            for it in topic.partitions.iter().filter(|it| it.error_code == 0) {
                let place = (topic.name.to_string(), it.partition_index);
                let Some(wanted) = led.get_mut(&place) else { continue };
                let told = NextRecords::of(&it.unknown_tags);
                wanted.stable_end = Some(it.offset);
                wanted.needs_fetch = told.is_none();
                let records = told.unwrap_or_default().all.into_iter();
                wanted.records.extend(records.map(|record| (record.from, Some(record))));
            }
        }
    }
}

fn request(
    led: &BTreeMap<&Place, &mut Wanted>,
    time: Duration,
    version: i16,
) -> ListOffsetsRequest {
    let partitions = led.iter().map(|((topic, index), wanted)| {
        let mut partition = ListOffsetsPartition::default().with_partition_index(*index);
        let all =
            wanted.records.keys().map(|from| NextRecord { from: *from, ..Default::default() });
        if version >= TAGS_SINCE {
            NextRecords { all: all.collect(), ..Default::default() }
                .add_to(&mut partition.unknown_tags);
        }
        (topic, partition.with_timestamp(END))
    });
    let topics = by_topic(partitions, |topic, partitions| {
        ListOffsetsTopic::default().with_name(topic_name(topic)).with_partitions(partitions)
    });
    let mut request = ListOffsetsRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_isolation_level(IsolationLevel::ReadCommitted as i8)
        .with_topics(topics);
    if version >= TIMEOUT_SINCE {
        request.timeout_ms = i32::try_from(time.as_millis()).unwrap_or(i32::MAX);
    }
    request
}

/// Fetches the records whose leaders do not know the field, in the order of `chosen`. That needs Read on the topic.
fn fetch_others(
    brokers: &mut Brokers<'_>,
    chosen: &[(&Progress, i64)],
    wanted: &mut BTreeMap<Place, Wanted>,
    time_max: Duration,
) {
    let deadline = Instant::now() + time_max;
    let mut unreadable = BTreeSet::new();
    for (partition, from) in chosen.iter().take_while(|_| Instant::now() < deadline) {
        let wanted = wanted.get_mut(&place(partition)).expect("it was chosen");
        let record = wanted.records.entry(*from).or_default();
        if wanted.needs_fetch && record.is_none() && !unreadable.contains(&partition.topic) {
            match fetch(brokers.cluster, partition, *from) {
                Ok(found) => *record = found,
                Err(_) => unreadable.extend([&partition.topic]),
            }
        }
    }
}

/// One fetch. `None` if it has brought neither a record nor the end.
fn fetch(
    cluster: &mut Cluster,
    partition: &Progress,
    from: i64,
) -> Result<Option<NextRecord>, Failure> {
    let end = partition.log.map_or(from, |log| log.end);
    let mut reader = Reader::of_partition(&partition.topic, partition.index, from..end);
    let fetched = reader.poll(cluster, Duration::ZERO, drop)?;
    let first = fetched.first().and_then(|part| part.records.first());
    let found =
        first.map(|it| (it.offset.0, it.timestamp.0)).or(reader.is_done().then_some((end, -1)));
    Ok(found.map(|(offset, timestamp)| NextRecord {
        from,
        offset,
        timestamp,
        ..Default::default()
    }))
}

/// `end` is the end of the log when it was asked for. A record from there on was no part of the lag.
fn next(record: &NextRecord, end: i64, now_ms: i64) -> Next {
    let age = now_ms.saturating_sub(record.timestamp).max(0) / 1000;
    let seconds = match (record.timestamp, record.skips_tiered) {
        (..0, _) => Amount::Unknown,
        (_, true) => Amount::AtLeast(age),
        (_, false) => Amount::Exactly(age),
    };
    match record.offset {
        ..0 => Next::Unknown,
        offset if offset < end => Next::Record { offset, seconds },
        _ if record.skips_tiered => Next::Unknown,
        _ => Next::Nothing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lag::Log;

    #[test]
    fn records_in_tiered_storage_make_the_age_a_lower_bound() {
        let at = |offset, timestamp, skips_tiered| {
            next(&NextRecord { offset, timestamp, skips_tiered, ..Default::default() }, 10, 9_000)
        };
        let record = |seconds| Next::Record { offset: 7, seconds };
        assert_eq!(at(7, 2_000, false), record(Amount::Exactly(7)));
        assert_eq!(at(7, 2_000, true), record(Amount::AtLeast(7)));
        assert_eq!(at(7, 99_000, false), record(Amount::Exactly(0)));
        assert_eq!(at(7, -1, false), record(Amount::Unknown));
        assert_eq!([at(10, -1, false), at(10, -1, true)], [Next::Nothing, Next::Unknown]);
    }

    #[test]
    fn a_large_group_does_not_take_all_reads() {
        let group = |partitions: i32, end| {
            let log = Some(Log { start: 0, end, stable_end: None });
            let all = (0..partitions).map(|index| Progress { index, log, ..Progress::default() });
            Group { partitions: Some(all.collect()), ..Group::default() }
        };
        let groups = [group(9_000, 500), group(1, 3)];
        let chosen = chosen(&groups);
        assert_eq!(chosen.len(), NEXT_RECORDS_MAX);
        assert_eq!(chosen[1].0.records(), Amount::Exactly(3));
    }
}
