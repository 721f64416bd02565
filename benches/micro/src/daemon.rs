//! Runs one `flowstoned` or a cluster, and reads their counts: those of callgrind, and their metrics.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use flowstone_launcher::Process;
use rustix::process::{Pid, Signal};

use crate::broker::{Broker, PATIENCE, until};
use crate::{NO_VALGRIND, callgrind};

/// The functions through which Rust gets memory from its allocator.
const ALLOCATORS: [&str; 3] = ["__rust_alloc", "__rust_alloc_zeroed", "__rust_realloc"];

/// The caches of a Xeon core: 32 KiB each for code and data, and 1 MiB behind them.
const CACHES: [&str; 4] =
    ["--cache-sim=yes", "--I1=32768,8,64", "--D1=32768,8,64", "--LL=1048576,16,64"];

/// The variable that names another `flowstoned` than the one beside this program.
const OTHER_DAEMON: &str = "FLOWSTONED";

/// Without these keys, a time includes the first use of each page.
const TOUCHED_MEMORY: [&str; 2] =
    ["--set=flowstone.memory.bytes=268435456", "--set=flowstone.memory.pretouch=true"];

/// Callgrind slows the nodes about a hundredfold, and not their clocks. With these keys, the timers
/// of replication fire about as often for each request as at full speed.
const SLOW_TIMERS: [&str; 3] = [
    "--set=replica.fetch.wait.max.ms=50000",
    "--set=replica.lag.time.max.ms=3000000",
    "--set=replica.socket.timeout.ms=3000000",
];

/// What callgrind has counted. The misses are 0 unless it simulates the caches.
#[derive(Clone, Copy, Default)]
pub struct Events {
    pub instructions: u64,
    pub code_misses: u64,
    pub data_misses: u64,
    pub second_level_misses: u64,
}

impl Events {
    /// Adds the line `totals:` of a profile, whose columns are `Ir Dr Dw I1mr D1mr D1mw ILmr DLmr DLmw`.
    fn add(&mut self, totals: &str) -> Result<()> {
        let numbers: Vec<u64> =
            totals.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
        let sum = |first: usize, count: usize| numbers.iter().skip(first).take(count).sum::<u64>();
        self.instructions += sum(0, 1);
        self.code_misses += sum(3, 1);
        self.data_misses += sum(4, 2);
        self.second_level_misses += sum(6, 3);
        Ok(())
    }
}

/// How the nodes run.
#[derive(Clone, Copy, Debug)]
pub enum Run {
    UnderCallgrind,
    /// Under callgrind with [`CACHES`]. It counts nothing before [`Daemon::start_counting`].
    WithCaches,
    /// At their own speed, for a count that depends on the rate.
    Natively,
}

/// The running nodes. Dropping this ends them, and removes their data.
pub struct Daemon {
    process: Process,
    directory: PathBuf,
    /// The process id of each node.
    nodes: Vec<String>,
    /// The client address of the first node.
    address: Option<SocketAddr>,
    /// Where the nodes of a cluster have their metrics.
    metrics: Vec<SocketAddr>,
    dumps: u32,
}

impl Daemon {
    /// Starts one node.
    pub fn single(run: Run) -> Result<Self> {
        let mut keys = vec!["--set=flowstone.metrics.listener="];
        if matches!(run, Run::Natively) {
            keys.extend(TOUCHED_MEMORY);
        }
        let mut daemon = Self::start("single", run, &keys)?;
        daemon.address = daemon.process.ready(PATIENCE)?.listener("PLAINTEXT");
        daemon.nodes.push(daemon.process.pid().as_raw_nonzero().to_string());
        Ok(daemon)
    }

    /// Starts a cluster of three nodes with so many shards each. They are slow under callgrind, so
    /// none takes another for failed.
    pub fn cluster(run: Run, shards: usize) -> Result<Self> {
        let shards = format!("--set=flowstone.shards={shards}");
        let mut keys = vec![
            "--nodes=3",
            &shards,
            "--set=flowstone.silence.ms=0",
            "--set=broker.session.timeout.ms=120000",
            "--set=controller.quorum.fetch.timeout.ms=20000",
            "--set=controller.quorum.election.timeout.ms=5000",
            "--set=offsets.topic.num.partitions=1",
        ];
        match run {
            Run::Natively => keys.extend(TOUCHED_MEMORY),
            Run::UnderCallgrind | Run::WithCaches => keys.extend(SLOW_TIMERS),
        }
        let mut daemon = Self::start("cluster", run, &keys)?;
        for node in ["node1", "node2", "node3"] {
            let pid = until("the node runs", || {
                daemon.process.must_run()?;
                let pid = fs::read_to_string(daemon.directory.join("data").join(node).join("pid"));
                Ok(pid.ok().and_then(|pid| Some(pid.strip_suffix('\n')?.to_owned())))
            })?;
            daemon.nodes.push(pid);
            daemon.metrics.push(daemon.configured_address(node, "flowstone.metrics.listener=")?);
        }
        daemon.address = Some(daemon.configured_address("node1", "listeners=PLAINTEXT://")?);
        Ok(daemon)
    }

    /// The address behind `prefix` in the `server.properties` of a node of the cluster.
    fn configured_address(&self, node: &str, prefix: &str) -> Result<SocketAddr> {
        let file = self.directory.join("data").join(node).join("server.properties");
        let config = fs::read_to_string(file)?.replace('\\', "");
        let value = config.lines().find_map(|line| line.strip_prefix(prefix)?.split(',').next());
        Ok(value.with_context(|| format!("{node} has no {prefix}"))?.parse()?)
    }

    fn start(name: &str, run: Run, arguments: &[&str]) -> Result<Self> {
        let own = std::env::current_exe()?;
        let program = match std::env::var_os(OTHER_DAEMON) {
            Some(other) => std::path::absolute(other)?,
            None => own.with_file_name("flowstoned"),
        };
        ensure!(program.exists(), "{} is missing: `make micro` builds it", program.display());
        let directory =
            own.with_file_name(format!("instructions-{}-{name}-{run:?}", std::process::id()));
        fs::create_dir(&directory)?;
        let command = match run {
            Run::UnderCallgrind => callgrind(&program, "counts.%p", &[]),
            Run::WithCaches => {
                callgrind(&program, "counts.%p", &[&CACHES[..], &["--instr-atstart=no"]].concat())
            }
            Run::Natively => Command::new(&program),
        };
        let mut command = flowstone_launcher::dev(command, &directory.join("data"), &[]);
        // The records have a fixed, old timestamp. Retention would delete them, perhaps during a count.
        command.arg("--set=log.retention.ms=-1");
        command.args(arguments).current_dir(&directory).env("TMPDIR", &directory);
        let process = Process::spawn(command).context(NO_VALGRIND)?;
        Ok(Self {
            process,
            directory,
            nodes: Vec::new(),
            address: None,
            metrics: Vec::new(),
            dumps: 0,
        })
    }

    /// A connection to the first node.
    pub fn connect(&mut self) -> Result<Broker> {
        let address = self.address.context("there is no listener PLAINTEXT")?;
        until("the node listens", || {
            self.process.must_run()?;
            Ok(Broker::connect(address).ok())
        })
    }

    /// Ends the quick start of [`Run::WithCaches`].
    pub fn start_counting(&self) -> Result<()> {
        self.nodes.iter().try_for_each(|pid| self.tell_callgrind(pid, &["instrumentation", "on"]))
    }

    /// The counts of all nodes during `work`.
    pub fn count(&mut self, work: impl FnOnce() -> Result<()>) -> Result<Events> {
        self.dump()?;
        work()?;
        self.dump()
    }

    /// The CPU time of all nodes so far.
    pub fn cpu(&self) -> Result<Duration> {
        let of_node = |pid: &String| {
            flowstone_launcher::cpu(Pid::from_raw(pid.parse()?).context("a process id is 0")?)
        };
        self.nodes.iter().map(of_node).sum()
    }

    /// The allocations of all nodes during the last count.
    pub fn allocations(&self) -> Result<u64> {
        let mut sum = 0;
        for pid in &self.nodes {
            sum += calls_of_allocators(&fs::read_to_string(self.profile(pid))?)?;
        }
        ensure!(
            sum > 0,
            "the profiles name no allocator: count a build without link-time optimisation"
        );
        Ok(sum)
    }

    /// The sum over all nodes of the series of a metric whose names and labels have all these `words`.
    pub fn metric(&self, words: &[&str]) -> Result<f64> {
        let mut sum = 0.0;
        for address in &self.metrics {
            let mut socket = TcpStream::connect(address)?;
            socket.set_read_timeout(Some(PATIENCE))?;
            socket
                .write_all(b"GET /metrics HTTP/1.1\r\nHost: micro\r\nConnection: close\r\n\r\n")?;
            let mut text = String::new();
            socket.read_to_string(&mut text)?;
            let series = text.lines().filter(|line| !line.starts_with('#'));
            for line in series.filter(|line| words.iter().all(|word| line.contains(word))) {
                sum += line.rsplit(' ').next().unwrap_or_default().parse::<f64>()?;
            }
        }
        Ok(sum)
    }

    /// Copies the profiles of the last count, for `callgrind_annotate`.
    pub fn save_profiles(&self, to: &Path) -> Result<()> {
        for (at, pid) in self.nodes.iter().enumerate() {
            fs::copy(self.profile(pid), to.join(format!("callgrind.out.{}", at + 1)))?;
        }
        Ok(())
    }

    fn profile(&self, pid: &str) -> PathBuf {
        self.directory.join(format!("counts.{pid}.{}", self.dumps))
    }

    /// The counts since the last call.
    fn dump(&mut self) -> Result<Events> {
        self.dumps += 1;
        let mut sum = Events::default();
        for pid in &self.nodes {
            self.tell_callgrind(pid, &["dump"])?;
            let counts = fs::read_to_string(self.profile(pid))?;
            let totals = counts.lines().find_map(|line| line.strip_prefix("totals: "));
            sum.add(totals.context("callgrind wrote no totals")?)?;
        }
        Ok(sum)
    }

    fn tell_callgrind(&self, pid: &str, command: &[&str]) -> Result<()> {
        let mut vgdb = Command::new("vgdb");
        // It waits until the daemon runs, instead of waking the daemon by ptrace.
        vgdb.args([&format!("--pid={pid}"), "--max-invoke-ms=0"]).args(command);
        let done = vgdb.env("TMPDIR", &self.directory).output().context(NO_VALGRIND)?;
        ensure!(done.status.success(), "vgdb: {}", String::from_utf8_lossy(&done.stderr));
        Ok(())
    }

    fn end(&mut self) -> Result<()> {
        if self.process.must_run().is_ok() {
            self.process.signal(Signal::TERM)?;
            self.process.ends(PATIENCE)?;
        }
        Ok(fs::remove_dir_all(&self.directory)?)
    }
}

/// Reads a profile of callgrind. It names a function once, as `fn=(7) name` or `cfn=(7) name`, and by `(7)` from then on. The line
/// `calls=` follows the line `cfn=` of the function that is called.
fn calls_of_allocators(profile: &str) -> Result<u64> {
    let mut allocators = Vec::new();
    let mut function = "";
    let mut sum = 0;
    for line in profile.lines() {
        if let Some(named) = line.strip_prefix("fn=").or_else(|| line.strip_prefix("cfn=")) {
            function = named.split(' ').next().unwrap_or_default();
            if ALLOCATORS.iter().any(|name| named.ends_with(name)) {
                allocators.push(function);
            }
        } else if let Some(calls) = line.strip_prefix("calls=")
            && allocators.contains(&function)
        {
            sum += calls.split(' ').next().unwrap_or_default().parse::<u64>()?;
        }
    }
    Ok(sum)
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            eprintln!("{} is left: {error}", self.directory.display());
        }
    }
}
