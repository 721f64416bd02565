//! What a cluster says about a topic, and the gaps that a producer sees while a broker fails.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use crate::link::{Dialer, Link};
use crate::requests::{self, BatchShape, Topic, TopicKey};

/// The default of `request.timeout.ms`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The default of `retry.backoff.ms`.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
const PROBE_INTERVAL: Duration = Duration::from_millis(20);

fn connect(dialer: &Dialer, address: &str) -> Result<Link> {
    let link = dialer.connect_to(address)?;
    link.stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    Ok(link)
}

/// Asks the first broker that answers.
fn metadata(dialer: &Dialer, brokers: &[String], name: &str) -> Result<Topic> {
    let ask = |address| requests::topic(&connect(dialer, address)?.ask(&requests::metadata(name))?);
    let (last, others) = brokers.split_last().context("there is no broker")?;
    others.iter().find_map(|address| ask(address).ok()).map_or_else(|| ask(last), Ok)
}

fn address_of(topic: &Topic, broker: i32) -> Result<&str> {
    let found = topic.brokers.iter().find(|(id, _)| *id == broker);
    Ok(&found.context("a partition has no leader")?.1)
}

/// The brokers, and how far a topic is ready. The topic need not exist.
pub fn status(dialer: &Dialer, name: &str) -> Result<Value> {
    let topic = metadata(dialer, dialer.addresses(), name)?;
    let brokers: Vec<_> = topic.brokers.iter().map(|(_, address)| address).collect();
    let is_served = topic.error == 0 && ask_leaders(dialer, name, &topic).is_ok();
    Ok(json!({ "brokers": brokers, "is_served": is_served, "isr_min": topic.isr_min }))
}

/// A leader in the metadata may not have opened its log yet.
fn ask_leaders(dialer: &Dialer, name: &str, topic: &Topic) -> Result<()> {
    for leader in topic.leaders.iter().map(|(_, leader)| *leader).collect::<BTreeSet<_>>() {
        let led = topic.leaders.iter().filter(|(_, by)| *by == leader);
        let led: Vec<_> = led.map(|(partition, _)| *partition).collect();
        let mut link = connect(dialer, address_of(topic, leader)?)?;
        requests::ends(&link.ask(&requests::list_ends(name, &led))?)?;
    }
    Ok(())
}

/// The acknowledgements of one partition.
struct Acknowledged {
    last: Instant,
    gap_max: Duration,
}

/// Sends single records to each partition, and follows its leader as a Kafka producer does.
///
/// Each line of standard input is answered with the longest gap between two acknowledgements of a partition since the last line, and
/// with the longest time for which a partition has been waiting.
pub fn probe(dialer: Dialer, name: &str) -> Result<()> {
    let topic = metadata(&dialer, dialer.addresses(), name)?;
    ensure!(topic.error == 0, "topic {name}: error code {}", topic.error);
    let dialer = Arc::new(dialer);
    let mut all = Vec::new();
    for partition in 0..topic.partitions {
        let seen = Acknowledged { last: Instant::now(), gap_max: Duration::ZERO };
        let seen = Arc::new(Mutex::new(seen));
        all.push(seen.clone());
        let brokers = topic.brokers.iter().map(|(_, address)| address.clone()).collect();
        let sender = Sender { dialer: dialer.clone(), brokers, topic: name.to_owned(), partition };
        thread::spawn(move || {
            loop {
                let _ = sender.send_until_refused(&seen);
                sleep(RETRY_BACKOFF);
            }
        });
    }
    for line in io::stdin().lines() {
        line?;
        let mut gap = Duration::ZERO;
        let mut waiting = Duration::ZERO;
        for seen in &all {
            let mut seen = seen.lock().expect("no thread panics");
            gap = gap.max(std::mem::take(&mut seen.gap_max));
            waiting = waiting.max(seen.last.elapsed());
        }
        let [gap, waiting] = [gap, waiting].map(|time| time.as_secs_f64());
        println!("{}", json!({ "gap_seconds": gap, "waiting_seconds": waiting }));
    }
    Ok(())
}

struct Sender {
    dialer: Arc<Dialer>,
    brokers: Vec<String>,
    topic: String,
    partition: i32,
}

impl Sender {
    fn send_until_refused(&self, seen: &Mutex<Acknowledged>) -> Result<()> {
        let topic = metadata(&self.dialer, &self.brokers, &self.topic)?;
        let (_, leader) = topic.leaders.get(self.partition as usize).context("no partition")?;
        let mut link = connect(&self.dialer, address_of(&topic, *leader)?)?;
        let key = TopicKey::Name(&self.topic);
        let batch =
            requests::batch(BatchShape { value_bytes: 1024, records: 1 }, "", crate::now_ms()?);
        let request = requests::produce_to(None, 0, -1, key, &[(self.partition, batch)]);
        loop {
            let (_, error) = requests::produced_to(key, &link.ask(&request)?)?;
            if error != 0 {
                bail!("error code {error}");
            }
            {
                let mut seen = seen.lock().expect("no thread panics");
                seen.gap_max = seen.gap_max.max(seen.last.elapsed());
                seen.last = Instant::now();
            }
            sleep(PROBE_INTERVAL);
        }
    }
}
