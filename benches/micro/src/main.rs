//! `flowstone-instructions`: how many instructions a request takes, compared with a budget. It
//! counts the pure part of a produce, a whole produce and a whole fetch through `flowstoned`
//! (`single.rs`), a keyed record with its cache misses (`keyed.rs`), and a record through three
//! brokers (`replicated.rs`). The kernel's instructions are not counted. For the last, it also counts
//! the allocations, the reads of a partition, and the followers' fetches with offset commits.
//!
//! A count is repeatable where a time is not. The pure part runs twice under callgrind, with few
//! and with many requests, and the difference gives the count of one request, without the program's
//! start. A count fails if it is outside the budget's margin, also below it, so that the budget
//! stays close. To renew the budget, put the lines that this prints into
//! `benches/micro/budget.txt`, in the commit that changed the count, with the reason.
//!
//! `flowstone-instructions produce 1 100` counts one line, and leaves its profiles for `callgrind_annotate` in the current directory.
//! The paths that end in `-nanos` measure CPU time, and have no budget. `FLOWSTONED` names another daemon to count.

mod broker;
mod daemon;
mod keyed;
mod load;
mod replicated;
mod single;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail};
use flowstone_batch::Rules;
use flowstone_micro::{batch, log, produce_frame, produce_path};

use daemon::{Daemon, Events, Run};
use load::{PARTITIONS, Shape};
use replicated::Counts;

/// Lines of `path records value_bytes count`.
const BUDGET: &str = include_str!("../budget.txt");
/// How far a count may be from its budget. Other compilers and processors give slightly different
/// counts.
const MARGIN_PERCENT: u64 = 8;
/// The counts of a cluster also depend on how its nodes take turns, and on its disk. Cache misses
/// also depend on addresses.
const WIDE_MARGIN_PERCENT: u64 = 25;
/// The numbers of requests in the short run and in the long run.
const FEW: u64 = 100;
const MANY: u64 = 1_100;
/// The shards of each broker in the lines `replicated-shards`. All of them have partitions.
const MANY_SHARDS: usize = 16;
const NO_VALGRIND: &str = "valgrind is needed: tools/testing/clients/setup.sh valgrind";

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let done = match words.as_slice() {
        [] => guard(),
        [run, records, value_bytes, requests] if run == "run" => {
            run_path(records, value_bytes, requests)
        }
        [path, records, value_bytes] => profile(path, records, value_bytes),
        _ => Err(anyhow::anyhow!("give no arguments, or the first three words of a budget's line")),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("flowstone-instructions: {why:#}");
            ExitCode::FAILURE
        }
    }
}

/// Counts each line of the budget, and fails if a count is outside its margin.
fn guard() -> Result<()> {
    let mut daemons = Daemons::default();
    let mut misses = Vec::new();
    for line in BUDGET.lines().filter(|line| !line.starts_with('#')) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [path, records, value_bytes, budget] = words.as_slice() else {
            bail!("budget.txt: {line:?}")
        };
        let budget: u64 = budget.parse().context("budget.txt")?;
        let each = daemons.count(path, records, value_bytes)?;
        println!("{path} {records} {value_bytes} {each}");
        let varies = path.starts_with("replicated") || path.ends_with("misses");
        let margin = if varies { WIDE_MARGIN_PERCENT } else { MARGIN_PERCENT };
        if each.abs_diff(budget) * 100 > budget * margin {
            misses.push(format!(
                "{path}, {records} records of {value_bytes} bytes: {each}, more than {margin} % from the budget of {budget}"
            ));
        }
    }
    if !misses.is_empty() {
        bail!("counts left their budget:\n  {}", misses.join("\n  "));
    }
    Ok(())
}

/// Counts one line of the budget, and saves the profiles of its daemons.
fn profile(path: &str, records: &str, value_bytes: &str) -> Result<()> {
    let mut daemons = Daemons::default();
    println!("{path} {records} {value_bytes} {}", daemons.count(path, records, value_bytes)?);
    if let Some(Counts { allocations, reads, .. }) = daemons.replicated.values().next() {
        println!("# {allocations} allocations and {reads} reads of a partition for a record");
    }
    let daemon = daemons.single.or(daemons.with_caches).or(daemons.cluster.map(|(_, it)| it));
    daemon.map_or(Ok(()), |it| it.save_profiles(Path::new(".")))
}

/// The daemons under test. Each is started when a count first needs it.
#[derive(Default)]
struct Daemons {
    single: Option<Daemon>,
    with_caches: Option<Daemon>,
    /// It comes with the number of shards of each broker.
    cluster: Option<(usize, Daemon)>,
    /// One run gives the counts of several lines.
    keyed: BTreeMap<Shape, Events>,
    replicated: BTreeMap<(Shape, usize), Counts>,
}

impl Daemons {
    /// The instructions of one request, or for the "keyed" and "replicated" paths a count of one record.
    fn count(&mut self, path: &str, records: &str, value_bytes: &str) -> Result<u64> {
        let requests = MANY - FEW;
        let count = records.parse::<u16>()?;
        let bytes = value_bytes.parse()?;
        let keyed = Shape {
            partitions: PARTITIONS,
            replicas: 1,
            records: count.into(),
            value_bytes: bytes,
        };
        let wide = Shape { partitions: keyed::WIDE_PARTITIONS, ..keyed };
        let replicated = Shape { replicas: 3, ..keyed };
        let pure = |requests| count_pure(records, value_bytes, requests);
        let mut on_single = |api: single::Api| {
            let daemon = started(&mut self.single, || Daemon::single(Run::UnderCallgrind))?;
            single::count(daemon, api, &batch(count.into(), bytes), requests)
        };
        let all = match path {
            "pure-produce" => pure(MANY)? - pure(FEW)?,
            "produce" => on_single(single::produce)?,
            "fetch" => on_single(single::fetch)?,
            "keyed" => return Ok(self.keyed(keyed)?.instructions),
            "keyed-misses" => return Ok(self.keyed(keyed)?.second_level_misses),
            "keyed-wide" => return Ok(self.keyed(wide)?.instructions),
            "keyed-nanos" => return keyed::nanos(&mut Daemon::single(Run::Natively)?, keyed),
            "keyed-wide-nanos" => return keyed::nanos(&mut Daemon::single(Run::Natively)?, wide),
            "replicated" => return Ok(self.replicated(replicated, 1)?.instructions),
            "replicated-allocations" => return Ok(self.replicated(replicated, 1)?.allocations),
            "replicated-reads" => return Ok(self.replicated(replicated, 1)?.reads),
            "replicated-shards" => {
                return Ok(self.replicated(replicated, MANY_SHARDS)?.instructions);
            }
            "replicated-nanos" => {
                return replicated::nanos(&mut self.native_cluster()?, replicated);
            }
            "replicated-commits" => {
                return replicated::fetches_with_commits(&mut self.native_cluster()?, replicated);
            }
            _ => bail!("no path is named {path:?}"),
        };
        Ok(all / requests)
    }

    fn keyed(&mut self, shape: Shape) -> Result<Events> {
        remembered(&mut self.keyed, shape, || {
            keyed::count(started(&mut self.with_caches, || Daemon::single(Run::WithCaches))?, shape)
        })
    }

    fn replicated(&mut self, shape: Shape, shards: usize) -> Result<Counts> {
        remembered(&mut self.replicated, (shape, shards), || {
            self.cluster.take_if(|(has, _)| *has != shards);
            let start = || Ok((shards, Daemon::cluster(Run::UnderCallgrind, shards)?));
            let (_, daemon) = started(&mut self.cluster, start)?;
            replicated::count(daemon, shape)
        })
    }

    fn native_cluster(&mut self) -> Result<Daemon> {
        self.cluster = None; // It would take the cores.
        Daemon::cluster(Run::Natively, 1)
    }
}

/// Counts each shape only once.
fn remembered<K: Ord, T: Copy>(
    known: &mut BTreeMap<K, T>,
    shape: K,
    count: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let counted = known.get(&shape).copied().map_or_else(count, Ok)?;
    known.insert(shape, counted);
    Ok(counted)
}

fn started<T>(daemon: &mut Option<T>, start: impl FnOnce() -> Result<T>) -> Result<&mut T> {
    Ok(match daemon {
        Some(daemon) => daemon,
        None => daemon.insert(start()?),
    })
}

/// The instructions of one run of this program under callgrind.
fn count_pure(records: &str, value_bytes: &str, requests: u64) -> Result<u64> {
    let done = callgrind(&std::env::current_exe()?, "/dev/null", &[])
        .args(["run", records, value_bytes, &requests.to_string()])
        .output()
        .context(NO_VALGRIND)?;
    let told = String::from_utf8_lossy(&done.stderr);
    let line = told.lines().find_map(|line| line.split_once("Collected :"));
    let (_, count) = line.with_context(|| format!("callgrind counted nothing:\n{told}"))?;
    Ok(count.trim().parse()?)
}

/// A command that runs `program` under callgrind, which writes its counts to the file `counts`.
fn callgrind(program: &Path, counts: &str, options: &[&str]) -> Command {
    let mut command = Command::new("valgrind");
    // A shard keeps valgrind's lock while it sleeps. Without fair scheduling, the other threads would hardly run.
    command.args(["--tool=callgrind", "--fair-sched=yes", "--trace-children=yes"]);
    command.arg(format!("--callgrind-out-file={counts}")).args(options).arg(program);
    command
}

/// Runs the pure part of a produce `requests` times. Callgrind counts this function.
fn run_path(records: &str, value_bytes: &str, requests: &str) -> Result<()> {
    let frame = produce_frame(&batch(records.parse()?, value_bytes.parse()?));
    let mut log = log();
    let rules = Rules::default();
    let mut bytes = 0;
    for _ in 0..requests.parse::<u64>()? {
        bytes += produce_path(&frame, &mut log, &rules);
    }
    println!("{bytes} bytes of responses");
    Ok(())
}
