//! Lists what a command would change if it replaces the state of a topic: `mirror return`,
//! `mirror promote`, a restore or a repair. That list is the command's *plan*, with one row for
//! each difference.
//!
//! The command describes the topic before and after, and [`differences`] compares the two. Pure.
//!
//! Invariants:
//!
//! - A row that loses, exposes or revives something needs consent, unless the command clears
//!   `needs_consent`.
//! - Anything that cannot be compared gets a row that needs consent too.

#![no_std]

extern crate alloc;

mod access;
mod acl;
mod resources;

pub use access::{Access, Rule, matches_topic};
pub use acl::Acl;
pub use resources::{Acls, Resource};

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

/// A topic's records, configs, ACLs and group offsets.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TopicState {
    /// The logs, by the index of their partition.
    pub logs: BTreeMap<i32, Log>,
    /// The configs in force.
    pub configs: BTreeMap<String, String>,
    /// The ACLs that apply to it.
    pub access: Access,
    /// The committed offsets, by group and partition.
    pub offsets: BTreeMap<(String, i32), i64>,
}

/// The records of a partition. Two logs that are compared have the same records at the offsets that both have.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Log {
    /// The log start offset, once retention has run.
    pub start: i64,
    /// The log end offset.
    pub end: i64,
    /// From this offset on, keys may be missing: compaction has removed records in favour of newer
    /// ones that this log lacks.
    pub lacks_keys_from: Option<i64>,
}

impl Log {
    /// A log that lacks no key.
    pub const fn new(start: i64, end: i64) -> Self {
        Self { start, end, lacks_keys_from: None }
    }
}

/// What a row of the plan is about.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Subject {
    /// The first records of a partition.
    LogStart(i32),
    /// The last records of a partition.
    LogEnd(i32),
    /// The latest values in a compacted partition.
    Keys(i32),
    /// A config.
    Config(String),
    /// An ACL.
    Acl(Rule),
    /// The offset of a group in a partition.
    Offset(String, i32),
    /// All ACLs of the topic.
    Acls,
    /// The offsets of all its groups.
    Offsets,
    /// The whole topic.
    All,
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LogStart(index) => write!(f, "log start of partition {index}"),
            Self::LogEnd(index) => write!(f, "log end of partition {index}"),
            Self::Keys(index) => write!(f, "keys of partition {index}"),
            Self::Config(key) => write!(f, "config {key}"),
            Self::Acl(rule) => write!(f, "ACL {rule}"),
            Self::Offset(group, index) => write!(f, "group {group} in partition {index}"),
            Self::Acls => f.write_str("ACLs"),
            Self::Offsets => f.write_str("offsets of groups"),
            Self::All => f.write_str("all"),
        }
    }
}

/// What a difference means for the clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// A difference that loses, exposes and revives nothing.
    Changes,
    /// Records or the offset of a group are gone.
    Loses,
    /// A principal may do what it could not do before.
    Exposes,
    /// Deleted records are back.
    Revives,
    /// The two states cannot be compared, so any of the other effects is possible.
    Unknown,
}

impl Effect {
    /// Its name in tables and in JSON.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Changes => "changes",
            Self::Loses => "loses",
            Self::Exposes => "exposes",
            Self::Revives => "revives",
            Self::Unknown => "unknown",
        }
    }
}

/// A row of the plan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Difference {
    /// The topic's name.
    pub topic: String,
    /// What differs.
    pub subject: Subject,
    /// Its value before the command.
    pub before: Option<String>,
    /// Its value after the command.
    pub after: Option<String>,
    /// What the difference means for the clients.
    pub effect: Effect,
    /// How many offsets are lost or revived, if they can be counted.
    pub offsets: Option<i64>,
    /// Whether the command must ask for confirmation. The command clears this for a row that it
    /// only prints.
    pub needs_consent: bool,
}

impl Difference {
    /// The row for something that cannot be compared.
    pub fn unknown(topic: &str, subject: Subject, why: &str) -> Self {
        Self {
            topic: topic.into(),
            subject,
            before: Some(why.into()),
            after: None,
            effect: Effect::Unknown,
            offsets: None,
            needs_consent: true,
        }
    }
}

/// Whether a command with this plan must ask.
pub fn needs_consent(plan: &[Difference]) -> bool {
    plan.iter().any(|row| row.needs_consent)
}

/// Compares a topic before and after a command.
pub fn differences(topic: &str, before: &TopicState, after: &TopicState) -> Vec<Difference> {
    let mut rows = Rows { topic, all: Vec::new() };
    for (index, old) in &before.logs {
        let lost = Log::new(old.start, old.start);
        rows.compare_logs(*index, old, after.logs.get(index).unwrap_or(&lost));
    }
    for (key, old, new) in changed(&before.configs, &after.configs) {
        let compacts = |policy: Option<&String>| policy.is_some_and(|it| it.contains("compact"));
        let has_records = before.logs.values().any(|log| log.start < log.end);
        let loses = key == "cleanup.policy" && compacts(new) && !compacts(old) && has_records;
        let effect = if loses { Effect::Loses } else { Effect::Changes };
        rows.push(Subject::Config(key.clone()), (old, new), effect, None);
    }
    for (rule, is_added, exposes) in before.access.changes(&after.access) {
        let values = ((!is_added).then_some("present"), is_added.then_some("present"));
        let effect = if exposes { Effect::Exposes } else { Effect::Changes };
        rows.push(Subject::Acl(rule.clone()), values, effect, None);
    }
    for ((group, index), old, new) in changed(&before.offsets, &after.offsets) {
        let effect = if new.is_none() { Effect::Loses } else { Effect::Changes };
        rows.push(Subject::Offset(group.clone(), *index), (old, new), effect, None);
    }
    rows.all
}

struct Rows<'a> {
    topic: &'a str,
    all: Vec<Difference>,
}

impl Rows<'_> {
    fn compare_logs(&mut self, index: i32, old: &Log, new: &Log) {
        let mut push = |subject, values: (i64, i64), effect, offsets: i64| {
            if offsets > 0 {
                self.push(subject, (Some(values.0), Some(values.1)), effect, Some(offsets));
            }
        };
        let starts = (old.start, new.start);
        let shared_end = old.end.min(new.end);
        push(
            Subject::LogStart(index),
            starts,
            Effect::Loses,
            new.start.min(shared_end) - old.start,
        );
        push(Subject::LogStart(index), starts, Effect::Revives, old.start.min(new.end) - new.start);
        let ends = (old.end, new.end);
        push(Subject::LogEnd(index), ends, Effect::Loses, old.end - new.end.max(old.start));
        if let Some(from) = new.lacks_keys_from.filter(|_| old.lacks_keys_from.is_none()) {
            let after = format!("may be missing, outdated or deleted ones, from offset {from} on");
            self.push(Subject::Keys(index), (None, Some(after)), Effect::Revives, None);
        }
    }

    fn push<T: fmt::Display>(
        &mut self,
        subject: Subject,
        (before, after): (Option<T>, Option<T>),
        effect: Effect,
        offsets: Option<i64>,
    ) {
        self.all.push(Difference {
            topic: self.topic.into(),
            subject,
            before: before.as_ref().map(ToString::to_string),
            after: after.as_ref().map(ToString::to_string),
            effect,
            offsets,
            needs_consent: effect != Effect::Changes,
        });
    }
}

/// The keys that have another value, or a value in only one of the maps.
fn changed<'a, K: Ord, V: PartialEq>(
    before: &'a BTreeMap<K, V>,
    after: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)> {
    let keys: BTreeSet<&K> = before.keys().chain(after.keys()).collect();
    keys.into_iter().map(|key| (key, before.get(key), after.get(key))).filter(|it| it.1 != it.2)
}
