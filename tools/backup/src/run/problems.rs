//! A failure of one partition, broker or request is a *problem*: it is printed once, and tried again while the rest goes on.

use std::collections::BTreeMap;

use crate::{CommandError, Error, Host, PartitionKey};

/// The most problems that are printed at a time. One broker may lead thousands of partitions.
const PROBLEMS_PRINTED_MAX: usize = 20;

/// What a problem is about.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Segments,
    Manifest,
    Expiry,
    Merge,
    Metadata,
    Topics,
    Configs,
    Acls,
    Groups,
    Broker(i32),
    Partition(PartitionKey),
}

struct Problem {
    error: CommandError,
    is_timeout: bool,
}

/// The subjects whose last attempt has failed.
pub(super) struct Problems<'a> {
    open: BTreeMap<Subject, Problem>,
    host: &'a dyn Host,
}

impl<'a> Problems<'a> {
    pub(super) const fn new(host: &'a dyn Host) -> Self {
        Self { open: BTreeMap::new(), host }
    }

    /// Notes the outcome of an attempt. Returns whether it has succeeded.
    pub(super) fn note(
        &mut self,
        subject: Subject,
        outcome: Result<(), impl Into<CommandError>>,
    ) -> bool {
        let outcome = outcome.map_err(|error| Problem { error: error.into(), is_timeout: false });
        self.update(subject, outcome).is_some()
    }

    /// As [`Self::note`], for a request that may have waited for a broker in vain. Returns its result.
    pub(super) fn note_request<T>(
        &mut self,
        subject: Subject,
        outcome: Result<T, impl Into<CommandError>>,
        is_timeout: bool,
    ) -> Option<T> {
        self.update(subject, outcome.map_err(|error| Problem { error: error.into(), is_timeout }))
    }

    fn update<T>(&mut self, subject: Subject, outcome: Result<T, Problem>) -> Option<T> {
        let old = self.open.remove(&subject);
        let problem = match outcome {
            Ok(value) => return Some(value),
            Err(problem) => problem,
        };
        let is_new = old.is_none_or(|old| old.error != problem.error);
        if is_new && self.open.len() < PROBLEMS_PRINTED_MAX {
            self.host.warn(problem.error.to_string());
        }
        self.open.insert(subject, problem);
        None
    }

    /// As [`Self::note`], but an error that no further attempt can mend ends the command.
    pub(super) fn note_store(
        &mut self,
        subject: Subject,
        outcome: Result<(), Error>,
    ) -> Result<bool, CommandError> {
        match outcome {
            Ok(()) | Err(Error::Store(_) | Error::Missing(_) | Error::Damaged(_)) => {
                Ok(self.note(subject, outcome))
            }
            Err(error) => Err(error.into()),
        }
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

    pub(super) fn take_first(&mut self) -> Option<CommandError> {
        self.open.pop_first().map(|(_, problem)| problem.error)
    }
}
