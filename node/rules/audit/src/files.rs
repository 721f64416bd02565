//! The files of the audit log: their names, and how a log is continued after a restart.

use crate::line::{Hash, Line, Mark};
use flowstone_tls::sha256;
use std::fmt::{self, Display};
use std::str::FromStr;

/// As much of the end of a file has its last line, and what a crash may have left behind it.
pub const TAIL_BYTES: usize = 256 << 10;

/// The name of a file: `audit-1-00000000000000000017.jsonl`. Names in alphabetical order are in the order of their lines.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FileName {
    /// The node.
    pub node: i32,
    /// The number of its first line.
    pub first: u64,
}

impl Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "audit-{}-{:020}.jsonl", self.node, self.first)
    }
}

impl FromStr for FileName {
    type Err = ();

    /// Reads a name. Other files have none.
    fn from_str(text: &str) -> Result<Self, ()> {
        let parts = text.strip_prefix("audit-").and_then(|name| name.strip_suffix(".jsonl"));
        let (node, first) = parts.and_then(|parts| parts.split_once('-')).ok_or(())?;
        let name =
            Self { node: node.parse().map_err(|_| ())?, first: first.parse().map_err(|_| ())? };
        if name.to_string() == text { Ok(name) } else { Err(()) }
    }
}

/// What a crash has left behind the last line: a part of what was written last. It may have holes, and whole lines after them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Torn {
    /// How many bytes.
    pub bytes: usize,
    /// Their hash.
    pub hash: Hash,
}

impl Torn {
    /// The event that explains it.
    pub(crate) const EVENT: &str = "torn";

    /// These bytes, without the line ends behind them.
    pub(crate) fn of(bytes: &[u8]) -> Self {
        let end = bytes.iter().rposition(|byte| *byte != b'\n').map_or(0, |last| last + 1);
        Self { bytes: end, hash: sha256(&bytes[..end]) }
    }
}

/// The end of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct End {
    /// The last line. `None` if there is none.
    pub last: Option<Mark>,
    /// What is behind it.
    pub torn: Option<Torn>,
    /// Whether the next line may follow in this file.
    pub is_clean: bool,
}

impl End {
    /// Reads the last [`TAIL_BYTES`] of a file. Less is the whole file, whose first line has the number `first`.
    pub fn read(tail: &[u8], first: u64) -> Self {
        let is_whole = tail.len() < TAIL_BYTES;
        // The rest of a line may come first. What was written last begins behind it.
        let cut = tail.iter().position(|byte| *byte == b'\n').map_or(tail.len(), |end| end + 1);
        let mut at = if is_whole { 0 } else { cut };
        let mut last: Option<Mark> = None;
        for text in tail[at..].split_inclusive(|byte| *byte == b'\n') {
            let line = Line::read(text.strip_suffix(b"\n").unwrap_or(text));
            let fits = |line: &Line<'_>| match last {
                Some(last) => line.follows(last).is_ok(),
                None => !is_whole || line.number == first,
            };
            if let Some(line) = line.filter(fits) {
                last = Some(line.mark());
            } else if text != b"\n" {
                return Self { last, torn: Some(Torn::of(&tail[at..])), is_clean: false };
            }
            at += text.len();
        }
        Self { last, torn: None, is_clean: tail.last().is_none_or(|byte| *byte == b'\n') }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::line::write;

    #[test]
    fn names_are_in_the_order_of_their_lines() {
        let name = FileName { node: 1, first: 17 };
        assert_eq!(name.to_string(), "audit-1-00000000000000000017.jsonl");
        assert_eq!(name.to_string().parse(), Ok(name));
        let later = FileName { first: 1000, ..name };
        assert!(name.to_string() < later.to_string() && name < later);
        for other in [
            "audit-1.jsonl",
            "audit-1-1.jsonl",
            "audit-1-00000000000000000017.jsonl.gz",
            "server.log",
            "",
        ] {
            assert_eq!(other.parse::<FileName>(), Err(()), "{other}");
        }
    }

    #[test]
    fn the_end_of_a_file_is_found_wherever_a_crash_cut_it() {
        let mut file = Vec::new();
        let before = Mark { number: 6, hash: [1; 32] };
        let first = write(before, "\"event\":\"a\"", &mut file);
        let cut = file.len();
        let second = write(first, "\"event\":\"b\"", &mut file);
        let third = write(second, "\"event\":\"c\"", &mut file);
        let clean = |last| End { last, torn: None, is_clean: true };
        let torn = |last, bytes| End { last, torn: Some(Torn::of(bytes)), is_clean: false };
        assert_eq!(End::read(b"", 7), clean(None));
        assert_eq!(End::read(&file, 7), clean(Some(third)));
        assert_eq!(End::read(&file[..cut], 7), clean(Some(first)));
        for end in cut + 1..cut + 50 {
            assert_eq!(End::read(&file[..end], 7), torn(Some(first), &file[cut..end]), "{end}");
        }
        // Only the line end is missing.
        let whole = End { is_clean: false, ..clean(Some(first)) };
        assert_eq!(End::read(&file[..cut - 1], 7), whole);
        assert_eq!(End::read(&file[..cut - 2], 7), torn(None, &file[..cut - 2]));
        // The first page did not reach the disk, the next one did.
        let mut holed = file.clone();
        holed[cut + 3..cut + 60].fill(0);
        assert_eq!(End::read(&holed, 7), torn(Some(first), &holed[cut..]));
        holed[..60].fill(0);
        assert_eq!(End::read(&holed, 7).last, None);
        // Somebody has saved it with an editor.
        file.extend(b"\n\n");
        assert_eq!(End::read(&file, 7), clean(Some(third)));
    }

    #[test]
    fn the_end_of_a_long_file_is_enough() {
        let mut file = Vec::new();
        let mut last = Mark::default();
        while file.len() < 2 * TAIL_BYTES {
            last = write(last, "\"event\":\"a\"", &mut file);
        }
        let tail = |file: &[u8]| End::read(&file[file.len() - TAIL_BYTES..], 1);
        assert_eq!(tail(&file), End { last: Some(last), torn: None, is_clean: true });
        file.extend(b"{\"numb");
        let torn = Some(Torn::of(b"{\"numb"));
        assert_eq!(tail(&file), End { last: Some(last), torn, is_clean: false });
    }
}
