//! Files that users of MirrorMaker 2 have published, rewritten: their keys and their tricks, with our own names and values.

use super::*;

/// Two clusters with the most common aliases. `;` separates lines.
const CLUSTERS: &str = "clusters=source, target; source.bootstrap.servers=s:9092; target.bootstrap.servers=t:9092; \
    source->target.enabled=true";
const FACTORS: &str = "replication.factor=1; checkpoints.topic.replication.factor=1; heartbeats.topic.replication.factor=1; \
    offset-syncs.topic.replication.factor=1; offset.storage.replication.factor=1; status.storage.replication.factor=1; \
    config.storage.replication.factor=1";

/// Where a file is from, its other keys, and the name of `orders` in the target or the key that is refused.
const FILES: [(&str, &str, Result<&str, &str>); 12] = [
    (
        "Apache Kafka's sample",
        "source->target.topics=.*; target->source.enabled=true; target->source.topics=.*",
        Ok("source.orders"),
    ),
    (
        "an observatory, with other aliases in the names of topics",
        "source.cluster.alias=west; target.cluster.alias=east; source->target.groups=.*; \
         source->target.emit.heartbeats.enabled=false; source->target.emit.checkpoints.enabled=false; \
         value.converter=org.apache.kafka.connect.converters.ByteArrayConverter; topics.exclude=.*[-.]internal, __.*",
        Ok("west.orders"),
    ),
    (
        "a sensor network, with SCRAM and only new records",
        "source.security.protocol=SASL_PLAINTEXT; source.sasl.mechanism=SCRAM-SHA-512; source.sasl.jaas.config=x; \
         config.providers=env; config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider; \
         target->source.enabled=false; target.producer.max.request.size=4000000; offset-syncs.topic.location=target; \
         replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy; tasks.max=4; \
         source->target.sync.group.offsets.enabled=true; source->target.emit.checkpoints.interval.seconds=20; \
         source.consumer.isolation.level=read_committed; source.consumer.auto.offset.reset=latest",
        Ok("orders"),
    ),
    (
        "a migration, without new topics and configs",
        "refresh.topics.enabled=false; refresh.groups.enabled=true; refresh.groups.interval.seconds=30; \
         sync.topic.configs.enabled=false; sync.topic.acls.enabled=false; emit.heartbeats.interval.seconds=2; \
         sync.group.offsets.enabled=true; replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
        Ok("orders"),
    ),
    (
        "a setup for Kubernetes, with an empty separator and empty aliases",
        "source.config.storage.replication.factor=3; target.offset.storage.replication.factor=3; \
         target->source.emit.checkpoints.enabled=true; topics.blacklist=__.*; groups.blacklist=connect-.*; \
         replication.policy.separator=; source.cluster.alias=; target.cluster.alias=",
        Ok("orders"),
    ),
    (
        "a data centre, with tuned clients",
        "source.max.poll.records=9000; source.receive.buffer.bytes=8000000; source.max.partition.fetch.bytes=8000000; \
         target.message.max.bytes=9000000; target.compression.type=gzip; target.buffer.memory=90000000; target.batch.size=90000",
        Ok("source.orders"),
    ),
    (
        "the guide of Azure Event Hubs",
        "target.security.protocol=SASL_SSL; target.sasl.mechanism=PLAIN; target.sasl.jaas.config=x",
        Ok("source.orders"),
    ),
    (
        "a demo of two active sites",
        "target->source.enabled=true; sync.topic.acls.enabled=true",
        Ok("source.orders"),
    ),
    (
        "a proof of concept with converters",
        "value.converter=org.apache.kafka.connect.json.JsonConverter",
        Err("value.converter"),
    ),
    (
        "a demo with a comment behind a value",
        "target->source.enabled=false # unused",
        Err("target->source.enabled"),
    ),
    (
        "the guide of Azure HDInsight, with a capital letter",
        "Replication.factor=3",
        Err("Replication.factor"),
    ),
    (
        "a guide with a factor for each cluster, which MirrorMaker 2 ignores",
        "target.replication.factor=1",
        Err("target.replication.factor"),
    ),
];

fn parse(keys: &str) -> Result<Config, String> {
    let lines = [CLUSTERS, FACTORS, keys].into_iter().flat_map(|text| text.split(';'));
    let pairs = lines.map(|line| line.split_once('=').unwrap());
    Config::parse(pairs.map(|(key, value)| (key.trim().to_owned(), value.to_owned())))
}

#[test]
fn each_file_starts_or_names_its_key() {
    for (origin, keys, expected) in FILES {
        let name =
            parse(keys).map(|it| it.flows[0].policy.remote(&it.flows[0].source.label, "orders"));
        match (name, expected) {
            (Ok(name), Ok(expected)) => assert_eq!(name, expected, "{origin}"),
            (Err(why), Err(key)) => assert!(why.starts_with(key), "{origin}: {why}"),
            (found, _) => panic!("{origin}: {found:?}"),
        }
    }
}

#[test]
fn an_empty_alias_changes_the_topics_and_not_connects_own_names() {
    let empty = "replication.policy.separator=; source.cluster.alias=";
    let flow = parse(empty).unwrap().flows.remove(0);
    assert_eq!((&*flow.group, &*flow.offsets_topic), ("source-mm2", "mm2-offsets.source.internal"));
    assert_eq!(flow.policy.checkpoints(&flow.source.label), "checkpointsinternal");
    assert!(!flow.policy.has_passed("target", "orders"));
    let both = parse(&format!("{empty}; target->source.enabled=true")).unwrap();
    assert!(both.flows[0].is_in_ring("orders"));
    assert!(parse("replication.policy.separator=").unwrap_err().contains("only both"));
}
