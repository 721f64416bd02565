//! Makes a failing history shorter: it leaves out the steps and the rows without which the same rule is broken.

use super::history::History;
use super::{NAME, play_history, report};
use crate::seeds::{Failure, once};

/// Plays a history, and returns what has happened. The seed still decides the order of events.
pub fn replay(history: &History, seed: u64, trace_lines: usize) -> Result<String, Failure> {
    once(&|world| play_history(world, Some(history)), seed, trace_lines)
        .map(|_| report::story())
        .map_err(|it| Failure { trace: format!("{}{}\n", it.trace, report::story()), ..it })
}

/// Shrinks the history of a failure with at most so many runs, and says how to play it again. Without a given history, it
/// is that of the seed.
pub fn explain(given: Option<&History>, failure: &Failure, runs_max: usize) -> String {
    let seed = failure.seed;
    let mut best = given.cloned().unwrap_or_else(|| History::of(seed));
    let mut story = report::story();
    let mut message = failure.message.clone();
    let mut runs = 0;
    let mut at = 0;
    let mut is_shorter = false;
    while runs < runs_max {
        let Some(candidate) = shorter(&best).into_iter().nth(at) else {
            // What one part needed may have gone since it was tried.
            if !std::mem::take(&mut is_shorter) {
                break;
            }
            at = 0;
            continue;
        };
        runs += 1;
        match replay(&candidate, seed, 0) {
            Err(it) if rule(&it.message) == rule(&failure.message) => {
                best = candidate;
                story = report::story();
                message = it.message;
                is_shorter = true;
            }
            _ => at += 1,
        }
    }
    format!(
        "The shortest history in {runs} runs:\n{story}\n{message}\n\
         again: cargo run --profile seeds -p flowstone-simulator -- --scenario {NAME} --seed {seed} --history '{best}'"
    )
}

/// The histories that lack one step or one row. The steps come first, from the last to the first.
fn shorter(history: &History) -> Vec<History> {
    let without_steps = (0..history.steps.len()).rev().map(|at| {
        let mut it = history.clone();
        let step = it.steps.remove(at);
        if let Some(next) = it.steps.get_mut(at) {
            next.after += step.after;
        }
        it
    });
    let without_rows = (0..history.rows.len()).rev().map(|at| {
        let mut it = history.clone();
        let name = it.rows.remove(at).name;
        let topics = it.topics();
        for step in it.steps.iter_mut().filter(|step| step.topic == name) {
            step.topic = topics.first().copied().unwrap_or(name);
        }
        it
    });
    without_steps.chain(without_rows).filter(|it| it.check().is_ok()).collect()
}

/// A message without its details: up to the second colon, and without numbers.
fn rule(message: &str) -> String {
    let words = message.split(": ").take(2).flat_map(str::chars);
    words.filter(|it| !it.is_ascii_digit()).collect()
}
