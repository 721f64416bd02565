//! Prepares this process, and then replaces it by another program.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Args;
use rustix::process::{
    Pid, Resource, Rlimit, Signal, getppid, getrlimit, set_parent_process_death_signal, setrlimit,
};
use rustix::thread::{CpuSet, sched_setaffinity};

#[derive(Args)]
pub struct Launch {
    /// The parent's process id.
    #[arg(long)]
    parent: i32,
    /// The CPUs to run on.
    #[arg(long, value_delimiter = ',')]
    cpus: Vec<usize>,
    /// The directory of a cgroup to run in.
    #[arg(long)]
    cgroup: Option<PathBuf>,
    /// The program and its arguments.
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

impl Launch {
    /// Returns only with an error.
    pub fn run(self) -> Result<()> {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        ensure!(getppid() == Pid::from_raw(self.parent), "the parent has ended");
        // Kafka opens three files for each partition. Flowstone's sends without a copy count as locked memory.
        for resource in [Resource::Nofile, Resource::Memlock] {
            let maximum = getrlimit(resource).maximum;
            setrlimit(resource, Rlimit { current: maximum, maximum })?;
        }
        if let Some(cgroup) = &self.cgroup {
            let joined = std::fs::write(cgroup.join("cgroup.procs"), "0");
            joined.with_context(|| format!("cannot enter {}", cgroup.display()))?;
        }
        if !self.cpus.is_empty() {
            let mut cpus = CpuSet::new();
            for cpu in self.cpus {
                ensure!(cpu < CpuSet::MAX_CPU, "CPU {cpu} is beyond the highest number");
                cpus.set(cpu);
            }
            sched_setaffinity(None, &cpus).context("cannot run on these CPUs")?;
        }
        let error = Command::new(&self.command[0]).args(&self.command[1..]).exec();
        Err(error).with_context(|| format!("cannot run {}", self.command[0]))
    }
}
