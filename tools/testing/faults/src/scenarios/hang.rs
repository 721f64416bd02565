//! S20 on one node: one of two log directories lies on a disk that hangs: it neither answers nor fails.
//!
//! `fsfreeze` holds every write to a file system until it is thawed, as a controller does that resets, or a volume of
//! a network that is away. Invariant: the file system is thawed before anything is unmounted or killed.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::DescribeLogDirsRequest;

use super::known;
use crate::client::{ANSWER_WITHIN, Client, create_topic, plain_batch, produce};
use crate::stage::{FileSystem, Kind, Stage, free_listener, run};

const DISK_BYTES: u64 = 512 << 20;
const TOPIC: &str = "disks";
const PARTITIONS: i32 = 16;
/// The longest that a healthy partition may need for a record beside the other disk.
const RECORD_WITHIN: Duration = Duration::from_secs(2);
const HANGS_FOR: Duration = Duration::from_secs(8);
/// Segments of a partition that retention leaves, one that is written and one on its way out among them.
const SEGMENTS_MAX: usize = 4;
const VALUE_BYTES: usize = 100_000;

/// A file system that hangs, until this is dropped.
struct Frozen<'a>(&'a Path);

impl<'a> Frozen<'a> {
    fn new(mount: &'a Path) -> anyhow::Result<Self> {
        run("fsfreeze", &["--freeze", &mount.display().to_string()])?;
        Ok(Self(mount))
    }
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        let _ = run("fsfreeze", &["--unfreeze", &self.0.display().to_string()]);
    }
}

/// See the file.
pub fn one_of_two(stage: &mut Stage) -> anyhow::Result<()> {
    let disk = FileSystem::make(stage.folder(), Kind::Ext4, DISK_BYTES)?;
    let healthy = stage.folder().join("healthy");
    let hanging = disk.path().join("data");
    let metrics = free_listener().local_addr()?;
    let mut launch = stage.launch("healthy");
    launch
        .set("log.dirs", &format!("{},{}", healthy.display(), hanging.display()))
        .set("flowstone.metrics.listener", &metrics.to_string())
        .set("log.retention.check.interval.ms", "300")
        .set("log.segment.delete.delay.ms", "0");
    let mut daemon = launch.start()?;
    let mut client = Client::connect(daemon.address(), ANSWER_WITHIN)?;
    let configs =
        [("segment.bytes", (1 << 20).to_string()), ("retention.bytes", (1 << 20).to_string())];
    create_topic(&mut client, TOPIC, PARTITIONS, &configs)?;
    for partition in 0..PARTITIONS {
        known::fill(&mut client, TOPIC, partition, 10)?;
    }
    let [well, ill] = [&healthy, &hanging].map(partitions_in);
    let well = well?;
    let ill = ill?;
    ensure!(!well.is_empty() && !ill.is_empty(), "all partitions are on one disk");

    let address = daemon.address();
    let until = Instant::now() + HANGS_FOR;
    let frozen = Frozen::new(disk.path())?;
    let slowest = scope(|scope| {
        // Producers of the hanging disk wait for it with all that they have sent.
        for partition in &ill {
            scope.spawn(move || {
                let Ok(mut client) = Client::connect(address, HANGS_FOR) else { return };
                let batch = plain_batch(&[&vec![b'h'; VALUE_BYTES]]);
                while Instant::now() < until {
                    if produce(&mut client, TOPIC, *partition, batch.clone()).is_err() {
                        return;
                    }
                }
            });
        }
        let monitoring = scope.spawn(move || monitors_until(address, metrics, until));
        let writers: Vec<_> = well
            .iter()
            .map(|partition| scope.spawn(move || writes_until(address, *partition, until)))
            .collect();
        let all = writers.into_iter().map(|it| it.join().expect("no writer panics"));
        let all = all.collect::<anyhow::Result<Vec<_>>>();
        let monitoring = monitoring.join().expect("monitoring does not panic");
        // Those that hang are let go before the scope waits for them.
        let segments = well.iter().map(|partition| segments(&healthy, *partition)).max();
        drop(frozen);
        (all, monitoring, segments.unwrap_or_default())
    });
    let (written, monitoring, segments) = slowest;
    let written = written.context("a partition of the healthy disk")?;
    let monitoring = monitoring.context("monitoring")?;
    daemon.must_run()?;
    let slowest = written.iter().map(|(slowest, _)| *slowest).max().unwrap_or_default();
    stage.at_most("slowest record, ms", slowest.as_secs_f64() * 1e3);
    stage.at_most("slowest answer to monitoring, ms", monitoring.as_secs_f64() * 1e3);
    stage.at_most("segments beside it", segments as f64);
    stage.count("records", written.iter().map(|(_, count)| count).sum());
    ensure!(slowest <= RECORD_WITHIN, "a record to the healthy disk took {slowest:?}");
    ensure!(monitoring <= RECORD_WITHIN, "an answer to monitoring took {monitoring:?}");
    ensure!(segments <= SEGMENTS_MAX, "retention left {segments} segments on the healthy disk");
    // The disk is back: its partitions take records again.
    for partition in ill {
        let began = Instant::now();
        while produce(&mut client, TOPIC, partition, plain_batch(&[b"back"]))?.code
            != ErrorCode::None
        {
            ensure!(began.elapsed() < ANSWER_WITHIN, "{TOPIC}-{partition} is not back");
            sleep(Duration::from_millis(50));
        }
    }
    let status = daemon.stop()?;
    ensure!(status.success(), "the daemon ended with {status}");
    Ok(())
}

/// Asks what monitoring asks: how full the disks are, the metrics, and whether the process is well. Returns the longest that
/// an answer took.
fn monitors_until(
    address: SocketAddr,
    metrics: SocketAddr,
    until: Instant,
) -> anyhow::Result<Duration> {
    let mut client = Client::connect(address, ANSWER_WITHIN)?;
    let mut slowest = Duration::ZERO;
    while Instant::now() < until {
        let began = Instant::now();
        client.ask(4, &DescribeLogDirsRequest::default().with_topics(None))?;
        slowest = slowest.max(began.elapsed());
        for path in ["/metrics", "/healthz"] {
            let began = Instant::now();
            let mut stream = TcpStream::connect(metrics)?;
            stream.set_read_timeout(Some(ANSWER_WITHIN))?;
            write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer)?;
            ensure!(answer.starts_with("HTTP/1.1 200"), "{path}: {answer:.60}");
            slowest = slowest.max(began.elapsed());
        }
        sleep(Duration::from_millis(20));
    }
    Ok(slowest)
}

/// Produces to one partition; the longest that a record took, and how many there were.
fn writes_until(
    address: SocketAddr,
    partition: i32,
    until: Instant,
) -> anyhow::Result<(Duration, u64)> {
    let mut client = Client::connect(address, ANSWER_WITHIN)?;
    let batch = plain_batch(&[&vec![b'w'; VALUE_BYTES]]);
    let mut slowest = Duration::ZERO;
    let mut count = 0;
    while Instant::now() < until {
        let began = Instant::now();
        let answer = produce(&mut client, TOPIC, partition, batch.clone())
            .with_context(|| format!("{TOPIC}-{partition}"))?;
        ensure!(answer.code == ErrorCode::None, "{TOPIC}-{partition}: {}", answer.code);
        slowest = slowest.max(began.elapsed());
        count += 1;
        sleep(Duration::from_millis(50));
    }
    Ok((slowest, count))
}

fn partitions_in(folder: &PathBuf) -> anyhow::Result<Vec<i32>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder)?.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        found.extend(name.strip_prefix(&format!("{TOPIC}-")).and_then(|it| it.parse::<i32>().ok()));
    }
    Ok(found)
}

fn segments(folder: &Path, partition: i32) -> usize {
    let files = fs::read_dir(folder.join(format!("{TOPIC}-{partition}"))).into_iter().flatten();
    files.flatten().filter(|it| it.path().extension().is_some_and(|end| end == "log")).count()
}
