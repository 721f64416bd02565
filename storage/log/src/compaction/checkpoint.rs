//! How far a log is compacted, and the file in the log's directory that keeps this across restarts.
//!
//! Apache Kafka's `cleaner-offset-checkpoint` is not used. It lacks the delete horizon, and nothing shows when it is stale. A
//! first dirty offset that is too high would let old records outlive their tombstone.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Write;
use flowstone_types::{LeaderEpoch, Offset, Timestamp};

use super::Span;
use crate::checkpoint::Lines;
use crate::epochs::Epochs;

/// The result of the last pass over a log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Checkpoint {
    /// No key has two records below this offset.
    pub first_dirty: Offset,
    /// Where the tombstones and markers below `first_dirty` are.
    pub horizons: Vec<Horizon>,
}

/// Some batches with a delete horizon, usually those of one segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Horizon {
    /// The last offset of the first batch.
    pub first: Offset,
    /// The last offset of the last batch.
    pub last: Offset,
    /// Their earliest delete horizon.
    pub at: Timestamp,
}

impl Horizon {
    /// Whether a sweep may find something to remove. See [`super::Rules`] for `expirable_below`.
    pub fn is_due(&self, expirable_below: Offset, now: Timestamp) -> bool {
        self.first < expirable_below && self.at <= now
    }

    fn decode(line: &str) -> Option<Self> {
        let mut numbers = line.split_ascii_whitespace().map(|word| word.parse().ok());
        let (first, last) = (Offset(numbers.next()??), Offset(numbers.next()??));
        Some(Self { first, last, at: Timestamp(numbers.next()??) })
    }
}

impl Checkpoint {
    /// Keeps only the segments with a horizon that is due.
    pub fn select_expired(&self, spans: &mut Vec<Span>, expirable_below: Offset, now: Timestamp) {
        let due: Vec<_> =
            self.horizons.iter().filter(|it| it.is_due(expirable_below, now)).collect();
        spans.retain(|span| {
            due.iter().any(|it| it.first < span.end && span.segment.base <= it.last)
        });
    }

    /// Notes that the log was truncated to `to`.
    pub fn truncate(&mut self, to: Offset) {
        self.first_dirty = self.first_dirty.min(to);
        self.horizons.retain(|it| it.first < to);
        self.horizons.iter_mut().for_each(|it| it.last = it.last.min(to.plus(-1)));
    }

    /// The text of the file, in the form of Kafka's checkpoints. The first entry has the first
    /// dirty offset, the leader epoch of the offset before it, and the earliest horizon or -1.
    /// Build 743f2ae5 reads and writes only that entry. Each other entry is a [`Horizon`].
    pub fn encode(&self, epochs: &Epochs) -> String {
        let Self { first_dirty, horizons } = self;
        let epoch = epochs.of(first_dirty.plus(-1));
        let earliest = horizons.iter().map(|it| it.at).min().unwrap_or(Timestamp::NONE);
        let mut text = format!("0\n{}\n{first_dirty} {epoch} {earliest}\n", horizons.len() + 1);
        for Horizon { first, last, at } in horizons {
            writeln!(text, "{first} {last} {at}").expect("a string takes any text");
        }
        text
    }

    /// Reads the file of a log with these epochs and this end. `None` if it is damaged, or if the log was truncated since.
    pub fn decode(text: &str, epochs: &Epochs, end: Offset) -> Option<Self> {
        let mut lines = Lines::open(text).ok()?;
        let mut words = lines.next()?.ok()?.split_ascii_whitespace();
        let first_dirty = Offset(words.next()?.parse().ok()?);
        let epoch = LeaderEpoch(words.next()?.parse().ok()?);
        let at = Timestamp(words.next()?.parse().ok()?);
        if !(Offset::ZERO..=end).contains(&first_dirty) || epochs.of(first_dirty.plus(-1)) != epoch
        {
            return None;
        }
        let mut horizons: Vec<_> =
            lines.map(|line| Horizon::decode(line.ok()?)).collect::<Option<_>>()?;
        if horizons.is_empty() && at != Timestamp::NONE {
            horizons.push(Horizon { first: Offset::ZERO, last: first_dirty.plus(-1), at });
        }
        Some(Self { first_dirty, horizons })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_counts_only_for_the_log_that_it_was_written_for() {
        let mut epochs = Epochs::default();
        epochs.assign(LeaderEpoch(3), Offset(0));
        let written = Checkpoint {
            first_dirty: Offset(90),
            horizons: vec![Horizon { first: Offset(0), last: Offset(89), at: Timestamp(777) }],
        };
        let text = written.encode(&epochs);
        assert_eq!(text, "0\n2\n90 3 777\n0 89 777\n");
        let of_743f2ae5 = Checkpoint::decode("0\n1\n90 3 777\n", &epochs, Offset(90));
        assert_eq!(of_743f2ae5.as_ref(), Some(&written));
        assert_eq!(Checkpoint::decode(&text, &epochs, Offset(90)), Some(written));
        assert_eq!(Checkpoint::decode(&text, &epochs, Offset(89)), None);
        assert_eq!(Checkpoint::decode(&text[..8], &epochs, Offset(90)), None);
        epochs.assign(LeaderEpoch(4), Offset(50));
        assert_eq!(Checkpoint::decode(&text, &epochs, Offset(200)), None);
    }
}
