//! `flowstone-faults`: causes faults of processes, disks and networks under the real daemon, and
//! checks that the daemon keeps its guarantees.
//!
//! The simulator runs the same code, but simulates the operating system. These scenarios use the
//! real kernel, file systems and sockets.
//!
//! Invariant: each scenario has its own pass criterion. A scenario that cannot run on this machine
//! prints the reason, and counts as skipped.

mod cgroup;
mod client;
mod load;
mod probe;
mod proxy;
mod report;
mod scenario;
mod scenarios;
mod stage;

use std::num::NonZeroU64;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, anyhow, bail};
use clap::{Parser, Subcommand};

use crate::report::{Outcome, Report, Run};
use crate::scenario::{SCENARIOS, Scenario};
use crate::scenarios::cluster;
use crate::stage::{EncryptedDrive, FileSystem, Kind, LatencyDrive, Options, Quota, Size, Stage};

/// Does to a real daemon what machines, disks and networks do, and says whether it kept its promises.
#[derive(Parser)]
#[command(name = "flowstone-faults", version, max_term_width = 100, after_help = EXAMPLES)]
struct Command {
    #[command(subcommand)]
    what: What,
}

#[derive(Subcommand)]
enum What {
    /// Prints every scenario: what is done, and what must hold.
    List,
    /// Mounts an ext4 for other tests, and prints where. Each line of the input says how many milliseconds a write takes.
    Disk {
        /// Where its files are kept, until the input ends.
        #[arg(value_name = "DIR")]
        folder: PathBuf,
    },
    /// Mounts an XFS in memory whose every request takes the same time, and prints where. It lasts until the input ends.
    ///
    /// Each line of the input stalls the drive for so many milliseconds.
    LatencyDrive {
        /// Where it is mounted.
        #[arg(value_name = "DIR")]
        mount: PathBuf,
        /// The time of a request.
        #[arg(long, value_name = "MICROSECONDS")]
        latency: u64,
        /// Its size, and so the most memory that it takes.
        #[arg(long, value_name = "N")]
        gib: u32,
        /// A quota of bytes a second. The page cache then holds at most 128 MiB that the drive does not have.
        #[arg(long, value_name = "N", requires = "requests_s")]
        bytes_s: Option<NonZeroU64>,
        /// A quota of requests a second.
        #[arg(long, value_name = "N", requires = "bytes_s")]
        requests_s: Option<NonZeroU64>,
    },
    /// Mounts an encrypted ext4 that lies on the drive of DIR, and prints where. It lasts until the input ends.
    EncryptedDrive {
        /// Where it is mounted.
        #[arg(value_name = "DIR")]
        mount: PathBuf,
        /// Its size.
        #[arg(long, value_name = "N")]
        gib: u32,
    },
    /// Runs scenarios, one after another.
    Run {
        /// Their ids, `cluster` for those of several nodes, or `all`.
        #[arg(value_name = "ID", required_unless_present = "quick")]
        ids: Vec<String>,
        /// The quick ones, which take a minute together.
        #[arg(long, conflicts_with = "ids")]
        quick: bool,
        /// Repeats the choices of a run; without it, the clock's.
        #[arg(long, value_name = "N")]
        seed: Option<u64>,
        /// Rounds, where a scenario has rounds; without it, as many as its criterion asks for.
        #[arg(long, value_name = "N")]
        rounds: Option<u32>,
        /// Partitions of the S36 scenarios of a cluster.
        #[arg(long, value_name = "N", default_value_t = 10_000)]
        #[arg(value_parser = clap::value_parser!(u32).range(3..=1_000_000))]
        partitions: u32,
        /// The daemon; without it, the one beside this program, or else that of `make build`. Clusters need `flowstone` beside it.
        #[arg(long, value_name = "FILE")]
        flowstoned: Option<PathBuf>,
        /// Where data are kept while a scenario runs; without it, a folder beside this program.
        #[arg(long, value_name = "DIR")]
        work: Option<PathBuf>,
        /// Writes the report there, as JSON.
        #[arg(long, value_name = "FILE")]
        json: Option<PathBuf>,
    },
}

const EXAMPLES: &str = "\
Examples:
  flowstone-faults list
  flowstone-faults run S2 --seed 7
  flowstone-faults run S10 --rounds 10
  flowstone-faults run cluster
  flowstone-faults run S36-failover --partitions 100000
  flowstone-faults run all --json faults.json

A failed scenario keeps its folder, with the daemon's log. Exit status: 0 nothing failed, 1 something
did, 2 wrong command line.";

fn main() -> ExitCode {
    let outcome = match Command::parse().what {
        What::List => {
            for scenario in all() {
                println!("{scenario}\n");
            }
            Ok(true)
        }
        What::Disk { folder } => serve_disk(&folder).map(|()| true),
        What::LatencyDrive { mount, latency, gib, bytes_s, requests_s } => {
            let bytes = u64::from(gib) << 30;
            let latency = Duration::from_micros(latency);
            let quota =
                bytes_s.zip(requests_s).map(|(bytes_s, requests_s)| Quota { bytes_s, requests_s });
            let make = |folder: &Path| LatencyDrive::make(folder, &mount, bytes, latency, quota);
            serve_drive(&mount, make, stall)
        }
        What::EncryptedDrive { mount, gib } => {
            let make = |folder: &Path| EncryptedDrive::make(folder, &mount, u64::from(gib) << 30);
            serve_drive(&mount, make, |_, _| Ok(()))
        }
        What::Run { ids, quick, seed, rounds, partitions, flowstoned, work, json } => {
            run(&ids, Size { quick, rounds, partitions }, seed, flowstoned, work, json)
        }
    };
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(why) => {
            eprintln!("flowstone-faults: {why:#}");
            ExitCode::from(2)
        }
    }
}

fn serve_disk(folder: &Path) -> anyhow::Result<()> {
    let disk =
        FileSystem::make_failing(folder, Kind::Ext4, 1 << 30, &["-N", "4096", "-J", "size=4"])?;
    println!("{}", disk.path().display());
    let served = std::io::stdin().lines().try_for_each(|line| -> anyhow::Result<()> {
        disk.beneath().slow_down(Duration::from_millis(line?.trim().parse()?));
        Ok(())
    });
    disk.beneath().slow_down(Duration::ZERO);
    served
}

/// Mounts a drive, which gets a temporary folder, and passes each line of the input to `obey`.
fn serve_drive<T>(
    mount: &Path,
    make: impl FnOnce(&Path) -> anyhow::Result<T>,
    obey: impl Fn(&T, &str) -> anyhow::Result<()>,
) -> anyhow::Result<bool> {
    let folder = std::env::temp_dir().join(format!("flowstone-drive-{}", std::process::id()));
    let served = make(&folder).and_then(|drive| {
        println!("{}", mount.display());
        std::io::stdin().lines().try_for_each(|line| obey(&drive, &line?))
    });
    let _ = std::fs::remove_dir(&folder);
    served.map(|()| true)
}

fn stall(drive: &LatencyDrive, line: &str) -> anyhow::Result<()> {
    let millis = line.trim().parse().context("a line must have the milliseconds of a stall")?;
    drive.stall(Duration::from_millis(millis));
    Ok(())
}

fn run(
    ids: &[String],
    size: Size,
    seed: Option<u64>,
    flowstoned: Option<PathBuf>,
    work: Option<PathBuf>,
    json: Option<PathBuf>,
) -> anyhow::Result<bool> {
    let chosen = choose(ids, size.quick)?;
    stage::make_mounts_private()?;
    let own = std::env::current_exe().context("where is this program?")?;
    let beside = Some(own.with_file_name("flowstoned")).filter(|it| it.is_file());
    let flowstoned =
        flowstoned.or(beside).unwrap_or_else(|| own.with_file_name("../release/flowstoned"));
    if !flowstoned.is_file() {
        let shown = flowstoned.display();
        bail!(
            "no daemon at {shown}: build flowstone-broker (release), or name it with --flowstoned"
        );
    }
    // Each run has its own folder, so that concurrent runs do not share files.
    let work = work.unwrap_or_else(|| own.with_file_name("faults-work"));
    let work = work.join(std::process::id().to_string());
    let seed = seed.unwrap_or_else(seed_of_the_clock);
    let mut report = Report::new(seed);
    for scenario in chosen {
        let folder = work.join(scenario.id);
        std::fs::create_dir_all(&folder)
            .with_context(|| format!("cannot make {}", folder.display()))?;
        let options = Options { seed, size, flowstoned: flowstoned.clone(), folder };
        Report::begins(scenario);
        report.ended(play(scenario, options));
    }
    let _ = std::fs::remove_dir(&work); // Empty, unless something failed.
    if let Some(path) = json {
        std::fs::write(&path, report.json())
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(report.all_well())
}

fn all() -> impl Iterator<Item = &'static Scenario> {
    SCENARIOS.iter().chain(cluster::SCENARIOS)
}

fn choose(ids: &[String], quick: bool) -> anyhow::Result<Vec<&'static Scenario>> {
    if quick {
        return Ok(all().filter(|scenario| scenario.quick).collect());
    }
    if ids.iter().any(|id| id == "all") {
        return Ok(all().collect());
    }
    let mut chosen = Vec::new();
    for id in ids {
        match all().find(|scenario| scenario.id.eq_ignore_ascii_case(id)) {
            Some(scenario) => chosen.push(scenario),
            None if id.eq_ignore_ascii_case("cluster") => chosen.extend(cluster::SCENARIOS),
            None => bail!("there is no scenario {id:?}: see `flowstone-faults list`"),
        }
    }
    Ok(chosen)
}

/// Runs one scenario, and returns its outcome. A panic counts as a failure.
fn play(scenario: &'static Scenario, options: Options) -> Run {
    let began = Instant::now();
    let folder = options.folder.clone();
    let mut stage = Stage::new(options);
    let played = match scenario.needs.missing() {
        Some(reason) => Outcome::Skipped(reason),
        None => match catch_unwind(AssertUnwindSafe(|| (scenario.play)(&mut stage))) {
            Ok(Ok(())) => stage.was_in_time().map_or_else(Outcome::Failed, |()| Outcome::Passed),
            Ok(Err(why)) => Outcome::Failed(why),
            Err(panic) => Outcome::Failed(anyhow!("{}", said(panic.as_ref()))),
        },
    };
    let figures = stage.end();
    if !matches!(played, Outcome::Failed(_)) {
        let _ = std::fs::remove_dir_all(&folder);
    }
    Run { scenario, outcome: played, seconds: began.elapsed().as_secs_f64(), figures, folder }
}

fn said(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string))
        .unwrap_or_else(|| "panicked".to_owned())
}

fn seed_of_the_clock() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    u64::from(since.unwrap_or(Duration::ZERO).subsec_micros())
}
