//! What a backup or a restore needs from its process.

use flowstone_plan::{Difference, needs_consent};

/// The clock, the signals and the output of a process.
pub trait Host {
    /// Milliseconds since 1970.
    fn wall_clock(&self) -> i64;

    /// Whether the operator has asked a backup to end.
    fn is_stopping(&self) -> bool;

    /// Tells the operator.
    fn report(&self, event: Event);

    /// Whether a restore with this plan may begin.
    fn approves(&self, plan: &[Difference]) -> bool {
        !needs_consent(plan)
    }

    /// Reports a warning.
    fn warn(&self, text: String) {
        self.report(Event::Warning(text));
    }
}

/// What the operator is told.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// A problem, or a difference from what was asked for.
    Warning(String),
    /// There is so much more to do: offsets of a backup, or bytes of a restore.
    Planned(u64),
    /// So much more is done.
    Advanced(u64),
    /// So many bytes of records have expired.
    Expired(u64),
    /// A manifest is written.
    Manifest {
        /// Its number.
        number: u64,
        /// The topics that are backed up.
        topics: usize,
        /// The bytes that were read since the previous manifest.
        new_bytes: usize,
        /// The open problems.
        problems: usize,
        /// Topic, index and lag of each incomplete partition. The lag is unknown if the source has not told its end.
        incomplete: Vec<(String, usize, Option<i64>)>,
    },
}
