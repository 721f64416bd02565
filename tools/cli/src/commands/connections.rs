//! `flowstone connections`: lists the connections of the brokers, and ends those of clients.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, anyhow};
use clap::{Args, Subcommand};
use flowstone_tls::printable;
use flowstone_wire::ErrorCode;
use flowstone_wire::connections::{self as wire, Connection, EndConnections, Filter};
use serde_json::{Value, json};

use super::change::{Confirm, report};
use crate::Common;
use crate::client::Cluster;
use crate::failure::{Failure, check};
use crate::output::{Table, bytes_text};

const LIST_EXAMPLES: &str = "\
Examples:
  flowstone connections list
  flowstone connections list --user shop
  flowstone connections list --software librdkafka --listener APPS

PRODUCED and CONSUMED are the bytes of batches since the connection was opened. Only Flowstone brokers list their connections.
The command fails if a broker is fenced or does not answer, but still asks the others.
The principal needs Describe on the cluster.";
const END_EXAMPLES: &str = "\
Examples:
  flowstone connections end --user shop --dry-run
  flowstone connections end --address 10.0.0.7 --yes

Clients connect again, unless their password or their ACLs have changed. The command fails if a broker is fenced or does
not answer, but still asks the others. The principal needs Describe and Alter on the cluster.

Connections between nodes are never ended. They use the inter-broker listener or a controller listener, a node's client
id, and a principal with ClusterAction. On these listeners, a connection also stays until it has authenticated and sent
a request.";

/// `flowstone connections`.
#[derive(Subcommand, Debug)]
pub enum Connections {
    /// List who is connected
    #[command(after_help = LIST_EXAMPLES)]
    List {
        #[command(flatten)]
        selection: Selection,
        /// List the connections between nodes, and not those of clients
        #[arg(long)]
        nodes: bool,
    },
    /// End the connections of clients
    #[command(after_help = END_EXAMPLES)]
    End {
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        confirm: Confirm,
    },
}

/// The options that select connections. All that are given must hold.
#[derive(Args, Default, Debug)]
pub struct Selection {
    /// A user, with or without User:
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// A client id
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// A part of the client software's name and version
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    software: Option<String>,
    /// The IP address of a client, alone or with its port
    #[arg(long, value_parser = address)]
    address: Option<String>,
    /// A listener
    #[arg(long, value_name = "NAME")]
    listener: Option<String>,
    /// A broker. Default: all
    #[arg(long, value_name = "ID")]
    broker: Option<i32>,
}

/// What the brokers have answered.
#[derive(Default)]
pub struct Found {
    /// Each connection, with its broker.
    connections: Vec<(i32, Connection)>,
    /// Why the answer of a broker is missing or incomplete.
    failures: Vec<anyhow::Error>,
}

impl Connections {
    /// Does it.
    pub fn run(self, common: &Common) -> anyhow::Result<()> {
        match self {
            Self::List { selection, nodes } => {
                let found = selection.list(&mut common.connect()?, nodes)?;
                found.table(common.json).print(common.json)?;
                found.outcome()
            }
            Self::End { selection, confirm } => end(common, &selection, confirm),
        }
    }
}

fn end(common: &Common, selection: &Selection, confirm: Confirm) -> anyhow::Result<()> {
    if selection.filter() == Filter::default() && selection.broker.is_none() {
        let text = "name --user, --client-id, --software, --address, --listener or --broker";
        return Err(Failure::Usage(text.to_owned()).into());
    }
    let cluster = &mut common.connect()?;
    let mut found = selection.list(cluster, false)?;
    if confirm.ask(&found.table(false), "These connections will be ended.")? {
        found = selection.end(cluster, 0)?;
    }
    report(common, confirm.dry_run, &found.table(common.json), ("Connections", "ended"))?;
    found.outcome()
}

impl Selection {
    /// All connections of a SCRAM user.
    pub fn of_user(name: &str) -> Self {
        Self { user: Some(format!("User:{name}")), ..Self::default() }
    }

    /// Asks the brokers for the selected connections of nodes, or for those of clients.
    pub fn list(&self, cluster: &mut Cluster, of_nodes: bool) -> anyhow::Result<Found> {
        let request = self.filter().request().ok_or_else(too_long)?;
        let mut found = self.ask(cluster, |cluster, broker| {
            let response = cluster.call(broker, |_| request.clone())?;
            check(|| format!("connections of broker {broker}"), response.error_code, None)?;
            Ok(wire::Connections::listed_in(&response))
        })?;
        found.connections.retain(|(_, it)| it.is_of_node == of_nodes);
        Ok(found)
    }

    /// Ends the selected connections of clients. Each broker may first wait so long for the latest metadata.
    pub fn end(&self, cluster: &mut Cluster, metadata_wait_ms: i32) -> anyhow::Result<Found> {
        let filter = self.filter();
        let asked = EndConnections { filter, metadata_wait_ms, ..EndConnections::default() };
        let request = asked.request().ok_or_else(too_long)?;
        self.ask(cluster, |cluster, broker| {
            Ok(wire::Connections::ended_in(&cluster.call(broker, |_| request.clone())?))
        })
    }

    /// Asks each selected broker, and goes on after one that fails.
    fn ask(
        &self,
        cluster: &mut Cluster,
        call: impl Fn(&mut Cluster, i32) -> Result<Option<wire::Connections>, Failure>,
    ) -> anyhow::Result<Found> {
        if cluster.brokers.is_empty() {
            cluster.refresh(Some(&[]))?;
        }
        let mut brokers: Vec<i32> = cluster.brokers.keys().copied().collect();
        if let Some(id) = self.broker {
            if !brokers.contains(&id) {
                let text =
                    format!("broker {id} does not run; `flowstone cluster brokers` lists all");
                return Err(Failure::Usage(text).into());
            }
            brokers = vec![id];
        }
        let mut found = Found::default();
        if self.broker.is_none() {
            let fenced = |id| {
                anyhow!(
                    "broker {id} is fenced, and was not asked. If it still runs, it keeps its connections"
                )
            };
            match cluster.fenced_brokers() {
                Ok(ids) => found.failures.extend(ids.into_iter().map(fenced)),
                Err(failure) => found.failures.push(failure.into()),
            }
        }
        for broker in brokers {
            let added =
                call(cluster, broker).map_err(Into::into).and_then(|it| found.add(broker, it));
            found.failures.extend(added.err());
        }
        Ok(found)
    }

    fn filter(&self) -> Filter {
        let principal =
            |user: &String| format!("User:{}", user.strip_prefix("User:").unwrap_or(user));
        Filter {
            principal: self.user.as_ref().map(principal),
            client_id: self.client_id.clone(),
            software: self.software.clone(),
            address: self.address.clone(),
            listener: self.listener.clone(),
            ..Filter::default()
        }
    }
}

impl Found {
    /// Takes the answer of a broker. Fails if that is missing or incomplete.
    fn add(&mut self, broker: i32, answer: Option<wire::Connections>) -> anyhow::Result<()> {
        let wire::Connections { error_code, listed, omitted, .. } = answer.with_context(|| {
            format!("broker {broker} cannot list or end connections. That needs Flowstone 0.6.0")
        })?;
        self.connections.extend(listed.into_iter().map(|it| (broker, it)));
        let is_late = error_code == ErrorCode::RequestTimedOut as i16;
        let late = "the broker may still accept the old password. Repeat the command once `flowstone cluster health` passes";
        check(|| format!("connections of broker {broker}"), error_code, is_late.then_some(late))?;
        match omitted {
            0 => Ok(()),
            _ => {
                Err(anyhow!("{omitted} connections of broker {broker} are not shown. Add a filter"))
            }
        }
    }

    /// How many connections were found.
    pub const fn count(&self) -> usize {
        self.connections.len()
    }

    /// Prints all failures but the last, which decides the exit status.
    pub fn outcome(mut self) -> anyhow::Result<()> {
        let last = self.failures.pop();
        for failure in self.failures {
            eprintln!("flowstone: {failure:#}");
        }
        last.map_or(Ok(()), Err)
    }

    /// The connections as rows. JSON has the age in seconds, and bytes as numbers.
    pub fn table(&self, json: bool) -> Table {
        let mut table = Table::new(&[
            "broker",
            "principal",
            "client_id",
            "software",
            "address",
            "listener",
            "age",
            "produced",
            "consumed",
        ]);
        let text = |text: &str| if json { Value::from(text) } else { Value::from(printable(text)) };
        let bytes = |count: i64| if json { json!(count) } else { json!(bytes_text(count as f64)) };
        for (broker, it) in &self.connections {
            let seconds = it.age_ms / 1000;
            table.push([
                json!(broker),
                text(&it.principal),
                text(&it.client_id),
                text(&it.software),
                Value::from(it.address()),
                text(&it.listener),
                if json { json!(seconds) } else { json!(age_text(seconds)) },
                bytes(it.produced_bytes),
                bytes(it.consumed_bytes),
            ]);
        }
        table
    }
}

fn too_long() -> Failure {
    Failure::Usage("the value of an option is too long".to_owned())
}

/// An age in its largest unit of which it has at least two.
fn age_text(seconds: i64) -> String {
    let units = [(86_400, 'd'), (3600, 'h'), (60, 'm')];
    let (length, unit) = units.into_iter().find(|it| seconds >= 2 * it.0).unwrap_or((1, 's'));
    format!("{}{unit}", seconds / length)
}

/// Writes an address as the brokers do.
fn address(text: &str) -> Result<String, String> {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Ok(SocketAddr::new(address.ip().to_canonical(), address.port()).to_string());
    }
    let address = text.parse::<IpAddr>().map(|it| it.to_canonical().to_string());
    address.map_err(|_| "expected an IP address, such as 10.0.0.7 or 10.0.0.7:51234".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_selects_its_connections_in_each_notation() {
        let connection = Connection { host: "::1".to_owned(), port: 7, ..Connection::default() };
        let selects = |text| {
            let selection = Selection { address: address(text).ok(), ..Selection::default() };
            selection.filter().selects(&connection)
        };
        let texts = ["::1", "0:0:0:0:0:0:0:1", "[::1]:7", "[::1]:8", "::2"];
        assert_eq!(texts.map(selects), [true, true, true, false, false]);
        assert_eq!(address("::ffff:10.0.0.7").as_deref(), Ok("10.0.0.7"));
        assert!(address("localhost").is_err());
    }

    #[test]
    fn an_age_has_one_unit() {
        assert_eq!([0, 119, 120, 7200, 200_000].map(age_text), ["0s", "119s", "2m", "2h", "2d"]);
    }
}
