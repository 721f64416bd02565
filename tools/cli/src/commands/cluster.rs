//! `flowstone cluster`: what kafka-cluster, kafka-metadata-quorum, kafka-broker-api-versions and
//! kafka-log-dirs tell.

use clap::Subcommand;
use flowstone_wire::Api;
use flowstone_wire::messages::{
    DescribeClusterRequest, DescribeLogDirsRequest, DescribeQuorumRequest,
};
use serde_json::{Value, json};

use super::change::fail_with_last;
use super::health::{CAN_STOP_EXAMPLES, CanStop, HEALTH_EXAMPLES, Wait};
use super::quorum;
use super::rebalance::{Balance, Decommission, Drain};
use super::roll::Roll;
use crate::Common;
use crate::client::{Cluster, wait_up_to};
use crate::failure::{Failure, check, code_name};
use crate::output::{Table, bytes_text, done, print_json, say};

const EXAMPLES: &str = "\
Examples:
  flowstone cluster health
  flowstone cluster balance --dry-run
  flowstone cluster id
  flowstone cluster brokers
  flowstone cluster quorum
  flowstone cluster api-versions --broker 1
  flowstone cluster log-dirs --partitions --json";

/// `flowstone cluster`.
#[derive(Subcommand, Debug)]
#[command(after_help = EXAMPLES)]
pub enum ClusterCommand {
    /// Check that all brokers, voters and replicas are there
    #[command(after_help = HEALTH_EXAMPLES)]
    Health(Wait),
    /// Check that the cluster stays available while a node or a rack is stopped
    #[command(after_help = CAN_STOP_EXAMPLES)]
    CanStop(CanStop),
    /// Restart all nodes, one at a time, with a command of yours
    Roll(Roll),
    /// Move replicas and leaders until the brokers carry the same load
    Balance(Balance),
    /// Move the leaderships or the replicas off a broker, for maintenance
    Drain(Drain),
    /// Move all replicas off a broker, and remove it from the cluster
    Decommission(Decommission),
    /// The cluster's id
    Id,
    /// The brokers, with their states and versions
    Brokers,
    /// Show the metadata quorum: leader, voters and observers, with the log end and lag of each
    Quorum,
    /// Show the APIs and features of a broker, with their versions
    ApiVersions {
        /// Ask the broker with this node id. Default: any broker
        #[arg(long, value_name = "ID")]
        broker: Option<i32>,
    },
    /// Show the log directories of the brokers, with their sizes
    LogDirs {
        /// Also show each partition with its size
        #[arg(short, long)]
        partitions: bool,
        /// Only the broker with this node id
        #[arg(long, value_name = "ID")]
        broker: Option<i32>,
    },
}

impl ClusterCommand {
    /// Does it.
    pub fn run(self, common: &Common) -> anyhow::Result<()> {
        match self {
            Self::Health(wait) => wait.health(common),
            Self::CanStop(can_stop) => can_stop.run(common),
            Self::Roll(roll) => roll.run(common),
            Self::Balance(balance) => balance.run(common),
            Self::Drain(drain) => drain.run(common),
            Self::Decommission(decommission) => decommission.run(common),
            Self::Id => {
                let mut cluster = common.connect()?;
                cluster.refresh(Some(&[]))?;
                let id = cluster.id.clone().unwrap_or_default();
                Ok(done(common.json, &json!({ "cluster_id": id }), &id)?)
            }
            Self::Brokers => brokers(common, &mut common.connect()?),
            Self::Quorum => quorum::show(common, &mut common.connect()?),
            Self::ApiVersions { broker } => api_versions(common, &mut common.connect()?, broker),
            Self::LogDirs { partitions, broker } => {
                log_dirs(common, &mut common.connect()?, partitions, broker)
            }
        }
    }
}

/// A registered broker.
struct Broker {
    id: i32,
    host: String,
    port: Option<i32>,
    rack: Option<String>,
    is_fenced: bool,
}

/// All brokers. Apache Kafka lists the fenced ones from version 4.0 on.
fn registered(cluster: &mut Cluster) -> Result<Vec<Broker>, Failure> {
    if !cluster.any()?.speaks::<DescribeClusterRequest>() {
        cluster.refresh(Some(&[]))?; // Kafka before 2.8.
        let brokers = cluster.brokers.values().map(|broker| {
            let (host, port) = broker.address.rsplit_once(':').unwrap_or((&broker.address, ""));
            let host = host.to_owned();
            let port = port.parse().ok();
            let rack = broker.rack.clone();
            Broker { id: broker.id, host, port, rack, is_fenced: false }
        });
        return Ok(brokers.collect());
    }
    let response = cluster.call_any(|version| {
        DescribeClusterRequest::default().with_include_fenced_brokers(version >= 2)
    })?;
    check(|| "cluster".to_owned(), response.error_code, response.error_message.as_deref())?;
    let brokers = response.brokers.iter().map(|broker| Broker {
        id: broker.broker_id.0,
        host: broker.host.to_string(),
        port: Some(broker.port),
        rack: broker.rack.as_deref().map(str::to_owned),
        is_fenced: broker.is_fenced,
    });
    Ok(brokers.collect())
}

fn brokers(common: &Common, cluster: &mut Cluster) -> anyhow::Result<()> {
    let brokers = registered(cluster)?;
    let unfenced: Vec<i32> = brokers.iter().filter(|it| !it.is_fenced).map(|it| it.id).collect();
    let active = active_controller(cluster);
    // The list is needed most when an advertised address cannot be reached.
    cluster.timeout /= 5;
    let nodes = crate::doctor::ask_nodes(cluster, &unfenced);
    let mut table = Table::new(&[
        "broker",
        "host",
        "port",
        "rack",
        "fenced",
        "controller",
        "drained",
        "cordoned",
        "version",
    ]);
    for Broker { id, host, port, rack, is_fenced } in brokers {
        let is_active = json!(active.as_ref().ok().map(|active| *active == id));
        let node = nodes.get(&id);
        table.push([
            json!(id),
            json!(host),
            json!(port),
            json!(rack),
            json!(is_fenced),
            is_active,
            json!(node.map(|it| it.is_drained)),
            json!(node.map(|it| it.is_cordoned)),
            json!(node.map(|it| &it.software)),
        ]);
    }
    table.print(common.json)?;
    if let Err(failure) = active {
        eprintln!("flowstone: the active controller is not known: {failure}");
    }
    Ok(())
}

/// With KRaft, the controller id in Metadata and DescribeCluster is that of any broker. Only the quorum knows.
fn active_controller(cluster: &mut Cluster) -> Result<i32, Failure> {
    if cluster.any()?.speaks::<DescribeQuorumRequest>() {
        // Without a quorum there is no answer, and the list of brokers waits for this.
        let timeout = cluster.timeout / 3;
        wait_up_to(cluster.any()?, timeout)?;
        return Ok(quorum::describe(cluster)?.leader);
    }
    cluster.refresh(Some(&[]))?;
    Ok(cluster.controller)
}

fn api_versions(common: &Common, cluster: &mut Cluster, broker: Option<i32>) -> anyhow::Result<()> {
    let connection = match broker {
        Some(id) => cluster.node(id)?,
        None => cluster.any()?,
    };
    let response = connection.api_versions();
    let mut apis = Table::new(&["key", "api", "lowest", "highest"]);
    for api in &response.api_keys {
        let name = api_name(api.api_key);
        let (lowest, highest) = (json!(api.min_version), json!(api.max_version));
        apis.push([json!(api.api_key), json!(name), lowest, highest]);
    }
    let mut features = Table::new(&["feature", "lowest", "highest", "finalized"]);
    for feature in &response.supported_features {
        let finalized = response.finalized_features.iter().find(|f| f.name == feature.name);
        features.push([
            json!(&*feature.name),
            json!(feature.min_version),
            json!(feature.max_version),
            json!(finalized.map(|f| f.max_version_level)),
        ]);
    }
    if common.json {
        let apis = apis.to_json();
        let features = features.to_json();
        let address = connection.address();
        return Ok(print_json(&json!({ "broker": address, "apis": apis, "features": features }))?);
    }
    apis.print(false)?;
    if !features.is_empty() {
        say("")?;
        features.print(false)?;
    }
    Ok(())
}

/// Kafka's name of an API; also of those that only other brokers have.
fn api_name(key: i16) -> String {
    const OTHERS: [(i16, &str); 48] = [
        (17, "SaslHandshake"),
        (24, "AddPartitionsToTxn"),
        (25, "AddOffsetsToTxn"),
        (26, "EndTxn"),
        (27, "WriteTxnMarkers"),
        (28, "TxnOffsetCommit"),
        (29, "DescribeAcls"),
        (30, "CreateAcls"),
        (31, "DeleteAcls"),
        (34, "AlterReplicaLogDirs"),
        (36, "SaslAuthenticate"),
        (38, "CreateDelegationToken"),
        (39, "RenewDelegationToken"),
        (40, "ExpireDelegationToken"),
        (41, "DescribeDelegationToken"),
        (43, "ElectLeaders"),
        (45, "AlterPartitionReassignments"),
        (46, "ListPartitionReassignments"),
        (48, "DescribeClientQuotas"),
        (49, "AlterClientQuotas"),
        (50, "DescribeUserScramCredentials"),
        (51, "AlterUserScramCredentials"),
        (52, "Vote"),
        (56, "AlterPartition"),
        (57, "UpdateFeatures"),
        (64, "UnregisterBroker"),
        (65, "DescribeTransactions"),
        (66, "ListTransactions"),
        (68, "ConsumerGroupHeartbeat"),
        (69, "ConsumerGroupDescribe"),
        (71, "GetTelemetrySubscriptions"),
        (72, "PushTelemetry"),
        (76, "ShareGroupHeartbeat"),
        (77, "ShareGroupDescribe"),
        (78, "ShareFetch"),
        (79, "ShareAcknowledge"),
        (80, "AddRaftVoter"),
        (81, "RemoveRaftVoter"),
        (83, "InitializeShareGroupState"),
        (84, "ReadShareGroupState"),
        (85, "WriteShareGroupState"),
        (86, "DeleteShareGroupState"),
        (87, "ReadShareGroupStateSummary"),
        (88, "StreamsGroupHeartbeat"),
        (89, "StreamsGroupDescribe"),
        (90, "DescribeShareGroupOffsets"),
        (91, "AlterShareGroupOffsets"),
        (92, "DeleteShareGroupOffsets"),
    ];
    let ours = Api::from_key(key).map(|api| api.row().name);
    let other = OTHERS.iter().find(|(known, _)| *known == key).map(|(_, name)| *name);
    ours.or(other).map_or_else(|| format!("API {key}"), str::to_owned)
}

fn log_dirs(
    common: &Common,
    cluster: &mut Cluster,
    partitions: bool,
    only: Option<i32>,
) -> anyhow::Result<()> {
    let mut brokers = registered(cluster)?;
    brokers.retain(|broker| only.is_none_or(|only| only == broker.id));
    brokers.sort_by_key(|broker| broker.id);
    let mut dirs =
        Table::new(&["broker", "directory", "partitions", "bytes", "total", "usable", "error"]);
    let mut sizes = Table::new(&["broker", "directory", "topic", "partition", "bytes", "lag"]);
    let bytes = |bytes: i64| match bytes {
        ..0 => Value::Null, // Before version 4 nobody says.
        bytes if common.json => json!(bytes),
        bytes => json!(bytes_text(bytes as f64)),
    };
    let without_sizes = |id: i32, directory: Option<&str>, error: String| {
        let [count, size, total, usable] = [const { Value::Null }; 4];
        [json!(id), json!(directory), count, size, total, usable, json!(error)]
    };
    let mut failures = Vec::new();
    for Broker { id, is_fenced, .. } in brokers {
        if is_fenced {
            eprintln!("flowstone: broker {id} is fenced, so its log directories are not known");
            dirs.push(without_sizes(id, None, "fenced".to_owned()));
            continue;
        }
        let response = cluster.call(id, |_| DescribeLogDirsRequest::default().with_topics(None));
        let results = response.and_then(|response| {
            check(|| format!("log directories of broker {id}"), response.error_code, None)?;
            Ok(response.results)
        });
        let results = results.unwrap_or_else(|failure| {
            let error = match &failure {
                Failure::Refused { code, .. } => code_name(*code),
                _ => "no answer".to_owned(),
            };
            dirs.push(without_sizes(id, None, error));
            failures.push(failure);
            Vec::new()
        });
        for dir in results {
            let what = || format!("{} on broker {id}", dir.log_dir);
            if let Err(failure) = check(what, dir.error_code, None) {
                dirs.push(without_sizes(id, Some(&dir.log_dir), code_name(dir.error_code)));
                failures.push(failure);
                continue;
            }
            let all = dir.topics.iter().flat_map(|topic| &topic.partitions);
            let (count, size) =
                all.fold((0, 0), |(count, size), p| (count + 1, size + p.partition_size));
            let total = bytes(dir.total_bytes);
            let usable = bytes(dir.usable_bytes);
            dirs.push([
                json!(id),
                json!(&*dir.log_dir),
                json!(count),
                bytes(size),
                total,
                usable,
                Value::Null,
            ]);
            for topic in &dir.topics {
                for partition in &topic.partitions {
                    sizes.push([
                        json!(id),
                        json!(&*dir.log_dir),
                        json!(topic.name.as_str()),
                        json!(partition.partition_index),
                        json!(partition.partition_size),
                        json!(partition.offset_lag),
                    ]);
                }
            }
        }
    }
    let table = if partitions { sizes } else { dirs };
    table.print(common.json)?;
    fail_with_last(failures)
}
