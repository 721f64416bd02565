//! What `make bench` does on each host besides the load. So a host needs no program but this one, a shell and Java.

mod agent;
mod checks;
mod launch;

use std::path::PathBuf;

use anyhow::Result;
use clap::Subcommand;

#[derive(Subcommand)]
pub enum OnHost {
    /// Writes files, starts programs and reads /proc by the orders on standard input. Its programs end with it.
    Agent,
    /// Becomes a program that is killed when its parent ends.
    Launch(launch::Launch),
    /// Listens on these addresses until standard input ends.
    Listen { addresses: Vec<String> },
    /// For each line of standard input, connects to these addresses, and prints the milliseconds or the error of each.
    Reach { addresses: Vec<String> },
    /// Prints the MB/s of a writer with large direct writes in this directory.
    Bare {
        directory: PathBuf,
        #[arg(long, default_value_t = 2.0)]
        seconds: f64,
    },
    /// Writes the page cache of these directories' file systems to their drives, and prints the seconds that it took.
    WriteBack { directories: Vec<PathBuf> },
}

impl OnHost {
    pub fn run(self) -> Result<()> {
        match self {
            Self::Agent => agent::run(),
            Self::Launch(launch) => launch.run(),
            Self::Listen { addresses } => checks::listen(&addresses),
            Self::Reach { addresses } => checks::reach(&addresses),
            Self::Bare { directory, seconds } => checks::bare(&directory, seconds),
            Self::WriteBack { directories } => checks::write_back(&directories),
        }
    }
}
