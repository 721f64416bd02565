//! Times in UTC, as ISO 8601 writes them.

use flowstone_types::Timestamp;
use jiff::tz::Offset;

/// The calendar repeats after 400 years, which have this many milliseconds.
const CYCLE_MS: i64 = 146_097 * 86_400_000;

/// Such as `2026-03-01T12:00:00.250Z`. A time before 1970 is written as the beginning of that year.
pub fn utc(time: Timestamp) -> String {
    // jiff ends at the year 9999, and a record may have any timestamp.
    let cycles = time.0.max(0) / CYCLE_MS;
    let ms = time.0.max(0) % CYCLE_MS;
    let at = jiff::Timestamp::from_millisecond(ms).expect("it is before the year 2370");
    let at = Offset::UTC.to_datetime(at);
    let year = i64::from(at.year()) + 400 * cycles;
    format!("{year}-{:02}-{:02}T{:.3}Z", at.month(), at.day(), at.time())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_written_in_utc() {
        for (ms, text) in [
            (-1, "1970-01-01T00:00:00.000Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_772_366_400_250, "2026-03-01T12:00:00.250Z"),
            (4_107_542_399_999, "2100-02-28T23:59:59.999Z"),
            (i64::MAX, "292278994-08-17T07:12:55.807Z"),
        ] {
            assert_eq!(utc(Timestamp(ms)), text);
        }
    }
}
