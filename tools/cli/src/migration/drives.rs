//! The log directories of a Kafka node: their segments, and what a flush costs there. Kafka does not flush by default, and Flowstone does.

use std::fs::{self, DirEntry, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use flowstone_config::Config;
use flowstone_health::judge;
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
    findings.push(old_formats(&config.data_dirs));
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

/// Kafka serves the message formats 0 and 1, and Flowstone does not. They come before format 2 in a log, so the first batch of
/// each segment tells.
fn old_formats(dirs: &[String]) -> Finding {
    let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten();
    let mut partitions = Vec::new();
    for partition in dirs.iter().flat_map(|dir| entries(Path::new(dir))) {
        let name = partition.file_name().display().to_string();
        let is_old = |file: DirEntry| has_old_format(&file.path());
        if names::parse_partition_dir(&name).is_some() && entries(&partition.path()).any(is_old) {
            partitions.push(name);
        }
    }
    partitions.sort();
    let good = "no segment begins with message format 0 or 1";
    let advice = "Flowstone cannot serve records of message format 0 or 1. Let retention remove their segments, \
                  or copy the topic's records to a new topic with a consumer and a producer.";
    judge("message formats", State::Wrong, &partitions, good, advice)
}

/// A file that retention has just deleted has none. The check of the rights names one that cannot be opened.
fn has_old_format(file: &Path) -> bool {
    /// In all formats, an offset of 8 bytes is followed by a length of 4 bytes, 4 other bytes, and the format's number.
    const LENGTH: Range<usize> = 8..12;
    const MAGIC: usize = 16;
    let mut start = [0; MAGIC + 1];
    let is_segment = file.extension().is_some_and(|it| it == "log");
    let is_read =
        is_segment && File::open(file).and_then(|it| it.read_exact_at(&mut start, 0)).is_ok();
    // A preallocated segment has only zeros.
    is_read && start[LENGTH] != [0; 4] && start[MAGIC] < 2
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_with_an_old_message_format_is_named() {
        let dir = std::env::temp_dir().join(format!("flowstone-formats-{}", std::process::id()));
        let write = |partition: &str, base: u8, length: u8, magic: u8| {
            let start = [0, 0, 0, 0, 0, 0, 0, base, 0, 0, 0, length, 0, 0, 0, 0, magic];
            fs::create_dir_all(dir.join(partition)).unwrap();
            fs::write(dir.join(format!("{partition}/{base:020}.log")), start).unwrap();
        };
        let found = || old_formats(&[dir.display().to_string()]);
        write("new-0", 0, 59, 2);
        write("preallocated-0", 0, 0, 0);
        write("old-0", 10, 59, 2);
        assert_eq!(found().state, State::Good);
        write("old-0", 0, 25, 1);
        write("older-3", 0, 17, 0);
        assert_eq!((found().state, found().found), (State::Wrong, "old-0, older-3".to_owned()));
        fs::remove_dir_all(&dir).unwrap();
    }
}
