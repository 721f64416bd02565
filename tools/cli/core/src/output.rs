//! What is printed: tables for people, the same rows as JSON for programs.
//!
//! Separate so that every command that prints a table has `--json`, with the same names.

use std::io::{self, Write};

use flowstone_audit::utc;
pub use flowstone_health::bytes_text;
use flowstone_types::Timestamp;
use jiff::Unit;
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;
use serde_json::{Map, Value};

use crate::streams::Stdout;

/// From 2000 to 2286. Seconds, microseconds, and dates such as 20260301 or 202603011200 are all outside.
pub const PLAUSIBLE_MS: std::ops::Range<i64> = 946_684_800_000..10_000_000_000_000;

/// Rows under named columns.
pub struct Table {
    columns: &'static [&'static str],
    rows: Vec<Vec<Value>>,
}

impl Table {
    /// An empty table; names are as they stand in JSON.
    pub const fn new(columns: &'static [&'static str]) -> Self {
        Self { columns, rows: Vec::new() }
    }

    /// Adds a row: a value for each column.
    pub fn push<const N: usize>(&mut self, row: [Value; N]) {
        assert_eq!(N, self.columns.len(), "a value for each column");
        self.rows.push(row.into());
    }

    /// Adds a row without the values beyond the last column.
    pub fn push_first<const N: usize>(&mut self, row: [Value; N]) {
        assert!(N >= self.columns.len(), "a value for each column");
        self.rows.push(row.into_iter().take(self.columns.len()).collect());
    }

    /// Number of rows.
    pub const fn len(&self) -> usize {
        self.rows.len()
    }

    /// Whether the table has no row.
    pub const fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// The names of the columns, and the rows.
    pub fn cells(&self) -> (&[&str], &[Vec<Value>]) {
        (self.columns, &self.rows)
    }

    /// The rows as JSON objects.
    pub fn to_json(&self) -> Value {
        let object = |row: &Vec<Value>| {
            let names = self.columns.iter().map(|name| (*name).to_owned());
            Value::Object(names.zip(row.iter().cloned()).collect::<Map<_, _>>())
        };
        self.rows.iter().map(object).collect()
    }

    /// The rows in columns; numbers stand on the right.
    pub fn to_text(&self) -> String {
        let cells: Vec<Vec<String>> =
            self.rows.iter().map(|row| row.iter().map(|it| inert(&plain(it))).collect()).collect();
        let titles: Vec<String> =
            self.columns.iter().map(|name| name.to_uppercase().replace('_', " ")).collect();
        let width = |at: usize| {
            let widths = cells.iter().map(|row| row[at].chars().count());
            widths.chain([titles[at].len()]).max().unwrap_or_default()
        };
        let widths: Vec<usize> = (0..self.columns.len()).map(width).collect();
        let right: Vec<bool> = (0..self.columns.len())
            .map(|at| self.rows.iter().any(|row| row[at].is_number()))
            .collect();
        let mut text = String::new();
        for row in std::iter::once(&titles).chain(&cells) {
            let mut line = String::new();
            for (at, cell) in row.iter().enumerate() {
                let padding = " ".repeat(widths[at] - cell.chars().count());
                let gap = if at == 0 { "" } else { "  " };
                line.push_str(gap);
                line.push_str(&if right[at] { padding + cell } else { cell.clone() + &padding });
            }
            text.push_str(line.trim_end());
            text.push('\n');
        }
        text
    }

    /// Prints it in the one form or the other.
    pub fn print(&self, json: bool) -> io::Result<()> {
        if json { print_json(&self.to_json()) } else { write!(Stdout, "{}", self.to_text()) }
    }
}

/// Prints a JSON document.
pub fn print_json(value: &Value) -> io::Result<()> {
    say(format_args!("{value:#}"))
}

/// Prints a line.
pub fn say(line: impl std::fmt::Display) -> io::Result<()> {
    // One write, so that the lines of several threads do not mix.
    Stdout.write_all(format!("{line}\n").as_bytes())
}

/// Prints what was done: a line, or the same as JSON.
pub fn done(json: bool, value: &Value, line: impl std::fmt::Display) -> io::Result<()> {
    if json { print_json(value) } else { say(line) }
}

/// A value without quotes; lists with commas, nothing as `-`.
pub fn plain(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) if text.is_empty() => "-".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(items) if items.is_empty() => "-".to_owned(),
        Value::Array(items) => items.iter().map(plain).collect::<Vec<_>>().join(","),
        Value::Bool(_) | Value::Number(_) | Value::Object(_) => value.to_string(),
    }
}

/// Escapes control characters other than line feeds and tabs, and the characters that change the direction of text. Clients
/// choose names, and a name must not change how the text around it is shown.
pub fn inert(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for letter in text.chars() {
        if is_active(letter) {
            shown.extend(letter.escape_default());
        } else {
            shown.push(letter);
        }
    }
    shown
}

/// Whether [`inert`] escapes this character.
pub fn is_active(letter: char) -> bool {
    let turns = matches!(letter, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    turns || (letter.is_control() && !matches!(letter, '\n' | '\t'))
}

/// Milliseconds since 1970 as ISO 8601 in UTC, such as `2026-03-01T12:00:00.250Z`; `None` for "no
/// timestamp".
pub fn time_text(ms: i64) -> Option<String> {
    (ms >= 0).then(|| utc(Timestamp(ms)))
}

/// Milliseconds since 1970 of `2026-03-01`, `2026-03-01T12:00`, `2026-03-01T12:00:00[.250]`, in UTC or with a zone
/// such as `Z`, `+01:00` or `-0530`; or of a plain number of milliseconds.
pub fn parse_time(text: &str) -> Option<i64> {
    if let Ok(ms) = text.parse::<i64>() {
        // The lowest and the highest number mean the same in every unit.
        return (PLAUSIBLE_MS.contains(&ms) || [0, i64::MAX].contains(&ms)).then_some(ms);
    }
    // `date` and `git log` print a space before the zone.
    let text = text.replace(" +", "+").replace(" -", "-");
    let pieces = Pieces::parse(&text).ok()?;
    // A name such as `[Europe/Berlin]` would need the host's time zones.
    let offset = pieces.to_numeric_offset();
    if pieces.date().year() < 1970 || (offset.is_none() && pieces.time_zone_annotation().is_some())
    {
        return None;
    }
    let local = pieces.date().to_datetime(pieces.time().unwrap_or_default());
    let epoch = offset.unwrap_or(Offset::UTC).to_datetime(jiff::Timestamp::UNIX_EPOCH);
    local.duration_since(epoch).round(Unit::Millisecond).ok()?.as_millis().try_into().ok()
}

/// A time as [`parse_time`] reads it, `now`, or a time span before `now_ms`, such as `-1h`.
pub fn parse_time_or_ago(text: &str, now_ms: i64) -> Option<i64> {
    if text.eq_ignore_ascii_case("now") {
        return Some(now_ms);
    }
    let Some(span) = text.strip_prefix('-') else { return parse_time(text) };
    let span = crate::units::duration(span).ok().filter(|_| span.ends_with(char::is_alphabetic))?;
    Some(now_ms.saturating_sub(i64::try_from(span.as_millis()).ok()?).max(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn tables_have_two_forms() {
        let mut table = Table::new(&["topic", "log_end", "replicas"]);
        table.push([json!("a"), json!(7), json!([1, 2])]);
        table.push([json!("long"), json!(null), json!([])]);
        assert_eq!(
            table.to_text(),
            "TOPIC  LOG END  REPLICAS\na            7  1,2\nlong         -  -\n"
        );
        assert_eq!(
            table.to_json(),
            json!([{"topic": "a", "log_end": 7, "replicas": [1, 2]}, {"topic": "long", "log_end": null, "replicas": []}])
        );
    }

    #[test]
    fn bytes_have_three_digits() {
        for (bytes, want) in [
            (0.0, "0 B"),
            (999.0, "999 B"),
            (1500.0, "1.5 kB"),
            (123_456_789.0, "123 MB"),
            (2e15, "2000 TB"),
        ] {
            assert_eq!(bytes_text(bytes), want);
        }
    }

    #[test]
    fn times_go_there_and_back() {
        for (ms, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_772_366_400_250, "2026-03-01T12:00:00.250Z"),
            (4_107_542_399_999, "2100-02-28T23:59:59.999Z"),
        ] {
            assert_eq!(time_text(ms).as_deref(), Some(text));
            assert_eq!(parse_time(text), Some(ms));
        }
        assert_eq!(time_text(-1), None);
        let ago = ["-1h", "-100d", "-5", "-h", "7"].map(|text| parse_time_or_ago(text, 4_000_000));
        assert_eq!(ago, [Some(400_000), Some(0), None, None, None]);
        assert_eq!(parse_time_or_ago("now", 7), Some(7));
        assert_eq!(parse_time("2026-03-01"), Some(1_772_323_200_000));
        assert_eq!(parse_time("2026-03-01 12:00"), Some(1_772_366_400_000));
        assert_eq!(parse_time("1772366400250"), Some(1_772_366_400_250));
        for zoned in [
            "2026-03-01T13:00:00+01:00",
            "2026-03-01T13:00+01",
            "2026-03-01 06:30:00 -0530",
            "2026-03-01T12:00:00.000-00:00",
            "2026-03-01t12:00z",
        ] {
            assert_eq!(parse_time(zoned), Some(1_772_366_400_000), "{zoned}");
        }
        for bad in [
            "",
            "yesterday",
            "2026-13-01",
            "2026-02-30",
            "2026-03-01T25:00",
            "2026-03",
            "2026-03-01T12:00+1",
            "2026-03-01T12:00+0é1",
            "2026-03-01T12:00+01:99",
            "2026-03-01T12:00[Europe/Berlin]",
        ] {
            assert_eq!(parse_time(bad), None, "{bad}");
        }
    }
}
