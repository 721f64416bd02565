//! `flowstone-blast`: the load generator of benches/compare. It takes little CPU time, so that the
//! broker limits the results.

mod cluster;
mod coordinated;
mod counts;
mod drive;
mod feed;
mod host;
mod keyed;
mod link;
mod login;
mod requests;
mod storm;
mod stream;
mod wire;
mod work;

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use clap::{ArgGroup, Args, Parser, Subcommand, ValueEnum};

use coordinated::{Members, Transactions, await_coordinator};
use drive::{Drive, Plan};
use keyed::Keyed;
use link::{Dialer, Link};
use login::Login;
use requests::{BatchShape, FetchShape};
use stream::{Batching, Clients, Stream};
use work::{Fetch, FetchMode, Frames, Produce, Target, Touch};

/// Drives a Kafka-compatible broker with frames that were built before, on one thread.
///
/// A line on standard input is answered with a line of JSON: counts since the start, latencies since the last line. The end of
/// standard input (or --seconds) ends the run.
#[derive(Parser)]
#[command(name = "flowstone-blast", version, max_term_width = 100)]
struct Command {
    #[command(subcommand)]
    what: What,
}

#[derive(Subcommand)]
enum What {
    /// Produces batches that were built before.
    Produce {
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        batch: BatchArgs,
        /// Requests a second in all, at intended times; without it as many as go.
        #[arg(long)]
        rate: Option<f64>,
        /// Each connection keeps to its own share of the partitions.
        #[arg(long)]
        stick: bool,
    },
    /// Produces one batch to every partition, waits for all, and says how long the first and the last took since this began.
    Touch {
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        batch: BatchArgs,
        /// How long a broker may take to be there.
        #[arg(long, default_value_t = 120)]
        patience_seconds: u64,
    },
    /// Fetches.
    Fetch {
        #[command(flatten)]
        common: Common,
        #[arg(long, default_value_t = 1 << 20)]
        partition_bytes: i32,
        #[arg(long, default_value_t = 500)]
        max_wait_ms: i32,
        #[arg(long, value_enum, default_value = "again")]
        mode: Mode,
    },
    /// Commits one transaction of one record after the other, on each connection. Counts the commits as records.
    Transact {
        #[command(flatten)]
        common: Common,
    },
    /// Each connection is a member of a consumer group, with one member for each partition. Counts the offset commits as records.
    ///
    /// The members first send as many requests as go, for --seconds. Then the counts are printed, and the members go on at --rate.
    Members {
        #[command(flatten)]
        common: Common,
        /// Requests a second in all. Every other one is a heartbeat, and the others commit offsets.
        #[arg(long)]
        rate: f64,
    },
    /// Writes records with keys to partition 0: each key once, then random ones.
    Keyed {
        #[command(flatten)]
        common: Common,
        #[arg(long)]
        keys: u64,
        #[arg(long)]
        records: u64,
        #[arg(long, default_value_t = 100)]
        value_bytes: usize,
    },
    /// Produces keyed records of 1 KiB to an empty topic of a cluster, and consumes them. Measures from the time at which a record was due.
    ///
    /// It begins idle. The lines `rate N`, `rate max` and `rate 0` on standard input set the records a second of all clients. The
    /// answer to `latencies` has their histograms since the last such line. `pause` and `resume` stop and start the consumers.
    Stream {
        #[command(flatten)]
        broker: Broker,
        #[arg(long, default_value = "blast")]
        topic: String,
        /// The number of producers, and of consumers, in all processes together.
        #[arg(long, default_value = "4")]
        clients: NonZeroUsize,
        /// The number of processes that share the clients.
        #[arg(long, default_value = "1")]
        processes: NonZeroUsize,
        /// The number of this process, from 0.
        #[arg(long, default_value_t = 0)]
        process: usize,
        /// The number of this host. A latency counts only for the records of the same host, which has the same clock.
        #[arg(long, default_value_t = 0)]
        host: u8,
        #[command(flatten)]
        batching: Batching,
    },
    /// Sends 50 records a second to each partition, and follows its leader. Each line of standard input is answered with the longest gap.
    Probe {
        #[command(flatten)]
        topics: Topics,
    },
    /// Prints the brokers, whether each partition of the topic is served, and the size of its smallest ISR.
    Status {
        #[command(flatten)]
        topics: Topics,
    },
    /// Prints the id of the active controller.
    Controller {
        #[command(flatten)]
        broker: Broker,
    },
    /// Makes new connections, each for one ApiVersions after its handshake and login.
    Connect {
        #[command(flatten)]
        broker: Broker,
        /// Connections that are being made at a time, each by a thread.
        #[arg(long, default_value_t = 1)]
        at_once: usize,
        /// Connections a second in all; without it as many as go.
        #[arg(long)]
        rate: Option<f64>,
    },
    /// Says how many records a topic has, by its partitions' end offsets.
    Ends {
        #[command(flatten)]
        topics: Topics,
    },
    /// Creates topics: NAME, or NAME-0 to NAME-(N-1) where there are several.
    Create {
        #[command(flatten)]
        topics: Topics,
        #[arg(long, default_value_t = 16)]
        partitions: i32,
        #[arg(long, default_value_t = 1)]
        replicas: i16,
        /// Topic configs.
        #[arg(long, value_name = "KEY=VALUE")]
        config: Vec<String>,
    },
    /// Deletes them.
    Delete {
        #[command(flatten)]
        topics: Topics,
    },
    /// Holds touched memory and gives it back as free memory falls: lines fill, give and rest on standard input.
    Feed {
        #[arg(long, default_value_t = 1 << 40)]
        bytes_max: u64,
    },
    #[command(flatten)]
    OnHost(host::OnHost),
}

#[derive(Args)]
#[command(group(ArgGroup::new("secret").args(["password", "password_file"]).requires("user")))]
struct Broker {
    /// The bootstrap servers, by comma.
    #[arg(long, default_value = "127.0.0.1:9092")]
    address: String,
    /// With TLS: the PEM file of the CA that has signed the broker's certificate.
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// With a login by SCRAM-SHA-256.
    #[arg(long, requires = "secret")]
    user: Option<String>,
    #[arg(long)]
    password: Option<String>,
    /// A file with the password, which then is not on the command line.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
}

#[derive(Args)]
struct Topics {
    #[command(flatten)]
    broker: Broker,
    #[arg(long, default_value = "blast")]
    topic: String,
    /// How many topics.
    #[arg(long = "topics", default_value_t = 1)]
    count: usize,
    /// Uses only the partitions that the broker with this id leads.
    #[arg(long)]
    leader: Option<i32>,
}

#[derive(Args)]
struct Common {
    #[command(flatten)]
    topics: Topics,
    #[arg(long, default_value_t = 1)]
    connections: usize,
    /// Requests without a reply, on each connection.
    #[arg(long, default_value_t = 1)]
    in_flight: usize,
    #[arg(long)]
    seconds: Option<f64>,
    /// Never sleeps, for latencies.
    #[arg(long)]
    spin: bool,
}

#[derive(Args)]
struct BatchArgs {
    /// Batches are filled up to this; 0 for batches of one record.
    #[arg(long, default_value_t = 0)]
    batch_bytes: usize,
    #[arg(long, default_value_t = 1000)]
    value_bytes: usize,
    /// Batches in each request, for as many partitions.
    #[arg(long, default_value = "1")]
    batches: NonZeroUsize,
    /// As in Kafka: all, or the leader alone, of those that are answered.
    #[arg(long, value_enum, default_value = "all")]
    acks: Acks,
}

#[derive(Clone, Copy, ValueEnum)]
enum Acks {
    All = -1,
    Leader = 1,
}

#[derive(Clone, Copy, ValueEnum)]
enum Mode {
    Again,
    Tail,
    Once,
    Verify,
}

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("flowstone-blast: {why:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<()> {
    match Command::parse().what {
        What::Produce { common, batch, rate, stick } => {
            let targets = common.topics.targets()?;
            let work = Produce::new(batch.frames(&targets)?, common.connections, stick);
            Drive::new(common.connect()?, work, common.plan(rate))?.run()?.tell()?;
        }
        What::Touch { common, batch, patience_seconds } => {
            touch(&common, &batch, Duration::from_secs(patience_seconds))?;
        }
        What::Fetch { common, partition_bytes, max_wait_ms, mode } => {
            let targets = common.topics.targets()?;
            let shape = FetchShape { max_wait_ms, partition_bytes };
            let mode = match mode {
                Mode::Again => FetchMode::Again,
                Mode::Tail => FetchMode::Tail,
                Mode::Once => FetchMode::Once,
                Mode::Verify => FetchMode::Verify,
            };
            let work = Fetch::new(&targets, common.connections, shape, mode);
            Drive::new(common.connect()?, work, common.plan(None))?.run()?.tell()?;
        }
        What::Transact { common } => {
            await_coordinator(&common.topics.broker.dialer()?, coordinated::TRANSACTION)?;
            let work = Transactions::new(&common.topics.targets()?, common.connections, now_ms()?);
            Drive::new(common.connect()?, work, common.plan(None))?.run()?.tell()?;
        }
        What::Members { common, rate } => {
            await_coordinator(&common.topics.broker.dialer()?, coordinated::GROUP)?;
            let work = Members::new(&common.topics.targets()?, common.connections);
            let mut joined = Drive::new(common.connect()?, work, common.plan(None))?.run()?;
            joined.tell()?;
            joined.go_on(Plan { run_time: None, ..common.plan(Some(rate)) })?.tell()?;
        }
        What::Keyed { common, keys, records, value_bytes } => {
            let topic = common.topics.targets()?[0].id;
            let work = Keyed::new(topic, keys, records, value_bytes, now_ms()?);
            Drive::new(common.topics.connect(1)?, work, common.plan(None))?.run()?.tell()?;
        }
        What::Stream { broker, topic, clients, processes, process, host, batching } => {
            let own = (process..clients.get()).step_by(processes.get()).collect();
            let clients = Clients { count: clients.get(), own, host, batching };
            let (work, links) = Stream::connect(&broker.dialer()?, &topic, clients)?;
            let in_flight = batching.in_flight.into();
            let plan = Plan { in_flight, rate: None, spin: false, run_time: None };
            Drive::new(links, work, plan)?.run()?.tell()?;
        }
        What::Probe { topics } => cluster::probe(topics.broker.dialer()?, &topics.topic)?,
        What::Status { topics } => {
            println!("{}", cluster::status(&topics.broker.dialer()?, &topics.topic)?);
        }
        What::Controller { broker } => {
            let reply = broker.dialer()?.connect()?.ask(&requests::describe_quorum())?;
            println!("{}", serde_json::json!({ "id": requests::active_controller(&reply)? }));
        }
        What::Connect { broker, at_once, rate } => storm::run(&broker.dialer()?, at_once, rate)?,
        What::Ends { topics } => {
            let mut records = 0;
            for topic in topics.names() {
                let found = requests::topic(&topics.ask(&requests::metadata(&topic))?)?;
                let partitions: Vec<_> = (0..found.partitions).collect();
                let reply = topics.ask(&requests::list_ends(&topic, &partitions))?;
                records += requests::ends(&reply)?;
            }
            println!("{}", serde_json::json!({ "records": records }));
        }
        What::Create { topics, partitions, replicas, config } => {
            let pair = |text: &String| {
                let (key, value) = text.split_once('=').context("expected KEY=VALUE")?;
                Ok((key.to_owned(), value.to_owned()))
            };
            let configs = config.iter().map(pair).collect::<Result<Vec<_>>>()?;
            // One request for each topic, because Kafka limits the metadata records of one request.
            for topic in topics.names() {
                requests::created(&topics.ask(&requests::create_topics(
                    &[topic],
                    partitions,
                    replicas,
                    &configs,
                ))?)?;
            }
        }
        What::Delete { topics } => {
            requests::deleted(&topics.ask(&requests::delete_topics(&topics.names()))?)?;
        }
        What::Feed { bytes_max } => feed::run(bytes_max)?,
        What::OnHost(what) => what.run()?,
    }
    Ok(())
}

/// Waits for the broker, its topics and every partition, in that order. Prints when each became
/// available, in seconds since the start.
fn touch(common: &Common, batch: &BatchArgs, patience: Duration) -> Result<()> {
    const PAUSE: Duration = Duration::from_millis(5);
    let start = Instant::now();
    let targets = loop {
        match common.topics.targets() {
            Ok(targets) => break targets,
            Err(why) if start.elapsed() > patience => return Err(why),
            Err(_) => std::thread::sleep(PAUSE),
        }
    };
    let known = start.elapsed();
    let first = loop {
        let work = Touch::new(batch.frames(&targets[..1])?, 1);
        match Drive::new(common.topics.connect(1)?, work, common.plan(None))?.run() {
            Ok(_) => break start.elapsed(),
            Err(why) if start.elapsed() > patience => return Err(why),
            Err(_) => std::thread::sleep(PAUSE),
        }
    };
    let records = targets.len() + 1; // One for each partition, and the record above.
    let work = Touch::new(batch.frames(&targets)?, common.connections);
    Drive::new(common.connect()?, work, common.plan(None))?.run()?;
    let seconds = serde_json::json!({
        "metadata": known.as_secs_f64(), "first": first.as_secs_f64(), "all": start.elapsed().as_secs_f64(),
        "records": records,
    });
    println!("{seconds}");
    Ok(())
}

impl Broker {
    fn dialer(&self) -> Result<Dialer> {
        let read = |file: &PathBuf| {
            std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))
        };
        let stored = self.password_file.as_ref().map(read).transpose()?;
        let stored = stored.as_deref().map(|text| text.trim_end_matches('\n'));
        let given = self.user.as_deref().zip(self.password.as_deref().or(stored));
        let login = given.map(|(user, password)| Login::new(user, password));
        Dialer::new(&self.address, self.ca.as_deref(), login)
    }
}

impl Topics {
    fn names(&self) -> Vec<String> {
        match self.count {
            1 => vec![self.topic.clone()],
            count => (0..count).map(|at| format!("{}-{at}", self.topic)).collect(),
        }
    }

    fn connect(&self, count: usize) -> Result<Vec<Link>> {
        // Connections are paced, because a broker drops a new connection if its backlog is full (50
        // by default in Kafka). The kernel retries only a second later.
        const QUEUE: usize = 32;
        const PAUSE: Duration = Duration::from_millis(1);
        let dialer = self.broker.dialer()?;
        let one = |number| {
            if number >= QUEUE {
                std::thread::sleep(PAUSE);
            }
            dialer.connect()
        };
        (0..count).map(one).collect()
    }

    /// Sends one request on a connection of its own and returns the reply.
    fn ask(&self, request: &Bytes) -> Result<Vec<u8>> {
        self.broker.dialer()?.connect()?.ask(request)
    }

    /// Every partition of the topics; fails where one has no leader yet.
    fn targets(&self) -> Result<Vec<Target>> {
        let mut link = self.broker.dialer()?.connect()?;
        let mut targets = Vec::new();
        for topic in self.names() {
            let found = requests::topic(&link.ask(&requests::metadata(&topic))?)?;
            if found.error != 0 || found.partitions == 0 {
                bail!("topic {topic}: error code {}", found.error);
            }
            let target = |partition| Target { topic: topic.clone(), id: found.id, partition };
            let led = found.leaders.iter().filter(|(_, by)| self.leader.is_none_or(|it| it == *by));
            targets.extend(led.map(|(partition, _)| *partition).map(target));
        }
        if targets.is_empty() {
            bail!("the broker of --leader leads no partition");
        }
        Ok(targets)
    }
}

impl Common {
    fn connect(&self) -> Result<Vec<Link>> {
        self.topics.connect(self.connections)
    }

    fn plan(&self, rate: Option<f64>) -> Plan {
        let run_time = self.seconds.map(Duration::from_secs_f64);
        Plan { in_flight: self.in_flight, rate, spin: self.spin, run_time }
    }
}

impl BatchArgs {
    fn frames(&self, targets: &[Target]) -> Result<Frames> {
        let shape = match self.batch_bytes {
            0 => BatchShape { value_bytes: self.value_bytes, records: 1 },
            bytes => BatchShape::filling(bytes, self.value_bytes),
        };
        Ok(Frames::new(targets, self.batches.get(), shape, self.acks as i16, now_ms()?))
    }
}

fn now_ms() -> Result<i64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_needs_one_password() {
        let is_valid = |words: &str| {
            Command::try_parse_from(format!("blast stream {words}").split_whitespace()).is_ok()
        };
        assert!(is_valid(""));
        assert!(is_valid("--user u --password p"));
        assert!(is_valid("--user u --password-file f"));
        assert!(!is_valid("--user u"));
        assert!(!is_valid("--password p"));
        assert!(!is_valid("--user u --password p --password-file f"));
    }
}
