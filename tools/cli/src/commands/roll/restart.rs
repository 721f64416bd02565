//! The evidence that a node has a new process: the one that is restarted must have one, and no other may.
//!
//! A Flowstone broker tells the incarnation id of each node. Apache Kafka tells none. There, the evidence is
//! a listener that has ended a connection, and accepts connections again.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Read};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use flowstone_types::Uuid;

use super::nodes::{self, Node};
use crate::client::{Cluster, connect};
use crate::doctor::{self, ClusterFacts};
use crate::failure::Failure;

/// A connection is replaced after this time, so that no timeout for idle connections or for handshakes ends it.
const HELD_FOR: Duration = Duration::from_secs(1);
/// A listener at its connection limit, or a proxy without a server, closes a new connection within this time.
const REFUSED_WITHIN: Duration = Duration::from_millis(100);
/// How long to try the listener of a node that is not restarted. This host need not reach that node.
const OTHER_CONNECT_MAX: Duration = Duration::from_secs(1);
/// The pause after a network fault.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Watches one node until it is dropped.
pub struct Restart {
    id: i32,
    incarnation: Option<Uuid>,
    /// The address of a dedicated controller. A broker's return shows in its answers, also at another address.
    controller: Option<String>,
    has_stopped: Arc<AtomicBool>,
}

impl Restart {
    /// Begins before the node stops.
    pub fn watch(node: &Node, facts: &ClusterFacts, timeout: Duration) -> anyhow::Result<Self> {
        check_visible(node, facts, timeout)?;
        let incarnation = incarnation(facts.nodes.get(&node.id));
        let is_down = nodes::down(facts).contains(&node.id);
        let has_stopped = Arc::new(AtomicBool::new(false));
        // A downgrade may restart the last broker that tells incarnation ids.
        if node.is_broker || incarnation.is_none() {
            match connect(&node.address, timeout) {
                Ok(stream) => {
                    let address = node.address.clone();
                    let has_stopped = Arc::clone(&has_stopped);
                    thread::spawn(move || hold(stream, &address, timeout, &has_stopped));
                }
                Err(_) if is_down => has_stopped.store(true, Ordering::Relaxed),
                Err(error) => {
                    return Err(error)
                        .with_context(|| format!("cannot connect to node {}", node.id));
                }
            }
        }
        let controller = (!node.is_broker).then(|| node.address.clone());
        Ok(Self { id: node.id, incarnation, controller, has_stopped })
    }

    /// Whether a process of this node that answers from now on is a new one.
    pub fn has_happened(&self, cluster: &mut Cluster) -> Result<bool, Failure> {
        if let Some(before) = self.incarnation {
            cluster.refresh(Some(&[]))?;
            let brokers: Vec<i32> = cluster.brokers.keys().copied().collect();
            if let Some(now) = incarnation(doctor::ask_nodes(cluster, &brokers).get(&self.id)) {
                return Ok(now != before);
            }
        }
        Ok(self.has_stopped.load(Ordering::Relaxed)
            && self.controller.as_ref().is_none_or(|it| accepts(it, cluster.timeout)))
    }
}

/// Watches for restarts that the roll has not asked for. A command may cause one after its own end, so this lasts for all steps.
#[derive(Default)]
pub struct OtherRestarts(BTreeMap<i32, Watched>);

#[derive(Default)]
struct Watched {
    /// A broker that lags may tell an earlier id, so the ids are counted and not compared.
    incarnations: BTreeSet<Uuid>,
    /// How many incarnations are explained by the roll, besides the first.
    restarts: usize,
    /// For a node whose incarnation id nobody tells.
    has_stopped: Option<Arc<AtomicBool>>,
}

impl OtherRestarts {
    /// Begins the step that restarts `next`.
    pub fn expect(&mut self, next: i32, all: &[Node], facts: &ClusterFacts) {
        for node in all {
            let watched = self.0.entry(node.id).or_default();
            let incarnation = incarnation(facts.nodes.get(&node.id));
            watched.incarnations.extend(incarnation);
            if node.id == next {
                watched.restarts = watched.incarnations.len();
                watched.has_stopped = None;
            } else if incarnation.is_none()
                && watched.has_stopped.is_none()
                && let Ok(stream) = connect(&node.address, OTHER_CONNECT_MAX)
                && stays_open(&stream, REFUSED_WITHIN)
            {
                let has_stopped = Arc::clone(watched.has_stopped.insert(Arc::default()));
                let address = node.address.clone();
                thread::spawn(move || hold(stream, &address, OTHER_CONNECT_MAX, &has_stopped));
            }
        }
    }

    /// Fails if a node other than `current` has stopped, or has a new process.
    pub fn check(&mut self, current: Option<i32>, facts: &ClusterFacts) -> anyhow::Result<()> {
        for (id, watched) in self.0.iter_mut().filter(|(id, _)| Some(**id) != current) {
            watched.incarnations.extend(incarnation(facts.nodes.get(id)));
            if watched.incarnations.len() > watched.restarts + 1
                || watched.has_stopped.as_ref().is_some_and(|it| it.load(Ordering::Relaxed))
            {
                bail!(
                    "node {id} was stopped or restarted, although it was not its turn. The command must restart only its own node. If it does, see the log of node {id}"
                );
            }
        }
        Ok(())
    }
}

/// Fails if a restart of this node would leave no evidence.
pub fn check_visible(node: &Node, facts: &ClusterFacts, timeout: Duration) -> anyhow::Result<()> {
    ensure!(
        incarnation(facts.nodes.get(&node.id)).is_some()
            || nodes::down(facts).contains(&node.id)
            || accepts(&node.address, timeout),
        "this host cannot connect to node {} at {:?}, so it would not see its restart. Run the roll on a node's host, or leave that node out with --nodes",
        node.id,
        node.address
    );
    Ok(())
}

fn incarnation(node: Option<&flowstone_wire::nodes::Node>) -> Option<Uuid> {
    node.map(|it| it.incarnation).filter(|it| !it.is_zero())
}

/// Keeps a connection until the listener ends or refuses one, or until nobody else has `has_stopped`.
fn hold(first: TcpStream, address: &str, timeout: Duration, has_stopped: &Arc<AtomicBool>) {
    let mut stream = Ok(first);
    while !shows_stop(stream.as_ref()) {
        if Arc::strong_count(has_stopped) == 1 {
            return;
        }
        stream = connect(address, timeout);
    }
    has_stopped.store(true, Ordering::Relaxed);
}

/// Waits a moment for evidence. A timeout, a missing route or a failed lookup says nothing about the process.
fn shows_stop(stream: Result<&TcpStream, &io::Error>) -> bool {
    match stream.map_err(io::Error::kind) {
        Ok(stream) => !stays_open(stream, HELD_FOR),
        Err(ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset) => true,
        Err(_) => {
            thread::sleep(RETRY_AFTER);
            false
        }
    }
}

fn accepts(address: &str, timeout: Duration) -> bool {
    connect(address, timeout).is_ok_and(|it| stays_open(&it, REFUSED_WITHIN))
}

fn stays_open(mut stream: &TcpStream, time: Duration) -> bool {
    let read = stream.set_read_timeout(Some(time)).and_then(|()| stream.read(&mut [0]));
    read.is_err_and(|it| matches!(it.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The nodes tell no incarnation ids, as those of Apache Kafka.
    #[test]
    fn a_listener_that_closes_out_of_turn_ends_the_roll() {
        let listeners = [(); 3].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let node = |(listener, id): (&std::net::TcpListener, i32)| {
            let address = listener.local_addr().unwrap().to_string();
            Node { id, is_broker: true, is_voter: false, address }
        };
        let all: Vec<Node> = listeners.iter().zip(1..).map(node).collect();
        let facts = ClusterFacts::default();
        let mut others = OtherRestarts::default();
        others.expect(1, &all, &facts);
        let [first, _second, third] = listeners;
        drop(first);
        others.check(None, &facts).unwrap();
        drop(third);
        let deadline = std::time::Instant::now() + Duration::from_mins(2);
        while others.check(Some(1), &facts).is_ok() && std::time::Instant::now() < deadline {
            thread::sleep(RETRY_AFTER);
        }
        let error = others.check(Some(1), &facts).unwrap_err().to_string();
        assert!(error.starts_with("node 3 was stopped"), "{error}");
    }

    #[test]
    fn a_network_fault_is_not_a_stop() {
        let kinds = [ErrorKind::TimedOut, ErrorKind::HostUnreachable, ErrorKind::ConnectionRefused];
        assert_eq!(kinds.map(|kind| shows_stop(Err(&io::Error::from(kind)))), [false, false, true]);
    }
}
