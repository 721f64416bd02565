//! The hands of `make bench` on a host. It decides nothing, and listens on no port.
//!
//! Each line of standard input is an order in JSON, and gets one line with `answer` or `error`, in the same order. Between them, a line with
//! `program` has a `line` that this program has printed, or the `status` with which it has ended.
//!
//! Invariant: no program outlives the agent, because the kernel kills each when the agent's main thread ends. The agent ends with its
//! standard input, and when no order arrives, as after a lost connection.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::fs::{major, minor, statvfs};
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
use serde_json::{Map, Value, json};

/// The other end sends an order every few seconds.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Of a longer file, `read` returns the end.
const READ_BYTES_MAX: usize = 1 << 20;

/// The running programs, by the numbers that the orders gave them.
#[derive(Clone, Default)]
struct Programs(Arc<Mutex<HashMap<u64, Child>>>);

pub fn run() -> Result<()> {
    let heard = watch_for_silence();
    let programs = Programs::default();
    let mut input = io::stdin().lock();
    tell(&json!({ "agent": std::process::id() }))?;
    loop {
        let mut line = String::new();
        if input.read_line(&mut line)? == 0 {
            return Ok(());
        }
        let _ = heard.try_send(());
        let order: Value = serde_json::from_str(&line)?;
        // The bytes of a file follow their order.
        let mut payload = Vec::new();
        (&mut input).take(order["bytes"].as_u64().unwrap_or(0)).read_to_end(&mut payload)?;
        match obey(&order, &payload, &programs) {
            Ok(answer) => tell(&json!({ "answer": answer }))?,
            Err(why) => tell(&json!({ "error": format!("{why:#}") }))?,
        }
    }
}

fn watch_for_silence() -> SyncSender<()> {
    let (heard, orders) = sync_channel(1);
    thread::spawn(move || {
        while orders.recv_timeout(SILENCE_MAX) != Err(RecvTimeoutError::Timeout) {
            // Also keeps this loop from spinning while the agent ends.
            thread::sleep(Duration::from_millis(100));
        }
        // The main thread may be blocked on the lost connection.
        std::process::exit(1);
    });
    heard
}

fn tell(line: &Value) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{line}")?;
    out.flush()
}

fn obey(order: &Value, payload: &[u8], programs: &Programs) -> Result<Value> {
    let text = |key: &str| order[key].as_str().with_context(|| format!("an order without {key}"));
    let number = || order["program"].as_u64().context("an order without a program");
    let texts = |key: &str| order[key].as_array().into_iter().flatten().filter_map(Value::as_str);
    Ok(match text("order")? {
        "ping" => Value::Null,
        "append" => append(Path::new(text("path")?), payload)?.into(),
        "read" => read(texts("patterns")).into(),
        "drive" => drive(text("path")?)?,
        "start" => programs.start(number()?, texts("words"), text("log")?)?.into(),
        "say" => {
            programs.say(number()?, text("line")?);
            Value::Null
        }
        "kill" => programs.kill(number()?)?.into(),
        other => bail!("{other:?} is no order"),
    })
}

/// A new file is executable, and only for its owner.
fn append(path: &Path, bytes: &[u8]) -> Result<()> {
    let appended = || -> io::Result<()> {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        File::options().append(true).create(true).mode(0o700).open(path)?.write_all(bytes)
    };
    appended().with_context(|| format!("cannot write {}", path.display()))
}

/// The text of each path that matches. It is empty for a directory, and for a file that cannot be read.
fn read<'a>(patterns: impl Iterator<Item = &'a str>) -> Map<String, Value> {
    let entry = |path: PathBuf| {
        let bytes = fs::read(&path).unwrap_or_default();
        let end = &bytes[bytes.len().saturating_sub(READ_BYTES_MAX)..];
        (path.to_string_lossy().into_owned(), String::from_utf8_lossy(end).into())
    };
    patterns.flat_map(matching).map(entry).collect()
}

/// The paths that exist. A part of the pattern that ends with `*` matches each name that begins with the rest.
fn matching(pattern: &str) -> Vec<PathBuf> {
    let mut paths = vec![PathBuf::new()];
    for part in Path::new(pattern) {
        let Some(prefix) = part.as_encoded_bytes().strip_suffix(b"*") else {
            paths = paths.iter().map(|path| path.join(part)).collect();
            continue;
        };
        let entries = paths.iter().filter_map(|path| fs::read_dir(path).ok()).flatten().flatten();
        let matches = entries.filter(|it| it.file_name().as_encoded_bytes().starts_with(prefix));
        paths = matches.map(|it| it.path()).collect();
    }
    paths.retain(|path| path.exists());
    paths
}

fn drive(path: &str) -> Result<Value> {
    let space = statvfs(path).with_context(|| format!("cannot look at {path}"))?;
    let device = fs::metadata(path)?.dev();
    let free_bytes = space.f_bavail.saturating_mul(space.f_frsize);
    Ok(
        json!({ "free_bytes": free_bytes, "device": format!("{}:{}", major(device), minor(device)) }),
    )
}

impl Programs {
    fn lock(&self) -> MutexGuard<'_, HashMap<u64, Child>> {
        self.0.lock().expect("no thread panics")
    }

    /// `words` are the arguments of `launch`. Returns the process id.
    fn start<'a>(
        &self,
        number: u64,
        words: impl Iterator<Item = &'a str>,
        log: &str,
    ) -> Result<u32> {
        let errors = File::create(log).with_context(|| format!("cannot write {log}"))?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["launch", "--parent", &std::process::id().to_string()]).args(words);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(errors).spawn()?;
        let output = child.stdout.take().expect("it is a pipe");
        let id = child.id();
        let pid = Pid::from_child(&child);
        self.lock().insert(number, child);
        let programs = self.clone();
        thread::spawn(move || programs.follow(number, pid, output));
        Ok(id)
    }

    fn follow(&self, number: u64, pid: Pid, output: ChildStdout) -> io::Result<()> {
        for line in BufReader::new(output).split(b'\n') {
            tell(&json!({ "program": number, "line": String::from_utf8_lossy(&line?) }))?;
        }
        // The id stays taken until the program has left the table, so `kill` cannot hit another process.
        waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT)?;
        let mut child = self.lock().remove(&number).expect("only this thread removes it");
        let status = child.wait()?;
        let status = status.code().or_else(|| status.signal().map(|signal| -signal));
        tell(&json!({ "program": number, "status": status }))
    }

    /// A program that has ended ignores the line. Its status tells that.
    fn say(&self, number: u64, line: &str) {
        if let Some(input) = self.lock().get_mut(&number).and_then(|child| child.stdin.as_mut()) {
            let _ = input.write_all(format!("{line}\n").as_bytes());
        }
    }

    fn kill(&self, number: u64) -> io::Result<()> {
        self.lock().get_mut(&number).map_or(Ok(()), Child::kill)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_by_the_beginning_of_a_name() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let found = |pattern: &str| matching(root.join(pattern).to_str().unwrap());
        assert_eq!(found("*/ho*/agent.rs"), [root.join("src/host/agent.rs")]);
        assert_eq!(found("Cargo.toml"), [root.join("Cargo.toml")]);
        assert!(found("Cargo.toml/*").is_empty());
        assert!(found("*/missing").is_empty());
    }
}
