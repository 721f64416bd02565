//! Which broker a client of the load asks.
//!
//! Invariant: like Kafka's clients (KIP-320), the load never goes back to the leader of an older epoch. That holds for
//! coordinators too, which are the leaders of `__consumer_offsets`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use flowstone_types::CONSUMER_OFFSETS;

use super::lock;
use crate::client::cluster::{PartitionState, offsets_partition, partitions};
use crate::client::{ANSWER_WITHIN, Client};

/// The least time between two questions to one broker.
const ASK_EVERY: Duration = Duration::from_millis(20);
/// The most, if no client has met an error.
const KNOWN_FOR: Duration = Duration::from_secs(1);

/// Whom a request is for.
#[derive(Clone, Copy)]
pub(super) enum To<'a> {
    Any,
    /// Of this partition of the load's topic.
    Leader(i32),
    /// Of this group.
    Coordinator(&'a str),
}

/// See the file.
pub(super) enum Route {
    /// A single node, or a proxy before it.
    One(SocketAddr),
    Cluster(Leaders),
}

/// The newest that any broker has told.
pub(super) struct Leaders {
    brokers: BTreeMap<i32, SocketAddr>,
    of_topic: Mutex<Vec<PartitionState>>,
    of_offsets: Mutex<Vec<PartitionState>>,
    /// Errors that clients have met.
    doubts: AtomicUsize,
    /// Requests for any broker: they take turns.
    turns: AtomicUsize,
}

impl Leaders {
    pub(super) fn new(brokers: BTreeMap<i32, SocketAddr>) -> Self {
        Self {
            brokers,
            of_topic: Mutex::default(),
            of_offsets: Mutex::default(),
            doubts: AtomicUsize::new(0),
            turns: AtomicUsize::new(0),
        }
    }
}

impl Route {
    /// `None` if no leader is known.
    pub(super) fn address(&self, to: To) -> Option<SocketAddr> {
        let leaders = match self {
            Self::One(address) => return Some(*address),
            Self::Cluster(leaders) => leaders,
        };
        let id = match to {
            To::Any => {
                let turn = leaders.turns.fetch_add(1, Ordering::Relaxed);
                *leaders.brokers.keys().nth(turn % leaders.brokers.len())?
            }
            To::Leader(partition) => lock(&leaders.of_topic).get(partition as usize)?.leader?,
            To::Coordinator(group) => {
                let known = lock(&leaders.of_offsets);
                known.get(offsets_partition(group, known.len().max(1)))?.leader?
            }
        };
        leaders.brokers.get(&id).copied()
    }

    /// -1 if it is unknown.
    pub(super) fn leader_epoch(&self, partition: i32) -> i32 {
        let Self::Cluster(leaders) = self else { return -1 };
        lock(&leaders.of_topic).get(partition as usize).map_or(-1, |known| known.epoch)
    }

    /// A client has met an error: the brokers are asked again.
    pub(super) fn doubt(&self) {
        if let Self::Cluster(leaders) = self {
            leaders.doubts.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Asks one broker who leads, until the load is over. Each broker has a thread for that, so a silent one delays nothing.
    pub(super) fn watch(&self, broker: SocketAddr, topic: &str, is_over: impl Fn() -> bool) {
        let Self::Cluster(leaders) = self else { return };
        let mut open = None;
        let mut seen = 0;
        let mut due = Instant::now();
        while !is_over() {
            let doubts = leaders.doubts.load(Ordering::Relaxed);
            if doubts != seen || Instant::now() >= due {
                seen = doubts;
                due = Instant::now() + KNOWN_FOR;
                let client = open.or_else(|| Client::connect(broker, ANSWER_WITHIN).ok());
                open = client.and_then(|mut client| {
                    let mut told =
                        partitions(&mut client, Some(&[topic, CONSUMER_OFFSETS])).ok()?;
                    let mut of = |name: &str| told.remove(name).unwrap_or_default();
                    learn(&mut lock(&leaders.of_topic), of(topic));
                    learn(&mut lock(&leaders.of_offsets), of(CONSUMER_OFFSETS));
                    Some(client)
                });
            }
            sleep(ASK_EVERY);
        }
    }
}

fn learn(known: &mut Vec<PartitionState>, told: Vec<PartitionState>) {
    for (index, told) in told.into_iter().enumerate() {
        match known.get_mut(index) {
            None => known.push(told),
            Some(known) if known.epoch <= told.epoch => *known = told,
            Some(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_epoch_is_ignored() {
        let led = |leader, epoch| PartitionState { leader, epoch, replicas: vec![], isr: vec![] };
        let mut known = Vec::new();
        learn(&mut known, vec![led(Some(4), 2), led(Some(5), 0)]);
        learn(&mut known, vec![led(Some(6), 1), led(None, 1)]);
        assert_eq!(known, [led(Some(4), 2), led(None, 1)]);
    }
}
