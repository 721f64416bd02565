//! The brokers of one question. A broker that does not answer costs one timeout, and each fault is noted once.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use flowstone_health::some_of;
use flowstone_wire::ErrorCode;

use crate::client::Cluster;
use crate::failure::Failure;

/// A part of an answer that is missing.
#[derive(Debug)]
pub struct Gap {
    /// What is missing, as a sentence.
    pub what: String,
    /// Why it is missing.
    pub failure: Failure,
}

impl Gap {
    /// A partition without a leader may stay so for long, so nothing waits for it.
    pub(super) fn may_pass(&self) -> bool {
        self.failure.may_pass() && !self.failure.is(ErrorCode::LeaderNotAvailable)
    }
}

/// One line, without the advice for a command line.
impl fmt::Display for Gap {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let why = self.failure.to_string();
        write!(out, "{}: {}", self.what, why.lines().next().unwrap_or_default())
    }
}

/// The kinds of things that a gap leaves unknown.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Unknown {
    Members,
    Logs,
    Commits,
}

/// The client, with the faults that it has met.
pub struct Brokers<'a> {
    pub cluster: &'a mut Cluster,
    silent: BTreeSet<i32>,
    /// By what is unknown and by the error code, if there is one: the subjects, and the first failure.
    unknown: BTreeMap<(Unknown, Option<i16>), (Vec<String>, Failure)>,
}

impl<'a> Brokers<'a> {
    pub fn new(cluster: &'a mut Cluster, silent: &[i32]) -> Self {
        Self { cluster, silent: silent.iter().copied().collect(), unknown: BTreeMap::new() }
    }

    /// Runs requests to one broker, unless that broker has not answered before.
    pub fn ask<T>(
        &mut self,
        broker: i32,
        ask: impl FnOnce(&mut Cluster) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        if self.silent.contains(&broker) {
            let address = format!("broker {broker}");
            return Err(Failure::Unreachable { address, cause: "it has not answered".to_owned() });
        }
        let result = ask(self.cluster);
        if let Err(Failure::Unreachable { .. }) = result {
            self.silent.insert(broker);
        }
        result
    }

    /// The leader of a partition, if it has one.
    pub fn leader(&self, topic: &str, index: i32) -> Option<i32> {
        let partitions = &self.cluster.topics().get(topic)?.partitions;
        let at = partitions.binary_search_by_key(&index, |it| it.index).ok()?;
        Some(partitions[at].leader).filter(|leader| *leader >= 0)
    }

    /// Notes that the members of some groups are not known.
    pub fn note_members(&mut self, groups: &str, failure: Failure) {
        self.note(Unknown::Members, groups, failure);
    }

    /// Notes that the offsets of some groups are not known.
    pub fn note_commits(&mut self, groups: &str, failure: Failure) {
        self.note(Unknown::Commits, groups, failure);
    }

    /// Notes that the ends of some partitions are not known.
    pub fn note_logs(&mut self, partitions: &str, failure: Failure) {
        self.note(Unknown::Logs, partitions, failure);
    }

    fn note(&mut self, unknown: Unknown, subject: &str, failure: Failure) {
        let code = if let Failure::Refused { code, .. } = failure { Some(code) } else { None };
        let (subjects, _) = self.unknown.entry((unknown, code)).or_insert((Vec::new(), failure));
        if subjects.last().is_none_or(|last| last != subject) {
            subjects.push(subject.to_owned());
        }
    }

    /// The gaps, those of commits last.
    pub fn into_gaps(self) -> Vec<Gap> {
        let gaps = self.unknown.into_iter().map(|((unknown, _), (subjects, failure))| {
            let subjects = some_of(&subjects);
            let what = match unknown {
                Unknown::Members => format!("the members of {subjects} are not known"),
                Unknown::Logs => format!("the lag does not include {subjects}"),
                Unknown::Commits => format!("the lag of {subjects} is not known"),
            };
            Gap { what, failure }
        });
        gaps.collect()
    }
}
