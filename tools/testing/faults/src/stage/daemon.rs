//! The daemon as a child process: started as an operator starts it, ended as faults end it.
//!
//! Invariants: one log file for all starts on a stage, so that a failure can be read from its beginning;
//! a daemon that is dropped is killed, and nothing of it runs any more.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use flowstone_launcher::Process;
use rustix::process::{Pid, Signal};

use super::ports::free_listener;

/// More than any start takes that is not broken; scenarios hold starts to less.
const START_MAX: Duration = Duration::from_mins(2);
/// The same for an orderly stop.
const STOP_MAX: Duration = Duration::from_mins(1);
/// A thread in the middle of a system call stops behind it.
const FREEZE_MAX: Duration = Duration::from_secs(10);

/// How a daemon is to be started, as often as a scenario likes.
#[derive(Clone)]
pub struct Launch {
    flowstoned: PathBuf,
    data: PathBuf,
    log: PathBuf,
    address: SocketAddr,
    settings: Vec<(String, String)>,
    config: Option<PathBuf>,
    /// Words before the daemon's own: a program that starts it under limits.
    under: Vec<String>,
}

impl Launch {
    /// On a free port, which stays the same for all its starts.
    pub fn new(flowstoned: &Path, data: PathBuf, log: PathBuf) -> Self {
        let address = free_address();
        let settings = vec![("flowstone.metrics.listener".to_owned(), String::new())];
        let flowstoned = flowstoned.to_owned();
        Self { flowstoned, data, log, address, settings, config: None, under: Vec::new() }
    }

    /// A node of a cluster. Its `server.properties` names `data` and `address`.
    pub fn of_node(
        flowstoned: &Path,
        config: PathBuf,
        data: PathBuf,
        log: PathBuf,
        address: SocketAddr,
    ) -> Self {
        let flowstoned = flowstoned.to_owned();
        let config = Some(config);
        Self { flowstoned, data, log, address, settings: Vec::new(), config, under: Vec::new() }
    }

    /// What it logged in all its starts.
    pub fn said(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Sets a configuration key.
    pub fn set(&mut self, key: &str, value: &str) -> &mut Self {
        self.settings.retain(|(known, _)| known != key);
        self.settings.push((key.to_owned(), value.to_owned()));
        self
    }

    /// The same on another port, where nobody waits for it.
    pub fn on_another_port(&self) -> Self {
        Self { address: free_address(), ..self.clone() }
    }

    /// Where its data are.
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// Where clients connect.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Starts it by these words, to which its own are added: a program that limits or deceives it.
    pub fn under(&mut self, words: Vec<String>) -> &mut Self {
        self.under = words;
        self
    }

    fn spawn(&self) -> anyhow::Result<Process> {
        if let Some(folder) = self.log.parent() {
            fs::create_dir_all(folder)?;
        }
        let log = File::options().create(true).read(true).append(true).open(&self.log)?;
        let mut words = self.under.iter();
        let mut command = match words.next() {
            None => Command::new(&self.flowstoned),
            Some(first) => {
                let mut command = Command::new(first);
                command.args(words).arg(&self.flowstoned);
                command
            }
        };
        if let Some(file) = &self.config {
            command.arg("--config").arg(file);
        } else {
            let port = self.address.port().to_string();
            command.args(["dev", "--port", &port, "--data"]).arg(&self.data);
        }
        for (key, value) in &self.settings {
            command.args(["--set", &format!("{key}={value}")]);
        }
        Process::spawn_with_log(command, log)
    }

    /// Starts it, and does not wait until it is ready.
    pub fn begin(&self) -> anyhow::Result<Daemon> {
        Ok(Daemon { process: self.spawn()?, address: self.address, ready_after: Duration::ZERO })
    }

    /// Starts it; returns once it says that it is ready.
    pub fn start(&self) -> anyhow::Result<Daemon> {
        let began = Instant::now();
        let mut daemon = self.begin()?;
        daemon.wait_until_ready()?;
        daemon.ready_after = began.elapsed();
        Ok(daemon)
    }

    /// Starts one that must refuse: its exit status, and what it said.
    pub fn start_refused(&self) -> anyhow::Result<(i32, String)> {
        let mut process = self.spawn()?;
        let status = process.ends(START_MAX).context("it started, and should have refused to")?;
        let said = process.tail();
        ensure!(!status.success(), "it ended well, and should have refused to start:\n{said}");
        Ok((status.code().unwrap_or(-1), said))
    }
}

/// A daemon that serves.
pub struct Daemon {
    process: Process,
    address: SocketAddr,
    /// From its start to its word that it is ready.
    pub ready_after: Duration,
}

impl Daemon {
    /// Where clients connect.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Lets its threads run on all CPUs. The first shards of all nodes are otherwise pinned to the same CPU.
    pub fn unpin(&self) -> anyhow::Result<()> {
        let all = rustix::thread::sched_getaffinity(None)?;
        for task in fs::read_dir(format!("/proc/{}/task", self.pid().as_raw_nonzero()))? {
            let thread = Pid::from_raw(task?.file_name().to_string_lossy().parse()?);
            match rustix::thread::sched_setaffinity(thread, &all) {
                // The thread has ended, or is a worker of io_uring.
                Ok(()) | Err(rustix::io::Errno::SRCH | rustix::io::Errno::INVAL) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Waits until it says that it is ready.
    pub fn wait_until_ready(&mut self) -> anyhow::Result<()> {
        self.ready(START_MAX).map(drop)
    }

    /// Whether it takes connections.
    pub fn is_listening(&self) -> bool {
        TcpStream::connect_timeout(&self.address, Duration::from_secs(1)).is_ok()
    }

    /// SIGSTOP; no thread of it runs any more when this returns.
    pub fn freeze(&self) -> anyhow::Result<()> {
        self.signal(Signal::STOP)?;
        let tasks = format!("/proc/{}/task", self.pid().as_raw_nonzero());
        let until = Instant::now() + FREEZE_MAX;
        loop {
            let mut running = 0;
            for task in fs::read_dir(&tasks)?.flatten() {
                // The state is behind the name, which stands in brackets.
                let stat = fs::read_to_string(task.path().join("stat")).unwrap_or_default();
                let state = stat.rsplit_once(')').and_then(|(_, rest)| rest.trim().chars().next());
                running += usize::from(!matches!(state, None | Some('T')));
            }
            if running == 0 {
                return Ok(());
            }
            ensure!(Instant::now() < until, "{running} threads do not stop");
        }
    }

    /// SIGKILL; nothing of it runs any more when this returns.
    pub fn kill(mut self) -> anyhow::Result<()> {
        self.process.kill()
    }

    /// SIGTERM, and the status with which it ended.
    pub fn stop(mut self) -> anyhow::Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        self.ends(STOP_MAX)
    }
}

impl Deref for Daemon {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl DerefMut for Daemon {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.process
    }
}

/// Free now; should another process take it in between, the start says so.
fn free_address() -> SocketAddr {
    free_listener().local_addr().expect("it is bound")
}
