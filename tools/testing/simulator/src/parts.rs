//! Plays many seeds in parts, each in a process of its own.
//!
//! So all cores play. And memory stays low: a simulated process that is killed does not free all that it had.

use std::ops::Range;
use std::process::Command;
use std::sync::Mutex;
use std::thread::{available_parallelism, scope};
use std::time::Instant;

use crate::seeds::{Scenario, Stats, run};

/// The seeds of one process.
const PART_SEEDS: u64 = 50;

/// Plays seeds in this process. Prints their counts for [`report`], or the first failure. Returns whether all went well.
pub fn play_part(scenario: &Scenario, seeds: Range<u64>, trace_lines: usize) -> bool {
    let name = scenario.name;
    match run(scenario, seeds, trace_lines) {
        Ok(Stats { events, sent, acknowledged, crashes, power_losses, .. }) => {
            println!("{events} {sent} {acknowledged} {crashes} {power_losses}");
            true
        }
        Err(failure) => {
            let seed = failure.seed;
            println!("{}{name}: seed {seed} failed: {}", failure.trace, failure.message);
            println!(
                "again: cargo run --profile seeds -p flowstone-simulator -- --scenario {name} --seed {seed}"
            );
            false
        }
    }
}

/// Plays seeds and prints their sums, or the first failure. Returns whether all went well.
pub fn report(scenario: &Scenario, seeds: Range<u64>, trace_lines: usize) -> bool {
    println!("{}: {}", scenario.name, scenario.about);
    let (begun, count) = (Instant::now(), seeds.end - seeds.start);
    let (left, played) = (Mutex::new(seeds), Mutex::new(Vec::new()));
    let next = || {
        let mut left = left.lock().expect("no thread panics");
        let part = left.start..left.end.min(left.start + PART_SEEDS);
        left.start = part.end;
        (!part.is_empty()).then_some(part)
    };
    let play = || {
        while let Some(part) = next() {
            let outcome = in_process(scenario, &part, trace_lines);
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
    for (_, outcome) in played {
        match outcome {
            Ok(counts) => sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count),
            Err(told) => {
                print!("{told}");
                return false;
            }
        }
    }
    let ([events, sent, acknowledged, crashes, power_losses], name) = (sums, scenario.name);
    let seconds = begun.elapsed().as_secs_f64();
    let rate = events as f64 / seconds / 1e3;
    println!(
        "{name}: {count} seeds in {seconds:.1} s, {events} events ({rate:.0} k/s), {sent} records sent, \
         {acknowledged} acknowledged, {crashes} crashes, {power_losses} power losses: nothing lost, duplicated, \
         reordered or torn"
    );
    true
}

/// The counts that [`play_part`] prints in another process, or its failure.
fn in_process(scenario: &Scenario, seeds: &Range<u64>, lines: usize) -> Result<Vec<u64>, String> {
    let numbers =
        [("--from", seeds.start), ("--seeds", seeds.end - seeds.start), ("--trace", lines as u64)];
    // This file itself, even if a build has replaced it meanwhile.
    let output = Command::new("/proc/self/exe")
        .args(["--one-process", "--scenario", scenario.name])
        .args(numbers.map(|(flag, number)| format!("{flag}={number}")))
        .output();
    let failed = |why| format!("{}: seeds {seeds:?} failed: {why}\n", scenario.name);
    let output = output.map_err(|error| failed(format!("cannot start their process: {error}")))?;
    let printed = String::from_utf8_lossy(&output.stdout);
    match output.status.code() {
        Some(0) => printed
            .split_whitespace()
            .map(|count| count.parse().map_err(|_| failed(printed.to_string())))
            .collect(),
        Some(1) => Err(printed.into_owned()),
        _ => Err(failed(format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr)))),
    }
}
