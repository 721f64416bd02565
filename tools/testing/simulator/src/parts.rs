//! Plays many seeds in parts, each in a process of its own.
//!
//! So all cores play. And memory stays low: a simulated process that is killed does not free all that it had.

use std::ops::Range;
use std::process::Command;
use std::sync::Mutex;
use std::thread::{available_parallelism, scope};
use std::time::Instant;

use crate::scenarios::swarm::{self, report::Tally};
use crate::seeds::{Failure, Scenario, Stats, run};

/// The seeds of one process.
const PART_SEEDS: u64 = 50;

/// How much is told of a seed that fails.
#[derive(Clone, Copy)]
pub struct Detail {
    /// The number of its last events.
    pub trace_lines: usize,
    /// The most runs that are spent on making a history of `swarm` shorter.
    pub shrink_runs: usize,
}

/// Plays seeds in this process. Prints their counts for [`report`], or the first failure. Returns whether all went well.
pub fn play_part(scenario: &Scenario, seeds: Range<u64>, detail: Detail) -> bool {
    let name = scenario.name;
    match run(scenario.play, seeds, detail.trace_lines) {
        Ok(Stats { events, sent, acknowledged, crashes, power_losses, .. }) => {
            println!("{events} {sent} {acknowledged} {crashes} {power_losses}");
            for (key, runs) in swarm::report::take() {
                println!("{runs} {key}");
            }
            true
        }
        Err(failure) => {
            tell(name, &failure, None, detail);
            false
        }
    }
}

/// Plays a history of `swarm`. Returns whether all went well.
pub fn play_history(history: &swarm::History, seed: u64, detail: Detail) -> bool {
    let result = swarm::replay(history, seed, detail.trace_lines);
    result
        .map(|story| println!("{story}"))
        .map_err(|failure| tell(swarm::NAME, &failure, Some(history), detail))
        .is_ok()
}

fn tell(name: &str, failure: &Failure, history: Option<&swarm::History>, detail: Detail) {
    let seed = failure.seed;
    println!("{}{name}: seed {seed} failed: {}", failure.trace, failure.message);
    if name == swarm::NAME {
        println!("{}", swarm::explain(history, failure, detail.shrink_runs));
    } else {
        println!(
            "again: cargo run --profile seeds -p flowstone-simulator -- --scenario {name} --seed {seed}"
        );
    }
}

/// Plays seeds and prints their sums, or the first failure. Returns whether all went well.
pub fn report(scenario: &Scenario, seeds: Range<u64>, detail: Detail) -> bool {
    let begun = Instant::now();
    let count = seeds.end - seeds.start;
    let left = Mutex::new(seeds);
    let played = Mutex::new(Vec::new());
    let next = || {
        let mut left = left.lock().expect("no thread panics");
        let part = left.start..left.end.min(left.start + PART_SEEDS);
        left.start = part.end;
        (!part.is_empty()).then_some(part)
    };
    let play = || {
        while let Some(part) = next() {
            let outcome = in_process(scenario, &part, detail);
            if outcome.is_err() {
                *left.lock().expect("no thread panics") = 0..0;
            }
            played.lock().expect("no thread panics").push((part.start, outcome));
        }
    };
    scope(|threads| {
        for _ in 0..available_parallelism().map_or(1, usize::from) {
            threads.spawn(play);
        }
    });
    let mut played = played.into_inner().expect("no thread panics");
    played.sort_by_key(|(first, _)| *first);
    let mut sums = [0; 5];
    let mut tally = Tally::new();
    for (_, outcome) in played {
        match outcome {
            Ok(printed) => {
                let number = |text: &str| text.parse::<u64>().expect("a part prints counts");
                let mut lines = printed.lines();
                let counts = lines.next().unwrap_or_default().split(' ').map(number);
                sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
                for (runs, key) in lines.filter_map(|line| line.split_once(' ')) {
                    *tally.entry(key.to_owned()).or_default() += number(runs);
                }
            }
            Err(told) => {
                print!("{told}");
                return false;
            }
        }
    }
    let [events, sent, acknowledged, crashes, power_losses] = sums;
    let name = scenario.name;
    let seconds = begun.elapsed().as_secs_f64();
    let rate = events as f64 / seconds / 1e3;
    // Some scenarios do not count them.
    let ends = if crashes + power_losses > 0 {
        format!(", {crashes} crashes, {power_losses} power losses")
    } else {
        String::new()
    };
    println!(
        "{name}: {count} seeds in {seconds:.1} s, {events} events ({rate:.0} k/s), {sent} records sent, \
         {acknowledged} acknowledged{ends}: nothing lost, duplicated, reordered or torn"
    );
    if name == swarm::NAME {
        println!("{}", swarm::report::summary(&tally));
    }
    true
}

/// The counts that [`play_part`] prints in another process, or its failure.
fn in_process(scenario: &Scenario, seeds: &Range<u64>, detail: Detail) -> Result<String, String> {
    let numbers = [
        ("--from", seeds.start),
        ("--seeds", seeds.end - seeds.start),
        ("--trace", detail.trace_lines as u64),
        ("--shrink", detail.shrink_runs as u64),
    ];
    // This file itself, even if a build has replaced it meanwhile.
    let output = Command::new("/proc/self/exe")
        .args(["--one-process", "--scenario", scenario.name])
        .args(numbers.map(|(flag, number)| format!("{flag}={number}")))
        .output();
    let failed = |why| format!("{}: seeds {seeds:?} failed: {why}\n", scenario.name);
    let output = output.map_err(|error| failed(format!("cannot start their process: {error}")))?;
    let printed = String::from_utf8_lossy(&output.stdout);
    match output.status.code() {
        Some(0) => Ok(printed.into_owned()),
        Some(1) => Err(printed.into_owned()),
        _ => Err(failed(format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr)))),
    }
}
