//! The steps of a return, and the step with which it continues after an interruption. Pure.
//!
//! A log cannot be cut at the fork. So the original is copied into a fork topic, deleted, and created again with its
//! batches before the fork. The fork topic then keeps the other records.
//!
//! The marks of the two topics are the only stored progress. Each step can be repeated.
//!
//! | original | fork topic | steps |
//! |---|---|---|
//! | open | absent, or kept | close, and continue in the next row |
//! | closed | absent, or kept | close, compare; then release, or create the fork topic |
//! | closed | receiving | close, save, delete the original |
//! | deleted | receiving | recreate |
//! | filling | receiving | fill, promote the fork topic |
//! | filling | promoting | promote the fork topic |
//! | filling | kept | trim the fork topic, delete it if it is empty, release |
//! | filling | absent | release |
//!
//! A forced promotion takes the same steps from the row `deleted` on, without the other cluster. It fills the original with all
//! batches of the fork topic. Before that, it deletes a compacted original that the return has filled in part.
//!
//! Invariant: each batch and each offset of a group is in one of the two topics at all times, and the original refuses
//! producers from the first step to the last.

use crate::mark::{Mark, Stage};

/// The topic that returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Original {
    /// The return has not begun.
    Open,
    /// It refuses producers.
    Closed,
    Deleted,
    /// It was created again, and refuses producers.
    Filling,
    /// It is a mirror topic.
    Returned,
}

/// The fork topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ForkTopic {
    Absent,
    /// It takes the original's batches.
    Receiving,
    Promoting,
    /// It is an ordinary topic.
    Kept,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Makes the original refuse producers, and waits for their last records.
    Close,
    /// Finds whether the original must be created again.
    Compare,
    CreateFork,
    /// Copies the original's batches and the offsets of its groups into the fork topic.
    Save,
    DeleteOriginal,
    Recreate,
    /// Copies the batches before the fork back, and the offsets of the groups.
    Fill,
    PromoteFork,
    /// Deletes the batches that the original has again. Finds whether any are left.
    TrimFork,
    DeleteFork,
    /// Makes the original a mirror topic, with the configs that it keeps or gets from the promoted topic.
    Release,
}

/// Why a return needs the operator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Obstacle {
    /// A client has created the topic while its records are in the fork topic.
    CreatedByClient,
    /// The fork topic has the records of an earlier fork.
    EarlierFork,
    /// The original has got a fork since the operator saw the plan.
    NewFork,
}

/// Whether a forced promotion must fill the original with this mark from its start. A return gives a compacted topic the
/// promoted topic's keys, and only the fork topic has the original as it was.
pub fn must_fill_again(mark: &Mark, fork: ForkTopic) -> bool {
    let is_filled_by_return = mark.stage == Some(Stage::Filling) && !mark.is_given_up;
    is_filled_by_return && mark.is_compacted && fork == ForkTopic::Receiving
}

/// One attempt of a return.
#[derive(Debug)]
pub struct Steps {
    original: Original,
    fork: ForkTopic,
    /// Whether the operator has agreed to the deletion of the original.
    may_recreate: bool,
    // What this attempt has done or found. An interruption loses it.
    has_final_ends: bool,
    needs_fork: Option<bool>,
    is_saved: bool,
    is_filled: bool,
    fork_has_records: Option<bool>,
}

impl Steps {
    pub fn new(original: Original, fork: ForkTopic, may_recreate: bool) -> Self {
        Self {
            original,
            fork,
            may_recreate,
            has_final_ends: false,
            // The plan has just compared an open original.
            needs_fork: (original == Original::Open && may_recreate).then_some(true),
            is_saved: false,
            is_filled: false,
            fork_has_records: None,
        }
    }

    /// Whether the original has been deleted, or is saved for that.
    pub fn is_recreating(&self) -> bool {
        matches!(self.original, Original::Deleted | Original::Filling)
            || self.fork == ForkTopic::Receiving
    }

    /// `None` once the topic has returned.
    pub fn next(&self) -> Result<Option<Action>, Obstacle> {
        use ForkTopic::{Absent, Kept, Promoting, Receiving};
        use Original::{Closed, Deleted, Filling, Open, Returned};
        Ok(Some(match (self.original, self.fork) {
            (Open, Receiving) => return Err(Obstacle::CreatedByClient),
            (Open, Promoting | Kept) if self.may_recreate => return Err(Obstacle::EarlierFork),
            (Open | Closed, _) if !self.has_final_ends => Action::Close,
            (Open | Closed, Absent | Promoting | Kept) => match self.needs_fork {
                None => Action::Compare,
                Some(false) => Action::Release,
                Some(true) if !self.may_recreate => return Err(Obstacle::NewFork),
                Some(true) if self.fork == Absent => Action::CreateFork,
                Some(true) => return Err(Obstacle::EarlierFork),
            },
            (Closed, Receiving) if !self.may_recreate => return Err(Obstacle::NewFork),
            (Closed, Receiving) if self.is_saved => Action::DeleteOriginal,
            (Closed, Receiving) => Action::Save,
            (Deleted, Receiving) => Action::Recreate,
            (Deleted, Absent | Promoting | Kept) => return Err(Obstacle::EarlierFork),
            (Filling, Receiving) if !self.is_filled => Action::Fill,
            (Filling, Receiving | Promoting) => Action::PromoteFork,
            (Filling, Kept) if self.fork_has_records.is_none() => Action::TrimFork,
            (Filling, Kept) if self.fork_has_records == Some(false) => Action::DeleteFork,
            (Filling, Kept | Absent) => Action::Release,
            (Returned, _) => return Ok(None),
        }))
    }

    /// Asserts the invariants of a step that deletes something.
    pub fn assert_safe(&self, action: Action) {
        match action {
            Action::DeleteOriginal => {
                assert!(self.may_recreate, "the operator has agreed");
                assert!(self.has_final_ends, "the original takes no more records");
                assert!(self.is_saved, "the fork topic has all records and offsets");
            }
            Action::TrimFork | Action::DeleteFork => {
                assert_eq!(self.original, Original::Filling, "the original exists again");
                assert_eq!(self.fork, ForkTopic::Kept, "only a filled original promotes it");
                assert!(action == Action::TrimFork || self.fork_has_records == Some(false));
            }
            _ => {}
        }
    }

    /// Notes that the step of [`Self::next`] is done. `found` is the answer of `Compare` and of `TrimFork`.
    pub fn done(&mut self, action: Action, found: bool) {
        assert_eq!(self.next(), Ok(Some(action)));
        match action {
            Action::Close => {
                self.original = Original::Closed;
                self.has_final_ends = true;
            }
            Action::Compare => self.needs_fork = Some(found),
            Action::CreateFork => self.fork = ForkTopic::Receiving,
            Action::Save => self.is_saved = true,
            Action::DeleteOriginal => self.original = Original::Deleted,
            Action::Recreate => self.original = Original::Filling,
            Action::Fill => self.is_filled = true,
            Action::PromoteFork => self.fork = ForkTopic::Kept,
            Action::TrimFork => self.fork_has_records = Some(found),
            Action::DeleteFork => self.fork = ForkTopic::Absent,
            Action::Release => self.original = Original::Returned,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The offset of the fork.
    const FORK: usize = 2;

    /// Two topics with one partition. Each record is its offset.
    #[derive(Clone, PartialEq, Debug)]
    struct Site {
        original: Original,
        fork: ForkTopic,
        in_original: Vec<usize>,
        in_fork: Vec<usize>,
    }

    impl Site {
        /// A step that is not `whole` is interrupted after a part of its effect.
        fn perform(&mut self, action: Action, is_whole: bool) -> bool {
            let part = |records: &[usize], end: usize| {
                records[..if is_whole { end.min(records.len()) } else { 1 }].to_vec()
            };
            match action {
                Action::Close => self.original = Original::Closed,
                Action::Compare => return self.in_original.len() > FORK,
                Action::CreateFork => self.fork = ForkTopic::Receiving,
                Action::Save => self.in_fork = part(&self.in_original, usize::MAX),
                Action::DeleteOriginal => {
                    self.original = Original::Deleted;
                    self.in_original.clear();
                }
                Action::Recreate => self.original = Original::Filling,
                Action::Fill => self.in_original = part(&self.in_fork, FORK),
                Action::PromoteFork if is_whole => self.fork = ForkTopic::Kept,
                Action::PromoteFork => self.fork = ForkTopic::Promoting,
                Action::TrimFork => {
                    self.in_fork.retain(|it| *it >= self.in_original.len());
                    return !self.in_fork.is_empty();
                }
                Action::DeleteFork => {
                    self.fork = ForkTopic::Absent;
                    self.in_fork.clear();
                }
                Action::Release => self.original = Original::Returned,
            }
            false
        }

        /// Runs an attempt to its end. So many further attempts begin after each of its steps, and within each.
        fn attempt(mut self, records: usize, interruptions: usize) {
            let mut steps = Steps::new(self.original, self.fork, true);
            while let Some(action) = steps.next().unwrap() {
                steps.assert_safe(action);
                let mut halfway = self.clone();
                halfway.perform(action, false);
                steps.done(action, self.perform(action, true));
                for site in [halfway, self.clone()] {
                    let has = |it| site.in_original.contains(&it) || site.in_fork.contains(&it);
                    assert!((0..records).all(has), "{action:?} has lost records: {site:?}");
                    if interruptions > 0 {
                        site.attempt(records, interruptions - 1);
                    }
                }
            }
            assert_eq!(self.in_original, (0..FORK).collect::<Vec<_>>());
            assert_eq!(self.in_fork, (FORK..records).collect::<Vec<_>>());
            assert_eq!(self.fork == ForkTopic::Kept, records > FORK);
        }
    }

    #[test]
    fn a_return_continues_after_any_interruptions() {
        for records in [FORK, FORK + 2] {
            let in_original = (0..records).collect();
            let fork = ForkTopic::Absent;
            Site { original: Original::Open, fork, in_original, in_fork: Vec::new() }
                .attempt(records, 3);
        }
    }

    #[test]
    fn nothing_is_deleted_without_consent_or_beside_other_records() {
        let outcome = |original, fork, may_recreate, is_forked| {
            let mut steps = Steps::new(original, fork, may_recreate);
            let mut actions = Vec::new();
            while let Some(action) = steps.next()? {
                steps.done(action, is_forked);
                actions.push(action);
            }
            Ok(actions)
        };
        let plain = Ok(vec![Action::Close, Action::Compare, Action::Release]);
        assert_eq!(outcome(Original::Open, ForkTopic::Kept, false, false), plain);
        assert_eq!(outcome(Original::Closed, ForkTopic::Kept, true, false), plain);
        for (original, fork, may_recreate, obstacle) in [
            (Original::Open, ForkTopic::Absent, false, Obstacle::NewFork),
            (Original::Open, ForkTopic::Receiving, false, Obstacle::CreatedByClient),
            (Original::Open, ForkTopic::Kept, true, Obstacle::EarlierFork),
            (Original::Closed, ForkTopic::Kept, true, Obstacle::EarlierFork),
            (Original::Deleted, ForkTopic::Kept, true, Obstacle::EarlierFork),
        ] {
            assert_eq!(outcome(original, fork, may_recreate, true), Err(obstacle));
        }
    }

    #[test]
    fn a_forced_promotion_fills_a_compacted_topic_again_while_the_fork_topic_is_whole() {
        let mark = Mark { is_compacted: true, ..Mark::default() }.at(Stage::Filling);
        assert!(must_fill_again(&mark, ForkTopic::Receiving));
        for fork in [ForkTopic::Absent, ForkTopic::Promoting, ForkTopic::Kept] {
            assert!(!must_fill_again(&mark, fork));
        }
        for other in [
            mark.at(Stage::Saving),
            Mark { is_given_up: true, ..mark.clone() },
            Mark { is_compacted: false, ..mark },
        ] {
            assert!(!must_fill_again(&other, ForkTopic::Receiving), "{other}");
        }
    }
}
