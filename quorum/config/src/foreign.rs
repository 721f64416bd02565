//! Keys that many `server.properties` files have, but that the server of Kafka 4.4 does not define. They are ignored.
//!
//! Separate because they are not in the table: they have no type, no default and no effect. A key that someone
//! may rely on for security or durability must not be here.

use crate::keys::{METRICS, REMOTE_METADATA};

const CLIENTS: &str = "read by clients only";
const VENDORS: &str = "read by another vendor's add-on only";
const TOOLS: &str = "read by installers only; the cluster's id is in meta.properties";
const INSTALLERS: &str = "read by a container image or an installer only";
const REMOVED: &str = "gone since Kafka 4.0";
const ZOOKEEPER: &str = "there is no ZooKeeper";
const QUOTA_DEFAULTS: &str = "default quotas are set with flowstone quotas set";
const LISTENERS: &str = "listeners and advertised.listeners say it";
const FEATURES: &str = "the cluster's features decide, such as metadata.version";
const TIMESTAMPS: &str =
    "use log.message.timestamp.before.max.ms and log.message.timestamp.after.max.ms";

/// Why this key has no effect, if it is one of them.
pub(crate) fn not_read(name: &str) -> Option<&'static str> {
    let by_prefix = PREFIXES.iter().find(|(prefix, _)| name.starts_with(prefix));
    let by_name = || NAMES.iter().find(|(_, names)| names.contains(&name)).map(|(why, _)| *why);
    by_prefix.map(|(_, why)| *why).or_else(by_name)
}

const PREFIXES: &[(&str, &str)] = &[
    ("zookeeper.", ZOOKEEPER),
    ("control.plane.", ZOOKEEPER),
    ("password.encoder.", REMOVED),
    ("metrics.jmx.", METRICS),
    ("metrics.context.", METRICS),
    ("kafka.csv.metrics.", METRICS),
    ("rsm.config.", "remote.log.storage.manager.impl.prefix names another prefix"),
    ("rlmm.config.", REMOTE_METADATA),
    ("remote.log.metadata.", REMOTE_METADATA),
    ("confluent.", VENDORS),
    ("cruise.control.", VENDORS),
    ("strimzi.", VENDORS),
    ("kafka.rest.", VENDORS),
    ("jmx.", INSTALLERS),
    ("log4j.", INSTALLERS),
    ("tools.log4j.", INSTALLERS),
];

const NAMES: &[(&str, &[&str])] = &[
    (TOOLS, &["cluster.id"]),
    (
        INSTALLERS,
        &[
            "gc.log.opts",
            "heap.opts",
            "jvm.performance.opts",
            "kraft.cluster.id",
            "logs.dir",
            "opts",
            "ssl.key.credentials",
            "ssl.keystore.credentials",
            "ssl.keystore.filename",
            "ssl.truststore.credentials",
            "ssl.truststore.filename",
        ],
    ),
    (
        FEATURES,
        &["eligible.leader.replicas.enable", "group.share.enable", "inter.broker.protocol.version"],
    ),
    (TIMESTAMPS, &["log.message.timestamp.difference.max.ms"]),
    (QUOTA_DEFAULTS, &["quota.producer.default", "quota.consumer.default"]),
    (LISTENERS, &["port", "host.name", "advertised.host.name", "advertised.port"]),
    (
        REMOVED,
        &[
            "auto.include.jmx.reporter",
            "broker.id.generation.enable",
            "controlled.shutdown.max.retries",
            "controlled.shutdown.retry.backoff.ms",
            "delegation.token.master.key", // `loading.rs` gives its value to the key's new name.
            "early.start.listener",
            "group.coordinator.new.enable",
            "group.share.max.groups",
            "leader.imbalance.per.broker.percentage",
            "log.message.downconversion.enable",
            "log.message.format.version",
            "metadata.log.segment.min.bytes",
            "offsets.commit.required.acks",
            "reserved.broker.max.id",
            "unstable.metadata.versions.enable",
        ],
    ),
    (
        CLIENTS,
        &[
            "acks",
            "allow.auto.create.topics",
            "auto.commit.interval.ms",
            "auto.offset.reset",
            "batch.size",
            "bootstrap.controllers",
            "bootstrap.servers",
            "buffer.memory",
            "check.crcs",
            "client.dns.lookup",
            "client.id",
            "client.rack",
            "default.api.timeout.ms",
            "delivery.timeout.ms",
            "enable.auto.commit",
            "enable.idempotence",
            "enable.metrics.push",
            "exclude.internal.topics",
            "fetch.max.wait.ms",
            "fetch.min.bytes",
            "group.id",
            "group.instance.id",
            "group.protocol",
            "group.remote.assignor",
            "heartbeat.interval.ms",
            "interceptor.classes",
            "isolation.level",
            "key.deserializer",
            "key.serializer",
            "linger.ms",
            "max.block.ms",
            "max.in.flight.requests.per.connection",
            "max.partition.fetch.bytes",
            "max.poll.interval.ms",
            "max.poll.records",
            "max.request.size",
            "metadata.max.age.ms",
            "metadata.max.idle.ms",
            "metadata.recovery.rebootstrap.trigger.ms",
            "metadata.recovery.strategy",
            "partition.assignment.strategy",
            "partitioner.adaptive.partitioning.enable",
            "partitioner.availability.timeout.ms",
            "partitioner.class",
            "partitioner.ignore.keys",
            "receive.buffer.bytes",
            "reconnect.backoff.max.ms",
            "reconnect.backoff.ms",
            "retries",
            "retry.backoff.max.ms",
            "retry.backoff.ms",
            "sasl.mechanism", // `rules.rs` compares this key and the next with the listeners.
            "security.protocol",
            "send.buffer.bytes",
            "session.timeout.ms",
            "share.acknowledgement.mode",
            "share.acquire.mode",
            "transaction.timeout.ms",
            "transactional.id",
            "value.deserializer",
            "value.serializer",
        ],
    ),
];
