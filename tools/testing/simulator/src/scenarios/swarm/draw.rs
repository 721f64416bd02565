//! How a seed chooses its history.
//!
//! A seed has a few kinds of steps, so that they meet. Under many faults at once, Apache Kafka promises little, and the ledger
//! can expect little. So most runs have a few bursts of steps, and rest between them. Half of the runs have only faults.
//! The others end with a few commands: there are many kinds of these, and the bursts alone would play each in few runs.

use std::time::Duration;

use flowstone_random::Random;

use super::history::Target::{Controller, Follower, LastFollower, Leader, Voter};
use super::history::{History, Step, Target};
use super::registry;
use super::table::{Kind, ROWS, Row};

/// Leaders and controllers react to faults, so they get more of them.
const TARGETS: [Target; 10] = [
    Leader,
    Leader,
    Leader,
    Controller,
    Controller,
    Controller,
    Follower,
    Follower,
    LastFollower,
    Voter,
];
/// The faults that Apache Kafka does not notice if they are brief. Flowstone reacts to them, and must serve all the same.
const BRIEF: [&str; 3] = ["pause", "stall-disk", "isolate"];
/// A third run of a command costs as much as the second, and shows nothing new.
const COMMAND_RUNS_MAX: usize = 2;

/// The shortest and the longest time, in ms.
type Times = (u64, u64);

/// Each row has its own random numbers, so a new row changes only the histories that have it.
pub fn history(seed: u64) -> History {
    let has_operator = dice(seed, "operator").one_in(2);
    let is_open =
        |row: &Row| has_operator || !matches!(row.kind, Kind::Preparation(_) | Kind::Command(_));
    let clusters = ROWS.iter().filter(|row| matches!(row.kind, Kind::Cluster(..)));
    let mut history = History { rows: vec![by_weight(seed, clusters)[0]], steps: Vec::new() };
    for row in ROWS.iter().filter(|it| !it.is_step() && !matches!(it.kind, Kind::Cluster(..))) {
        let is_needed = match row.name {
            "plain" => history.topics().is_empty(),
            "acks-all" => !history.has_producer(),
            _ => false,
        };
        let is_drawn = dice(seed, row.name).between(0, 100) < row.chance;
        if is_needed || (is_drawn && is_open(row) && row.fits(&history.rows)) {
            history.rows.push(row);
        }
    }
    let mut dice = dice(seed, "steps");
    let steps = ROWS.iter().filter(|row| row.is_step() && is_open(row) && row.fits(&history.rows));
    let mut kinds = by_weight(seed, steps);
    let mut commands: Vec<_> =
        kinds.iter().copied().filter(|row| matches!(row.kind, Kind::Command(_))).collect();
    kinds.truncate(*dice.pick(&[2, 3, 3, 4, 4, 6]));
    let session = history.session().as_millis() as u64;
    let mut draw = Draw { history, dice, kinds, session };
    if draw.dice.one_in(8) {
        let count = draw.dice.between(5, 10);
        draw.overlap(Duration::ZERO, count);
    } else {
        for _ in 0..*draw.dice.pick(&[1, 2, 2, 3]) {
            let count = *draw.dice.pick(&[2, 2, 3, 3, 4]);
            draw.burst(count);
        }
    }
    if !registry::suits(&draw.history) {
        draw.history.rows.retain(|row| row.name != registry::ROW);
    }
    if draw.history.has(registry::ROW) {
        commands.retain(|row| registry::allows(row.name));
    }
    commands.truncate(*draw.dice.pick(&[3, 4, 5]));
    for row in commands {
        draw.ensure(row);
    }
    draw.history
}

fn dice(seed: u64, name: &str) -> Random {
    Random::new(name.bytes().fold(seed, |it, byte| Random::new(it ^ u64::from(byte)).bits()))
}

/// In this order, each row is the first with a probability that is proportional to its weight.
fn by_weight(seed: u64, rows: impl Iterator<Item = &'static Row>) -> Vec<&'static Row> {
    let mut rows: Vec<_> = rows.collect();
    rows.sort_by_cached_key(|row| {
        let mut dice = dice(seed, row.name);
        (0..row.chance).map(|_| dice.bits()).min()
    });
    rows
}

struct Draw {
    history: History,
    dice: Random,
    /// The kinds of steps that this seed has.
    kinds: Vec<&'static Row>,
    /// `broker.session.timeout.ms`.
    session: u64,
}

impl Draw {
    /// Adds about `count` steps, once the earlier faults have ended.
    fn burst(&mut self, count: u64) {
        let after = self.until_calm() + self.time(&[(0, self.session)]);
        let fault = self.kind().map(|row| self.step(row)).filter(Step::is_fault);
        match (fault, self.dice.below(6)) {
            (None, _) | (_, 0) => self.overlap(after, count),
            (_, 1) => self.flap(after, count),
            (Some(fault), _) => self.during(Step { after, ..fault }, count + 2),
        }
    }

    /// Any steps, in quick succession.
    fn overlap(&mut self, mut rest: Duration, count: u64) {
        for _ in 0..count {
            let Some(row) = self.kind() else { return };
            let step = self.step(row);
            self.add(Step { after: step.after + std::mem::take(&mut rest), ..step });
        }
    }

    /// One brief fault comes and goes.
    fn flap(&mut self, mut after: Duration, count: u64) {
        let fault = self.brief_fault();
        for _ in 0..count {
            self.history.steps.push(Step { after, ..fault });
            after = fault.length + self.time(&[(0, 2_000)]);
        }
    }

    /// One fault lasts while other steps strike other nodes, and until the ledger has seen what follows from the last of them.
    fn during(&mut self, fault: Step, count: u64) {
        let session = self.session;
        let at = self.history.steps.len();
        let target = *self.dice.pick(&[Leader, Follower, Controller]);
        self.history.steps.push(Step { target, ..fault });
        let others: Vec<Target> = TARGETS.into_iter().filter(|it| *it != target).collect();
        for _ in 0..count {
            let own = self.kind().filter(|_| self.dice.one_in(3));
            let step = if let Some(row) = own { self.step(row) } else { self.brief_fault() };
            let after = self.time(&[(0, session / 2), (session / 2, session + 1_000)]);
            let target = *self.dice.pick(&others);
            self.add(Step { after, target, ..step });
        }
        let strikes: Duration = self.history.steps[at + 1..].iter().map(|it| it.after).sum();
        let length = strikes + self.time(&[self.long()]);
        self.history.steps[at].length = length;
    }

    /// Adds a step of this kind, unless the history has one.
    fn ensure(&mut self, row: &'static Row) {
        if self.history.steps.iter().all(|it| it.row.name != row.name) {
            let step = self.step(row);
            self.add(step);
        }
    }

    /// Every seed may have these.
    fn brief_fault(&mut self) -> Step {
        let rows = BRIEF.into_iter().filter_map(Row::named);
        let rows: Vec<_> = rows.filter(|row| row.fits(&self.history.rows)).collect();
        let row = *self.dice.pick(&rows);
        Step { length: self.time(&[self.brief()]), ..self.step(row) }
    }

    /// One of this seed's kinds, unless all are commands that have run often enough.
    fn kind(&mut self) -> Option<&'static Row> {
        let is_left = |row: &&'static Row| {
            let runs = self.history.steps.iter().filter(|it| it.row.name == row.name);
            runs.filter(|it| !it.is_fault()).count() < COMMAND_RUNS_MAX
        };
        let left: Vec<_> = self.kinds.iter().copied().filter(is_left).collect();
        (!left.is_empty()).then(|| *self.dice.pick(&left))
    }

    /// It meets the previous fault itself, its detection, or the reaction to it.
    fn step(&mut self, row: &'static Row) -> Step {
        let session = self.session;
        let middle = (session / 2, 2 * session);
        let lengths = [(session / 6, session / 2), self.brief(), middle, self.long(), self.long()];
        let topics = self.history.topics();
        Step {
            after: self.time(&[(0, 100), (0, 1_500), (session, session + 2_000)]),
            row,
            target: *self.dice.pick(&TARGETS),
            topic: topics[self.dice.below(topics.len())],
            length: self.time(&lengths),
        }
    }

    /// The same fault again is a kind of history of its own.
    fn add(&mut self, step: Step) {
        self.history.steps.push(step);
        if step.is_fault() && step.length < self.history.session() && self.dice.one_in(4) {
            let after = step.length + self.time(&[(0, 2_000)]);
            self.history.steps.push(Step { after, ..step });
        }
    }

    /// How long the faults last after the last step.
    fn until_calm(&self) -> Duration {
        self.history.steps.iter().fold(Duration::ZERO, |left, step| {
            let own = if step.is_fault() { step.length } else { Duration::ZERO };
            left.saturating_sub(step.after).max(own)
        })
    }

    /// Flowstone notices a fault of this length, and Apache Kafka does not.
    const fn brief(&self) -> Times {
        (self.session / 3, self.session / 2)
    }

    /// A fault of this length outlasts the ledger's bound, also after a brief one.
    const fn long(&self) -> Times {
        (self.session * 3 / 2 + 9_000, self.session * 3 / 2 + 12_000)
    }

    fn time(&mut self, ranges: &[Times]) -> Duration {
        let (low, high) = *self.dice.pick(ranges);
        Duration::from_millis(self.dice.between(low, high))
    }
}
