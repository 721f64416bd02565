//! A failure of one partition, broker or request is a *problem*: it is printed once, and tried again while the rest goes on.

use std::collections::BTreeMap;
use std::fmt::Display;

use flowstone_backup::{Error, Place};
use indicatif::ProgressBar;

use crate::backup::failure;

/// The most problems that are printed at a time. One broker may lead thousands of partitions.
const PROBLEMS_PRINTED_MAX: usize = 20;

/// What a problem is about.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Segments,
    Manifest,
    Expiry,
    Metadata,
    Configs,
    Acls,
    Groups,
    Broker(i32),
    Partition(Place),
}

/// The subjects whose last attempt has failed.
pub(super) struct Problems {
    open: BTreeMap<Subject, anyhow::Error>,
    /// It is hidden while a line is printed.
    bar: ProgressBar,
}

impl Problems {
    pub(super) const fn new(bar: ProgressBar) -> Self {
        Self { open: BTreeMap::new(), bar }
    }

    /// Notes the outcome of an attempt. Returns whether it has succeeded.
    pub(super) fn note(
        &mut self,
        subject: Subject,
        outcome: Result<(), impl Into<anyhow::Error>>,
    ) -> bool {
        let Err(problem) = outcome.map_err(Into::into) else {
            self.open.remove(&subject);
            return true;
        };
        let is_new =
            self.open.get(&subject).is_none_or(|old| old.to_string() != problem.to_string());
        if is_new && self.open.len() < PROBLEMS_PRINTED_MAX {
            self.warn(&problem);
        }
        self.open.insert(subject, problem);
        false
    }

    /// As [`Self::note`], but an error that no further attempt can mend ends the command.
    pub(super) fn note_store(
        &mut self,
        subject: Subject,
        outcome: Result<(), Error>,
    ) -> anyhow::Result<bool> {
        match outcome {
            Ok(()) | Err(Error::Store(_) | Error::Missing(_) | Error::Damaged(_)) => {
                Ok(self.note(subject, outcome))
            }
            Err(error) => Err(failure(error)),
        }
    }

    pub(super) fn warn(&self, text: impl Display) {
        self.bar.suspend(|| eprintln!("flowstone: {text}"));
    }

    pub(super) fn has(&self, subject: Subject) -> bool {
        self.open.contains_key(&subject)
    }

    pub(super) fn subjects(&self) -> impl Iterator<Item = &Subject> {
        self.open.keys()
    }

    pub(super) fn len(&self) -> usize {
        self.open.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(super) fn remove(&mut self, subject: Subject) {
        self.open.remove(&subject);
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&Subject) -> bool) {
        self.open.retain(|subject, _| keep(subject));
    }

    pub(super) fn take_first(&mut self) -> Option<anyhow::Error> {
        self.open.pop_first().map(|(_, problem)| problem)
    }
}
