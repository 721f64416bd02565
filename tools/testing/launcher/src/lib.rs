//! Runs `flowstoned` as a child process, and reads its log.

use std::fs::File;
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::fs::{MemfdFlags, OFlags, fcntl_setfl, memfd_create};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How many lines of the log an error shows.
const TAIL_LINES: usize = 20;

/// Adds the arguments of `flowstoned dev` with a free port, one shard, and these `key=value` pairs.
pub fn dev(mut command: Command, data: &Path, keys: &[&str]) -> Command {
    command.args(["dev", "--port", "0", "--set", "flowstone.shards=1", "--data"]).arg(data);
    // A test that asks for more shards wants its partitions on several of them.
    command.args(["--set", "flowstone.shard.placement=fixed"]);
    command.args(keys.iter().flat_map(|key| ["--set", key]));
    command
}

/// A running daemon. It is killed when it is dropped.
pub struct Process {
    child: Child,
    log: File,
    /// Where the lines of this process begin in `log`.
    log_from: u64,
}

impl Process {
    /// Starts the command, and keeps its log in memory.
    pub fn spawn(command: Command) -> Result<Self> {
        Self::spawn_with_log(command, memfd_create("log", MemfdFlags::CLOEXEC)?.into())
    }

    /// Starts the command, and appends its log to a file that is open for reading and writing.
    pub fn spawn_with_log(mut command: Command, log: File) -> Result<Self> {
        fcntl_setfl(&log, OFlags::APPEND)?;
        let log_from = log.metadata()?.len();
        let child =
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log.try_clone()?).spawn();
        let child =
            child.with_context(|| format!("cannot start {}", command.get_program().display()))?;
        Ok(Self { child, log, log_from })
    }

    /// The process id.
    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// The log so far.
    pub fn said(&self) -> String {
        let len = self.log.metadata().expect("the log is open").len();
        let mut text = vec![0; (len - self.log_from) as usize];
        self.log.read_exact_at(&mut text, self.log_from).expect("the log only grows");
        String::from_utf8_lossy(&text).into_owned()
    }

    /// The last lines of the log.
    pub fn tail(&self) -> String {
        let text = self.said();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
    }

    /// The log lines so far whose message begins with `message`.
    pub fn lines_with(&self, message: &str) -> Vec<Value> {
        let text = self.said();
        let field = message_field(message);
        let lines = text.lines().filter(|line| line.contains(&field));
        lines.filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    /// Waits for a log line whose message begins with `message`.
    pub fn wait_for_line(&mut self, message: &str, at_most: Duration) -> Result<Value> {
        self.until(message, at_most, |process| process.lines_with(message).into_iter().next())
    }

    /// Waits until the log contains `text`.
    pub fn wait_for(&mut self, text: &str, at_most: Duration) -> Result<()> {
        self.until(text, at_most, |process| process.said().contains(text).then_some(()))
    }

    /// Waits until the daemon serves.
    pub fn ready(&mut self, at_most: Duration) -> Result<Ready> {
        self.wait_for_line("ready", at_most).map(Ready)
    }

    fn until<T>(
        &mut self,
        text: &str,
        at_most: Duration,
        find: impl Fn(&Self) -> Option<T>,
    ) -> Result<T> {
        let began = Instant::now();
        loop {
            // The process is checked before its log, so that the last line of a process that has
            // just ended is found.
            let runs = self.must_run();
            if let Some(found) = find(self) {
                return Ok(found);
            }
            runs?;
            ensure!(
                began.elapsed() <= at_most,
                "the daemon did not log {text:?} in {at_most:?}:\n{}",
                self.tail()
            );
            sleep(POLL_INTERVAL);
        }
    }

    /// Fails if the process has ended.
    pub fn must_run(&mut self) -> Result<()> {
        let Some(status) = self.child.try_wait()? else { return Ok(()) };
        bail!("the daemon ended with {status}:\n{}", self.tail())
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(self.pid(), signal)?)
    }

    /// Sends SIGKILL, and waits until the process has ended.
    pub fn kill(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Waits until the process has ended.
    pub fn ends(&mut self, at_most: Duration) -> Result<ExitStatus> {
        let began = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait()? {
                return Ok(status);
            }
            ensure!(
                began.elapsed() <= at_most,
                "the daemon did not end in {at_most:?}:\n{}",
                self.tail()
            );
            sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}

/// The JSON of a message that begins with `message`, without the closing quote.
fn message_field(message: &str) -> String {
    let mut field = format!("\"message\":{}", Value::from(message));
    field.pop();
    field
}

/// The log line `ready`.
pub struct Ready(Value);

impl Ready {
    /// The address of a listener.
    pub fn listener(&self, name: &str) -> Option<SocketAddr> {
        let mut all = self.0["listeners"].as_str()?.split(',');
        all.find_map(|shown| shown.strip_prefix(name)?.strip_prefix("://")?.parse().ok())
    }

    /// The address of `/metrics`.
    pub fn http(&self) -> Option<SocketAddr> {
        self.0["metrics"].as_str()?.split_once("://")?.1.strip_suffix("/metrics")?.parse().ok()
    }
}

/// The CPU time that a process has used so far, with that of its threads that have ended.
pub fn cpu(pid: Pid) -> Result<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero()))?;
    // Behind the name, which may hold anything but the last parenthesis.
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let ticks: Vec<u64> = fields.skip(11).take(2).filter_map(|word| word.parse().ok()).collect();
    ensure!(ticks.len() == 2, "no CPU time of the daemon: {stat}");
    let per_second = rustix::param::clock_ticks_per_second();
    Ok(Duration::from_millis((ticks[0] + ticks[1]) * 1000 / per_second))
}
