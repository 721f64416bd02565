//! What the mirror does with each key of MirrorMaker 2's file.

/// The keys of a flow that are read. They stand alone, or behind `A->B.`.
pub const OF_FLOW: &[&str] = &[
    "mode",
    "source.cluster.alias",
    "target.cluster.alias",
    "topics",
    "topics.exclude",
    "topics.exclude.version",
    "topics.blacklist",
    "groups",
    "groups.exclude",
    "groups.blacklist",
    "config.properties.exclude",
    "config.properties.blacklist",
    "use.defaults.from",
    "replication.policy.class",
    "replication.policy.separator",
    "replication.policy.internal.topic.separator.enabled",
    "replication.factor",
    "checkpoints.topic.replication.factor",
    "heartbeats.topic.replication.factor",
    "refresh.topics.enabled",
    "refresh.topics.interval.seconds",
    "sync.topic.configs.enabled",
    "sync.topic.acls.enabled",
    "sync.topic.acls.interval.seconds",
    "emit.checkpoints.enabled",
    "emit.checkpoints.interval.seconds",
    "sync.group.offsets.enabled",
    "sync.group.offsets.interval.seconds",
    "emit.heartbeats.enabled",
    "emit.heartbeats.interval.seconds",
    "heartbeats.replication.enabled",
];

/// The keys of Connect's worker that are read. They may also stand behind the target's alias.
pub const OF_WORKER: &[&str] = &[
    "group.id",
    "offset.storage.topic",
    "offset.storage.partitions",
    "offset.storage.replication.factor",
];

/// The beginnings of the keys that tune Connect or Java's clients.
const WITHOUT_EFFECT: &[&str] = &[
    "tasks.",
    "task.",
    "worker.",
    "name",
    "connector.class",
    "plugin.",
    "listeners",
    "rest.",
    "dedicated.mode.",
    "exactly.once.",
    "errors.",
    "config.storage.",
    "status.storage.",
    "offset.flush.",
    "offset.lag.max",
    "offset-syncs.",
    "emit.offset-syncs.",
    "refresh.groups.",
    "sync.topic.configs.interval.seconds",
    "use.incremental.alter.configs",
    "add.source.alias.to.metrics",
    "metric.",
    "metrics.",
    "scheduled.rebalance.",
    "session.timeout.ms",
    "heartbeat.interval.ms",
    "rebalance.timeout.ms",
    "connect.protocol",
    "topic.creation.",
    "topic.tracking.",
    "consumer.",
    "producer.",
    "admin.",
    "client.",
    "acks",
    "batch.size",
    "buffer.memory",
    "compression.",
    "linger.ms",
    "max.",
    "fetch.",
    "retries",
    "retry.",
    "reconnect.",
    "receive.buffer.bytes",
    "send.buffer.bytes",
    "socket.",
    "connections.",
    "metadata.",
    "delivery.timeout.ms",
    "default.api.timeout.ms",
    "enable.idempotence",
    "enable.auto.commit",
    "request.timeout.ms",
    "message.max.bytes",
    "access.control.",
    "response.http.",
    "inter.worker.",
    "connector.client.config.override.policy",
    "connector.plugin.version",
    "config.action.reload",
    "transaction.boundary",
    "transaction.timeout.ms",
    "allow.auto.create.topics",
    "auto.commit.interval.ms",
    "check.crcs",
    "exclude.internal.topics",
    "partition.assignment.strategy",
    "auto.include.jmx.reporter",
    "enable.metrics.push",
    "partitioner.",
];

/// The beginnings of a key that say which of Java's clients gets it.
const CLIENTS: &[&str] = &[
    "consumer.override.",
    "producer.override.",
    "admin.override.",
    "consumer.",
    "producer.",
    "admin.",
];

/// The beginnings of comments in other languages, and of what surrounds a file in a web page or in a script. Java reads
/// such a line as a key.
const STRAY: &[&str] = &["//", "/*", "*/", ";", "--", "```", "~~~", "...", "<", "EOF"];

/// What the mirror does with a key.
#[derive(PartialEq, Eq, Debug)]
pub enum Treatment {
    Read,
    WithoutEffect,
    /// The mirror does not start. The text says why.
    Refused(&'static str),
}

/// Where a key stands.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    File,
    Cluster,
    Flow,
}

/// A client's key without `consumer.` or the like.
pub fn of_client(key: &str) -> &str {
    CLIENTS.iter().find_map(|prefix| key.strip_prefix(prefix)).unwrap_or(key)
}

/// Whether a client's key says how connections are secured.
pub fn is_security(key: &str) -> bool {
    key == "security.protocol" || key.starts_with("ssl.") || key.starts_with("sasl.")
}

/// `key` is without the prefix of its scope. An unknown key is refused: a mistake in `protect` must not let a field leave.
pub fn treatment(scope: Scope, key: &str, value: &str) -> Treatment {
    let of_side = ["source.cluster.", "target.cluster.", "source.", "target."];
    let of_side = of_side.into_iter().find_map(|prefix| key.strip_prefix(prefix));
    let inner = of_side.unwrap_or(key);
    let client = of_client(inner);
    let is_for_cluster = scope != Scope::Flow && of_side.is_none();
    let class = value.rsplit('.').next().unwrap_or_default();
    let only = |known: &[&str], why| {
        if known.contains(&class) { Treatment::WithoutEffect } else { Treatment::Refused(why) }
    };
    match (scope, key) {
        (Scope::File, _) if key.is_empty() || STRAY.iter().any(|it| key.starts_with(it)) => {
            Treatment::WithoutEffect
        }
        (Scope::File, "clusters")
        | (Scope::Flow, "enabled")
        | (Scope::Cluster, "request.timeout.ms") => Treatment::Read,
        (Scope::File, _) if key.starts_with("config.providers") => Treatment::Read,
        (Scope::Flow, _) if key.starts_with("protect.") => Treatment::Read,
        _ if key.starts_with("protect.") => {
            Treatment::Refused("field rules stand behind a flow, as in A->B.protect.")
        }
        (Scope::File | Scope::Flow, _) if OF_FLOW.contains(&key) => Treatment::Read,
        _ if OF_WORKER.contains(&key)
            || matches!(client, "isolation.level" | "auto.offset.reset") =>
        {
            Treatment::Read
        }
        _ if is_security(client) || client == "bootstrap.servers" => {
            if is_for_cluster {
                Treatment::Read
            } else {
                Treatment::Refused("set it for the cluster, behind the cluster's alias")
            }
        }
        _ if key.starts_with("transforms") || key.starts_with("predicates") => Treatment::Refused(
            "Connect's transformations are Java classes; the protect keys remove or mask fields",
        ),
        // Connect ignores the internal converters since Kafka 3.0.
        (_, "internal.key.converter" | "internal.value.converter") => Treatment::WithoutEffect,
        _ if key.ends_with(".converter") => {
            only(&["ByteArrayConverter"], "records are copied as bytes")
        }
        _ if key.contains(".converter.") => Treatment::WithoutEffect,
        _ if key.ends_with("filter.class")
            || matches!(client, "forwarding.admin.class" | "interceptor.classes") =>
        {
            let known = [
                "",
                "DefaultTopicFilter",
                "DefaultGroupFilter",
                "DefaultConfigPropertyFilter",
                "ForwardingAdmin",
            ];
            only(&known, "the mirror cannot load Java classes")
        }
        _ if WITHOUT_EFFECT.iter().any(|prefix| inner.starts_with(prefix)) => {
            Treatment::WithoutEffect
        }
        (Scope::Cluster, _) if OF_FLOW.contains(&key) => {
            Treatment::Refused("set it alone, or behind a flow such as A->B.")
        }
        _ if value.is_empty() || key.ends_with(',') => Treatment::Refused(
            "this key is unknown. If the line continues a list, end the line before it with a backslash. A comment begins with #",
        ),
        _ => Treatment::Refused("this key is unknown, or its cluster is not in `clusters`"),
    }
}
