use super::*;

const TWO: &str = "clusters=a, b\na.bootstrap.servers=a1:9092, SSL://a2:9093\nb.bootstrap.servers=b1\na->b.enabled=true\n";
const IDENTITY: &str =
    "replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy\n";

fn parse(more: &str) -> Result<Config, String> {
    let text = [TWO, more].concat();
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    Config::parse(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())))
}

fn flow(more: &str) -> FlowConfig {
    parse(more).unwrap().flows.remove(0)
}

#[test]
fn the_defaults_of_copy_are_those_of_mirror_maker() {
    let copy = flow("");
    assert_eq!((copy.name(), copy.mode), ("a->b".to_owned(), Mode::Copy));
    assert_eq!((&*copy.group, &*copy.offsets_topic), ("a-mm2", "mm2-offsets.a.internal"));
    assert_eq!(copy.source.bootstrap, "a1:9092,a2:9093");
    assert!(copy.every.source_heartbeats.is_some() && copy.every.group_offsets.is_none());
    assert!(copy.topics.selects("orders") && !copy.groups.selects("console-consumer-1"));
    assert!(!copy.configs.selects("min.insync.replicas"));
}

#[test]
fn exact_writes_nothing_to_the_source_and_copies_group_offsets() {
    let every = flow("a->b.mode=exact").every;
    assert!(
        every.source_heartbeats.is_none()
            && every.heartbeats.is_none()
            && every.checkpoints.is_none()
    );
    assert!(every.group_offsets.is_some());
}

#[test]
fn the_nearest_key_counts() {
    let flow = flow(
        "topics=x\na->b.topics=y\nsecurity.protocol=SSL\nb.producer.security.protocol=SASL_SSL\n\
         b.offset.storage.topic=o\na.consumer.isolation.level=read_uncommitted\na->b.protect.r.keep=id",
    );
    assert!(flow.topics.selects("y") && !flow.topics.selects("x"));
    assert_eq!(
        [&flow.source, &flow.target].map(|it| &*it.security["security.protocol"]),
        ["SSL", "SASL_SSL"]
    );
    assert_eq!((&*flow.offsets_topic, flow.isolation), ("o", IsolationLevel::ReadUncommitted));
    assert_eq!(flow.protect, [("r.keep".to_owned(), "id".to_owned())]);
}

#[test]
fn tuning_is_named_and_starts() {
    let config = parse(
        "tasks.max=8\nb.producer.linger.ms=5\na->b.source.consumer.fetch.max.bytes=9\nconfig.storage.replication.factor=1",
    );
    assert_eq!(config.unwrap().without_effect.len(), 4);
    let of_worker = parse(
        "connector.client.config.override.policy=All\nb.inter.worker.key.ttl.ms=0\na->b.transaction.boundary=poll\n\
         internal.key.converter=org.apache.kafka.connect.json.JsonConverter\na.check.crcs=false",
    );
    assert_eq!(of_worker.unwrap().without_effect.len(), 5);
}

#[test]
fn a_key_that_cannot_be_honoured_is_named() {
    for line in [
        "a->b.protct.r.keep=id",
        "a->c.protect.r.keep=id",
        "protect.r.keep=id",
        "a->b.transforms=mask",
        "replication.policy.class=com.example.Policy",
        "topic.filter.class=com.example.Filter",
        "value.converter=org.apache.kafka.connect.json.JsonConverter",
        "a->b.producer.override.sasl.jaas.config=x",
        "a.consumer.sasl.mechanism=PLAIN\na.sasl.mechanism=GSSAPI",
        "a->b.topics=(",
        "a->b.mode=fast",
        "replication.factor=three",
        "a.topics=x",
    ] {
        let key = line.split_once('=').unwrap().0;
        let why = parse(line).unwrap_err();
        assert!(why.contains(key), "{line}: {why}");
    }
}

#[test]
fn topics_that_would_return_under_their_name_are_found() {
    let both = format!("{IDENTITY}b->a.enabled=true\nb->a.topics=replies");
    assert!(flow(&both).is_in_ring("replies") && !flow(&both).is_in_ring("orders"));
    assert!(!flow("b->a.enabled=true").is_in_ring("orders"));
    let three = format!(
        "{IDENTITY}clusters=a,b,c\nc.bootstrap.servers=c1\nb->c.enabled=true\nc->a.enabled=true"
    );
    assert!(flow(&three).is_in_ring("orders") && !flow(&three).is_in_ring("heartbeats"));
}

#[test]
fn rules_that_would_protect_nothing_stop_the_start() {
    let twice = parse("a->b.protect.r.topics=orders\na->b.protect.r.topics=payments");
    assert!(twice.err().unwrap().contains("a->b.protect.r.topics: it is set twice"));
    let reversed = parse("b->a.protect.r.topics=orders");
    assert!(reversed.err().unwrap().contains("this flow is not enabled"));
}
