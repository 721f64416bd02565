//! The process of the operator's command, and the signals that end a roll.
//!
//! The command stays in the roll's process group, because ssh and sudo may ask for a password at the terminal.

use std::fs;
use std::io::{self, stderr};
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

/// Starts the command. Its output goes to standard error, so that standard output stays for programs.
pub fn start(command: &str) -> anyhow::Result<Child> {
    Command::new("sh").arg("-c").arg(command).stdout(stderr()).spawn().context("cannot run sh")
}

/// Sends SIGTERM to the command and to all that it has started. The shell is first, so that it starts no next step.
pub fn terminate(command: &Child) {
    let parents: Vec<(Pid, Pid)> = fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .filter_map(|entry| {
            pid_and_parent(&fs::read_to_string(entry.ok()?.path().join("stat")).ok()?)
        })
        .collect();
    let mut left = vec![Pid::from_child(command)];
    while let Some(pid) = left.pop() {
        // It may have ended, or belong to another user, as sudo does.
        let _ = kill_process(pid, Signal::TERM);
        left.extend(parents.iter().filter(|(_, parent)| *parent == pid).map(|(child, _)| *child));
    }
}

/// Reads `/proc/PID/stat`, which begins like `7 (any name) S 1`.
fn pid_and_parent(stat: &str) -> Option<(Pid, Pid)> {
    let pid = |text: &str| Pid::from_raw(text.parse().ok()?);
    let parent = stat.rsplit_once(") ")?.1.split(' ').nth(1)?;
    Some((pid(stat.split(' ').next()?)?, pid(parent)?))
}

/// Delays the first SIGINT or SIGTERM until the roll has released its lease.
pub struct Interruption(Arc<AtomicUsize>);

impl Interruption {
    pub fn catch() -> io::Result<Self> {
        let first = Arc::<AtomicUsize>::default();
        let has_come = Arc::<AtomicBool>::default();
        for signal in [SIGINT, SIGTERM] {
            flag::register_conditional_default(signal, Arc::clone(&has_come))?;
            flag::register(signal, Arc::clone(&has_come))?;
            flag::register_usize(signal, Arc::clone(&first), signal as usize)?;
        }
        Ok(Self(first))
    }

    /// Fails once a signal has come.
    pub fn check(&self) -> anyhow::Result<()> {
        ensure!(self.0.load(Ordering::Relaxed) == 0, "it was interrupted");
        Ok(())
    }

    /// Lets a signal that has come end the process.
    pub fn deliver(&self) {
        if let signal @ 1.. = self.0.load(Ordering::Relaxed) {
            drop(signal_hook::low_level::emulate_default_handler(signal as i32));
        }
    }
}
