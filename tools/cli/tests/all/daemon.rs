//! `flowstoned` as a child process, and the tool `flowstone` run against it.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use flowstone_launcher::Process;
use serde_json::Value;

/// A wait that takes longer hangs.
const PATIENCE: Duration = Duration::from_mins(2);

/// The daemon that cargo built beside the tool, if it did.
pub fn built_daemon() -> Option<PathBuf> {
    let daemon = Path::new(env!("CARGO_BIN_EXE_flowstone")).with_file_name("flowstoned");
    daemon.exists().then_some(daemon)
}

/// Says that a test is skipped for want of a daemon: past the capture of a passing test's output, so that nobody
/// takes it for one that ran.
pub fn skipped(test: &str) {
    let line = format!(
        "\nSKIPPED: {test}: no flowstoned beside the tool, and FLOWSTONE_TEST_BOOTSTRAP names no broker\n"
    );
    std::io::stderr().write_all(line.as_bytes()).expect("standard error takes it");
}

/// A broker to run the tool against.
pub struct Flowstone {
    /// Where clients connect.
    pub bootstrap: String,
    /// Where `/metrics` is, of a daemon of our own that has it.
    pub http: Option<String>,
    own: Option<Process>,
}

impl Flowstone {
    /// A broker that runs already.
    pub fn at(bootstrap: String) -> Self {
        Self { bootstrap, http: None, own: None }
    }

    /// `flowstoned dev` on `dir` with these keys, once it is ready.
    pub fn start(daemon: &Path, dir: &Path, keys: &[&str]) -> Self {
        let command = flowstone_launcher::dev(Command::new(daemon), dir, keys);
        let mut process = Process::spawn(command).unwrap();
        let ready = process.ready(PATIENCE).unwrap();
        let bootstrap = ready.listener("PLAINTEXT").expect("a listener for clients").to_string();
        Self { bootstrap, http: ready.http().map(|it| it.to_string()), own: Some(process) }
    }

    /// Stops the daemon in order; whether it says that all went well.
    pub fn stop(mut self) -> bool {
        let mut daemon = self.own.take().expect("a daemon of our own");
        daemon.signal(rustix::process::Signal::TERM).unwrap();
        daemon.ends(PATIENCE).unwrap().success()
    }

    /// What a command line of the tool comes to.
    pub fn output(&self, args: &str, input: &str) -> Output {
        let mut child = Command::new(env!("CARGO_BIN_EXE_flowstone"))
            .args(["-b", &self.bootstrap, "--timeout", "120s"])
            .args(args.split_whitespace())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the binary is there");
        let mut stdin = child.stdin.take().expect("it is piped");
        stdin.write_all(input.as_bytes()).expect("the tool reads its input");
        drop(stdin);
        child.wait_with_output().expect("it ends")
    }

    /// Standard output of a command that works.
    pub fn feed(&self, args: &str, input: &str) -> String {
        let output = self.output(args, input);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{args}: {errors}");
        String::from_utf8(output.stdout).expect("text")
    }

    /// The same without any input.
    pub fn run(&self, args: &str) -> String {
        self.feed(args, "")
    }

    /// What a command prints with `--json`.
    pub fn json(&self, args: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{args} --json"))).expect("JSON")
    }

    /// Status and message of a command that does not work.
    pub fn fails(&self, args: &str) -> (Option<i32>, String) {
        let output = self.output(args, "");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    }
}
