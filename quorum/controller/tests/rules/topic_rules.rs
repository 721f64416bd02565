//! The cluster's rules for topics, in each way to create or change a topic.

use crate::common::{Cluster, after, cluster, config, nodes, topic, with_random};
use flowstone_config::Config;
use flowstone_controller::{
    Allowance, ApiError, ConfigChange, ConfigOp, ErrorKind, NewPartitions, NewTopic, Placer,
    Sender, TopicDefaults, alter_configs, create_partitions_within, create_topics, replace_configs,
};
use flowstone_metadata::{ConfigResource, Image};

const DEFAULTS: TopicDefaults = TopicDefaults { partitions: 1, replication_factor: 1 };
const ALL: [&str; 6] = [
    "name.pattern",
    "max.partitions",
    "min.replicas",
    "min.insync.replicas",
    "max.retention.ms",
    "min.durability",
];
const GOOD: &str = "min.insync.replicas=2 retention.ms=1000";
const BAD: &str = "retention.ms=-1 flowstone.durability=memory";
const NONE: [&str; 0] = [];

/// A configuration with all rules. Its defaults break those on `min.insync.replicas` and the retention.
fn ruled() -> Config {
    let values = [r"team\..+|shop", "4", "3", "2", "1000", "written"];
    let keys = ALL.iter().map(|rule| format!("flowstone.topic.rule.{rule}"));
    let set = keys.zip(values.map(String::from)).collect();
    let (config, complaints) = config().with_dynamic(Some(&set), None);
    assert_eq!(complaints, NONE);
    config
}

/// `key=value` sets a key, and `key` alone deletes it.
fn configs(text: &str) -> Vec<(String, Option<String>)> {
    let config = |word: &str| match word.split_once('=') {
        Some((key, value)) => (key.to_owned(), Some(value.to_owned())),
        None => (word.to_owned(), None),
    };
    text.split_whitespace().map(config).collect()
}

fn new(name: &str, partitions: i32, replication_factor: i16, set: &str) -> NewTopic {
    NewTopic { partitions, replication_factor, configs: configs(set), ..topic(name, &[]) }
}

/// The rules that an answer names.
fn broken<T>(answer: Result<T, ApiError>) -> Vec<&'static str> {
    let Err(error) = answer else { return Vec::new() };
    assert_eq!(error.kind, ErrorKind::BrokenTopicRule, "{error}");
    ALL.into_iter().filter(|rule| error.message.contains(&format!(".rule.{rule}="))).collect()
}

fn create(topic: NewTopic) -> Vec<&'static str> {
    let image = cluster(&[1, 2, 3]);
    let mut decision =
        with_random(|random| create_topics(&image, &[topic], DEFAULTS, false, &ruled(), random));
    let broken = broken(decision.response.remove(0).1);
    assert_eq!(decision.records.is_empty(), !broken.is_empty());
    broken
}

/// A cluster whose topic is older than the rules.
fn with_old(topic: NewTopic) -> Image {
    let image = cluster(&[1, 2, 3]);
    let decision =
        with_random(|random| create_topics(&image, &[topic], DEFAULTS, false, &config(), random));
    after(&image, &decision)
}

fn change(before: &str, changes: &str) -> Vec<&'static str> {
    let changes = configs(changes).into_iter().map(|(key, value)| {
        let op = if value.is_some() { ConfigOp::Set } else { ConfigOp::Delete };
        ConfigChange { key, op, value }
    });
    let request = [(ConfigResource::topic("old"), changes.collect())];
    let image = with_old(new("old", 9, 1, before));
    broken(alter_configs(&image, &request, false, &ruled(), Sender::Broker).response.remove(0).1)
}

#[test]
fn a_new_topic_is_judged_with_its_defaults() {
    assert_eq!(create(new("team.a", 4, 3, GOOD)), NONE);
    assert_eq!(create(new("other", 5, 2, BAD)), ALL);
    assert_eq!(create(new("team.a", -1, -1, "")), ALL[2..5]);
    let assigned = NewTopic { configs: configs(GOOD), ..topic("team.a", &[&[1, 2]]) };
    assert_eq!(create(assigned), ["min.replicas"]);
    for name in ["my.team.a", "shops", "workshop"] {
        assert_eq!(create(new(name, 1, 3, GOOD)), ["name.pattern"], "the whole name must match");
    }
}

#[test]
fn the_retention_rule_spares_only_topics_that_are_only_compacted() {
    let with = |policy: &str| {
        create(new("shop", 1, 3, &format!("min.insync.replicas=2 cleanup.policy={policy}")))
    };
    assert_eq!(with("compact"), NONE);
    assert_eq!(with("compact,delete"), ["max.retention.ms"]);
    assert_eq!(change(GOOD, "cleanup.policy="), ["max.retention.ms"], "nothing is ever deleted");
    assert_eq!(change("cleanup.policy=compact", "cleanup.policy"), ["max.retention.ms"]);
}

#[test]
fn a_refused_topic_does_not_stop_the_others_of_its_request() {
    let image = cluster(&[1, 2, 3]);
    let topics = [new("team.a", 1, 1, GOOD), new("team.b", 1, 3, GOOD)];
    let decision =
        with_random(|random| create_topics(&image, &topics, DEFAULTS, false, &ruled(), random));
    let message = &decision.response[0].1.as_ref().unwrap_err().message;
    let want =
        "Topic 'team.a': replication factor=1 breaks the rule flowstone.topic.rule.min.replicas=3.";
    assert!(message.starts_with(want), "{message}");
    assert!(after(&image, &decision).topics.named("team.b").is_some());
}

#[test]
fn the_topics_of_the_cluster_and_of_its_tools_are_spared() {
    for name in [
        "__transaction_state",
        "__remote_log_metadata",
        "_schemas",
        "mm2-offsets.a.internal",
        "mm2-fork.orders.internal",
        "a.checkpoints.internal",
        "a_checkpoints_internal",
        "heartbeats",
    ] {
        assert_eq!(create(new(name, 5, 1, BAD)), NONE, "{name}");
    }
    for name in [
        "app-KSTREAM-AGGREGATE-STATE-STORE-0000000003-repartition",
        "app-join-subscription-response-topic",
        "app-KTABLE-FK-JOIN-SUBSCRIPTION-REGISTRATION-0000000006-topic",
    ] {
        let want = ["min.replicas", "min.insync.replicas", "min.durability"];
        assert_eq!(create(new(name, 5, 1, BAD)), want, "{name}");
    }
    assert_eq!(create(new("app-counts-changelog", 5, 1, BAD)), ALL[2..]);
    assert_eq!(create(new("a.heartbeats", 5, 1, BAD)), ALL[1..]);
    assert_eq!(create(new("__mine.internal", 5, 1, BAD)), ALL);
}

#[test]
fn a_copy_is_spared_until_it_is_writable() {
    let following = "flowstone.mirror.state=following";
    assert_eq!(create(new("orders", 5, 1, &format!("{BAD} {following}"))), NONE);
    assert_eq!(change(following, BAD), NONE);
    let promoted = "flowstone.mirror.state=promoted";
    assert_eq!(change("flowstone.mirror.state=promoting", &format!("{BAD} {promoted}")), NONE);
    assert_eq!(change(promoted, BAD), ALL[4..]);
}

#[test]
fn a_change_of_configs_is_judged_only_by_what_it_makes_worse() {
    assert_eq!(change(BAD, "segment.ms=5"), NONE);
    assert_eq!(change(BAD, BAD), NONE);
    assert_eq!(change(BAD, "retention.ms=5000"), NONE);
    assert_eq!(change("retention.ms=5000", "retention.ms=5001"), ["max.retention.ms"]);
    assert_eq!(change(GOOD, "flowstone.durability=written"), NONE);
    assert_eq!(change(GOOD, &format!("min.insync.replicas=1 {BAD}")), ALL[3..]);
    assert_eq!(change(GOOD, "min.insync.replicas retention.ms"), ALL[3..5], "the defaults return");
}

#[test]
fn alter_configs_is_judged_by_the_keys_that_it_leaves_out() {
    let replace = |set: &str| {
        let image = with_old(new("old", 1, 1, GOOD));
        let request = [(ConfigResource::topic("old"), configs(set))];
        let mut decision = replace_configs(&image, &request, false, &ruled(), Sender::Broker);
        broken(decision.response.remove(0).1)
    };
    assert_eq!(replace(&format!("{GOOD} segment.ms=5")), NONE);
    assert_eq!(replace("segment.ms=5"), ALL[3..5]);
}

#[test]
fn new_partitions_are_judged_only_by_their_number() {
    let grow = |count| {
        let image = with_old(new("old", 1, 1, BAD));
        let more = [NewPartitions { name: "old".into(), count, assignments: None }];
        let placer = Placer::of(&image);
        let rules = ruled().topic_rules();
        let mut decision = with_random(|random| {
            let allowance = &mut Allowance::unbounded();
            create_partitions_within(&placer, &more, false, &rules, random, allowance)
        });
        broken(decision.response.remove(0).1)
    };
    assert_eq!(grow(4), NONE);
    assert_eq!(grow(5), ["max.partitions"]);
}

#[test]
fn a_reassignment_is_refused_only_if_it_lowers_the_replicas() {
    let mut cluster = Cluster::new(&[1, 2, 3, 4]);
    cluster.create(topic("two", &[&[1, 2]]));
    cluster.create(topic("four", &[&[1, 2, 3, 4]]));
    let rules = ruled().topic_rules();
    let mut reassign = |name: &str, target: &[i32]| {
        let topics = [(name.to_owned(), vec![(0, Some(nodes(target)))])];
        let answers = cluster.try_decide(|it| it.alter_reassignments(&topics, true, &rules));
        broken(answers.unwrap().remove(0).1.remove(0).1)
    };
    assert_eq!(reassign("four", &[1, 2]), ["min.replicas"]);
    assert_eq!(reassign("four", &[1, 2, 3]), NONE);
    assert_eq!(reassign("two", &[1]), ["min.replicas"]);
    assert_eq!(reassign("two", &[1, 3]), NONE);
    assert_eq!(reassign("two", &[1, 2, 3]), NONE);
    assert_eq!(reassign("two", &[1, 2]), NONE, "the way back of an unfinished reassignment");
}

#[test]
fn a_wrong_rule_is_refused() {
    for (rule, value, want) in [
        ("name.pattern", "team(", "Not a regular expression: unclosed group"),
        ("name.pattern", "a)|(b", "Not a regular expression: unopened group"),
        ("name.pattern", "", "non-empty"),
        ("max.retention.ms", "-1", "at least 1"),
    ] {
        let set = [(format!("flowstone.topic.rule.{rule}"), value.to_owned())].into();
        let error = config().check_broker(&set, |_| true, true).unwrap_err();
        assert!(error.contains(want), "{error}");
    }
    assert!(config().topic_rules().is_empty());
    assert!(ruled().without_topic_rules().topic_rules().is_empty());
}
