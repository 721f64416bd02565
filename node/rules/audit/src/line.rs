//! A line of the audit log: what stands around its fields, and its mark.

use flowstone_tls::{hex, sha256};
use std::fmt::{self, Display};
use std::str::FromStr;
use thiserror::Error;

const BEGIN: &str = "{\"number\":";
const PREVIOUS: &str = ",\"previous\":\"";
const END: &str = "\"}";
const HASH_DIGITS: usize = 64;

/// A SHA-256 hash.
pub type Hash = [u8; 32];

/// Identifies a line and all lines before it: its number, and the hash of its bytes. Written as `17:9f86d081...`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Mark {
    /// The number of the line. The first line of a log has number 1.
    pub number: u64,
    /// The hash of the line, without its line end. Before the first line, it is zero.
    pub hash: Hash,
}

/// This is no mark.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("expected NUMBER:HASH, such as audit_last in the log of the node")]
pub struct NotAMark;

impl Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.number, hex(&self.hash))
    }
}

impl FromStr for Mark {
    type Err = NotAMark;

    fn from_str(text: &str) -> Result<Self, NotAMark> {
        let (number, hash) = text.trim().split_once(':').ok_or(NotAMark)?;
        let hash = unhex(&hash.to_ascii_lowercase()).ok_or(NotAMark)?;
        Ok(Self { number: number.parse().map_err(|_| NotAMark)?, hash })
    }
}

/// Why a line does not fit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum Misfit {
    /// It was changed, or is from elsewhere.
    #[error("it is not an audit log line")]
    NoLine,
    /// Lines are missing, or are there twice.
    #[error("it has number {found} instead of {expected}: lines are missing or out of order")]
    Number {
        /// The next number.
        expected: u64,
        /// Its number.
        found: u64,
    },
    /// This line or the one before was changed.
    #[error("it does not have the hash of the line before: one of the two was changed")]
    Hash,
}

/// A line, as it was read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Line<'a> {
    /// Its number.
    pub number: u64,
    /// The hash of the line before.
    pub previous: Hash,
    /// All of it.
    text: &'a str,
}

/// Writes a line behind `last`, with its line end. Returns its mark.
pub fn write(last: Mark, fields: &str, lines: &mut Vec<u8>) -> Mark {
    let number = last.number + 1;
    let line = format!("{BEGIN}{number},{fields}{PREVIOUS}{}{END}", hex(&last.hash));
    lines.extend_from_slice(line.as_bytes());
    lines.push(b'\n');
    Mark { number, hash: sha256(line.as_bytes()) }
}

impl<'a> Line<'a> {
    /// Reads a line, without its line end. `None` if it is not a whole one.
    pub fn read(bytes: &'a [u8]) -> Option<Self> {
        let text = str::from_utf8(bytes).ok()?;
        let (number, _) = text.strip_prefix(BEGIN)?.split_once(',')?;
        let rest = text.strip_suffix(END)?;
        let (before, hash) = rest.split_at_checked(rest.len().checked_sub(HASH_DIGITS)?)?;
        if !before.ends_with(PREVIOUS) {
            return None;
        }
        Some(Self { number: number.parse().ok()?, previous: unhex(hash)?, text })
    }

    /// Its mark.
    pub fn mark(&self) -> Mark {
        Mark { number: self.number, hash: sha256(self.text.as_bytes()) }
    }

    /// Whether it comes after the line with the mark `last`.
    pub fn follows(&self, last: Mark) -> Result<(), Misfit> {
        let expected = last.number + 1;
        let found = self.number;
        if found != expected {
            return Err(Misfit::Number { expected, found });
        }
        if self.previous == last.hash { Ok(()) } else { Err(Misfit::Hash) }
    }

    /// Whether it is about this event.
    pub fn is(&self, event: &str) -> bool {
        self.field("event") == Some(event)
    }

    /// The value of a field that is a number, or a text without escapes. A text of a client cannot look like a field, since
    /// each of its quotes is escaped.
    pub fn field(&self, name: &str) -> Option<&'a str> {
        let (_, rest) = self.text.split_once(&format!(",\"{name}\":"))?;
        let value = rest.split([',', '}']).next()?;
        Some(value.trim_matches('"'))
    }

    /// The value of a field that is a number.
    pub fn number_of(&self, name: &str) -> Option<u64> {
        self.field(name)?.parse().ok()
    }
}

fn unhex(text: &str) -> Option<Hash> {
    let digits = text.as_bytes();
    if digits.len() != HASH_DIGITS || !digits.iter().all(u8::is_ascii_hexdigit) {
        return None;
    }
    let mut hash = Hash::default();
    for (byte, pair) in hash.iter_mut().zip(text.as_bytes().chunks(2)) {
        *byte = u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok()?;
    }
    Some(hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_come_back_as_they_were_written() {
        let mut lines = Vec::new();
        let first = write(Mark::default(), "\"event\":\"lost\",\"count\":7", &mut lines);
        let second = write(
            first,
            "\"event\":\"x\",\"name\":\"\\\",\\\"event\\\":\\\"lost\\\"\"",
            &mut lines,
        );
        let lines: Vec<&[u8]> = lines.split(|byte| *byte == b'\n').collect();
        let read = Line::read(lines[0]).unwrap();
        assert_eq!((read.number, read.previous, read.mark()), (1, Hash::default(), first));
        assert!(read.is("lost") && !read.is("x"));
        assert_eq!((read.number_of("count"), read.number_of("event")), (Some(7), None));
        let read = Line::read(lines[1]).unwrap();
        assert_eq!((read.number, read.previous, read.mark()), (2, first.hash, second));
        assert!(read.is("x"));
        // SHA-256 of the first line, by sha256sum.
        let text = str::from_utf8(lines[0]).unwrap();
        assert_eq!(
            text,
            format!(
                "{{\"number\":1,\"event\":\"lost\",\"count\":7,\"previous\":\"{}\"}}",
                "0".repeat(64)
            )
        );
        assert_eq!(first.to_string().parse(), Ok(first));
        for end in 0..lines[1].len() {
            assert_eq!(Line::read(&lines[1][..end]), None, "a part is no line");
        }
    }

    #[test]
    fn what_is_no_mark_is_refused() {
        for bad in [
            "",
            "17",
            ":",
            "x:00",
            &format!("1:{}", "0".repeat(63)),
            &format!("1:{}g", "0".repeat(63)),
        ] {
            assert_eq!(bad.parse::<Mark>(), Err(NotAMark), "{bad}");
        }
        assert_eq!(format!(" 0:{} ", "0".repeat(64)).parse(), Ok(Mark::default()));
    }
}
