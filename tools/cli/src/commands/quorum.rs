//! `flowstone quorum` changes the voters of the metadata quorum (KIP-853), and `flowstone cluster quorum` shows them.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::bail;
use clap::Subcommand;
use flowstone_health::quorum::{Description, Replica};
use flowstone_types::Uuid;
use flowstone_wire::messages::add_raft_voter_request::Listener;
use flowstone_wire::messages::{
    AddRaftVoterRequest, RemoveRaftVoterRequest, UnregisterControllerRequest,
};
use flowstone_wire::{ErrorCode, string};
use serde_json::json;

use super::change::{Confirm, report, timeout_ms};
use super::configs::{self, ResourceKind};
use crate::Common;
use crate::client::{Cluster, address, connect, describe as describe_error, until};
use crate::failure::{Failure, check};
use crate::output::{Table, print_json, say};

const ADD_EXAMPLES: &str = "\
Examples:
  flowstone quorum add 4 CONTROLLER://c4:9093

Format the controller with --no-initial-controllers and start it first. `flowstone cluster quorum` then shows it as an
observer.";
const REMOVE_EXAMPLES: &str = "\
Examples:
  flowstone quorum remove 1

The command refuses if the other voters have no majority that runs.";
const UNREGISTER_EXAMPLES: &str = "\
Examples:
  flowstone quorum unregister 1

The registration of a removed controller limits the feature levels to those that its version supports.
The command needs metadata.version 4.4.";

/// The pause between two looks at the voters.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// `flowstone quorum`.
#[derive(Subcommand, Debug)]
pub enum QuorumCommand {
    /// Make a running controller a voter
    #[command(after_help = ADD_EXAMPLES)]
    Add {
        /// The node id of the controller
        id: i32,
        /// Its controller listeners, with the host names by which other nodes reach it
        #[arg(required = true, value_name = "NAME://HOST:PORT", value_parser = listener)]
        listeners: Vec<Listener>,
        /// Show what would change, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Remove a voter
    #[command(after_help = REMOVE_EXAMPLES)]
    Remove {
        /// The node id of the controller
        id: i32,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Delete the registration of a controller that was removed and stopped
    #[command(after_help = UNREGISTER_EXAMPLES)]
    Unregister {
        /// The node id of the controller
        id: i32,
        /// Show what would change, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
}

impl QuorumCommand {
    /// Does it.
    pub fn run(self, common: &Common) -> anyhow::Result<()> {
        let mut cluster = common.connect()?;
        let quorum = describe_settled(&mut cluster)?;
        let mut table = Table::new(&["node", "directory", "address"]);
        match self {
            Self::Add { id, listeners, dry_run } => {
                if is_only_broker(&mut cluster, id) {
                    return Err(Failure::Usage(format!(
                        "node {id} is a broker without the controller role, so it cannot vote. Name the node.id of the new controller"
                    )).into());
                }
                let patience = if dry_run { Duration::ZERO } else { cluster.timeout };
                let directory = observer_directory(&mut cluster, quorum, id, patience)?;
                let first = address(&listeners[0].host, listeners[0].port);
                table.push([json!(id), json!(directory.to_string()), json!(first)]);
                if !dry_run {
                    let request = AddRaftVoterRequest::default()
                        .with_cluster_id(None)
                        .with_timeout_ms(timeout_ms(&cluster))
                        .with_voter_id(id)
                        .with_voter_directory_id(directory)
                        .with_listeners(listeners);
                    add_voter(&mut cluster, &request)?;
                }
                report(common, dry_run, &table, ("Voters", "added"))
            }
            Self::Remove { id, confirm } => {
                let voter = quorum.voters().find(|voter| voter.id == id);
                let voter =
                    voter.ok_or_else(|| Failure::Usage(format!("node {id} is not a voter")))?;
                let others = quorum.voters().count() - 1;
                let running = quorum.voters().filter(|it| it.id != id && it.runs());
                let running = running.filter(|it| !is_only_broker(&mut cluster, it.id)).count();
                if 2 * running <= others {
                    bail!(
                        "the quorum would have no majority without controller {id}: {running} of the {others} other voters run"
                    );
                }
                table.push([
                    json!(id),
                    json!(voter.directory.to_string()),
                    json!(address_of(voter)),
                ]);
                if confirm.ask(&table, &format!("The number of voters will be {others}."))? {
                    let request = RemoveRaftVoterRequest::default()
                        .with_cluster_id(None)
                        .with_voter_id(id)
                        .with_voter_directory_id(voter.directory);
                    let it = cluster.call_any(|_| request)?;
                    check(
                        || format!("controller {id}"),
                        it.error_code,
                        it.error_message.as_deref(),
                    )?;
                }
                report(common, confirm.dry_run, &table, ("Voters", "removed"))
            }
            Self::Unregister { id, dry_run } => {
                if quorum.voters().any(|voter| voter.id == id) {
                    let why =
                        format!("node {id} is a voter. Run `flowstone quorum remove {id}` first");
                    return Err(Failure::Usage(why).into());
                }
                let mut table = Table::new(&["node"]);
                table.push([json!(id)]);
                if !dry_run {
                    let request = UnregisterControllerRequest::default().with_controller_id(id);
                    let it = cluster.call_any(|_| request)?;
                    check(
                        || format!("controller {id}"),
                        it.error_code,
                        it.error_message.as_deref(),
                    )?;
                }
                report(common, dry_run, &table, ("Controllers", "unregistered"))
            }
        }
    }
}

/// A voter's first listener as host:port.
pub fn address_of(replica: &Replica) -> Option<String> {
    replica.listener.as_ref().map(|(host, port)| address(host, *port))
}

/// Whether the node is a broker whose `process.roles` lacks `controller`. Such a node fetches the metadata log, but never votes.
/// False if the node cannot be asked.
pub fn is_only_broker(cluster: &mut Cluster, id: i32) -> bool {
    if cluster.is_controller_listener().unwrap_or(true) {
        return false;
    }
    let keys = ["process.roles".to_owned()];
    let told =
        configs::describe(cluster, ResourceKind::Broker, &id.to_string(), Some(&keys), false);
    let mut roles = told.into_iter().flatten().filter_map(|it| it.value);
    roles.any(|roles| !roles.contains("controller"))
}

/// The directory id of the observer with this node id. A controller that has just started may need a moment to find the leader.
/// After a new disk, the leader still lists the old directory for some minutes.
fn observer_directory(
    cluster: &mut Cluster,
    mut quorum: Description,
    id: i32,
    patience: Duration,
) -> Result<Uuid, Failure> {
    let began = Instant::now();
    loop {
        if quorum.voters().any(|voter| voter.id == id) {
            return Err(Failure::Usage(format!(
                "node {id} is a voter already. If its disk was replaced, run `flowstone quorum remove {id}` first"
            )));
        }
        let running = quorum.replicas.iter().filter(|it| it.id == id && it.runs());
        if let Some(observer) = running.min_by_key(|it| it.silent_ms) {
            return Ok(observer.directory);
        }
        if began.elapsed() >= patience {
            return Err(Failure::Usage(format!(
                "node {id} does not fetch the metadata log. Start it, and check its controller.quorum.bootstrap.servers"
            )));
        }
        thread::sleep(LOOK_EVERY);
        quorum = describe(cluster)?;
    }
}

/// The leader answers REQUEST_TIMED_OUT at once while the new voter has not caught up, so the request is repeated.
fn add_voter(cluster: &mut Cluster, request: &AddRaftVoterRequest) -> Result<(), Failure> {
    let mut is_repeated = false;
    until(cluster.timeout, || {
        let was_sent = std::mem::replace(&mut is_repeated, true);
        let it = cluster.call_any(|_| request.clone())?;
        let what = || format!("controller {}", request.voter_id);
        match check(what, it.error_code, it.error_message.as_deref()) {
            // An earlier request has timed out, but has added the voter.
            Err(failure) if was_sent && failure.is(ErrorCode::DuplicateVoter) => Ok(()),
            other => other,
        }
    })
}

/// Asks the active controller.
pub fn describe(cluster: &mut Cluster) -> Result<Description, Failure> {
    let response = cluster.call_any(|_| Description::request())?;
    Description::of(&response).map_err(Failure::from).or_else(|failure| {
        let is_follower = failure.is(ErrorCode::NotLeaderOrFollower);
        is_follower.then(|| describe_at_leader(cluster)).flatten().ok_or(failure)
    })
}

/// A controller of Apache Kafka that is not the leader does not forward the request, but names the leader.
fn describe_at_leader(cluster: &mut Cluster) -> Option<Description> {
    if !cluster.is_controller_listener().ok()? {
        return None;
    }
    let controllers = cluster.controllers().ok()?;
    let leader = controllers.addresses.get(&controllers.active)?;
    Description::of(&cluster.call_at(leader, |_| Description::request()).ok()?).ok()
}

/// The same, once each voter has fetched since this call, or no longer counts as running. So a voter that has just
/// failed is noticed.
pub fn describe_settled(cluster: &mut Cluster) -> Result<Description, Failure> {
    let began = Instant::now();
    loop {
        let waited_ms = began.elapsed().as_millis() as i64;
        let quorum = describe(cluster)?;
        if !quorum.voters().any(|voter| voter.runs() && voter.silent_ms > Some(waited_ms)) {
            return Ok(quorum);
        }
        thread::sleep(LOOK_EVERY);
    }
}

/// `flowstone cluster quorum`.
pub fn show(common: &Common, cluster: &mut Cluster) -> anyhow::Result<()> {
    let quorum = match describe(cluster) {
        Err(failure) if failure.may_pass() && !matches!(failure, Failure::Unreachable { .. }) => {
            show_without_leader(common, cluster)?;
            return Err(failure.into());
        }
        other => other?,
    };
    let Description { leader, epoch, high_watermark, replicas } = quorum;
    let nodes = crate::doctor::ask_nodes(cluster, &[]);
    let mut table = Table::new(&[
        "node",
        "role",
        "directory",
        "log_end",
        "lag",
        "last_heard_ms",
        "address",
        "version",
    ]);
    for replica in replicas {
        let role = if replica.is_voter { "voter" } else { "observer" };
        table.push([
            json!(replica.id),
            json!(if replica.id == leader && replica.is_voter { "leader" } else { role }),
            json!(replica.directory.to_string()),
            json!(replica.log_end),
            json!(replica.lag),
            json!(replica.silent_ms),
            json!(address_of(&replica)),
            json!(nodes.get(&replica.id).map(|it| &it.software)),
        ]);
    }
    if common.json {
        let replicas = table.to_json();
        let document = json!({ "leader": leader, "leader_epoch": epoch, "high_watermark": high_watermark, "replicas": replicas });
        return Ok(print_json(&document)?);
    }
    say(format_args!("leader {leader}, epoch {epoch}, high watermark {high_watermark}"))?;
    Ok(table.print(false)?)
}

/// Only a leader describes the quorum. Without one, this shows which controllers accept a connection from this host.
fn show_without_leader(common: &Common, cluster: &mut Cluster) -> anyhow::Result<()> {
    let controllers = controllers(cluster).unwrap_or_else(|failure| {
        eprintln!("flowstone: the addresses of the controllers are not known: {failure}");
        BTreeMap::new()
    });
    let mut table = Table::new(&["node", "address", "connection"]);
    for (address, id) in controllers {
        let connected = connect(&address, cluster.timeout);
        let state =
            connected.map_or_else(|error| describe_error(&error), |_| "accepted".to_owned());
        table.push([json!(id), json!(address), json!(state)]);
    }
    if common.json {
        return Ok(print_json(&json!({ "leader": -1, "controllers": table.to_json() }))?);
    }
    say("no leader")?;
    Ok(table.print(false)?)
}

/// The addresses of the controllers, with their node ids where those are known. A controller lists the registered
/// ones. A broker has them in its configuration.
pub fn controllers(cluster: &mut Cluster) -> Result<BTreeMap<String, Option<i32>>, Failure> {
    if cluster.is_controller_listener()? {
        let all = cluster.controllers()?.addresses.into_iter();
        return Ok(all.map(|(id, address)| (address, Some(id))).collect());
    }
    cluster.refresh(Some(&[]))?;
    let keys =
        ["controller.quorum.voters", "controller.quorum.bootstrap.servers"].map(String::from);
    let mut found = Ok(Vec::new());
    for id in cluster.brokers.keys().copied().collect::<Vec<_>>() {
        found =
            configs::describe(cluster, ResourceKind::Broker, &id.to_string(), Some(&keys), false);
        if found.is_ok() {
            break;
        }
    }
    let found = found?;
    let entries = found.iter().filter_map(|it| it.value.as_deref()).flat_map(|it| it.split(','));
    let entries = entries.map(str::trim).filter(|entry| !entry.is_empty());
    let entry = |entry: &str| match entry.split_once('@') {
        Some((id, address)) => (address.to_owned(), id.parse().ok()),
        None => (entry.to_owned(), None),
    };
    Ok(entries.map(entry).collect())
}

fn listener(text: &str) -> Result<Listener, String> {
    let parse = || {
        let (name, address) = text.split_once("://")?;
        let (host, port) = address.rsplit_once(':')?;
        let host = host.trim_matches(['[', ']']);
        let listener = Listener::default().with_name(string(name.to_uppercase()));
        let listener = listener.with_host(string(host)).with_port(port.parse().ok()?);
        (!name.is_empty() && !host.is_empty()).then_some(listener)
    };
    parse().ok_or("expected NAME://HOST:PORT, such as CONTROLLER://c4:9093".to_owned())
}
