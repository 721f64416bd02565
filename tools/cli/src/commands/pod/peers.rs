//! Asks the other pods, and answers them and the kubelet until the node takes over the port of the probes.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context;
use flowstone_container::pod::{
    Answer, BROKER_PORT, Layout, Membership, Node, PROBE_PORT, Quorum, Volume,
};
use flowstone_health::quorum::Replica;
use flowstone_http::{Parser, Response};
use flowstone_wire::messages::DescribeClusterRequest;

use crate::client::{CONTROLLERS, Cluster, Security, address, connect};
use crate::commands::quorum;
use crate::failure::{Failure, check};
use crate::http::{self, StatusCode};

/// The path at which a waiting pod shows its host name and the state of its volume. A node answers it with 404.
const VOLUME_PATH: &str = "/volume";
/// The time for a connection, and for each read from it.
pub const PATIENCE: Duration = Duration::from_secs(3);
/// The largest response.
const MESSAGE_BYTES_MAX: usize = 8 * 1024;
/// The connections that a pod serves at a time, and the pods that it asks at a time.
const CONNECTIONS_MAX: usize = 16;
/// A voter that works fetches twice a second.
const FETCH_WAIT: Duration = Duration::from_secs(1);

/// The port of the probes, while the pod has no node. Its threads end when the process becomes the node.
#[derive(Clone, Default)]
pub struct Probes(Arc<Mutex<Shown>>);

#[derive(Default)]
struct Shown {
    volume: Option<String>,
    waits_for: String,
}

impl Probes {
    /// Opens the port.
    pub fn serve() -> anyhow::Result<Self> {
        let listener = TcpListener::bind(format!("{}:{PROBE_PORT}", any_address()));
        let listener = listener.with_context(|| format!("cannot listen on port {PROBE_PORT}"))?;
        let probes = Self::default();
        let shown = probes.clone();
        http::serve(&listener, CONNECTIONS_MAX, move |request| shown.respond(&request.path))?;
        Ok(probes)
    }

    /// Shows this state to the other pods from now on.
    pub fn show_volume(&self, host: &str, volume: &Volume) {
        self.0.lock().expect("no thread panics").volume = Some(format!("{host} {volume}"));
    }

    /// Logs why the pod is not ready, if the reason is new.
    pub fn wait_for(&self, what: &str) {
        let mut shown = self.0.lock().expect("no thread panics");
        if shown.waits_for != what {
            eprintln!("flowstone: waiting for {what}");
            what.clone_into(&mut shown.waits_for);
        }
    }

    fn respond(&self, path: &str) -> http::Answer {
        let shown = self.0.lock().expect("no thread panics");
        let (status, line) = match (path, shown.volume.as_deref()) {
            ("/healthz", _) => (StatusCode::OK, "ok"),
            (VOLUME_PATH, Some(volume)) => (StatusCode::OK, volume),
            _ => (StatusCode::SERVICE_UNAVAILABLE, "the node is not started"),
        };
        http::Answer::text(status, line)
    }
}

/// The address of all interfaces. That of IPv6 covers IPv4, but some kernels have no IPv6.
pub fn any_address() -> &'static str {
    if TcpListener::bind("[::]:0").is_ok() { "[::]" } else { "0.0.0.0" }
}

/// The answers of all pods but this one.
pub fn ask_all(layout: &Layout, own: i32) -> BTreeMap<i32, Answer> {
    let others: Vec<i32> = layout.pods().filter(|id| *id != own).collect();
    for_each(&others, |id| ask(&layout.host(id)))
}

/// Calls `ask` for several pods at a time.
pub fn for_each<T: Send>(ids: &[i32], ask: impl Fn(i32) -> T + Sync) -> BTreeMap<i32, T> {
    let ask = &ask;
    let mut answers = BTreeMap::new();
    for some in ids.chunks(CONNECTIONS_MAX) {
        thread::scope(|scope| {
            let asked: Vec<_> = some.iter().map(|&id| scope.spawn(move || (id, ask(id)))).collect();
            answers.extend(asked.into_iter().map(|it| it.join().expect("no thread panics")));
        });
    }
    answers
}

/// The answer of one pod.
pub fn ask(host: &str) -> Answer {
    let response = match get(host, VOLUME_PATH) {
        Ok(response) if response.status == 404 => return Answer::Running,
        Ok(response) => response,
        Err(error) => return Answer::Silent(error.to_string()),
    };
    // A cached name may lead to another pod, which has taken over the address.
    let body = String::from_utf8_lossy(&response.body);
    let volume = body.split_once(' ').filter(|(name, _)| *name == host);
    let volume = volume.and_then(|(_, state)| Volume::parse(state));
    volume.map_or_else(|| Answer::Silent("it is starting".to_owned()), Answer::Waiting)
}

/// Whether a pod's node serves, and with which values.
pub fn node(host: &str) -> Node {
    match get(host, "/readyz?revision") {
        Ok(it) if it.status == 200 => {
            Node::Serving(String::from_utf8_lossy(&it.body).trim().to_owned())
        }
        Err(error) if !is_absent(&error) => Node::Unknown,
        Ok(_) | Err(_) => Node::Down,
    }
}

/// Whether nothing listens. A timeout, or a DNS server that does not answer, is no evidence of that.
pub fn is_absent(error: &io::Error) -> bool {
    // The standard library has no kind for the errors of getaddrinfo.
    const NO_SUCH_NAME: [&str; 2] = ["Name or service not known", "No address associated"];
    error.kind() == io::ErrorKind::ConnectionRefused
        || NO_SUCH_NAME.iter().any(|text| error.to_string().contains(text))
}

/// The addresses of these brokers, as for `--bootstrap-server`.
pub fn bootstrap(layout: &Layout, brokers: impl Iterator<Item = i32>) -> String {
    brokers.map(|id| address(&layout.host(id), BROKER_PORT)).collect::<Vec<_>>().join(",")
}

/// Sends a request to the port of a pod's probes.
pub fn get(host: &str, path: &str) -> io::Result<Response> {
    let mut stream = connect(&address(host, PROBE_PORT), PATIENCE)?;
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n").as_bytes())?;
    let mut parser = Parser::new(MESSAGE_BYTES_MAX);
    let began = Instant::now();
    let mut buffer = [0; 1024];
    while began.elapsed() < PATIENCE {
        let length = stream.read(&mut buffer)?;
        if length == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let Some(response) = parser.take(&buffer[..length]).map_err(io::Error::other)? {
            return Ok(response);
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

/// Asks the running nodes for their quorum. The error has the first failure, such as a refused login.
pub fn find_quorum(
    layout: &Layout,
    others: &BTreeMap<i32, Answer>,
    security: &Security,
) -> Result<Quorum, Option<String>> {
    let mut first_failure = None;
    let running = layout.pods().filter(|id| others.get(id) == Some(&Answer::Running));
    for id in running.chain(layout.outside_voters()) {
        match describe_quorum(layout, id, security) {
            Ok(quorum) => return Ok(quorum),
            // A voter that knows no leader says nothing about why.
            Err(Failure::NoController { .. }) => {}
            Err(failure) => {
                let line: String = failure.to_string().lines().take(1).collect();
                first_failure.get_or_insert(format!("{}: {line}", layout.controller_address(id)));
            }
        }
    }
    Err(first_failure)
}

/// Fails unless node `id` is the active controller.
fn describe_quorum(layout: &Layout, id: i32, security: &Security) -> Result<Quorum, Failure> {
    let mut controller =
        Cluster::connect(&layout.controller_address(id), PATIENCE, security.clone())?;
    let first = quorum::describe(&mut controller)?;
    let began = Instant::now();
    let is_ours = |voter: &Replica| {
        layout.is_outside(voter.id)
            || voter.listener.as_ref().is_none_or(|(host, _)| *host == layout.host(voter.id))
    };
    if !first.voters().all(is_ours) {
        return Err(Failure::Usage("its voters are not pods of this installation".to_owned()));
    }
    let request = DescribeClusterRequest::default().with_endpoint_type(CONTROLLERS);
    let cluster = controller.call_any(|_| request)?;
    check(|| "cluster id".to_owned(), cluster.error_code, cluster.error_message.as_deref())?;

    // The leader lists a voter for some seconds after its end. Only a fetch since the first answer shows that it works.
    thread::sleep(FETCH_WAIT);
    let waited_ms = began.elapsed().as_millis() as i64;
    let second = quorum::describe(&mut controller)?;
    let log_end = first.voters().map(|voter| voter.log_end).max().unwrap_or_default();
    let current = second.voters().filter(|voter| {
        voter.log_end >= log_end && voter.silent_ms.is_some_and(|ms| ms < waited_ms)
    });
    let current = current.map(|voter| voter.id).collect();
    let mut voters: Vec<i32> = second.voters().map(|voter| voter.id).collect();
    voters.sort_unstable();
    let membership = Membership { cluster_id: cluster.cluster_id.to_string(), voters };
    Ok(Quorum { membership, current })
}
