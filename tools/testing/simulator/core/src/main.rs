//! `core-sim`: simulates the metadata quorum for many seeds, or replays one seed.

use std::ops::Range;
use std::process::ExitCode;
use std::thread::available_parallelism;

use clap::Parser;
use flowstone_core_simulator::Keep;
use flowstone_core_simulator::run::{Asked, note_panics};
use flowstone_core_simulator::seeds::{report, tell};

/// Plays the metadata quorum in a simulated world: crashes, power losses, torn and lost
/// writes, cut and slow networks, pauses, wrong clocks. A seed that breaks a rule is made smaller and
/// told as a story, with the command that plays it again; the exit code is 1 then.
#[derive(Parser)]
struct Arguments {
    /// Which seeds: 500, or 0..500.
    #[arg(long, default_value = "0..1000", value_parser = seeds)]
    seeds: Range<u64>,
    /// Only this seed; its story is printed.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Events of each seed at least, before the faults end and everything has to settle.
    #[arg(long, default_value_t = 2_000)]
    events: u64,
    /// Only these entries of the plan happen, by number, or none.
    #[arg(long, requires = "seed", value_parser = keep)]
    keep: Option<Keep>,
    /// With a good network and good clocks, whatever the seed says.
    #[arg(long, requires = "seed")]
    calm: bool,
    /// Lines to print of a story, from its end.
    #[arg(long, default_value_t = 400)]
    lines: usize,
    /// Only says which seed failed, and which rule was broken: no story.
    #[arg(long)]
    brief: bool,
    /// Threads to run on (default: as many as there are cores).
    #[arg(long)]
    threads: Option<usize>,
}

fn seeds(text: &str) -> Result<Range<u64>, String> {
    let number = |text: &str| text.parse().map_err(|_| format!("{text} is no number"));
    match text.split_once("..") {
        Some((from, to)) => Ok(number(from)?..number(to)?),
        None => Ok(0..number(text)?),
    }
}

fn keep(text: &str) -> Result<Keep, String> {
    if text == "none" {
        return Ok(Keep::only(Vec::new()));
    }
    let numbers =
        text.split(',').map(|text| text.parse().map_err(|_| format!("{text} is no number")));
    numbers.collect::<Result<_, _>>().map(Keep::only)
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    note_panics();
    let passed = if let Some(seed) = arguments.seed {
        let keep = arguments.keep.unwrap_or_default();
        let asked = Asked { seed, events: arguments.events, keep, calm: arguments.calm };
        tell(&asked, arguments.lines)
    } else {
        let threads = arguments.threads.or_else(|| available_parallelism().ok().map(usize::from));
        report(arguments.seeds, arguments.events, threads.unwrap_or(1), arguments.brief)
    };
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
