//! A failure of one partition, broker or request is a *problem*: it is printed once, and tried again while the rest goes on.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::{Write, stderr};
use std::time::{Duration, Instant};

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
    Topics,
    Configs,
    Acls,
    Groups,
    Broker(i32),
    Partition(Place),
}

struct Problem {
    error: anyhow::Error,
    is_timeout: bool,
}

/// The subjects whose last attempt has failed.
pub(super) struct Problems {
    open: BTreeMap<Subject, Problem>,
    /// How long a request may take.
    timeout: Duration,
    /// It is hidden while a line is printed.
    bar: ProgressBar,
}

impl Problems {
    pub(super) const fn new(bar: ProgressBar, timeout: Duration) -> Self {
        Self { open: BTreeMap::new(), timeout, bar }
    }

    /// Notes the outcome of an attempt. Returns whether it has succeeded.
    pub(super) fn note(
        &mut self,
        subject: Subject,
        outcome: Result<(), impl Into<anyhow::Error>>,
    ) -> bool {
        let outcome = outcome.map_err(|error| Problem { error: error.into(), is_timeout: false });
        self.update(subject, outcome).is_some()
    }

    /// As [`Self::note`], for a request that may have waited for a broker since `began`. Returns its result.
    pub(super) fn note_request<T>(
        &mut self,
        subject: Subject,
        outcome: Result<T, impl Into<anyhow::Error>>,
        began: Instant,
    ) -> Option<T> {
        let is_timeout = self.is_timeout(began);
        self.update(subject, outcome.map_err(|error| Problem { error: error.into(), is_timeout }))
    }

    fn update<T>(&mut self, subject: Subject, outcome: Result<T, Problem>) -> Option<T> {
        let old = self.open.remove(&subject);
        let problem = match outcome {
            Ok(value) => return Some(value),
            Err(problem) => problem,
        };
        let text = format!("{:#}", problem.error);
        let is_new = old.is_none_or(|old| format!("{:#}", old.error) != text);
        if is_new && self.open.len() < PROBLEMS_PRINTED_MAX {
            self.warn(text);
        }
        self.open.insert(subject, problem);
        None
    }

    /// Whether a request that has failed just now has waited in vain. Its error does not tell: of several addresses, the
    /// error names only the first.
    pub(super) fn is_timeout(&self, began: Instant) -> bool {
        began.elapsed() >= self.timeout / 2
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
        // A closed output must not end the backup.
        drop(self.bar.suspend(|| writeln!(stderr(), "flowstone: {text}")));
    }

    pub(super) fn has(&self, subject: Subject) -> bool {
        self.open.contains_key(&subject)
    }

    pub(super) fn has_timeout(&self) -> bool {
        self.open.values().any(|problem| problem.is_timeout)
    }

    pub(super) fn len(&self) -> usize {
        self.open.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&Subject) -> bool) {
        self.open.retain(|subject, _| keep(subject));
    }

    pub(super) fn take_first(&mut self) -> Option<anyhow::Error> {
        self.open.pop_first().map(|(_, problem)| problem.error)
    }
}
