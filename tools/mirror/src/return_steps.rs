//! The steps of a return, and the step with which it continues after an interruption. Pure.
//!
//! A log cannot be cut at the fork. So the original is copied into a fork topic, deleted, and created again with its
//! batches before the fork. The fork topic then keeps the other records.
//!
//! The marks of the two topics are the only stored progress. Each step can be repeated, so an attempt takes all steps from
//! the first one that the marks do not show as done.
//!
//! A forced promotion takes the same steps from `Recreate` on, without the other cluster. It fills the original with all
//! batches of the fork topic. Before that, it deletes a compacted original that the return has filled in part.
//!
//! Invariant: each batch and each offset of a group is in one of the two topics at all times, and the original refuses
//! producers from the first step to the last.

use crate::mark::{Mark, Stage};
use crate::names::fork_topic;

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
    /// Makes the closed original a mirror topic, unless it has got a fork since the plan.
    Follow,
    CreateFork,
    /// Copies the original's batches and the offsets of its groups into the fork topic.
    Save,
    DeleteOriginal,
    Recreate,
    /// Copies the batches before the fork back, and the offsets of the groups.
    Fill,
    PromoteFork,
    /// Deletes the batches that the original has again, and the fork topic if no batch is left.
    TrimFork,
    /// Makes the filled original a mirror topic, with the configs that it keeps or gets from the promoted topic.
    Release,
}

/// The steps of an attempt with the topic `name`, or why it needs the operator. The original is deleted only if the operator
/// has agreed, so that the attempt `may_recreate` it.
pub fn steps(
    name: &str,
    original: Original,
    fork: ForkTopic,
    may_recreate: bool,
) -> Result<Vec<Action>, String> {
    use Action::{
        Close, CreateFork, DeleteOriginal, Fill, Follow, PromoteFork, Recreate, Release, Save,
        TrimFork,
    };
    use ForkTopic::{Absent, Kept, Promoting, Receiving};
    use Original::{Closed, Deleted, Filling, Open};
    let saved = fork_topic(name);
    let first = match (original, fork) {
        (Open, Receiving) => {
            return Err(format!(
                "a client has created {name} while its records are in {saved}. Stop the clients, and save the records that you need from the new {name}. Then delete it, and run the command again"
            ));
        }
        (Closed, Receiving) if !may_recreate => return Err(new_fork(name)),
        (Open | Closed, _) if !may_recreate => return Ok(vec![Close, Follow]),
        (Open | Closed, Promoting | Kept) | (Deleted, Absent | Promoting | Kept) => {
            return Err(format!(
                "{saved} has the records of an earlier fork. Read them, and delete it"
            ));
        }
        (Open | Closed, Absent) => CreateFork,
        (Closed, Receiving) => Save,
        (Deleted, Receiving) => Recreate,
        (Filling, Receiving) => Fill,
        (Filling, Promoting) => PromoteFork,
        (Filling, Kept) => TrimFork,
        (Filling, Absent) => Release,
    };
    let all = [CreateFork, Save, DeleteOriginal, Recreate, Fill, PromoteFork, TrimFork, Release];
    let close = matches!(original, Open | Closed).then_some(Close);
    Ok(close.into_iter().chain(all.into_iter().skip_while(|it| *it != first)).collect())
}

/// Why an attempt ends whose original has got a fork since the operator saw the plan.
pub fn new_fork(name: &str) -> String {
    format!("a producer has written to {name} meanwhile, so it has a fork")
}

/// Whether a forced promotion must fill the original with this mark from its start. A return gives a compacted topic the
/// promoted topic's keys, and only the fork topic has the original as it was.
pub fn must_fill_again(mark: &Mark, fork: ForkTopic) -> bool {
    let is_filled_by_return = mark.stage == Some(Stage::Filling) && !mark.is_given_up;
    is_filled_by_return && mark.is_compacted && fork == ForkTopic::Receiving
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
        has_returned: bool,
    }

    impl Site {
        /// A step that is not `whole` is interrupted after a part of its effect.
        fn perform(&mut self, action: Action, is_whole: bool) {
            let part = |records: &[usize], end: usize| {
                records[..if is_whole { end.min(records.len()) } else { 1 }].to_vec()
            };
            match action {
                Action::Close => self.original = Original::Closed,
                Action::Follow => unreachable!("the operator has agreed to a new topic"),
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
                    if is_whole && self.in_fork.is_empty() {
                        self.fork = ForkTopic::Absent;
                    }
                }
                Action::Release => self.has_returned = is_whole,
            }
        }

        /// Runs an attempt to its end. So many further attempts begin after each of its steps, and within each.
        fn attempt(mut self, records: usize, interruptions: usize) {
            for action in steps("t", self.original, self.fork, true).unwrap() {
                let mut halfway = self.clone();
                halfway.perform(action, false);
                self.perform(action, true);
                for site in [halfway, self.clone()] {
                    let has = |it| site.in_original.contains(&it) || site.in_fork.contains(&it);
                    assert!((0..records).all(has), "{action:?} has lost records: {site:?}");
                    if interruptions > 0 && !site.has_returned {
                        site.attempt(records, interruptions - 1);
                    }
                }
            }
            assert!(self.has_returned);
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
            Site {
                original: Original::Open,
                fork,
                in_original,
                in_fork: Vec::new(),
                has_returned: false,
            }
            .attempt(records, 3);
        }
    }

    #[test]
    fn nothing_is_deleted_without_consent_or_beside_other_records() {
        for original in [Original::Open, Original::Closed] {
            for fork in [ForkTopic::Absent, ForkTopic::Promoting, ForkTopic::Kept] {
                assert_eq!(
                    steps("t", original, fork, false),
                    Ok(vec![Action::Close, Action::Follow])
                );
            }
        }
        for (original, fork, may_recreate, obstacle) in [
            (Original::Closed, ForkTopic::Receiving, false, "a producer has written"),
            (Original::Open, ForkTopic::Receiving, false, "a client has created"),
            (Original::Open, ForkTopic::Receiving, true, "a client has created"),
            (Original::Open, ForkTopic::Kept, true, "an earlier fork"),
            (Original::Closed, ForkTopic::Kept, true, "an earlier fork"),
            (Original::Deleted, ForkTopic::Kept, true, "an earlier fork"),
        ] {
            assert!(steps("t", original, fork, may_recreate).unwrap_err().contains(obstacle));
        }
    }

    #[test]
    fn the_attempt_that_deletes_the_original_has_closed_and_saved_it() {
        let all = steps("t", Original::Closed, ForkTopic::Receiving, true).unwrap();
        assert_eq!(all[..3], [Action::Close, Action::Save, Action::DeleteOriginal]);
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
