//! What one seed has chosen: some rows for the whole run, and a list of steps.
//!
//! As text, the rows come first. Each step has its delay, its row, its node, its topic and its length, with times in ms:
//!
//! ```text
//! three-nodes plain acks-1; +200 pause follower plain 1400; +3000 kill leader plain 9000
//! ```
//!
//! `x100` after a step repeats that step.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use flowstone_runtime::sim::World;

use super::draw;
use super::ledger::TopicPartition;
use super::table::{Kind, Row};

/// The rows and the steps of a run.
#[derive(Clone)]
pub struct History {
    pub(super) rows: Vec<&'static Row>,
    pub(super) steps: Vec<Step>,
}

/// A fault or a command.
#[derive(Clone, Copy)]
pub struct Step {
    /// The time since the previous fault began, or the previous command ended.
    pub after: Duration,
    pub row: &'static Row,
    pub target: Target,
    pub topic: &'static str,
    pub length: Duration,
}

impl Step {
    /// The partition that gives the nodes their roles.
    pub const fn partition(&self) -> TopicPartition {
        TopicPartition::first(self.topic)
    }

    pub const fn is_fault(&self) -> bool {
        matches!(self.row.kind, Kind::Fault(_))
    }
}

/// A node by its role when the step begins. So a step keeps its meaning if earlier steps are removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    Leader,
    Follower,
    LastFollower,
    Controller,
    /// A voter that is not the active controller.
    Voter,
}

const TARGETS: [(&str, Target); 5] = [
    ("leader", Target::Leader),
    ("follower", Target::Follower),
    ("last-follower", Target::LastFollower),
    ("controller", Target::Controller),
    ("voter", Target::Voter),
];

impl History {
    /// The history of a seed.
    pub fn of(seed: u64) -> Self {
        draw::history(World::new(seed).random())
    }

    pub(super) fn has(&self, name: &str) -> bool {
        assert!(Row::named(name).is_some(), "the table has no row {name}");
        self.rows.iter().any(|row| row.name == name)
    }

    pub(super) fn topics(&self) -> Vec<&'static str> {
        let topics = self.rows.iter().filter(|row| matches!(row.kind, Kind::Topic(_)));
        topics.map(|row| row.name).collect()
    }

    pub(super) fn session(&self) -> Duration {
        self.timeout("broker.session.timeout.ms=").unwrap_or(Duration::from_secs(9))
    }

    pub(super) fn quorum_fetch_timeout(&self) -> Duration {
        self.timeout("controller.quorum.fetch.timeout.ms=").unwrap_or(Duration::from_secs(2))
    }

    /// The time that a row sets in the line with this start.
    fn timeout(&self, start: &str) -> Option<Duration> {
        let value = self.rows.iter().find_map(|row| match row.kind {
            Kind::Properties(text) => text.lines().find_map(|line| line.strip_prefix(start)),
            _ => None,
        });
        value.map(|ms| Duration::from_millis(ms.parse().expect("milliseconds")))
    }

    pub(super) fn has_producer(&self) -> bool {
        self.rows.iter().any(|row| matches!(row.kind, Kind::Producer(_)))
    }

    /// Whether it can be played.
    pub(super) fn check(&self) -> Result<(), String> {
        let clusters = self.rows.iter().filter(|row| matches!(row.kind, Kind::Cluster(..)));
        if clusters.count() != 1 || self.topics().is_empty() || !self.has_producer() {
            return Err("a history needs one cluster, a topic and a producer".to_owned());
        }
        let mut rows = self.rows.iter().copied().chain(self.steps.iter().map(|step| step.row));
        if let Some(row) = rows.find(|row| !row.fits(&self.rows)) {
            return Err(format!("{} needs {:?}", row.name, row.needs));
        }
        match self.steps.iter().find(|step| !self.topics().contains(&step.topic)) {
            Some(step) => Err(format!("the history has no topic {}", step.topic)),
            None => Ok(()),
        }
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.rows.iter().map(|row| row.name).collect();
        f.write_str(&names.join(" "))?;
        for Step { after, row, target, topic, length } in &self.steps {
            let (target, _) = TARGETS.iter().find(|it| it.1 == *target).expect("each has a name");
            let after = after.as_millis();
            let length = length.as_millis();
            write!(f, "; +{after} {} {target} {topic} {length}", row.name)?;
        }
        Ok(())
    }
}

impl FromStr for History {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let row = |name: &str, is_step: bool| {
            let found = Row::named(name).filter(|row| row.is_step() == is_step);
            found.ok_or_else(|| format!("{name} is no row of the table, or in the wrong place"))
        };
        let time = |ms: &str| {
            ms.parse().map(Duration::from_millis).map_err(|_| format!("{ms} is no time in ms"))
        };
        let mut parts = text.split(';').map(|part| part.split_whitespace().collect::<Vec<_>>());
        let rows = parts.next().unwrap_or_default().into_iter().map(|name| row(name, false));
        let mut history = Self { rows: rows.collect::<Result<_, _>>()?, steps: Vec::new() };
        for mut words in parts {
            let count = words.get(5).and_then(|word| word.strip_prefix('x')?.parse().ok());
            words.truncate(words.len() - usize::from(count.is_some()));
            let [after, name, target, topic, length] = words[..] else {
                return Err(format!("{words:?} is not `+DELAY ROW NODE TOPIC LENGTH`"));
            };
            let found = TARGETS.iter().find(|it| it.0 == target);
            let step = Step {
                after: time(after)?,
                row: row(name, true)?,
                target: found.ok_or_else(|| format!("{target} is no role of a node"))?.1,
                topic: row(topic, false)?.name,
                length: time(length)?,
            };
            history.steps.extend(std::iter::repeat_n(step, count.unwrap_or(1)));
        }
        history.check().map(|()| history)
    }
}
