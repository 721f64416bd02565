//! Config changes: each of Kafka's rules once.

use crate::common::{Cluster, after, apply, broker_without_compaction, cluster, config, topic};
use flowstone_controller::ErrorKind::{self, *};
use flowstone_controller::{
    ApiError, BrokerRegistration, ConfigChange, ConfigOp, Decision, NewTopic, Random, Restore,
    Sender, TopicDefaults, alter_configs, register_broker, replace_configs, restore_topic,
};
use flowstone_metadata::features::{ELR_VERSION, TIERED, supported_with_store};
use flowstone_metadata::records::{
    ConfigRecord, FeatureLevelRecord, RegisterBrokerRecord, TopicRecord,
};
use flowstone_metadata::{ConfigResource, Image, MetadataRecord, ResourceKind, log};
use flowstone_types::{LeaderEpoch, NodeId, Offset, Timestamp, Uuid};

const KEY: &str = "segment.ms";
const THROTTLED: &str = "leader.replication.throttled.replicas";

fn image() -> Image {
    let mut image = cluster(&[1]);
    apply(
        &mut image,
        [TopicRecord { name: "t".into(), topic_id: Uuid(500), ..Default::default() }.into()],
    );
    image
}

fn t() -> ConfigResource {
    ConfigResource::topic("t")
}

fn change(op: ConfigOp, key: &str, value: &str) -> ConfigChange {
    ConfigChange { key: key.into(), op, value: Some(value.into()) }
}

fn set(key: &str, value: &str) -> ConfigChange {
    change(ConfigOp::Set, key, value)
}

type Answer = Decision<Vec<(ConfigResource, Result<(), ApiError>)>>;

fn alter(image: &Image, resource: ConfigResource, changes: &[ConfigChange]) -> Answer {
    alter_configs(image, &[(resource, changes.to_vec())], false, &config(), Sender::OwnClient)
}

fn refused(resource: ConfigResource, changes: &[ConfigChange], kind: ErrorKind, message: &str) {
    let decision = alter(&image(), resource, changes);
    assert_eq!(decision.records, []);
    let error = decision.response[0].1.clone().unwrap_err();
    assert_eq!(error.kind, kind, "{error}");
    assert!(error.message.contains(message), "{error}");
}

#[test]
fn a_mirror_topic_needs_new_brokers_and_ends_only_by_a_promotion() {
    let state = |name| [set("flowstone.mirror.state", name)];
    let error = |decision: Answer| decision.response[0].1.clone().unwrap_err().message;
    let of_kafka = RegisterBrokerRecord { broker_id: 9, ..Default::default() };
    for older in [broker_without_compaction(9), of_kafka.into()] {
        let mut mixed = image();
        apply(&mut mixed, [older]);
        assert!(
            error(alter(&mixed, t(), &state("following"))).contains("broker 9 does not support")
        );
    }
    let following = after(&image(), &alter(&image(), t(), &state("following")));
    assert!(error(alter(&following, t(), &state("promoted"))).contains("mirror promote"));
    let replaced =
        replace_configs(&following, &[(t(), Vec::new())], false, &config(), Sender::OwnClient);
    assert_eq!((&replaced.response[0].1, &*replaced.records), (&Ok(()), &[][..]));
    let promoting = after(&following, &alter(&following, t(), &state("promoting")));
    assert_eq!(alter(&promoting, t(), &state("promoted")).records.len(), 1);
}

#[test]
fn the_registry_owns_only_one_compacted_partition_among_new_brokers() {
    let own = |partitions: &[&[i32]], policy, other: Option<MetadataRecord>| {
        let mut cluster = Cluster::new(&[1]);
        cluster.create(topic("_schemas", partitions));
        let mut image = Image::clone(cluster.controller.image());
        apply(&mut image, other);
        let changes = [set("cleanup.policy", policy), set("flowstone.registry.owner", "true")];
        let mut decision = alter(&image, ConfigResource::topic("_schemas"), &changes);
        decision.response.remove(0).1.map_err(|error| error.message)
    };
    let of_kafka = RegisterBrokerRecord { broker_id: 9, ..Default::default() };
    assert_eq!(own(&[&[1]], "compact", None), Ok(()));
    assert!(own(&[&[1], &[1]], "compact", None).unwrap_err().contains("exactly one partition"));
    assert!(own(&[&[1]], "compact,delete", None).unwrap_err().contains("cleanup.policy=compact"));
    assert!(own(&[&[1]], "compact", Some(of_kafka.into())).unwrap_err().contains("broker 9"));
}

#[test]
fn set_delete_append_subtract() {
    let value = |changes: &[ConfigChange], key| {
        let mut now = image();
        for change in changes {
            let decision = alter(&now, t(), std::slice::from_ref(change));
            decision.response[0].1.clone().unwrap();
            now = after(&now, &decision);
        }
        now.config(&t(), key).map(ToString::to_string)
    };
    let append = |value| change(ConfigOp::Append, THROTTLED, value);
    let subtract = |value| change(ConfigOp::Subtract, THROTTLED, value);
    assert_eq!(value(&[set(KEY, "1")], KEY).as_deref(), Some("1"));
    let delete = ConfigChange { key: KEY.into(), op: ConfigOp::Delete, value: None };
    assert_eq!(value(&[set(KEY, "1"), delete], KEY), None);
    assert_eq!(
        value(&[append("0:1,1:1"), append("1:1,2:1")], THROTTLED).as_deref(),
        Some("0:1,1:1,2:1"),
        "once each"
    );
    assert_eq!(
        value(&[append("0:1,1:1,2:1"), subtract("1:1,7:1")], THROTTLED).as_deref(),
        Some("0:1,2:1")
    );
    let from_default = change(ConfigOp::Subtract, "cleanup.policy", "delete");
    assert_eq!(
        value(&[from_default], "cleanup.policy").as_deref(),
        Some(""),
        "may be empty in 4.x"
    );
}

#[test]
fn only_lists_grow() {
    let message = "Can't APPEND to key segment.ms because its type is not LIST.";
    refused(t(), &[change(ConfigOp::Append, KEY, "1")], InvalidConfig, message);
    refused(t(), &[change(ConfigOp::Subtract, KEY, "1")], InvalidConfig, "Can't SUBTRACT");
}

#[test]
fn malformed_requests_are_refused() {
    refused(t(), &[set(KEY, "1"), set(KEY, "2")], InvalidRequest, "duplicate config keys");
    let null = ConfigChange { key: KEY.into(), op: ConfigOp::Set, value: None };
    refused(t(), &[null], InvalidRequest, "Null value not supported for : segment.ms");
    let twice = [(t(), vec![set(KEY, "1")]), (t(), vec![set("flush.ms", "1")])];
    let decision = alter_configs(&image(), &twice, false, &config(), Sender::OwnClient);
    assert!(decision.records.is_empty() && decision.response.iter().all(|(_, r)| r.is_err()));
}

#[test]
fn resources_must_be_right() {
    let named = |kind, name: &str| ConfigResource { kind, name: name.into() };
    let check = |resource, kind, message| refused(resource, &[set(KEY, "1")], kind, message);
    check(ConfigResource::topic(""), InvalidRequest, "Default topic");
    check(ConfigResource::topic("a b"), InvalidTopic, "");
    check(ConfigResource::topic("x"), UnknownTopicOrPartition, "The topic 'x' does not exist.");
    check(named(ResourceKind::Group, ""), InvalidRequest, "Default group");
    check(
        named(ResourceKind::ClientMetrics, ""),
        InvalidRequest,
        "Subscription name can't be empty",
    );
    check(named(ResourceKind::Broker, "one"), InvalidRequest, "base 10");
    check(named(ResourceKind::Broker, "-3"), InvalidRequest, "negative");
    check(ConfigResource::broker(NodeId(7)), BrokerIdNotRegistered, "No node with id 7 found.");
    check(named(ResourceKind::Group, "new"), InvalidConfig, "Unknown group config name");
    for (fine, key) in [
        (named(ResourceKind::Group, "new"), "consumer.session.timeout.ms"),
        (ConfigResource::all_brokers(), "log.flush.interval.ms"),
        (ConfigResource::broker(NodeId(1)), "log.flush.interval.ms"),
        (ConfigResource::broker(NodeId(1)), "a.plug.ins.own.key"),
    ] {
        assert_eq!(alter(&image(), fine, &[set(key, "50000")]).response[0].1, Ok(()), "{key}");
    }
}

/// KIP-714, ClientMetricsConfigs.validate: what a subscription may say, with Kafka's two codes.
#[test]
fn client_metrics_subscriptions_are_checked() {
    let kind = ResourceKind::ClientMetrics;
    let subscription = || ConfigResource { kind, name: "slow-producers".into() };
    let check = |key, value, kind| refused(subscription(), &[set(key, value)], kind, key);
    check("metric", "*", InvalidRequest);
    check("interval.ms", "99", InvalidRequest);
    check("interval.ms", "3600001", InvalidRequest);
    check("interval.ms", "often", InvalidConfig);
    check("match", "client_id", InvalidConfig);
    check("match", "colour=red", InvalidConfig);
    check("match", "client_id=", InvalidConfig);
    check("match", "client_id=a=b", InvalidConfig);
    check("match", "client_id=a(b", InvalidConfig);
    let fine = [
        set("metrics", "org.apache.kafka.producer.,org.apache.kafka.consumer."),
        set("interval.ms", "100"),
        set("match", "client_software_name=apache-kafka-java, client_id = app-[0-9]+\\.x"),
    ];
    let image = image();
    let decision = alter(&image, subscription(), &fine);
    assert_eq!(decision.response[0].1, Ok(()));
    let image = after(&image, &decision);
    let more = alter(&image, subscription(), &[change(ConfigOp::Append, "metrics", "mine.")]);
    let told = after(&image, &more).config(&subscription(), "metrics").map(ToString::to_string);
    assert!(told.unwrap().ends_with("consumer.,mine."), "a list");
    let replaced =
        replace_configs(&image, &[(subscription(), vec![])], false, &config(), Sender::OwnClient);
    assert_eq!(after(&image, &replaced).configs.get(&subscription()), None);
}

/// KIP-848: a group's session outlives its heartbeats, by its own configs or the server's.
#[test]
fn a_groups_session_outlives_its_heartbeats() {
    let group = || ConfigResource { kind: ResourceKind::Group, name: "g".into() };
    let message = "consumer.session.timeout.ms must be greater than consumer.heartbeat.interval.ms";
    let narrow = ["group.consumer.min.session.timeout.ms=5000"];
    let pairs: Vec<(String, String)> = narrow
        .iter()
        .filter_map(|pair| pair.split_once('='))
        .map(|(key, value)| (key.into(), value.into()))
        .collect();
    let config = flowstone_config::Config::dev("data", 9092, &pairs).unwrap().config;
    let decide = |session: &str| {
        let changes = vec![set("consumer.session.timeout.ms", session)];
        alter_configs(&image(), &[(group(), changes)], false, &config, Sender::OwnClient)
            .response
            .remove(0)
            .1
    };
    assert_eq!(decide("5000").unwrap_err().message, message, "the heartbeat's default is 5000");
    assert_eq!(decide("5001"), Ok(()));
}

/// KIP-1066: log directories are cordoned since metadata.version 4.3-IV0.
#[test]
fn directories_are_cordoned_only_where_registrations_tell() {
    let cordon = |metadata_version, sender, directories: &str| {
        let mut image = image();
        let name = flowstone_metadata::features::METADATA_VERSION.into();
        let level =
            FeatureLevelRecord { name, feature_level: metadata_version, ..Default::default() };
        apply(&mut image, [level.into()]);
        let change = vec![set("cordoned.log.dirs", directories)];
        let requests = [(ConfigResource::broker(NodeId(1)), change)];
        alter_configs(&image, &requests, false, &config(), sender).response.remove(0).1
    };
    assert_eq!(cordon(29, Sender::Broker, "/data/1").unwrap_err().kind, InvalidConfig);
    assert_eq!(cordon(30, Sender::Broker, "/data/1"), Ok(()));
    for good in ["*", &config().data_dirs[0]] {
        assert_eq!(cordon(30, Sender::OwnClient, good), Ok(()));
    }
    for bad in ["/elsewhere", &format!("*,{}", config().data_dirs[0])] {
        let refused = cordon(30, Sender::OwnClient, bad).unwrap_err();
        assert!(refused.message.contains("entries of log.dirs"), "{refused}");
    }
}

/// KIP-919: a controller that is no broker has configs too.
#[test]
fn controllers_have_configs() {
    let mut image = image();
    let controller = flowstone_metadata::records::RegisterControllerRecord {
        controller_id: 7,
        ..Default::default()
    };
    apply(&mut image, [controller.into()]);
    let change = [set("log.flush.interval.ms", "5")];
    let decision = alter(&image, ConfigResource::broker(NodeId(7)), &change);
    assert_eq!(decision.response[0].1, Ok(()));
}

/// A resource's changes take effect together or not at all; KAFKA-13609 for the broker's code.
#[test]
fn bad_values_are_refused() {
    refused(
        t(),
        &[set(KEY, "1"), set("bad", "1")],
        InvalidConfig,
        "Unknown topic config name: bad",
    );
    let all = ConfigResource::all_brokers;
    refused(
        all(),
        &[set("node.id", "2")],
        InvalidRequest,
        "Cannot update these configs dynamically",
    );
    refused(all(), &[set("log.flush.interval.ms", "x")], InvalidRequest, "log.flush.interval.ms");
    refused(t(), &[set(KEY, "x")], InvalidConfig, KEY);
    refused(t(), &[set(THROTTLED, &"x".repeat(32_768))], InvalidConfig, "32767");
}

/// Kafka Connect, Schema Registry and Kafka Streams need compacted topics. Brokers of Apache Kafka compact them.
#[test]
fn topics_are_compacted_where_every_broker_can() {
    let mut image = image();
    let brokers = |image: &mut Image, ids: &[i32]| {
        let apache = |id: &i32| {
            let id = *id;
            let features = flowstone_metadata::features::supported();
            RegisterBrokerRecord { broker_id: id, features, ..Default::default() }.into()
        };
        apply(image, ids.iter().map(apache));
    };
    let compact = [set("cleanup.policy", "compact")];
    let by_default = [set("log.cleanup.policy", "compact")];
    let all = ConfigResource::all_brokers;
    let kind = |image: &Image, resource, changes: &[_]| {
        let requests = [(resource, changes.to_vec())];
        let decision = alter_configs(image, &requests, false, &config(), Sender::Broker);
        decision.response[0].1.clone().err().map(|error| error.kind)
    };
    assert_eq!(kind(&image, t(), &compact), None);
    brokers(&mut image, &[2]);
    apply(&mut image, [broker_without_compaction(1)]);
    assert_eq!(kind(&image, t(), &compact), Some(InvalidConfig), "1 cannot compact");
    let appended = [change(ConfigOp::Append, "cleanup.policy", "compact")];
    assert_eq!(kind(&image, t(), &appended), Some(InvalidConfig));
    assert_eq!(kind(&image, all(), &by_default), Some(InvalidRequest));
    assert_eq!(kind(&image, ConfigResource::broker(NodeId(2)), &by_default), None);
    brokers(&mut image, &[1]);
    assert_eq!(kind(&image, t(), &compact), None);
    assert_eq!(kind(&image, all(), &by_default), None);
    // A broker that cannot compact joins. The other configs of the topic can still be changed.
    let mut image = after(&image, &alter(&image, t(), &compact));
    apply(&mut image, [broker_without_compaction(3)]);
    assert_eq!(kind(&image, t(), &[set(KEY, "1000")]), None);
    assert_eq!(kind(&image, t(), &[set("cleanup.policy", "compact,delete")]), Some(InvalidConfig));
}

/// A key store is renewed: the broker has checked it, and the controller has no such listener.
#[test]
fn a_broker_knows_its_own_configs() {
    let renewed = [set("listener.name.internal.ssl.keystore.location", "/etc/kafka/new.p12")];
    let decide = |changes: &[ConfigChange], sender| {
        let requests = [(ConfigResource::broker(NodeId(1)), changes.to_vec())];
        let answers = alter_configs(&image(), &requests, false, &config(), sender).response;
        answers[0].1.clone().map_err(|error| error.kind)
    };
    assert_eq!(decide(&renewed, Sender::Broker), Ok(()));
    assert_eq!(decide(&renewed, Sender::Client), Ok(()));
    assert_eq!(decide(&renewed, Sender::OwnClient), Err(InvalidRequest));
    assert_eq!(decide(&[set("min.insync.replicas", "2")], Sender::Broker), Err(InvalidConfig));
    let long = [set("ssl.cipher.suites", &"x".repeat(32_768))];
    assert_eq!(decide(&long, Sender::Broker), Err(InvalidConfig));
}

/// KIP-1066: the controller does not know which directories a broker has.
#[test]
fn clients_of_the_controller_only_release_directories() {
    let broker = || ConfigResource::broker(NodeId(1));
    let cordon = |image: &Image, directories, sender| {
        let requests = [(broker(), vec![set("cordoned.log.dirs", directories)])];
        alter_configs(image, &requests, false, &config(), sender)
    };
    let image = after(&image(), &cordon(&image(), "/data/1, /data/2", Sender::Broker));
    for (directories, good) in [("/data/2", true), ("", true), ("/data/2,/data/3", false)] {
        let answer = cordon(&image, directories, Sender::Client).response.remove(0).1;
        assert_eq!(answer.map_err(|error| error.kind).err(), (!good).then_some(InvalidConfig));
    }
}

/// A log from 3.x has topic configs that 4.0 removed.
#[test]
fn a_removed_config_does_not_prevent_changes() {
    let mut image = image();
    let old = ConfigRecord {
        resource_type: ResourceKind::Topic.number(),
        resource_name: "t".into(),
        name: "message.format.version".into(),
        value: Some("2.8".into()),
        ..Default::default()
    };
    apply(&mut image, [old.into()]);
    assert_eq!(alter(&image, t(), &[set("retention.ms", "1")]).response[0].1, Ok(()));
    let again = alter(&image, t(), &[set("message.format.version", "2.8")]);
    assert_eq!(again.response[0].1.clone().unwrap_err().kind, InvalidConfig);
}

/// A cluster from Kafka may have them: Kafka changes its listeners while it runs.
#[test]
fn a_stored_config_that_needs_a_restart_does_not_prevent_changes() {
    let mut image = image();
    let broker = || ConfigResource::broker(NodeId(1));
    let stored = |name: &str, value: &str| {
        let record = ConfigRecord {
            resource_type: ResourceKind::Broker.number(),
            resource_name: "1".into(),
            name: name.into(),
            value: Some(value.into()),
            ..Default::default()
        };
        record.into()
    };
    apply(
        &mut image,
        [stored("listeners", "PLAINTEXT://:9094"), stored("cordoned.log.dirs", "/d")],
    );
    assert_eq!(alter(&image, broker(), &[set("log.cleaner.threads", "2")]).response[0].1, Ok(()));
    let again = alter(&image, broker(), &[set("listeners", "PLAINTEXT://:9094")]);
    assert_eq!(again.response[0].1.clone().unwrap_err().kind, InvalidRequest);
}

/// `delete` would take the offsets of whoever was quiet for `retention.ms`.
#[test]
fn the_clusters_own_topics_are_not_deleted_by_age() {
    let mut image = image();
    let name = "__consumer_offsets";
    let topic_id = Uuid(501);
    let topic = TopicRecord { name: name.into(), topic_id, ..Default::default() };
    apply(&mut image, [topic.into()]);
    let offsets = ConfigResource::topic(name);
    for policy in ["delete", "compact,delete"] {
        let decision = alter(&image, offsets.clone(), &[set("cleanup.policy", policy)]);
        let error = decision.response[0].1.clone().unwrap_err();
        assert_eq!((error.kind, decision.records.len()), (InvalidConfig, 0));
        assert!(error.message.contains("committed offsets"), "{error}");
    }
    // Where an earlier release let it pass, the other configs can still be changed.
    let stored = ConfigRecord {
        resource_type: ResourceKind::Topic.number(),
        resource_name: name.into(),
        name: "cleanup.policy".into(),
        value: Some("delete".into()),
        ..Default::default()
    };
    apply(&mut image, [stored.into()]);
    for change in [set(KEY, "1000"), set("cleanup.policy", "compact")] {
        assert_eq!(alter(&image, offsets.clone(), &[change]).response[0].1, Ok(()));
    }
}

/// KAFKA-14136: brokers are told even what stays.
#[test]
fn unchanged_values_are_written_for_brokers_only() {
    let count = |resource: ConfigResource| {
        let image = image();
        let once = after(&image, &alter(&image, resource.clone(), &[set(KEY, "1")]));
        alter(&once, resource, &[set(KEY, "1")]).records.len()
    };
    assert_eq!((count(t()), count(ConfigResource::all_brokers())), (0, 1));
}

#[test]
fn replacing_takes_away_what_is_not_named() {
    let image = image();
    let image =
        after(&image, &alter(&image, t(), &[set("flush.ms", "1"), set("retention.ms", "2")]));
    let replace = |configs: &[(&str, Option<&str>)]| {
        let configs = configs.iter().map(|(k, v)| ((*k).into(), v.map(Into::into))).collect();
        replace_configs(&image, &[(t(), configs)], false, &config(), Sender::OwnClient)
    };
    let now = after(&image, &replace(&[("retention.ms", Some("2")), ("segment.ms", Some("3"))]));
    let told: Vec<_> = now.configs[&t()].iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
    assert_eq!(told, [("retention.ms", "2"), ("segment.ms", "3")]);
    assert_eq!(after(&image, &replace(&[])).configs.get(&t()), None);
    assert!(replace(&[(KEY, None)]).response[0].1.is_err());
}

#[test]
fn validate_only_writes_nothing() {
    let decision =
        alter_configs(&image(), &[(t(), vec![set(KEY, "1")])], true, &config(), Sender::OwnClient);
    assert!(decision.response[0].1.is_ok() && decision.records.is_empty());
}

/// KIP-966.
#[test]
fn min_insync_replicas_and_eligible_leader_replicas() {
    let key = "min.insync.replicas";
    let delete = ConfigChange { key: key.into(), op: ConfigOp::Delete, value: None };
    let broker = ConfigResource::broker(NodeId(1));
    refused(broker.clone(), &[set(key, "2")], InvalidConfig, "Broker-level");
    refused(ConfigResource::all_brokers(), &[delete], InvalidConfig, "cannot be removed");
    let cleared = |image: &Image, resource| {
        alter(image, resource, &[set(key, "2")]).records.into_iter().find_map(|record| match record
        {
            MetadataRecord::ClearElrRecord(record) => Some(record.topic_name),
            _ => None,
        })
    };
    assert_eq!(cleared(&image(), ConfigResource::all_brokers()).as_deref(), Some(""));
    assert_eq!(cleared(&image(), t()).as_deref(), Some("t"));
    let mut without = image();
    let off =
        FeatureLevelRecord { name: ELR_VERSION.into(), feature_level: 0, ..Default::default() };
    apply(&mut without, [off.into()]);
    assert_eq!(alter(&without, broker, &[set(key, "2")]).response[0].1, Ok(()));
    assert_eq!(cleared(&without, t()), None);
}

/// What takes effect together must fit into one batch of the metadata log, by size too.
#[test]
fn large_requests_are_refused_as_a_whole() {
    let list: Vec<String> = (0..3_000).map(|partition| format!("{partition}:1")).collect();
    let throttled = set(THROTTLED, &list.join(","));
    let mut image = image();
    let name = |number: u128| format!("large-{number}");
    apply(
        &mut image,
        (0..600).map(|number| {
            let topic_id = Uuid(10_000 + number);
            TopicRecord { name: name(number), topic_id, ..Default::default() }.into()
        }),
    );
    let alter = |count| {
        let request = |number| (ConfigResource::topic(&name(number)), vec![throttled.clone()]);
        let requests: Vec<_> = (0..count).map(request).collect();
        alter_configs(&image, &requests, false, &config(), Sender::OwnClient)
    };
    let fits = alter(300);
    assert!(fits.records.len() == 300 && fits.response.iter().all(|(_, answer)| answer.is_ok()));
    let version = image.metadata_version();
    let end = Offset(0);
    let epoch = LeaderEpoch(0);
    let now = Timestamp(0);
    assert!(log::batch(&fits.records, version, end, epoch, now).is_ok());
    let large = alter(600);
    assert_eq!(large.records, []);
    let refused = |answer: &Result<(), ApiError>| {
        answer.as_ref().is_err_and(|error| error.kind == PolicyViolation)
    };
    assert!(large.response.iter().all(|(_, answer)| refused(answer)));
}

#[test]
fn a_dead_letter_topic_needs_the_feature_level_and_new_brokers() {
    let group = || ConfigResource { kind: ResourceKind::Group, name: "g".into() };
    let topic = |name| [set("errors.deadletterqueue.topic.name", name)];
    refused(group(), &topic("__t"), InvalidConfig, "must not start with '__'");
    refused(group(), &topic("dlq.t"), InvalidConfig, "share.version=2");
    let mut image = image();
    let level =
        FeatureLevelRecord { name: "share.version".into(), feature_level: 2, ..Default::default() };
    apply(&mut image, [level.into()]);
    assert_eq!(alter(&image, group(), &topic("dlq.t")).records.len(), 1);
    apply(&mut image, [broker_without_compaction(9)]);
    assert_eq!(alter(&image, group(), &topic("dlq.t")).records, []);
    assert_eq!(alter(&image, group(), &topic("")).records.len(), 1);
}

/// A cluster whose broker has a store, and whose topic is tiered.
fn tiered_image() -> Image {
    let mut image = image();
    let features = supported_with_store(true);
    apply(
        &mut image,
        [RegisterBrokerRecord { broker_id: 1, features, ..Default::default() }.into()],
    );
    after(&image, &alter(&image, t(), &[set("remote.storage.enable", "true")]))
}

/// KIP-950.
#[test]
fn tiering_needs_a_store_on_each_broker_and_ends_only_with_a_deletion() {
    let key = "remote.storage.enable";
    refused(t(), &[set(key, "true")], InvalidConfig, "Start broker 1 with");
    let tiered = tiered_image();
    let error = |answer: Answer| answer.response[0].1.clone().err().map(|error| error.kind);
    for wrong in
        [set(key, "false"), change(ConfigOp::Delete, key, ""), set("cleanup.policy", "compact")]
    {
        assert_eq!(error(alter(&tiered, t(), &[wrong])), Some(InvalidConfig));
    }
    let replaced = replace_configs(&tiered, &[(t(), vec![])], false, &config(), Sender::OwnClient);
    assert_eq!(error(replaced), Some(InvalidConfig));
    assert_eq!(
        error(alter(
            &tiered,
            t(),
            &[set(key, "false"), set("remote.log.delete.on.disable", "true")]
        )),
        None
    );
}

#[test]
fn a_restored_topic_has_the_id_of_its_objects_and_only_later_epochs() {
    let mut image = tiered_image();
    let broker = RegisterBrokerRecord {
        fenced: false,
        ..RegisterBrokerRecord::clone(&image.brokers[&NodeId(1)])
    };
    apply(&mut image, [broker.into()]);
    let restore = |image: &Image, name: &str, id, epoch| {
        let topic = NewTopic {
            name: name.into(),
            partitions: 2,
            replication_factor: 1,
            assignments: vec![],
            configs: vec![("remote.storage.enable".into(), Some("true".into()))],
        };
        let restore = Restore { topic, id: Uuid(id), leader_epoch: LeaderEpoch(epoch) };
        let defaults = TopicDefaults { partitions: 1, replication_factor: 1 };
        restore_topic(image, &restore, defaults, &config(), &mut Random(&mut || 0x1234_5678_9abc))
    };
    for (asked, epoch) in [(7, 7), (3, 7), (9, 9)] {
        image = after(&image, &restore(&image, "u", 600, asked).unwrap());
        let epochs =
            image.topics.with_id(Uuid(600)).unwrap().partitions().map(|it| it.1.leader_epoch.0);
        assert_eq!(epochs.collect::<Vec<_>>(), [epoch; 2]);
    }
    assert_eq!(flowstone_controller::highest_schema_id(&image), 1, "its records may name schemas");
    let refused = [("u", 700, 1), ("v", 600, 1), ("v", 1, 1), ("v", 700, i32::MAX)];
    let kinds =
        refused.map(|(name, id, epoch)| restore(&image, name, id, epoch).err().map(|it| it.kind));
    assert_eq!(
        kinds,
        [TopicAlreadyExists, InvalidRequest, InvalidRequest, InvalidRequest].map(Some)
    );
}

#[test]
fn a_release_without_tiering_cannot_join_a_cluster_that_tiers() {
    let joins = |image: &Image, unknown: &str| {
        let mut features = supported_with_store(false);
        features.retain(|feature| !feature.name.starts_with(unknown));
        let broker = BrokerRegistration {
            id: NodeId(2),
            incarnation: Uuid(2),
            end_points: vec![],
            features,
            rack: None,
            log_dirs: vec![Uuid(2000)],
        };
        register_broker(image, 0, broker, 100).is_ok()
    };
    assert!(joins(&image(), TIERED));
    assert_eq!(
        [TIERED, "flowstone.", "nothing"].map(|it| joins(&tiered_image(), it)),
        [false, true, true]
    );
}
