//! The log directories of a Kafka node, and what a flush costs there. Kafka does not flush by default, and Flowstone does.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use flowstone_config::Config;
use flowstone_log::names;
use rustix::fs::{Mode, OFlags};

use crate::commands::format::examine;
use crate::finding::{Finding, State};
use crate::host::{self, Root};

/// The writes whose median is reported.
const FLUSHES: usize = 15;
/// Producers notice a flush that takes longer.
const FLUSH_TIME_MAX: Duration = Duration::from_millis(1);

/// Looks at each log directory.
pub fn check(config: &Config) -> Vec<Finding> {
    let mut findings = Vec::new();
    for dir in examine(config) {
        let path = dir.path.display();
        let found = dir.problem.map(|problem| format!("{path}: {problem}"));
        findings.extend(found.map(|it| Finding::new("log directories", State::Wrong, it, "")));
    }
    let dirs: Vec<String> = config.all_dirs().cloned().collect();
    findings.extend(dirs.iter().filter_map(|dir| old_journal(dir)));
    findings.extend(dirs.iter().map(|dir| flush(dir)));
    findings.push(host::write_cache(&Root(PathBuf::from("/")), &dirs));
    findings
}

/// A journal beside a running Kafka is from a Flowstone that was killed.
fn old_journal(dir: &str) -> Option<Finding> {
    let mut files = fs::read_dir(dir).ok()?.flatten().map(|entry| entry.file_name());
    let found = format!("{dir} has files {}*", names::JOURNAL);
    let advice = "Kafka has run without the records of this journal, and a replay would overwrite Kafka's records. \
                  Move the files out of the directory.";
    let has_journal = files.any(|name| name.to_string_lossy().starts_with(names::JOURNAL));
    has_journal.then(|| Finding::new("journal", State::Wrong, found, advice))
}

fn flush(dir: &str) -> Finding {
    const CHECK: &str = "flush time";
    let time = match flush_time(dir) {
        Ok(time) => time,
        Err(why) => return Finding::unknown(CHECK, format!("{dir}: {why}")),
    };
    let found = format!("{dir}: {:.2} ms", time.as_secs_f64() * 1000.0);
    if time <= FLUSH_TIME_MAX {
        return Finding::good(CHECK, found);
    }
    let advice = "Each acknowledgement waits for a flush. flowstone.durability=written does not wait for one, as Kafka.";
    Finding::new(CHECK, State::Warning, found, advice)
}

/// Overwrites one page, as the journal does. The file has no name, so nothing stays in the directory.
fn flush_time(dir: &str) -> io::Result<Duration> {
    let file = File::from(rustix::fs::open(dir, OFlags::TMPFILE | OFlags::WRONLY, Mode::RUSR)?);
    let mut times = Vec::new();
    for _ in 0..FLUSHES {
        let began = Instant::now();
        file.write_all_at(&[1; 4096], 0)?;
        file.sync_data()?;
        times.push(began.elapsed());
    }
    times.sort();
    Ok(times[FLUSHES / 2])
}
