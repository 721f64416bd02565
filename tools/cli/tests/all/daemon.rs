//! `flowstoned` as a child process, and the tool `flowstone` run against it.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::thread;

use serde_json::Value;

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
    own: Option<Child>,
}

impl Drop for Flowstone {
    fn drop(&mut self) {
        if let Some(mut daemon) = self.own.take() {
            let _ = daemon.kill();
            let _ = daemon.wait();
        }
    }
}

impl Flowstone {
    /// A broker that runs already.
    pub fn at(bootstrap: String) -> Self {
        Self { bootstrap, http: None, own: None }
    }

    /// `flowstoned dev` on `dir` with these keys, once it is ready.
    pub fn start(daemon: &Path, dir: &Path, keys: &[&str]) -> Self {
        let keys = keys.iter().chain(&["flowstone.shards=1"]);
        let mut child = Command::new(daemon)
            .args(["dev", "--port", "0", "--data"])
            .arg(dir)
            .args(keys.flat_map(|key| ["--set", key]))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the daemon starts");
        let mut lines = BufReader::new(child.stderr.take().expect("it is piped")).lines();
        let ready = loop {
            let line = lines.next().expect("the daemon gets ready").expect("text");
            let line = serde_json::from_str::<Value>(&line).unwrap_or_default();
            if line["message"] == "ready" {
                break line;
            }
        };
        thread::spawn(move || lines.for_each(drop)); // Or its log would fill the pipe.
        let listeners = ready["listeners"].as_str().expect("a list");
        let clients = listeners.split(',').find_map(|one| one.strip_prefix("PLAINTEXT://"));
        let bootstrap = clients.expect("a listener for clients").to_owned();
        let http = ready["metrics"].as_str().and_then(|url| url.strip_prefix("http://"));
        let http = http.and_then(|rest| rest.strip_suffix("/metrics")).map(str::to_owned);
        Self { bootstrap, http, own: Some(child) }
    }

    /// Stops the daemon in order; whether it says that all went well.
    pub fn stop(mut self) -> bool {
        let mut daemon = self.own.take().expect("a daemon of our own");
        let pid = rustix::process::Pid::from_child(&daemon);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).expect("it runs");
        daemon.wait().expect("it ends").success()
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
