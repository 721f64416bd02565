//! Sends requests through a real `flowstoned` under callgrind, one at a time: socket, handler, group commit and response.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use flowstone_launcher::Process;
use flowstone_micro::produce_request;
use flowstone_wire::client::{self, Request};
use flowstone_wire::messages::create_topics_request::CreatableTopic;
use flowstone_wire::messages::fetch_request::{FetchPartition, FetchTopic};
use flowstone_wire::messages::{CreateTopicsRequest, FetchRequest};
use flowstone_wire::{Uuid, topic_name};

use crate::{NO_VALGRIND, callgrind};

/// The versions that Kafka 4.3's own clients send.
const CREATE_TOPICS_VERSION: i16 = 7;
const PRODUCE_VERSION: i16 = 13;
const FETCH_VERSION: i16 = 17;
/// A guard against a daemon that hangs. Under callgrind its threads take turns slowly, so a start takes many seconds.
const PATIENCE: Duration = Duration::from_mins(10);
const LOOK_PAUSE: Duration = Duration::from_millis(100);
/// Requests before the count. The journal and the memory pools are then in use.
const WARM_UP_REQUESTS: u64 = 300;

/// What is repeated.
#[derive(Clone, Copy)]
pub enum Api {
    /// Appends the batch with `acks=all`.
    Produce,
    /// Reads the batch from memory, without a fetch session.
    Fetch,
}

/// A running daemon. Dropping it ends it, and removes its data.
pub struct Daemon {
    process: Process,
    directory: PathBuf,
    topics: u32,
    dumps: u32,
}

impl Daemon {
    /// Starts the `flowstoned` beside this program.
    pub fn start() -> Result<Self> {
        let program = std::env::current_exe()?.with_file_name("flowstoned");
        ensure!(program.exists(), "{} is missing: `make micro` builds it", program.display());
        let directory = program.with_file_name(format!("instructions-{}", std::process::id()));
        fs::create_dir(&directory)?;
        let (data, keys) = (directory.join("data"), ["flowstone.metrics.listener="]);
        let mut command = flowstone_launcher::dev(callgrind(&program, "counts"), &data, &keys);
        command.current_dir(&directory).env("TMPDIR", &directory);
        let process = Process::spawn(command);
        Ok(Self { process: process.context(NO_VALGRIND)?, directory, topics: 0, dumps: 0 })
    }

    /// The instructions of so many requests, to a topic of their own.
    pub fn count(&mut self, api: Api, batch: &Bytes, requests: u64) -> Result<u64> {
        let mut broker = self.connect()?;
        self.topics += 1;
        let topic = broker.create_topic(&format!("counted-{}", self.topics))?;
        until("the topic has a leader", || Ok((broker.produce(topic, batch)? == 0).then_some(())))?;
        broker.repeat(api, topic, batch, WARM_UP_REQUESTS)?;
        self.dump()?;
        broker.repeat(api, topic, batch, requests)?;
        self.dump()
    }

    fn connect(&mut self) -> Result<Broker> {
        let address = self.process.ready(PATIENCE)?.listener("PLAINTEXT");
        let socket = TcpStream::connect(address.context("there is no listener PLAINTEXT")?)?;
        socket.set_read_timeout(Some(PATIENCE))?;
        Ok(Broker(socket))
    }

    /// The instructions since the last call.
    fn dump(&mut self) -> Result<u64> {
        let pid = format!("--pid={}", self.process.pid().as_raw_nonzero());
        let mut vgdb = Command::new("vgdb");
        // It waits until the daemon runs, instead of waking the daemon by ptrace.
        vgdb.args([&pid, "--max-invoke-ms=0", "dump"]).env("TMPDIR", &self.directory);
        let done = vgdb.output().context(NO_VALGRIND)?;
        ensure!(done.status.success(), "vgdb: {}", String::from_utf8_lossy(&done.stderr));
        self.dumps += 1;
        let counts = fs::read_to_string(self.directory.join(format!("counts.{}", self.dumps)))?;
        let totals = counts.lines().find_map(|line| line.strip_prefix("totals: "));
        Ok(totals.context("callgrind wrote no totals")?.parse()?)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let ended = self.process.kill();
        if let Err(error) = ended.and_then(|()| Ok(fs::remove_dir_all(&self.directory)?)) {
            eprintln!("{} is left: {error}", self.directory.display());
        }
    }
}

/// Repeats `look` until it finds something.
fn until<T>(what: &str, mut look: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let began = Instant::now();
    loop {
        if let Some(found) = look()? {
            return Ok(found);
        }
        ensure!(began.elapsed() < PATIENCE, "not within {PATIENCE:?}: {what}");
        std::thread::sleep(LOOK_PAUSE);
    }
}

struct Broker(TcpStream);

impl Broker {
    fn ask<R: Request>(&mut self, request: &R, version: i16) -> Result<R::Response> {
        self.0.write_all(&client::encode(request, version, 1, Some("micro"))?)?;
        let mut length = [0; 4];
        self.0.read_exact(&mut length)?;
        let mut frame = Vec::new();
        (&self.0).take(u32::from_be_bytes(length).into()).read_to_end(&mut frame)?;
        Ok(client::decode::<R>(version, frame.into())?)
    }

    fn create_topic(&mut self, name: &str) -> Result<Uuid> {
        let topic = CreatableTopic::default()
            .with_name(topic_name(name))
            .with_num_partitions(1)
            .with_replication_factor(1);
        let request = CreateTopicsRequest::default().with_topics(vec![topic]);
        let response = self.ask(&request, CREATE_TOPICS_VERSION)?;
        let created = response.topics.iter().find(|topic| topic.error_code == 0);
        Ok(created.with_context(|| format!("no topic was created: {response:?}"))?.topic_id)
    }

    fn repeat(&mut self, api: Api, topic: Uuid, batch: &Bytes, requests: u64) -> Result<()> {
        for _ in 0..requests {
            match api {
                Api::Produce => {
                    let code = self.produce(topic, batch)?;
                    ensure!(code == 0, "a produce failed with error {code}");
                }
                Api::Fetch => {
                    let bytes = self.fetch(topic)?;
                    ensure!(bytes == batch.len(), "a fetch returned {bytes} bytes");
                }
            }
        }
        Ok(())
    }

    /// Returns the error code.
    fn produce(&mut self, topic: Uuid, batch: &Bytes) -> Result<i16> {
        let response = self.ask(&produce_request(topic, batch), PRODUCE_VERSION)?;
        let mut partitions = response.responses.iter().flat_map(|it| &it.partition_responses);
        Ok(partitions.next().context("a response without a partition")?.error_code)
    }

    /// Returns the bytes of the records.
    fn fetch(&mut self, topic: Uuid) -> Result<usize> {
        let partition = FetchPartition::default().with_partition_max_bytes(1 << 20);
        let topic = FetchTopic::default().with_topic_id(topic).with_partitions(vec![partition]);
        let request = FetchRequest::default().with_min_bytes(1).with_topics(vec![topic]);
        let response = self.ask(&request, FETCH_VERSION)?;
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        Ok(partitions.filter_map(|partition| partition.records.as_ref()).map(Bytes::len).sum())
    }
}
