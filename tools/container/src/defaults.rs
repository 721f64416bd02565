//! The keys that the images set if the user does not.

use crate::settings::DEFAULT;
use crate::{Files, Settings};

/// The image declares a volume here, as apache/kafka and cp-kafka do.
const LOG_DIR: &str = "/var/lib/kafka/data";
/// The log directories of the images, each with the paths at which users mount its volume.
const LOG_DIRS: [(&str, &[&str]); 4] = [
    ("/bitnami/kafka/data", &["/bitnami", "/bitnami/kafka", "/bitnami/kafka/data"]),
    ("/tmp/kraft-combined-logs", &["/tmp/kraft-combined-logs"]),
    ("/tmp/kafka-logs", &["/tmp/kafka-logs"]),
    (LOG_DIR, &[]),
];
const REPLICA_KEYS: [&str; 6] = [
    "default.replication.factor",
    "offsets.topic.replication.factor",
    "transaction.state.log.replication.factor",
    "transaction.state.log.min.isr",
    "share.coordinator.state.topic.replication.factor",
    "share.coordinator.state.topic.min.isr",
];

/// Without `listeners`, the node listens on the advertised ports of all interfaces.
pub fn listeners(settings: &mut Settings) {
    let on_all = |it: &String| Some(format!("{}://:{}", it.split_once("://")?.0, port(it)?));
    let all: Vec<_> = settings.list("advertised.listeners").iter().filter_map(on_all).collect();
    if !all.is_empty() {
        let source = settings.source("advertised.listeners").to_owned();
        settings.fill("listeners", &all.join(","), &source);
    }
}

/// Without `process.roles`, the node is a whole cluster. That also replaces one broker and its ZooKeeper.
pub fn single_node(settings: &mut Settings, warnings: &mut Vec<String>) -> Result<(), String> {
    const REMEDY: &str = "Set KAFKA_PROCESS_ROLES, KAFKA_NODE_ID, KAFKA_CONTROLLER_QUORUM_VOTERS and \
                          KAFKA_CONTROLLER_LISTENER_NAMES, and add the controller's listener (docs/containers.md)";
    if settings.get("zookeeper.connect").is_some() {
        let source = settings.source("zookeeper.connect");
        let is_above_one =
            |key: &&str| settings.get(key).and_then(|it| it.parse::<i32>().ok()) > Some(1);
        if let Some(key) = ["broker.id"].into_iter().chain(REPLICA_KEYS).find(is_above_one) {
            let other = settings.source(key);
            return Err(format!(
                "{source}: Flowstone does not use ZooKeeper, and {other} suggests several brokers. {REMEDY}"
            ));
        }
        warnings
            .push(format!("{source}: ZooKeeper is not used. This node is a cluster of its own"));
    }
    if settings.get("authorizer.class.name").is_some() {
        let source = settings.source("authorizer.class.name");
        return Err(format!(
            "{source}: an authorizer needs a controller listener of your choice. {REMEDY}"
        ));
    }
    if settings.get("listeners").is_none() {
        settings.set("listeners", "PLAINTEXT://:9092", DEFAULT);
        // Containers that share a network with a ZooKeeper reach the broker by its host name.
        if settings.get("zookeeper.connect").is_none() {
            settings.fill("advertised.listeners", "PLAINTEXT://localhost:9092", DEFAULT);
        }
    }
    let id = settings.get("node.id").or_else(|| settings.get("broker.id"));
    let id = id.filter(|id| *id != "-1").unwrap_or("1").to_owned();
    settings.set("process.roles", "broker,controller", DEFAULT);
    settings.fill("node.id", &id, DEFAULT);
    settings.fill("controller.listener.names", "CONTROLLER", DEFAULT);
    let address = controller_address(settings);
    if settings.get("controller.quorum.bootstrap.servers").is_none() {
        settings.fill("controller.quorum.voters", &format!("{id}@{address}"), DEFAULT);
    }
    Ok(())
}

/// The address of the controller listener. If there is none, it adds one on loopback.
fn controller_address(settings: &mut Settings) -> String {
    const MAP: &str = "listener.security.protocol.map";
    let all = settings.list("listeners");
    let mut named = all.iter().filter_map(|it| it.split_once("://"));
    if let Some((_, address)) = named.find(|(name, _)| settings.is_for_controllers(name)) {
        let on_all = address.trim_start_matches("0.0.0.0").strip_prefix(':');
        return on_all.map_or_else(|| address.to_owned(), |port| format!("127.0.0.1:{port}"));
    }
    let free = (9093..u16::MAX).find(|free| all.iter().all(|it| port(it) != Some(*free)));
    let address = format!("127.0.0.1:{}", free.unwrap_or_default());
    let standard = "PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL";
    settings.fill(MAP, standard, DEFAULT);
    for (key, rest) in [("listeners", format!("//{address}")), (MAP, "PLAINTEXT".to_owned())] {
        let (list, source) = (settings.list(key), settings.source(key).to_owned());
        if !list.iter().any(|it| it.starts_with("CONTROLLER:")) {
            settings.set(key, &format!("{},CONTROLLER:{rest}", list.join(",")), &source);
        }
    }
    address
}

/// One replica for the internal topics, as in the `server.properties` that Kafka ships.
pub fn single_replicas(settings: &mut Settings) {
    for key in REPLICA_KEYS {
        settings.fill(key, "1", DEFAULT);
    }
}

/// Chooses the directory that is formatted, or else the one on a volume.
pub fn log_dir(settings: &mut Settings, files: &dyn Files) {
    let formatted =
        LOG_DIRS.iter().find(|(dir, _)| files.exists(&format!("{dir}/meta.properties")));
    let mounted = || LOG_DIRS.iter().find(|(_, paths)| paths.iter().any(|it| files.is_volume(it)));
    if settings.get("log.dir").is_none() {
        settings.fill("log.dirs", formatted.or_else(mounted).map_or(LOG_DIR, |it| it.0), DEFAULT);
    }
}

fn port(listener: &str) -> Option<u16> {
    listener.rsplit_once(':')?.1.parse().ok()
}
