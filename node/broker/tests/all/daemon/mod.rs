//! The built daemon as a child process, and bytes to and from it.

pub mod client;
pub mod opa;

use flowstone_launcher::Process;
use rustix::process::{Pid, Signal};
use serde_json::Value;
use std::ffi::OsStr;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

/// A wait that takes longer hangs. Only tests named `timing_*` have shorter limits.
pub const PATIENCE: Duration = Duration::from_mins(2);
/// The same for the timeout of a request.
pub const PATIENCE_MS: i32 = PATIENCE.as_millis() as i32;

/// A fresh directory for one test. A `timing_*` test does not share it with the test that has the same steps.
pub fn fresh_dir(test: &str) -> PathBuf {
    let is_timing = thread::current().name().is_some_and(|name| name.contains("::timing_"));
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(if is_timing { "timing" } else { "" });
    let dir = dir.join(test);
    let _ = std::fs::remove_dir_all(&dir);
    std::fs::create_dir_all(&dir).unwrap();
    dir
}

/// `flowstoned` with these arguments.
pub fn flowstoned<S: AsRef<OsStr>>(args: impl IntoIterator<Item = S>) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_flowstoned"));
    command.args(args).stdin(Stdio::null());
    command
}

/// Runs a command that should end by itself: its status, and what it said on stderr.
pub fn run(command: Command) -> (i32, String) {
    let mut process = Process::spawn(command).unwrap();
    (process.ends(PATIENCE).unwrap().code().unwrap_or(-1), process.said())
}

/// The line that says why a start failed: the only one that is no log line.
pub fn complaint(stderr: &str) -> String {
    let lines: Vec<&str> = stderr.lines().filter(|line| !line.starts_with('{')).collect();
    assert_eq!(lines.len(), 1, "one clear line, not: {stderr}");
    lines[0].to_owned()
}

/// A daemon that serves.
pub struct Daemon {
    process: Process,
    /// Where clients connect.
    pub clients: SocketAddr,
    /// Where controllers connect, if it is one.
    pub controllers: SocketAddr,
    /// `/metrics` and the like.
    pub http: SocketAddr,
}

impl Daemon {
    /// `flowstoned dev` on `data`, on free ports and one shard, with more keys; returns once it is
    /// ready.
    pub fn dev(data: &Path, set: &[&str]) -> Self {
        let keys = [&["flowstone.metrics.listener=127.0.0.1:0"], set].concat();
        Self::start(flowstone_launcher::dev(flowstoned::<&str>([]), data, &keys))
    }

    /// `flowstoned` as `command` says; returns at once, so it has no addresses.
    pub fn spawn(command: Command) -> Self {
        let process = Process::spawn(command).unwrap();
        let nowhere = ([127, 0, 0, 1], 0).into();
        Self { process, clients: nowhere, controllers: nowhere, http: nowhere }
    }

    /// `flowstoned` as `command` says; returns once it is ready.
    pub fn start(command: Command) -> Self {
        let mut daemon = Self::spawn(command);
        let ready = daemon.process.ready(PATIENCE).unwrap();
        daemon.http = ready.http().unwrap();
        daemon.clients = ready.listener("PLAINTEXT").unwrap();
        daemon.controllers = ready.listener("CONTROLLER").unwrap_or(daemon.controllers);
        daemon
    }

    /// The address of this listener.
    pub fn listener(&mut self, name: &str) -> SocketAddr {
        self.process.ready(PATIENCE).unwrap().listener(name).unwrap()
    }

    /// Waits for a log line whose message begins so.
    pub fn line(&mut self, message: &str) -> Value {
        self.process.wait_for_line(message, PATIENCE).unwrap()
    }

    /// The log lines so far whose message begins so.
    pub fn lines_with(&self, message: &str) -> Vec<Value> {
        self.process.lines_with(message)
    }

    /// The process id.
    pub fn pid(&self) -> Pid {
        self.process.pid()
    }

    /// Its resident memory without the program's file, whose pages the kernel maps and evicts by megabytes.
    pub fn allocated_bytes(&self) -> f64 {
        let path = format!("/proc/{}/status", self.pid().as_raw_nonzero());
        let status = std::fs::read_to_string(path).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        line.trim_end_matches("kB").trim().parse::<f64>().unwrap() * 1024.0
    }

    /// Sends a signal, and waits for the end.
    pub fn end_by(mut self, signal: Signal) -> ExitStatus {
        self.process.signal(signal).unwrap();
        self.process.ends(PATIENCE).unwrap()
    }

    /// A connection of a client.
    pub fn connect(&self) -> TcpStream {
        connect(self.clients)
    }

    /// Whether a client is answered.
    pub fn serves(&self) -> bool {
        ask(&mut self.connect(), API_VERSIONS, 0, &[]).is_some()
    }

    /// Status line and body of an HTTP request.
    pub fn http(&self, method: &str, path: &str) -> (String, String) {
        let mut stream = connect(self.http);
        // In one piece: a request that is refused early may be closed before a second one is written.
        let request = format!("{method} {path} HTTP/1.1\r\nHost: test\r\n\r\n");
        stream.write_all(request.as_bytes()).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        (head.lines().next().unwrap().to_owned(), body.to_owned())
    }

    /// The same, of what counts.
    pub fn count(&self, series: &str) -> u64 {
        self.metric(series) as u64
    }

    /// Waits until the value of one series is as `wanted` says.
    pub fn wait_for_metric(&self, series: &str, wanted: impl Fn(f64) -> bool) {
        let until = Instant::now() + PATIENCE;
        while !wanted(self.metric(series)) {
            assert!(Instant::now() < until, "{series} is {}", self.metric(series));
            thread::sleep(Duration::from_millis(20));
        }
    }

    /// The value of one series in `/metrics`.
    pub fn metric(&self, series: &str) -> f64 {
        let (_, text) = self.http("GET", "/metrics");
        let line = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        line.unwrap_or_else(|| panic!("no {series} in {text}")).parse().unwrap()
    }
}

/// Keys of Kafka's APIs.
pub const METADATA: i16 = 3;
/// See `METADATA`.
pub const API_VERSIONS: i16 = 18;
/// See `METADATA`.
pub const DESCRIBE_CLUSTER: i16 = 60;

/// A connection that gives up before the test does.
pub fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream
}

/// Sends a request with a header of version 1.
pub fn send(stream: &mut TcpStream, api: i16, version: i16, body: &[u8]) -> std::io::Result<()> {
    stream.write_all(&frame(api, version, body))
}

/// The frame of a request, its length in front.
pub fn frame(api: i16, version: i16, body: &[u8]) -> Vec<u8> {
    let mut frame = (body.len() as u32 + 10).to_be_bytes().to_vec();
    frame.extend(api.to_be_bytes());
    frame.extend(version.to_be_bytes());
    frame.extend(7_i32.to_be_bytes());
    frame.extend((-1_i16).to_be_bytes());
    frame.extend(body);
    frame
}

/// Sends a request with a header of version 1 (and, where `body` begins with them, tags); what comes
/// back without the frame's length, or `None` where the connection ends instead.
pub fn ask(stream: &mut TcpStream, api: i16, version: i16, body: &[u8]) -> Option<Vec<u8>> {
    send(stream, api, version, body).ok()?;
    let mut prefix = [0; 4];
    stream.read_exact(&mut prefix).ok()?;
    let mut answer = vec![0; u32::from_be_bytes(prefix) as usize];
    stream.read_exact(&mut answer).ok()?;
    assert_eq!(answer[..4], 7_i32.to_be_bytes(), "the correlation id comes back");
    Some(answer[4..].to_vec())
}

/// Whether the peer closes the connection soon, without another byte.
pub fn is_closed(stream: &mut TcpStream) -> bool {
    matches!(stream.read(&mut [0; 1]), Ok(0))
        || stream.take_error().is_ok_and(|error| error.is_some())
}
