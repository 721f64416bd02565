//! What consumer groups committed.

use crate::violation::Violation;
use alloc::borrow::ToOwned;
use alloc::collections::BTreeSet;

/// What one consumer group committed for one partition, by one member at a time.
#[derive(Default)]
pub struct Commits {
    attempted: BTreeSet<i64>,
    /// Attempts that were not answered: one may be carried out long after, behind a later commit.
    unanswered: BTreeSet<i64>,
    committed: i64,
}

impl Commits {
    /// A member begins to commit `offset`.
    pub fn committing(&mut self, offset: i64) {
        self.attempted.insert(offset);
    }

    /// It was told that this is done.
    pub fn committed(&mut self, offset: i64) {
        self.committed = self.committed.max(offset);
    }

    /// It was told nothing, and will try again.
    pub fn unanswered(&mut self, offset: i64) {
        self.unanswered.insert(offset);
    }

    /// A member that asks now must be told at least this (0: nothing was committed).
    pub fn floor(&self) -> i64 {
        self.committed
    }

    /// The answer to a question that was asked when [`Commits::floor`] was `floor`; -1 for none.
    pub fn is(&mut self, floor: i64, offset: i64) -> Result<(), Violation> {
        let after = offset.max(0);
        if after < floor && !self.unanswered.contains(&after) {
            let what = "a committed offset";
            return Err(Violation::WentBack { what, before: floor, after });
        }
        if after > 0 && !self.attempted.contains(&after) {
            return Err(Violation::Phantom { offset: after, what: "a commit".to_owned() });
        }
        self.committed = self.committed.max(after);
        Ok(())
    }
}
