//! `flowstone-simulator`: runs scenarios for many seeds, or replays one seed.

use std::process::ExitCode;

use clap::Parser;
use flowstone_simulator::crash_points;
use flowstone_simulator::parts::{Detail, play_history, play_part, report};
use flowstone_simulator::scenarios::SCENARIOS;
use flowstone_simulator::scenarios::swarm::History;
use flowstone_simulator::seeds::{TRACE_LINES, report_crashes};

/// The daemon's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// In a run of all scenarios, `crash-points` plays one seed for this many seeds of the others.
const CRASHING_EVERY: u64 = 25;

/// Plays the broker's code in a simulated world: crashes, power cuts, torn writes, failing disks,
/// broken connections. A seed that fails is printed with its events and the command to play it
/// again; the exit code is 1 then.
#[derive(Parser)]
struct Arguments {
    /// How many seeds.
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Only this seed.
    #[arg(long, conflicts_with_all = ["seeds", "from"])]
    seed: Option<u64>,
    /// Only this scenario (default: all).
    #[arg(long, value_parser = names())]
    scenario: Option<String>,
    /// How many crash points to try in the life of each seed of `crash-points`.
    #[arg(long, default_value_t = 100)]
    points: u64,
    /// How many of the last events to print of a seed that fails.
    #[arg(long, default_value_t = TRACE_LINES)]
    trace: usize,
    /// How many runs to spend on making a failed history of `swarm` shorter.
    #[arg(long, default_value_t = 40)]
    shrink: usize,
    /// Plays this history of `swarm`, as a failure prints it. The seeds then decide only the order of events.
    #[arg(long)]
    history: Option<History>,
    /// Prints the history of `swarm` for each seed, and plays none.
    #[arg(long)]
    list: bool,
    /// Plays all seeds in this process, and prints counts instead of the report.
    #[arg(long)]
    one_process: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let seeds = match arguments.seed {
        Some(seed) => seed..seed + 1,
        None => arguments.from..arguments.from + arguments.seeds,
    };
    let detail = Detail { trace_lines: arguments.trace, shrink_runs: arguments.shrink };
    if arguments.list {
        seeds.for_each(|seed| println!("{seed} {}", History::of(seed)));
        return ExitCode::SUCCESS;
    }
    if let Some(history) = &arguments.history {
        let passed = seeds.into_iter().all(|seed| play_history(history, seed, detail));
        return ExitCode::from(u8::from(!passed));
    }
    let wanted = |name: &str| arguments.scenario.as_deref().is_none_or(|only| only == name);
    let mut chosen = SCENARIOS.iter().filter(|scenario| wanted(scenario.name));
    let play = if arguments.one_process { play_part } else { report };
    let mut passed = chosen.all(|scenario| play(scenario, seeds.clone(), detail));
    if passed && wanted(crash_points::NAME) {
        let seeds = match arguments.scenario {
            Some(_) => seeds,
            None => seeds.start..seeds.start + (seeds.end - seeds.start).div_ceil(CRASHING_EVERY),
        };
        passed = report_crashes(seeds, arguments.points);
    }
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn names() -> Vec<&'static str> {
    SCENARIOS.iter().map(|scenario| scenario.name).chain([crash_points::NAME]).collect()
}
