//! Where a reader begins: what the value of `--from` means, and the offset in each partition.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use super::Reader;
use crate::client::{Cluster, IsolationLevel, until};
use crate::failure::Failure;
use crate::output::PLAUSIBLE_MS;
use crate::time::Time;

/// The most offsets that are searched for records at a time. Their list takes 8 MiB.
const WINDOW_MAX: i64 = 1 << 20;
/// How long a fetch waits for records that exist, such as those in tiered storage.
const FETCH_WAIT: Duration = Duration::from_millis(500);

/// Where a reader begins in each partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Start {
    /// At the log start offset.
    Beginning,
    /// At the end.
    End,
    /// At this offset.
    Offset(i64),
    /// So many records before the end.
    Last(i64),
    /// At the first record with this timestamp or a later one. No record before it has such a timestamp.
    Time(i64),
}

impl Start {
    /// Reads the value of `--from`.
    pub fn parse(text: &str) -> Result<Self, String> {
        match (text, text.parse::<i64>()) {
            ("beginning" | "earliest" | "start", _) => Ok(Self::Beginning),
            ("end" | "latest", _) => Ok(Self::End),
            (_, Ok(count)) if text.starts_with('-') => Ok(Self::Last(count.saturating_neg())),
            (_, Ok(offset)) => Ok(Self::Offset(offset)),
            (_, Err(_)) => Time::parse_or_ago(text).map(|time| Self::Time(time.ms)).map_err(|_| {
                "expected beginning, end, an offset, -N, or a time such as 2026-03-01T12:00Z or -1h"
                    .to_owned()
            }),
        }
    }

    /// Decides whether a number is an offset or a time, and says so wherever the other may be meant.
    pub fn settle(
        self,
        cluster: &mut Cluster,
        topic: &str,
        partitions: &[i32],
        until: Option<Time>,
    ) -> Result<Self, Failure> {
        let Self::Offset(number @ 1..) = self else { return Ok(self) };
        let led = cluster.topic(topic)?.led(partitions);
        let end = cluster.offsets(topic, &led, -1)?.into_values().max();
        let passed_end = end.filter(|end| number > *end);
        if passed_end.is_some() && PLAUSIBLE_MS.contains(&number) {
            Time { ms: number, is_number: true }.check(cluster, &[topic])?;
            return Ok(Self::Time(number));
        }
        if passed_end.is_some() || until.is_some_and(|it| it.is_number) {
            let beyond =
                passed_end.map(|end| format!(", but no partition goes beyond offset {end}"));
            eprintln!(
                "flowstone: --from {number} is read as an offset{}. Write a time as 2026-03-01T12:00Z",
                beyond.unwrap_or_default()
            );
        }
        Ok(self)
    }

    /// The first offset to read in each partition of `ends`.
    pub fn positions(
        self,
        cluster: &mut Cluster,
        topic: &str,
        ends: &BTreeMap<i32, i64>,
        isolation: IsolationLevel,
    ) -> Result<BTreeMap<i32, i64>, Failure> {
        let partitions: Vec<i32> = ends.keys().copied().collect();
        match self {
            Self::End => Ok(ends.clone()),
            Self::Beginning => cluster.offsets(topic, &partitions, -2),
            Self::Offset(offset) => Ok(partitions.iter().map(|index| (*index, offset)).collect()),
            Self::Last(count) => {
                let mut positions = cluster.offsets(topic, &partitions, -2)?;
                for (index, position) in &mut positions {
                    let log = *position..ends[index];
                    *position = start_of_last(cluster, (topic, *index), count, log, isolation)?;
                }
                Ok(positions)
            }
            Self::Time(ms) => {
                let found = cluster.visible_offsets(topic, &partitions, ms, isolation)?;
                // The offset is -1 if no record is as late.
                let or_end = |(index, at)| (index, if at < 0 { ends[&index] } else { at });
                Ok(found.into_iter().map(or_end).collect())
            }
        }
    }
}

/// The offset from which a range of a partition has `count` records, or the start of the range.
pub fn start_of_last(
    cluster: &mut Cluster,
    (topic, index): (&str, i32),
    count: i64,
    range: Range<i64>,
    isolation: IsolationLevel,
) -> Result<i64, Failure> {
    before_last(count, range, |range| record_offsets(cluster, topic, index, range, isolation))
}

/// The offset from which `log` has `count` records, or its start. Transaction markers, aborted records and compaction leave
/// offsets without a record, so it searches backwards. `read` gives the offsets of the records in a range.
fn before_last(
    mut count: i64,
    mut log: Range<i64>,
    mut read: impl FnMut(Range<i64>) -> Result<Vec<i64>, Failure>,
) -> Result<i64, Failure> {
    let mut window = count.min(WINDOW_MAX);
    while count > 0 {
        if log.end - log.start <= count {
            return Ok(log.start);
        }
        let from = (log.end - window).max(log.start);
        let offsets = read(from..log.end)?;
        if let Some(index) = offsets.len().checked_sub(count as usize) {
            return Ok(offsets[index]);
        }
        count -= offsets.len() as i64;
        log.end = from;
        window = (2 * window).min(WINDOW_MAX);
    }
    Ok(log.end)
}

/// The offsets of the records that a consumer gets in a range.
fn record_offsets(
    cluster: &mut Cluster,
    topic: &str,
    partition: i32,
    range: Range<i64>,
    isolation: IsolationLevel,
) -> Result<Vec<i64>, Failure> {
    let mut reader = Reader::new(topic, [(partition, range)], isolation);
    let timeout = cluster.timeout;
    let mut offsets = Vec::new();
    let mut moved_at = Instant::now();
    while !reader.is_done() {
        let position = reader.position(partition);
        let wait = FETCH_WAIT.min(timeout / 2);
        let parts = until(timeout, || reader.poll(cluster, wait, drop))?;
        let records = parts.iter().flat_map(|part| &part.records);
        offsets.extend(records.map(|record| record.offset.0));
        if reader.position(partition) > position {
            moved_at = Instant::now();
        } else if moved_at.elapsed() > timeout {
            let what = format!("the last records of {topic}-{partition}, from offset {position}");
            let code = flowstone_wire::ErrorCode::RequestTimedOut as i16;
            return Err(Failure::Refused { what, code, message: None });
        }
    }
    Ok(offsets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starts_are_read() {
        assert_eq!(Start::parse("beginning"), Ok(Start::Beginning));
        assert_eq!(Start::parse("12"), Ok(Start::Offset(12)));
        assert_eq!(Start::parse("-12"), Ok(Start::Last(12)));
        assert_eq!(Start::parse("-0"), Ok(Start::Last(0)));
        assert_eq!(Start::parse(&i64::MIN.to_string()), Ok(Start::Last(i64::MAX)));
        assert_eq!(Start::parse("2026-03-01T12:00:00Z"), Ok(Start::Time(1_772_366_400_000)));
        assert!(Start::parse("soon").is_err());
    }

    #[test]
    fn the_last_records_are_counted_over_any_gaps() {
        let records = [7, 8, 10, 12, 5_000_000, 5_000_002];
        for count in 0..9 {
            let read = |range: Range<i64>| {
                Ok(records.into_iter().filter(|it| range.contains(it)).collect())
            };
            let from = before_last(count, 5..5_000_004, read).unwrap();
            let printed = records.iter().filter(|it| **it >= from).count();
            assert_eq!(printed, records.len().min(count as usize), "{count}");
        }
    }
}
