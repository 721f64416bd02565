//! How far a log is clean, and the file in its directory that tells the next start.
//!
//! Apache Kafka's `cleaner-offset-checkpoint` is not used. It lacks the delete horizon, and nothing shows when it is stale. A
//! first dirty offset that is too high would let old records outlive their tombstone.

use alloc::format;
use alloc::string::String;
use flowstone_types::{LeaderEpoch, Offset, Timestamp};

use crate::checkpoint::Lines;
use crate::epochs::Epochs;

/// The result of the last pass over a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Checkpoint {
    /// No key has two records below this offset.
    pub first_dirty: Offset,
    /// The earliest delete horizon of the tombstones and markers below it.
    pub horizon: Option<Timestamp>,
}

impl Checkpoint {
    /// The text of the file, in the form of Kafka's checkpoints. Its one entry has the first dirty offset, the leader epoch of
    /// the offset before it, and the horizon or -1.
    pub fn encode(&self, epochs: &Epochs) -> String {
        let Self { first_dirty, horizon } = self;
        let epoch = epochs.of(first_dirty.plus(-1));
        format!("0\n1\n{first_dirty} {epoch} {}\n", horizon.unwrap_or(Timestamp::NONE))
    }

    /// Reads the file of a log with these epochs and this end. `None` if it is damaged, or if the log was truncated since.
    pub fn decode(text: &str, epochs: &Epochs, end: Offset) -> Option<Self> {
        let line = Lines::open(text).ok()?.next()?.ok()?;
        let mut words = line.split_ascii_whitespace();
        let first_dirty = Offset(words.next()?.parse().ok()?);
        let epoch = LeaderEpoch(words.next()?.parse().ok()?);
        let horizon = Timestamp(words.next()?.parse().ok()?);
        let is_current =
            (Offset::ZERO..=end).contains(&first_dirty) && epochs.of(first_dirty.plus(-1)) == epoch;
        let horizon = (horizon != Timestamp::NONE).then_some(horizon);
        is_current.then_some(Self { first_dirty, horizon })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_counts_only_for_the_log_that_it_was_written_for() {
        let mut epochs = Epochs::default();
        epochs.assign(LeaderEpoch(3), Offset(0));
        let written = Checkpoint { first_dirty: Offset(90), horizon: Some(Timestamp(777)) };
        let text = written.encode(&epochs);
        assert_eq!(text, "0\n1\n90 3 777\n");
        assert_eq!(Checkpoint::decode(&text, &epochs, Offset(90)), Some(written));
        assert_eq!(Checkpoint::decode(&text, &epochs, Offset(89)), None);
        assert_eq!(Checkpoint::decode(&text[..8], &epochs, Offset(90)), None);
        epochs.assign(LeaderEpoch(4), Offset(50));
        assert_eq!(Checkpoint::decode(&text, &epochs, Offset(200)), None);
    }
}
