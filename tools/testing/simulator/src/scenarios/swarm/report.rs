//! Counts what runs have reached and which excuses they needed, and says what they have never reached.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use super::history::History;
use super::table::{Kind, ROWS, Row};

/// How many runs had each row, pair of rows, irreversible step and excuse.
pub type Tally = BTreeMap<String, u64>;

/// How many pairs that never met are named.
const PAIRS_SHOWN: usize = 20;

/// The steps of the product that cannot be undone.
#[derive(Clone, Copy, Debug)]
pub(super) enum Irreversible {
    Fencing,
    IsrShrink,
    Election,
    UncleanElection,
    LogStartRaised,
    LocalRetention,
    ObjectDeletion,
    EndOfTiering,
    ReplicaRemoval,
    TopicDeletion,
    MetadataRepair,
    Promotion,
    Return,
}

impl Irreversible {
    const ALL: [Self; 13] = [
        Self::Fencing,
        Self::IsrShrink,
        Self::Election,
        Self::UncleanElection,
        Self::LogStartRaised,
        Self::LocalRetention,
        Self::ObjectDeletion,
        Self::EndOfTiering,
        Self::ReplicaRemoval,
        Self::TopicDeletion,
        Self::MetadataRepair,
        Self::Promotion,
        Self::Return,
    ];
}

/// It outlives a world, because a failed run is a panic.
#[derive(Default)]
struct Notes {
    story: Vec<String>,
    rows: BTreeSet<&'static str>,
    reached: BTreeSet<String>,
    tally: Tally,
    /// The seed that was counted last.
    counted: Option<u64>,
}

thread_local! {
    static NOTES: RefCell<Notes> = RefCell::default();
}

pub(super) fn begin(history: &History) {
    let rows = history.rows.iter().map(|row| row.name).collect();
    NOTES.with_borrow_mut(|it| {
        it.story = Vec::new();
        it.rows = rows;
        it.reached = BTreeSet::new();
    });
}

pub(super) fn tell(line: String) {
    NOTES.with_borrow_mut(|it| it.story.push(line));
}

/// What has happened in the last run.
pub(super) fn story() -> String {
    NOTES.with_borrow(|it| it.story.join("\n"))
}

pub(super) fn acted(row: &'static str) {
    NOTES.with_borrow_mut(|it| it.rows.insert(row));
}

pub(super) fn reached(step: Irreversible) {
    NOTES.with_borrow_mut(|it| it.reached.insert(format!("step {step:?}")));
}

/// Counts a run, unless it repeats the previous one.
pub(super) fn end(seed: u64, excuses: &BTreeSet<&str>) {
    NOTES.with_borrow_mut(|Notes { rows, reached, tally, counted, .. }| {
        if counted.replace(seed) == Some(seed) {
            return;
        }
        let pairs = rows.iter().flat_map(|one| rows.iter().map(move |other| (one, other)));
        let pairs = pairs.filter(|(one, other)| one <= other).map(|(one, other)| pair(one, other));
        let excuses = excuses.iter().map(|name| format!("excuse {name}"));
        for key in pairs.chain(excuses).chain(reached.iter().cloned()) {
            *tally.entry(key).or_default() += 1;
        }
    });
}

/// The counts of the runs that have passed on this thread since the last call.
pub fn take() -> Tally {
    NOTES.with_borrow_mut(|it| std::mem::take(&mut it.tally))
}

/// Says what the runs have never reached, and how many of them needed each excuse.
pub fn summary(tally: &Tally) -> String {
    let met = |one: &Row, other: &Row| tally.contains_key(&pair(one.name, other.name));
    let (used, unused): (Vec<_>, Vec<_>) = ROWS.iter().partition(|row| met(row, row));
    let pairs = used
        .iter()
        .enumerate()
        .flat_map(|(at, one)| used[at + 1..].iter().map(move |it| (*one, *it)));
    let pairs: Vec<_> = pairs.filter(|(one, other)| can_meet(one, other)).collect();
    let apart = pairs.iter().filter(|(one, other)| !met(one, other));
    let apart: Vec<_> =
        apart.map(|(one, other)| format!("{} with {}", one.name, other.name)).collect();
    let steps = Irreversible::ALL.iter().map(|step| format!("{step:?}"));
    let excuses = tally
        .iter()
        .filter_map(|(key, runs)| Some(format!("{} ({runs})", key.strip_prefix("excuse ")?)));
    let list = |all: Vec<String>| if all.is_empty() { "none".to_owned() } else { all.join(", ") };
    format!(
        "  rows that never acted: {}\n  pairs of the other rows that never met, {} of {}: {}\n  \
         irreversible steps that never ran: {}\n  excuses, with the runs that needed them: {}",
        list(unused.iter().map(|row| row.name.to_owned()).collect()),
        apart.len(),
        pairs.len(),
        list(apart.iter().take(PAIRS_SHOWN).cloned().collect()),
        list(steps.filter(|it| !tally.contains_key(&format!("step {it}"))).collect()),
        list(excuses.collect()),
    )
}

fn pair(one: &str, other: &str) -> String {
    format!("rows {} {}", one.min(other), one.max(other))
}

/// Whether a run can have both rows, with all that they need.
fn can_meet(one: &'static Row, other: &'static Row) -> bool {
    let mut rows = vec![one, other];
    let mut at = 0;
    while let Some(row) = rows.get(at).copied() {
        rows.extend(row.needs.iter().filter_map(|name| Row::named(name)));
        at += 1;
    }
    let clusters = rows.iter().filter(|row| matches!(row.kind, Kind::Cluster(..)));
    clusters.map(|row| row.name).collect::<BTreeSet<_>>().len() <= 1
        && rows.iter().all(|row| row.fits(&rows))
}
