//! The temporary names of a cleaned segment, and how startup finishes a swap that a crash
//! interrupted.
//!
//! The names and the rule are Apache Kafka's, so Kafka and Flowstone can finish each other's swaps.
//! A cleaned segment is written as `*.cleaned`. Its files are then renamed to `*.swap`. The swap is
//! committed once no `*.cleaned` file is left at or below its base offset. A committed swap is
//! always finished: the old files are removed, and the cleaned segment gets their names.

use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;
use flowstone_types::Offset;

use crate::names::{CLEANED, FileKind, Named, SWAP, classify, segment_file};

/// The name of a cleaned segment's file while it is written.
pub fn cleaned_file(base: Offset, kind: FileKind) -> String {
    segment_file(base, kind) + CLEANED
}

/// The name of a cleaned segment's file until it replaces the old files.
pub fn swap_file(base: Offset, kind: FileKind) -> String {
    segment_file(base, kind) + SWAP
}

/// The files of interrupted compactions.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Unfinished {
    /// The `*.swap` files of uncommitted swaps. They must be removed durably before `cleaned`.
    /// Otherwise their swaps would look committed.
    pub abandoned: Vec<String>,
    /// `*.cleaned` files.
    pub cleaned: Vec<String>,
    /// The `*.swap` files of committed swaps.
    pub swaps: Vec<(Offset, FileKind)>,
}

impl Unfinished {
    /// Finds these files among the names in a partition's directory.
    pub fn among<'a>(names: impl IntoIterator<Item = &'a str>) -> Self {
        let names: Vec<&str> = names.into_iter().collect();
        let with_suffix = |suffix: &'static str| {
            names.iter().filter_map(move |name| match classify(name.strip_suffix(suffix)?) {
                Named::Segment(base, kind) => Some((base, kind)),
                Named::Leftover | Named::Swap | Named::Other => None,
            })
        };
        let lowest_cleaned = with_suffix(CLEANED).map(|(base, _)| base).min();
        let (swaps, abandoned): (Vec<_>, Vec<_>) = with_suffix(SWAP)
            .partition(|(base, _)| lowest_cleaned.is_none_or(|lowest| *base < lowest));
        Self {
            abandoned: abandoned.into_iter().map(|(base, kind)| swap_file(base, kind)).collect(),
            cleaned: with_suffix(CLEANED).map(|(base, kind)| cleaned_file(base, kind)).collect(),
            swaps,
        }
    }
}

/// Whether a cleaned segment with the offsets `cleaned` replaces this file. The producer snapshot at its base offset stays.
pub fn replaces(cleaned: &Range<Offset>, (base, kind): (Offset, FileKind)) -> bool {
    if base == cleaned.start { kind != FileKind::Snapshot } else { cleaned.contains(&base) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use FileKind::{Log, OffsetIndex, Snapshot, TransactionIndex};

    #[test]
    fn a_swap_counts_when_nothing_at_or_below_it_is_still_written() {
        let names = [
            swap_file(Offset(0), Log),
            swap_file(Offset(50), OffsetIndex),
            cleaned_file(Offset(50), Log),
            swap_file(Offset(90), Log),
            segment_file(Offset(0), Log),
            "x.swap".into(),
        ];
        let found = Unfinished::among(names.iter().map(String::as_str));
        assert_eq!(found.swaps, [(Offset(0), Log)]);
        assert_eq!(found.abandoned, [names[1].clone(), names[3].clone()]);
        assert_eq!(found.cleaned, [names[2].clone()]);
    }

    #[test]
    fn the_snapshots_at_both_ends_stay() {
        let files =
            [(5, Log), (10, TransactionIndex), (10, Snapshot), (15, Snapshot), (20, Snapshot)];
        let goes = |range| files.map(|(base, kind)| replaces(&range, (Offset(base), kind)));
        assert_eq!(goes(Offset(10)..Offset(20)), [false, true, false, true, false]);
        assert_eq!(goes(Offset(10)..Offset(10)), [false, true, false, false, false]);
    }
}
