//! Topics that are made, configured and deleted while faults happen, and what must be true of them after a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use flowstone_client::Error;

use crate::client::{
    ANSWER_WITHIN, Client, Configured, configs, create_topic, delete_topic, set_config, topic_names,
};

/// The config of each topic that is watched, and the one of the broker; neither changes what a load does.
const TOPIC_KEY: &str = "max.compaction.lag.ms";
const BROKER_KEY: &str = "message.max.bytes";
const BROKER_VALUE_MIN: u32 = 2 << 20;

/// What is known of them.
#[derive(Default)]
pub struct Topics {
    /// Made, as was acknowledged, and nobody asked to delete them.
    made: BTreeMap<String, Config>,
    /// Deleted, as was acknowledged.
    gone: BTreeSet<String>,
    broker: Config,
}

/// What one config may be: the value that was acknowledged last, or one that was asked for since.
#[derive(Default)]
struct Config {
    acknowledged: Option<String>,
    asked: Vec<String>,
}

impl Config {
    /// Sets it by `ask`; `None` where there is no answer.
    fn set(&mut self, value: String, ask: impl FnOnce(&str) -> Result<(), Error>) -> Option<()> {
        self.asked.push(value.clone());
        if is_acknowledged(&ask(&value))? {
            *self = Self { acknowledged: Some(value), asked: Vec::new() };
        }
        Some(())
    }

    /// Judges what it is after a restart, which it stays.
    fn is(&mut self, found: Option<&String>) -> anyhow::Result<()> {
        let Self { acknowledged, asked } = self;
        let is_right =
            found == acknowledged.as_ref() || found.is_some_and(|found| asked.contains(found));
        ensure!(is_right, "{acknowledged:?} was set, {asked:?} asked for, and it is {found:?}");
        *self = Self { acknowledged: found.cloned(), asked: Vec::new() };
        Ok(())
    }
}

impl Topics {
    /// How many were made or deleted.
    pub fn count(&self) -> u64 {
        (self.made.len() + self.gone.len()) as u64
    }

    /// An error if one is missing or back, or has another config than was acknowledged.
    pub fn check(&mut self, address: SocketAddr) -> anyhow::Result<()> {
        let mut client = Client::connect(address, ANSWER_WITHIN)?;
        let there: BTreeSet<String> =
            topic_names(&mut client)?.into_iter().map(|(name, _)| name).collect();
        if let Some(lost) = self.made.keys().find(|made| !there.contains(*made)) {
            bail!("topic {lost} was made, as was acknowledged, and is lost");
        }
        if let Some(back) = self.gone.intersection(&there).next() {
            bail!("topic {back} was deleted, as was acknowledged, and is back");
        }
        for (name, config) in &mut self.made {
            let found = configs(&mut client, Configured::Topic(name))?;
            config.is(found.get(TOPIC_KEY)).with_context(|| format!("{TOPIC_KEY} of {name}"))?;
        }
        let found = configs(&mut client, Configured::Brokers)?;
        self.broker.is(found.get(BROKER_KEY)).with_context(|| format!("{BROKER_KEY} of brokers"))
    }

    /// Makes topics, configures and deletes some, one after another, until the broker is gone or [`Changes::end`].
    pub fn change(self, address: SocketAddr, round: u32) -> Changes {
        let stop = Arc::new(AtomicBool::new(false));
        let stopping = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            let mut topics = self;
            let mut client = Client::connect(address, ANSWER_WITHIN)?;
            for number in 0.. {
                let stopped = stopping.load(Ordering::Relaxed);
                if stopped || topics.one(&mut client, round, number).is_none() {
                    break;
                }
                sleep(Duration::from_millis(20));
            }
            Ok(topics)
        });
        Changes { stop, thread }
    }

    /// One topic's life; `None` when there is no answer any more.
    fn one(&mut self, client: &mut Client, round: u32, number: u32) -> Option<()> {
        let name = format!("made-{round}-{number}");
        let value = (60_000 + number).to_string();
        let made = create_topic(client, &name, 1, &[(TOPIC_KEY, value.clone())]);
        if !is_acknowledged(&made)? {
            return Some(());
        }
        let config = self
            .made
            .entry(name.clone())
            .or_insert(Config { acknowledged: Some(value), asked: Vec::new() });
        match number % 3 {
            0 => {}
            1 => {
                let of = Configured::Topic(&name);
                config.set((90_000 + number).to_string(), |value| {
                    set_config(client, of, TOPIC_KEY, value)
                })?;
                let value = (BROKER_VALUE_MIN + 100 * round + number).to_string();
                self.broker.set(value, |value| {
                    set_config(client, Configured::Brokers, BROKER_KEY, value)
                })?;
            }
            // What is not answered may be there or not.
            _ => {
                self.made.remove(&name);
                if is_acknowledged(&delete_topic(client, &name))? {
                    self.gone.insert(name);
                }
            }
        }
        Some(())
    }
}

/// Whether the broker has acknowledged or refused a change; `None` if the outcome is unknown.
const fn is_acknowledged(change: &Result<(), Error>) -> Option<bool> {
    match change {
        Ok(()) => Some(true),
        Err(Error::Refused { .. }) => Some(false),
        Err(_) => None,
    }
}

/// Changes under way.
pub struct Changes {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<anyhow::Result<Topics>>,
}

impl Changes {
    /// What was acknowledged; the broker may be gone.
    pub fn end(self) -> anyhow::Result<Topics> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}
