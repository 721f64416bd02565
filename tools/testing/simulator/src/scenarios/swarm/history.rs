//! What one seed has chosen: some rows for the whole run, and a list of steps.
//!
//! As text, the rows come first. Each step has its delay, its row, its node, its topic and its length, with times in ms:
//!
//! ```text
//! three-nodes plain acks-1; +200 pause follower plain 1400; +3000 kill leader plain 9000
//! ```

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use flowstone_random::Random;
use flowstone_runtime::sim::World;

use super::table::{Kind, ROWS, Row};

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
        Self::draw(World::new(seed).random())
    }

    /// Each row has its own random numbers, so a new row changes only the histories that have it.
    pub(super) fn draw(seed: u64) -> Self {
        let dice = |name: &str| {
            Random::new(
                name.bytes().fold(seed, |it, byte| Random::new(it ^ u64::from(byte)).bits()),
            )
        };
        // In this order, each row is the first with a probability that is proportional to its weight.
        let by_weight = |mut rows: Vec<&'static Row>| {
            let rank = |row: &Row| {
                let mut dice = dice(row.name);
                (0..row.chance).map(|_| dice.bits()).min()
            };
            rows.sort_by_cached_key(|row| rank(row));
            rows
        };
        let clusters = ROWS.iter().filter(|row| matches!(row.kind, Kind::Cluster(..)));
        let mut history = Self { rows: vec![by_weight(clusters.collect())[0]], steps: Vec::new() };
        for row in ROWS.iter().filter(|it| !it.is_step() && !matches!(it.kind, Kind::Cluster(..))) {
            let is_needed = match row.name {
                "plain" => history.topics().is_empty(),
                "acks-all" => !history.has_producer(),
                _ => false,
            };
            if is_needed || (row.fits(&history.rows) && dice(row.name).between(0, 100) < row.chance)
            {
                history.rows.push(row);
            }
        }
        let mut dice = dice("steps");
        let mut kinds =
            by_weight(ROWS.iter().filter(|row| row.is_step() && row.fits(&history.rows)).collect());
        kinds.truncate(*dice.pick(&[2, 3, 3, 4, 5, 8]));
        let (topics, scale) = (history.topics(), history.session().as_millis() as u64);
        for _ in 0..dice.between(4, 11) {
            // The same again is a kind of history of its own.
            let is_short = |it: &&Step| it.length < history.session();
            if let Some(&last) = history.steps.last().filter(is_short).filter(|_| dice.one_in(4)) {
                history.steps.push(Step {
                    after: last.length + Duration::from_millis(dice.between(0, 2_000)),
                    ..last
                });
            }
            let after_max = *dice.pick(&[100, 1_500, 1_500, scale + 2_000]);
            let (length_min, length_max) = *dice.pick(&[
                (scale / 6, scale / 2),
                (scale / 3, scale / 2),
                (scale / 2, 2 * scale),
                (scale + 9_000, scale + 13_000),
                (scale + 9_000, scale + 13_000),
            ]);
            history.steps.push(Step {
                after: Duration::from_millis(dice.between(0, after_max)),
                row: kinds[dice.below(kinds.len())],
                target: dice.pick(&TARGETS).1,
                topic: topics[dice.below(topics.len())],
                length: Duration::from_millis(dice.between(length_min, length_max)),
            });
        }
        history
    }

    pub(super) fn has(&self, name: &str) -> bool {
        assert!(Row::named(name).is_some(), "the table has no row {name}");
        self.rows.iter().any(|row| row.name == name)
    }

    pub(super) fn topics(&self) -> Vec<&'static str> {
        let topics = self.rows.iter().filter(|row| matches!(row.kind, Kind::Topic(_)));
        topics.map(|row| row.name).collect()
    }

    /// `broker.session.timeout.ms`.
    pub(super) fn session(&self) -> Duration {
        Duration::from_secs(if self.has("short-timeouts") { 3 } else { 9 })
    }

    fn has_producer(&self) -> bool {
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
            let (after, length) = (after.as_millis(), length.as_millis());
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
        for words in parts {
            let [after, name, target, topic, length] = words[..] else {
                return Err(format!("{words:?} is not `+DELAY ROW NODE TOPIC LENGTH`"));
            };
            let found = TARGETS.iter().find(|it| it.0 == target);
            history.steps.push(Step {
                after: time(after)?,
                row: row(name, true)?,
                target: found.ok_or_else(|| format!("{target} is no role of a node"))?.1,
                topic: row(topic, false)?.name,
                length: time(length)?,
            });
        }
        history.check().map(|()| history)
    }
}
