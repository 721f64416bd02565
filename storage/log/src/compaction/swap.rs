//! The names that a cleaned segment has on its way into a log, and how a start ends a swap that a crash interrupted.
//!
//! The names and the rule are Apache Kafka's, so each can finish a swap of the other. A cleaned segment is written as
//! `*.cleaned`. Its files are then renamed to `*.swap`. The swap counts once no `*.cleaned` file is left at or below its base
//! offset. From then on it is always finished: the files that it replaces are removed, and it gets their names.

use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;
use flowstone_types::Offset;

use crate::names::{CLEANED, FileKind, Named, SWAP, classify, segment_file};

/// The name of a cleaned segment's file while it is written.
pub fn cleaned_file(base: Offset, kind: FileKind) -> String {
    segment_file(base, kind) + CLEANED
}

/// Its name while it waits for its place.
pub fn swap_file(base: Offset, kind: FileKind) -> String {
    segment_file(base, kind) + SWAP
}

/// The files of compactions that did not end.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Unfinished {
    /// `*.swap` files that do not count. They must be removed, durably, before `cleaned`: they would count afterwards.
    pub abandoned: Vec<String>,
    /// `*.cleaned` files.
    pub cleaned: Vec<String>,
    /// `*.swap` files that count.
    pub swaps: Vec<(Offset, FileKind)>,
}

impl Unfinished {
    /// Finds them among the names in a partition's directory.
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
