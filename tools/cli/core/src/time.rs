//! The times of options, and whether a number can be meant as one.
//!
//! A number means milliseconds since 1970. Outside the years 2000 to 2286, it is more likely in another unit, or a date without
//! dashes. Such a number is taken only for records that have such timestamps.

use std::ops::Range;

use crate::client::Cluster;
use crate::commands::produce::now_ms;
use crate::failure::Failure;
use crate::output::{PLAUSIBLE_MS, parse_time, parse_time_or_ago, time_text};

const EXPECTED: &str = "expected a time such as 2026-03-01 or 2026-03-01T12:00Z";

/// The value of an option. It is never negative, because negative times have other meanings in ListOffsets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Time {
    /// Milliseconds since 1970.
    pub ms: i64,
    /// Whether it was written as a number.
    pub is_number: bool,
}

impl Time {
    /// Reads a date or a number.
    pub fn parse(text: &str) -> Result<Self, String> {
        let number = text.parse().ok();
        let ms = number.or_else(|| parse_time(text)).filter(|ms| *ms >= 0).ok_or(EXPECTED)?;
        Ok(Self { ms, is_number: number.is_some() })
    }

    /// Also reads a time span before now.
    pub fn parse_or_ago(text: &str) -> Result<Self, String> {
        Self::parse(text).or_else(|_| {
            let ms = parse_time_or_ago(text, now_ms());
            let ms = ms.ok_or("expected a time such as 2026-03-01T12:00Z or -1h")?;
            Ok(Self { ms, is_number: false })
        })
    }

    /// Says how a number is read, and refuses one that does not suit these topics.
    pub fn check(self, cluster: &mut Cluster, topics: &[&str]) -> Result<(), Failure> {
        self.check_with(|unusual| {
            let mut has_records = false;
            for topic in topics {
                let layout = cluster.topic(topic)?;
                let led = layout.led(&layout.indices());
                let mut first_from = |ms| cluster.offsets(topic, &led, ms);
                let first = first_from(unusual.start)?;
                let behind = first_from(unusual.end)?;
                // The offset is -1 if no record is as late.
                if first.iter().any(|(index, at)| *at >= 0 && behind.get(index) != Some(at)) {
                    return Ok(true);
                }
                has_records |= first_from(0)?.values().any(|at| *at >= 0);
            }
            Ok(!has_records)
        })
    }

    /// The same for other records. `suits` tells whether they have a timestamp in a range, or none at all.
    pub fn check_with(
        self,
        suits: impl FnOnce(Range<i64>) -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        let Some(time) = time_text(self.ms).filter(|_| self.is_number) else { return Ok(()) };
        let read = format!("{} is read as milliseconds since 1970, which is {time}", self.ms);
        if !unusual(self.ms).map_or(Ok(true), suits)? {
            return Err(Failure::Usage(format!(
                "{read}, but the records have no such timestamps; {EXPECTED}"
            )));
        }
        eprintln!("flowstone: {read}");
        Ok(())
    }
}

/// The range of unusual timestamps that a number is in. The lowest and the highest number mean the same in every unit.
pub fn unusual(ms: i64) -> Option<Range<i64>> {
    let ranges = [0..PLAUSIBLE_MS.start, PLAUSIBLE_MS.end..i64::MAX];
    ranges.into_iter().find(|range| ms != 0 && range.contains(&ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_taken(text: &str, timestamp: i64) -> bool {
        Time::parse(text).unwrap().check_with(|range| Ok(range.contains(&timestamp))).is_ok()
    }

    #[test]
    fn a_number_in_another_unit_needs_such_timestamps() {
        const NOW: i64 = 1_772_366_400_000;
        for number in ["2026", "20261230", "1772366400", "202603011200"] {
            assert_eq!(
                [NOW, 1_000, NOW * 1_000].map(|it| is_taken(number, it)),
                [false, true, false]
            );
        }
        for number in ["20260301120000", "1772366400000000", "1772366400000000000"] {
            assert_eq!(
                [NOW, 1_000, NOW * 1_000].map(|it| is_taken(number, it)),
                [false, false, true]
            );
        }
        for time in ["0", "1772366400000", &i64::MAX.to_string(), "1970-01-01T00:00:03Z"] {
            assert!(is_taken(time, NOW), "{time}");
        }
        assert!(Time::parse("-1").is_err() && Time::parse_or_ago("-1").is_err());
    }
}
