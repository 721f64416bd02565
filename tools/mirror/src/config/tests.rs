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

#[test]
fn an_exclusion_that_no_name_can_match_is_refused() {
    for list in [
        "payroll   # stays",
        "payroll; hr",
        "payroll hr",
        "payroll\thr",
        "payroll\u{ff0c}hr",
        "payroll\u{200b}",
        "'payroll'",
        "[payroll, hr]",
        "{payroll}",
        "/payroll/",
        "pay%",
        r"pay\\.roll",
        "^payroll$^hr$",
        "${SECRET}",
        "hr|pay roll",
        r"\Qpay.*\E",
    ] {
        for key in ["a->b.topics.exclude", "topics.blacklist", "config.properties.exclude"] {
            assert!(parse(&format!("{key}=x, {list}")).unwrap_err().starts_with(key), "{list}");
        }
    }
    for list in [
        r"^pay[\-\.]?roll$",
        "(hr, payroll)",
        r"(?i)PAY\w{4}",
        "(?!orders).*",
        r"\Qpay\E\p{Lower}+",
        "pay[^ ]+ ?",
        "(?x)payroll | hr",
    ] {
        let topics = flow(&format!("topics.exclude={list}")).topics;
        assert!(!topics.selects("payroll") && topics.selects("orders"), "{list}");
    }
    assert!(
        parse("groups.exclude=night shift").is_ok() && parse("groups.exclude=g # old").is_err()
    );
}

#[test]
fn an_exclusion_with_a_foreign_separator_stops_only_the_topics_that_it_may_mean() {
    let flow = flow("topics.exclude=secret/.*, hr:payroll, plain");
    let means = |topic| flow.doubtful_exclusions.iter().any(|it| it.1.matches(topic) == Some(true));
    assert!(["secret.keys", "secret", "hr-payroll", "payroll"].into_iter().all(means));
    assert!(!["orders", "secrets", "plain"].into_iter().any(means));
}

#[test]
fn an_exclusion_that_another_replaces_is_named() {
    assert!(parse("topics.exclude=payroll\ntopics.exclude=hr").unwrap_err().contains("set twice"));
    let config = parse("topics.exclude=payroll\na->b.topics.exclude=hr").unwrap();
    assert_eq!(config.without_effect, ["topics.exclude"]);
}

#[test]
fn latest_counts_only_where_mirror_maker_reads_it() {
    let read = ["a.consumer.", "a->b.consumer.", "a->b.source.consumer."];
    let ignored = [
        "",
        "consumer.",
        "source.consumer.",
        "a.",
        "b.consumer.",
        "a->b.consumer.override.",
        "a->b.source.cluster.",
    ];
    for prefix in read.into_iter().chain(ignored) {
        let config = parse(&format!("{prefix}auto.offset.reset=latest")).unwrap();
        let found = [config.flows[0].starts_at_end, config.without_effect.is_empty()];
        assert_eq!(found, [read.contains(&prefix); 2], "{prefix}");
    }
    assert!(
        !flow("a->b.consumer.auto.offset.reset=latest\na.consumer.auto.offset.reset=earliest")
            .starts_at_end
    );
}

#[test]
fn an_alias_may_contain_the_separator() {
    let flow = flow(
        "replication.policy.separator=-\nsource.cluster.alias=dc-1\ntarget.cluster.alias=dc-2",
    );
    assert_eq!(flow.policy.origin("dc-2-orders"), Some(("dc-2", "orders")));
    let names = ["dc-2-orders", "dc-3-dc-2-orders", "dc-1-orders", "dc-20-orders"];
    assert_eq!(names.map(|it| flow.policy.has_passed("dc-2", it)), [true, true, false, false]);
    assert!(flow.policy.is_heartbeats("dc-2-dc-1-heartbeats"));
}

#[test]
fn names_that_no_flow_can_take_apart_make_a_ring() {
    for line in [
        "b->a.replication.policy.separator=_",
        "source.cluster.alias=west",
        &format!("a->b.{IDENTITY}"),
    ] {
        assert!(flow(&format!("b->a.enabled=true\n{line}")).is_in_ring("orders"), "{line}");
        assert!(
            !flow(&format!("b->a.enabled=true\ntopics=orders\n{line}")).is_in_ring("orders"),
            "{line}"
        );
    }
}

#[test]
fn stray_lines_start_unless_they_may_continue_a_list() {
    let config = parse("exclude.internal.topics=true\n```=\n//=a comment\n---=\nEOF=").unwrap();
    assert_eq!(config.without_effect.len(), 5);
    assert!(parse("topics.exclude=hr,\npayroll=").unwrap_err().contains("backslash"));
}
