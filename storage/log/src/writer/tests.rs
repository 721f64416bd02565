//! Tries every order of appends, rolls, changes of the mode, failed writes and the ends of disk
//! operations. After each of them, it checks what a kill and a power cut would leave.

mod disk;
mod shell;

use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use flowstone_types::Offset;

use crate::Durability;
use shell::{Event, Input, Shell};

/// The most inputs of a history. The events between them have no limit.
const INPUTS_MAX: usize = 4;

const INPUTS: [Input; 11] = [
    Input::Append,
    Input::AppendMarker,
    Input::Roll,
    Input::RollWithGap,
    Input::Configure(Durability::Flushed),
    Input::Configure(Durability::Written),
    Input::Configure(Durability::Memory),
    Input::FullDisk,
    Input::FailedWrite,
    Input::FailedJournalWrite,
    Input::FailedMarker,
];

const EVENTS: [Event; 11] = [
    Event::Step,
    Event::StepWithJournal,
    Event::JournalEarly,
    Event::EndJournalWrite,
    Event::BeginWrite,
    Event::BeginSynchronousWrite,
    Event::EndWrite,
    Event::BeginFlush,
    Event::BeginFlushOfEnded,
    Event::BeginMarkerWrite,
    Event::EndFlush,
];

#[derive(Default)]
struct Search {
    /// The hashes of the states that were tried, each with the inputs that were left.
    seen: HashSet<u64>,
    history: Vec<Result<Event, Input>>,
}

impl Search {
    fn try_all(&mut self, mut shell: Shell, inputs_left: usize) {
        if let Err(broken) = shell.check() {
            panic!("{broken}, after {:?}: {shell:#?}", self.history);
        }
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one((&shell, inputs_left));
        if !self.seen.insert(hash) {
            return;
        }
        let mut is_at_rest = true;
        for event in EVENTS {
            let mut next = shell.clone();
            if next.perform(event).is_some() {
                is_at_rest = false;
                self.history.push(Ok(event));
                self.try_all(next, inputs_left);
                self.history.pop();
            }
        }
        if is_at_rest && shell.writer.is_open() {
            let history = &self.history;
            assert!(shell.writer.is_online(), "the log takes no writes after {history:?}");
            let end = shell.writer.ends().appended();
            assert_eq!(shell.acknowledged, end, "a batch waits for ever after {history:?}");
        }
        for input in INPUTS.into_iter().filter(|_| inputs_left > 0) {
            let mut next = shell.clone();
            if next.take(input).is_some() {
                self.history.push(Err(input));
                self.try_all(next, inputs_left - 1);
                self.history.pop();
            }
        }
    }
}

fn try_every_order(durability: Durability) {
    let mut search = Search::default();
    search.try_all(Shell::new(durability), INPUTS_MAX);
    println!("{} states", search.seen.len());
    assert!(search.seen.len() > 10_000, "the search has tried {} states", search.seen.len());
}

#[test]
fn every_order_keeps_the_promise_of_a_flushed_log() {
    try_every_order(Durability::Flushed);
}

#[test]
fn every_order_keeps_the_promise_of_a_written_log() {
    try_every_order(Durability::Written);
}

#[test]
fn every_order_keeps_the_promise_of_a_log_in_memory() {
    try_every_order(Durability::Memory);
}

/// Performs these events for as long as one of them is possible. Returns the acknowledged offset.
fn acknowledged_after(shell: &mut Shell, events: &[Event]) -> Offset {
    shell.check().unwrap();
    while let Some(next) = events.iter().find_map(|event| {
        let mut next = shell.clone();
        next.perform(*event).map(|()| next)
    }) {
        *shell = next;
        shell.check().unwrap();
    }
    shell.acknowledged
}

#[test]
fn only_a_marker_and_the_batches_behind_it_wait_for_a_flush() {
    for durability in [Durability::Written, Durability::Memory] {
        let without_flush = [Event::Step, Event::BeginWrite, Event::EndWrite];
        let mut shell = Shell::new(durability);
        for input in [Input::Append, Input::AppendMarker, Input::Append] {
            shell.take(input).unwrap();
        }
        assert_eq!(acknowledged_after(&mut shell, &without_flush), Offset(1));
        assert_eq!(
            acknowledged_after(&mut shell, &[Event::BeginFlush, Event::EndFlush]),
            Offset(3)
        );
        shell.take(Input::Append).unwrap();
        assert_eq!(acknowledged_after(&mut shell, &without_flush), Offset(4));
        assert!(!shell.writer.wants_flush());
    }
}
