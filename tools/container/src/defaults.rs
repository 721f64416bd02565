//! The keys that the images set if the user does not.

use crate::Settings;
use crate::settings::DEFAULT;

/// How a file with ZooKeeper is changed.
pub const TO_KRAFT: &str = "Set KAFKA_PROCESS_ROLES, KAFKA_NODE_ID, KAFKA_CONTROLLER_QUORUM_VOTERS and \
                            KAFKA_CONTROLLER_LISTENER_NAMES, and add the controller's listener (docs/containers.md)";
const AUTHORIZER: &str = "authorizer.class.name";
const VOTERS: &str = "controller.quorum.voters";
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

/// Without `process.roles`, the node is broker and controller. Unless other voters are named, it is a whole cluster. That also
/// replaces one broker and its ZooKeeper.
pub fn combined_node(settings: &mut Settings, warnings: &mut Vec<String>) -> Result<(), String> {
    if settings.get("zookeeper.connect").is_some() {
        let source = settings.source("zookeeper.connect");
        let is_above_one =
            |key: &&str| settings.get(key).and_then(|it| it.parse::<i32>().ok()) > Some(1);
        if let Some(key) = ["broker.id"].into_iter().chain(REPLICA_KEYS).find(is_above_one) {
            let other = settings.source(key);
            return Err(format!(
                "{source}: Flowstone does not use ZooKeeper, and {other} suggests several brokers. {TO_KRAFT}"
            ));
        }
        warnings.push(format!(
            "{source}: ZooKeeper gets no metadata. This node is a cluster of its own"
        ));
    }
    if settings.get("listeners").is_none() {
        settings.set("listeners", "PLAINTEXT://:9092", DEFAULT);
        // Containers that share a network with a ZooKeeper or with other voters reach the broker by its host name.
        if settings.get("zookeeper.connect").is_none() && !has_several_voters(settings) {
            settings.fill("advertised.listeners", "PLAINTEXT://localhost:9092", DEFAULT);
        }
    }
    if let Some(class) = settings.get(AUTHORIZER) {
        let source = settings.source(AUTHORIZER).to_owned();
        if !trusts_anonymous_brokers(settings) {
            return Err(format!(
                "{source}: an authorizer needs a controller listener of your choice. {TO_KRAFT}"
            ));
        }
        if class == "kafka.security.authorizer.AclAuthorizer" {
            settings.set(
                AUTHORIZER,
                "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
                &source,
            );
            warnings.push(format!(
                "{source}: StandardAuthorizer is used. ACLs in ZooKeeper do not apply"
            ));
        }
    }
    let id = settings.get("node.id").or_else(|| settings.get("broker.id"));
    let id = id.filter(|id| *id != "-1").unwrap_or("1").to_owned();
    settings.set("process.roles", "broker,controller", DEFAULT);
    settings.fill("node.id", &id, DEFAULT);
    let address = controller_address(settings, &id);
    if settings.get("controller.quorum.bootstrap.servers").is_none() {
        settings.fill(VOTERS, &format!("{id}@{address}"), DEFAULT);
    }
    Ok(())
}

/// Whether the static quorum has more than one controller.
pub fn has_several_voters(settings: &Settings) -> bool {
    settings.list(VOTERS).len() > 1
}

/// Whether a broker without a login has its permissions already. A controller listener without a login then grants nothing new.
fn trusts_anonymous_brokers(settings: &Settings) -> bool {
    let is_anonymous = settings.listeners().iter().any(|(name, protocol)| {
        settings.is_between_brokers(name) && !protocol.has_tls() && !protocol.has_sasl()
    });
    let text = |key: &str| settings.get(key).unwrap_or_default();
    is_anonymous
        && (text("allow.everyone.if.no.acl.found").eq_ignore_ascii_case("true")
            || text("super.users").split(';').any(|it| it.trim() == "User:ANONYMOUS"))
}

/// The address of the controller listener. If there is none, it adds one: where the voters expect this node, or else on loopback.
fn controller_address(settings: &mut Settings, id: &str) -> String {
    const MAP: &str = "listener.security.protocol.map";
    let all = settings.list("listeners");
    let mut named = all.iter().filter_map(|it| it.split_once("://"));
    if let Some((_, address)) = named.find(|(name, _)| settings.is_for_controllers(name)) {
        let on_all = address.trim_start_matches("0.0.0.0").strip_prefix(':');
        return on_all.map_or_else(|| address.to_owned(), |port| format!("127.0.0.1:{port}"));
    }
    let free = (9093..u16::MAX).find(|free| all.iter().all(|it| port(it) != Some(*free)));
    let voters = settings.list(VOTERS);
    let own = voters.iter().find_map(|it| it.strip_prefix(id)?.strip_prefix('@'));
    let address =
        own.map_or_else(|| format!("127.0.0.1:{}", free.unwrap_or_default()), str::to_owned);
    let standard = "PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL";
    settings.fill(MAP, standard, DEFAULT);
    for (key, rest) in [("listeners", format!("//{address}")), (MAP, "PLAINTEXT".to_owned())] {
        let list = settings.list(key);
        let source = settings.source(key).to_owned();
        if !list.iter().any(|it| it.starts_with("CONTROLLER:")) {
            settings.set(key, &format!("{},CONTROLLER:{rest}", list.join(",")), &source);
        }
    }
    address
}

/// The controller's listener name and one replica for the internal topics, as in the `server.properties` that Kafka ships.
pub fn shipped_file(settings: &mut Settings, warnings: &mut Vec<String>) {
    let is_unset = |key: &&str| key.ends_with(".replication.factor") && settings.get(key).is_none();
    let unset: Vec<_> = REPLICA_KEYS.into_iter().filter(is_unset).collect();
    let is_broker = settings.get("process.roles") != Some("controller");
    if is_broker && has_several_voters(settings) && !unset.is_empty() {
        warnings.push(format!(
            "the cluster has several nodes, but topics get one replica and are offline while its broker is down. Before clients connect, set {}",
            unset.join(", ")
        ));
    }
    settings.fill("controller.listener.names", "CONTROLLER", DEFAULT);
    for key in REPLICA_KEYS {
        settings.fill(key, "1", DEFAULT);
    }
}

fn port(listener: &str) -> Option<u16> {
    listener.rsplit_once(':')?.1.parse().ok()
}
