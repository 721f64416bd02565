//! Runs scenarios for many seeds, and says how to see a failure again.

use std::any::Any;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};
use std::time::Instant;

use flowstone_runtime::sim::World;
use flowstone_store::CommitStats;

use crate::crash_points;
use crate::daemon_log::traced;

/// Every how many seeds one is run twice: both runs must take the same path.
const TWICE_EVERY: u64 = 50;
/// Events that are shown of a failed run, unless said otherwise.
pub const TRACE_LINES: usize = 400;

/// How often a seed that took two paths is played to see them.
const REPEATS_MAX: u32 = 50;

/// A world and what happens in it. Broken promises, and the program's own, are panics.
#[derive(Clone, Copy)]
pub struct Scenario {
    /// Its name on the command line.
    pub name: &'static str,
    /// Plays it.
    pub play: fn(&World) -> Stats,
}

/// What happened in a run, or in many.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Stats {
    /// Records that producers sent.
    pub sent: u64,
    /// Records that were acknowledged.
    pub acknowledged: u64,
    /// Processes killed.
    pub crashes: u64,
    /// Machines that lost power.
    pub power_losses: u64,
    /// Crash points that were tried.
    pub points: u64,
    /// Events of the simulation.
    pub events: u64,
    /// Group commits, in the scenarios that count them.
    pub commits: CommitStats,
}

impl std::ops::AddAssign for Stats {
    fn add_assign(&mut self, other: Self) {
        self.sent += other.sent;
        self.acknowledged += other.acknowledged;
        self.crashes += other.crashes;
        self.power_losses += other.power_losses;
        self.points += other.points;
        self.events += other.events;
        self.commits += other.commits;
    }
}

/// A seed that failed.
#[derive(Debug)]
pub struct Failure {
    /// The seed.
    pub seed: u64,
    /// What went wrong.
    pub message: String,
    /// The last events before.
    pub trace: String,
}

/// Runs `play` for each of `seeds`, up to the first failure, of which it keeps so many events.
pub fn run(
    play: fn(&World) -> Stats,
    seeds: Range<u64>,
    trace_lines: usize,
) -> Result<Stats, Failure> {
    let mut total = Stats::default();
    for seed in seeds {
        let traced = |it| if trace_lines == 0 { it } else { replay(play, seed, trace_lines) };
        let (stats, hash) = once(&play, seed, 0).map_err(traced)?;
        if seed.is_multiple_of(TWICE_EVERY) {
            let again = once(&play, seed, 0).map_err(traced)?;
            if again != (stats, hash) {
                return Err(two_paths(play, seed));
            }
        }
        total += stats;
    }
    Ok(total)
}

/// Runs a seed that failed once more, with its trace.
fn replay(play: fn(&World) -> Stats, seed: u64, trace_lines: usize) -> Failure {
    once(&play, seed, trace_lines).err().unwrap_or_else(|| {
        let message = "failed, and did not when it was run again: not deterministic".to_owned();
        Failure { seed, message, trace: String::new() }
    })
}

/// Runs a seed that took two paths until it does so again, and shows where they part.
fn two_paths(play: fn(&World) -> Stats, seed: u64) -> Failure {
    let message = "two runs take different paths".to_owned();
    let whole = |_| {
        let world = World::new(seed);
        world.keep_trace(usize::MAX);
        let _ = quietly(|| catch_unwind(AssertUnwindSafe(|| play(&world))));
        world.trace()
    };
    let first = whole(0);
    let other = (0..REPEATS_MAX).map(whole).find(|other| *other != first);
    let Some(second) = other else {
        return Failure { seed, message, trace: "and not again\n".to_owned() };
    };
    let mut first = first.lines();
    let mut second = second.lines();
    let mut trace = VecDeque::new();
    loop {
        match (first.next(), second.next()) {
            (Some(one), Some(other)) if one == other => {
                trace.push_back(format!("{one}\n"));
                if trace.len() > TRACE_LINES / 10 {
                    trace.pop_front();
                }
            }
            (one, other) => {
                trace.push_back(format!("first:  {one:?}\nsecond: {other:?}\n"));
                return Failure { seed, message, trace: trace.into_iter().collect() };
            }
        }
    }
}

/// Plays one seed. Returns its counts, and the hash of its events.
pub(crate) fn once(
    play: &dyn Fn(&World) -> Stats,
    seed: u64,
    lines: usize,
) -> Result<(Stats, u64), Failure> {
    let world = World::new(seed);
    world.keep_trace(lines);
    let play = || match lines {
        0 => play(&world),
        _ => traced(world.control(), || play(&world)),
    };
    let result = quietly(|| catch_unwind(AssertUnwindSafe(play)));
    match result {
        Ok(stats) => Ok((Stats { events: world.events(), ..stats }, world.trace_hash())),
        Err(panic) => {
            let place = PLACE.take();
            let message = format!("{}{place}", text(&*panic));
            Err(Failure { seed, message, trace: world.trace() })
        }
    }
}

thread_local! {
    static PLACE: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Runs `f` with a panic hook that only notes where it happened.
fn quietly<T>(f: impl FnOnce() -> T) -> T {
    let before = take_hook();
    set_hook(Box::new(|info| {
        let place = info.location().map(|place| format!(" ({}:{})", place.file(), place.line()));
        PLACE.set(place.unwrap_or_default());
    }));
    let result = f();
    set_hook(before);
    result
}

fn text(panic: &(dyn Any + Send)) -> String {
    let plain = panic.downcast_ref::<&str>().map(ToString::to_string);
    plain.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default()
}

/// Tries up to `points` crash points in the lives of each of `seeds`, and prints: for the command line.
/// Whether all went well.
pub fn report_crashes(seeds: Range<u64>, points: u64) -> bool {
    let name = crash_points::NAME;
    let begun = Instant::now();
    let count = seeds.end - seeds.start;
    let mut total = Stats::default();
    for seed in seeds {
        let played = quietly(|| catch_unwind(|| crash_points::play(seed, points)));
        match played {
            Ok(stats) => total += stats,
            Err(panic) => {
                let message = text(&*panic);
                let place = PLACE.take();
                println!("{name}: seed {seed} failed: {message}{place}");
                println!("{name}: {} crash points in the seeds before it", total.points);
                println!(
                    "again: cargo run --profile seeds -p flowstone-simulator -- --scenario {name} --seed {seed} \
                     --points {points}"
                );
                return false;
            }
        }
    }
    println!(
        "{name}: {count} seeds in {:.1} s, {} crash points, {} acknowledgements recorded: each recovery found \
         all of them, and the second one the same",
        begun.elapsed().as_secs_f64(),
        total.points,
        total.acknowledged,
    );
    true
}
