//! What a scenario is given to play on: a seed, a folder, daemons, file systems, and a place for figures.

mod cluster;
mod daemon;
mod delay;
mod device;
mod disk;
mod encrypted;
mod filesystem;
mod latency;
mod network;
mod ports;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::ensure;

pub use cluster::{CLUSTER_ID, Cluster, Layout, PATIENCE};
pub use daemon::{Daemon, Launch};
pub use disk::AfterFailure;
pub use encrypted::EncryptedDrive;
pub use filesystem::{FileSystem, Kind, make_mounts_private, run};
pub use flowstone_random::Random;
pub use latency::{LatencyDrive, Quota};
pub use network::{CLIENTS, Network, Rule};
pub use ports::free_listener;

use crate::cgroup::Cgroup;
use crate::report::Figures;

/// What the machine must offer for a scenario.
#[derive(Clone, Copy)]
pub enum Needs {
    /// An ordinary user's rights.
    Nothing,
    /// Root, loop devices, and the tools of these file systems.
    FileSystems(&'static [Kind]),
    /// Root, and this controller of control groups.
    Cgroup(&'static str),
    /// What this says is missing.
    That(fn() -> Option<String>),
    /// The same for ext4, and FUSE below it.
    FailingDisk,
    /// Root, network namespaces, nftables and TUN devices.
    Network,
    /// All of these.
    All(&'static [Needs]),
}

impl Needs {
    /// Why a scenario cannot run here, if it cannot.
    pub fn missing(self) -> Option<String> {
        match self {
            Self::Nothing => None,
            Self::FileSystems(kinds) => filesystem::missing(kinds),
            Self::Cgroup(controller) => Cgroup::missing(controller),
            Self::That(missing) => missing(),
            Self::FailingDisk => disk::missing().or_else(|| filesystem::missing(&[Kind::Ext4])),
            Self::Network => network::missing(),
            Self::All(needs) => needs.iter().find_map(|needs| needs.missing()),
        }
    }
}

/// How much a scenario does.
#[derive(Clone, Copy)]
pub struct Size {
    /// Whether this is the run of the quick ones: fewer rounds.
    pub quick: bool,
    /// How many rounds, where the caller says.
    pub rounds: Option<u32>,
    /// Partitions of a cluster that has many.
    pub partitions: u32,
}

/// What a stage is made from.
pub struct Options {
    /// Decides every choice of the scenario.
    pub seed: u64,
    /// How much it does.
    pub size: Size,
    /// The daemon's binary.
    pub flowstoned: PathBuf,
    /// The scenario's own folder; it is there, and empty.
    pub folder: PathBuf,
}

/// One scenario's stage.
pub struct Stage {
    /// The scenario's own random source.
    pub random: Random,
    options: Options,
    figures: Figures,
    began: Instant,
    /// Limits of time that were missed.
    late: Vec<String>,
}

impl Stage {
    /// An empty stage.
    pub fn new(options: Options) -> Self {
        Self {
            random: Random::new(options.seed),
            options,
            figures: Figures::new(),
            began: Instant::now(),
            late: Vec::new(),
        }
    }

    /// The scenario's folder.
    pub fn folder(&self) -> &std::path::Path {
        &self.options.folder
    }

    /// How many rounds: as the caller says, else `quick` in the run of the quick ones, else `all`.
    pub fn rounds(&self, quick: u32, all: u32) -> u32 {
        let size = self.options.size;
        size.rounds.unwrap_or(if size.quick { quick } else { all })
    }

    /// Partitions of a cluster that has many.
    pub fn partitions(&self) -> u32 {
        self.options.size.partitions
    }

    /// A cluster in the scenario's folder: formatted, not yet started.
    pub fn cluster(&self, layout: Layout) -> anyhow::Result<Cluster> {
        Cluster::format(&self.options.flowstoned, &self.options.folder, layout)
    }

    /// A daemon on the directory of this name in the scenario's folder, not yet started.
    pub fn launch(&self, name: &str) -> Launch {
        self.launch_on(self.options.folder.join(name))
    }

    /// A daemon on this data directory, not yet started; its log stays in the scenario's folder.
    pub fn launch_on(&self, data: PathBuf) -> Launch {
        Launch::new(&self.options.flowstoned, data, self.options.folder.join("flowstoned.log"))
    }

    /// Adds to a figure.
    pub fn count(&mut self, name: &'static str, more: u64) {
        match self.figures.iter_mut().find(|(known, _)| *known == name) {
            Some((_, value)) => *value += more as f64,
            None => self.figures.push((name, more as f64)),
        }
    }

    /// Keeps the largest value of a figure.
    pub fn at_most(&mut self, name: &'static str, value: f64) {
        match self.figures.iter_mut().find(|(known, _)| *known == name) {
            Some((_, most)) => *most = most.max(value),
            None => self.figures.push((name, value)),
        }
    }

    /// Keeps the longest time of a figure, in seconds. Above `limit` the scenario goes on and fails at its end, so
    /// that a slow machine hides no loss.
    pub fn within(&mut self, name: &'static str, took: Duration, limit: Duration) {
        self.at_most(name, took.as_secs_f64());
        if took > limit {
            self.too_slow(format!("{name}: {took:.2?}, above {limit:.2?}"));
        }
    }

    /// Notes a criterion of speed that was missed: see [`Stage::within`].
    pub fn too_slow(&mut self, what: String) {
        self.say(&format!("too slow: {what}"));
        self.late.push(what);
    }

    /// An error if a criterion of speed was missed.
    pub fn was_in_time(&self) -> anyhow::Result<()> {
        ensure!(self.late.is_empty(), "too slow, all else held: {}", self.late.join("; "));
        Ok(())
    }

    /// One line on the terminal about how it goes.
    pub fn say(&mut self, line: &str) {
        println!("   {:6.1} s  {line}", self.began.elapsed().as_secs_f64());
    }

    /// Its figures.
    pub fn end(self) -> Figures {
        self.figures
    }
}
