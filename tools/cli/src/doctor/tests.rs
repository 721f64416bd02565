//! A healthy node and cluster, and wrong ones that differ from them in one thing each.

use super::*;
use crate::client::Partition;
use State::{Unknown, Warning, Wrong};
use flowstone_config::Source;
use flowstone_health::{log_directories_of, racks};
use flowstone_wire::symptoms::Symptom;
use flowstone_wire::tiered::TieredStatus;

fn setting(value: &str) -> Setting {
    Setting { value: Some(value.to_owned()), source: Source::Default as i8 }
}

fn broker(id: i32) -> Broker {
    let settings = [
        ("advertised.listeners", ""),
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("auto.create.topics.enable", "false"),
        ("controller.listener.names", "CONTROLLER"),
        ("default.replication.factor", "3"),
        ("flowstone.durability", "flushed"),
        ("flowstone.metrics.listener", "0.0.0.0:9644"),
        ("flowstone.metrics.password", "set"),
        ("listener.security.protocol.map", "CLIENTS:SSL,LOCAL:PLAINTEXT,CONTROLLER:SSL"),
        ("listeners", "CLIENTS://:9092,LOCAL://localhost:9093"),
        ("log.retention.hours", "168"),
        ("process.roles", "broker"),
        ("ssl.client.auth", "required"),
        ("ssl.truststore.location", "/etc/flowstone/ca.pem"),
    ];
    let settings = settings.map(|(key, value)| (key.to_owned(), setting(value)));
    Broker {
        id,
        address: format!("broker{id}.example.com:9092"),
        rack: Some(format!("rack{id}")),
        fenced: false,
        reached: Ok(()),
        settings: settings.into(),
    }
}

fn topic(name: &str) -> Topic {
    let settings = [
        ("cleanup.policy", "delete"),
        ("flowstone.durability", "flushed"),
        ("min.insync.replicas", "2"),
        ("retention.bytes", "1073741824"),
        ("retention.ms", "604800000"),
        ("segment.bytes", "1073741824"),
        ("unclean.leader.election.enable", "false"),
    ];
    let partition = |index| Partition {
        index,
        leader: 1,
        epoch: 0,
        replicas: vec![1, 2, 3],
        isr: vec![1, 2, 3],
    };
    Topic {
        name: name.to_owned(),
        internal: false,
        partitions: vec![partition(0), partition(1)],
        settings: settings.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
    }
}

fn voter(id: i32) -> Voter {
    let host = Some(format!("controller{id}"));
    Voter { id, host, lag: Some(12), silent_ms: 400, is_only_broker: false }
}

fn grant(principal: &str, host: &str) -> Grant {
    Grant { principal: principal.to_owned(), host: host.to_owned(), resource: "orders".to_owned() }
}

/// What the metrics of a node say of a certificate that expires in years, and could not be renewed.
fn failed_renewal() -> Vec<Certificate> {
    let metrics = "flowstone_certificate_ends_timestamp_seconds{listener=\"SSL\"} 100000000\n\
                   flowstone_certificate_renewal_failed{listener=\"SSL\"} 1\n";
    certificates::parse(metrics, 0)
}

/// What the metrics of a node say of a certificate with so many seconds left.
fn certificate(seconds_left: i64) -> Vec<Certificate> {
    const NOW: i64 = 1_800_000_000;
    let name = "flowstone_certificate_ends_timestamp_seconds";
    let end = NOW + seconds_left;
    certificates::parse(&format!("# TYPE {name} gauge\n{name}{{listener=\"SSL\"}} {end}\n"), NOW)
}

fn billing(members: usize, lag: i64) -> crate::lag::Group {
    use crate::lag::{Group, Log, Member, Progress};
    let partition = Progress {
        committed: Some(0),
        reader: (members > 0).then_some(0),
        log: Some(Log { start: 0, end: lag, stable_end: None }),
        ..Progress::default()
    };
    Group {
        name: "billing".to_owned(),
        members: Some(vec![Member::default(); members]),
        partitions: Some(vec![partition]),
        ..Group::default()
    }
}

/// Three brokers with one topic, seen from the host of the first, and three controllers.
fn healthy() -> Facts {
    let disk = |broker| Disk {
        broker,
        path: "/data".to_owned(),
        problem: None,
        total_and_free: Some((1 << 40, 1 << 39)),
    };
    let dir =
        LogDir { path: "/data".to_owned(), problem: None, encrypted: Ok(true), device: Some(1) };
    Facts {
        address: "broker1:9092".to_owned(),
        cluster: Ok(ClusterFacts {
            id: Some("ours".to_owned()),
            brokers: vec![broker(1), broker(2), broker(3)],
            quorum: Some(Quorum { leader: 7, voters: vec![voter(7), voter(8), voter(9)] }),
            topics: vec![topic("orders")],
            disks: vec![disk(1), disk(2), disk(3)],
            groups: vec![billing(2, 7)],
            adding: BTreeMap::new(),
            grants: Some(vec![grant("User:shop", "*"), grant("User:*", "10.0.0.2")]),
            nodes: BTreeMap::new(),
            broken: BTreeMap::new(),
            stuck: BTreeMap::new(),
            symptoms: Vec::new(),
            times: BTreeMap::new(),
            slow: Vec::new(),
            tiered: BTreeMap::new(),
            unanswered: Vec::new(),
        }),
        file: Some(Ok(NodeFile {
            node: 1,
            cluster_id: Some("ours".to_owned()),
            metrics: None,
            metrics_login: None,
            has_tls: true,
            target: Target::Broker("broker1:9092".to_owned()),
            set: BTreeMap::from([
                ("log.retention.hours".to_owned(), Some("168".to_owned())),
                ("ssl.key.password".to_owned(), None),
            ]),
            warnings: Vec::new(),
            dirs: vec![dir],
        })),
        certificates: Some(Ok(certificate(14 * 86_400))),
        instead: None,
        daemon_runs: true,
        service: Some(Service {
            state: "active".to_owned(),
            at_boot: "enabled".to_owned(),
            restarts: 0,
        }),
        host: vec![Finding::good("kernel", "Linux 6.1")],
    }
}

fn cluster(facts: &mut Facts) -> &mut ClusterFacts {
    facts.cluster.as_mut().unwrap()
}

fn voters(facts: &mut Facts) -> &mut Vec<Voter> {
    &mut cluster(facts).quorum.as_mut().unwrap().voters
}

fn set(facts: &mut Facts, key: &str, value: &str) {
    cluster(facts).brokers[0].settings.insert(key.to_owned(), setting(value));
}

fn set_topic(facts: &mut Facts, key: &str, value: &str) {
    cluster(facts).topics[0].settings.insert(key.to_owned(), value.to_owned());
}

fn file(facts: &mut Facts) -> &mut NodeFile {
    facts.file.as_mut().unwrap().as_mut().unwrap()
}

fn problems(findings: Vec<Finding>) -> Vec<Finding> {
    findings.into_iter().filter(|finding| finding.state != State::Good).collect()
}

/// A change to the healthy cluster, and the one finding that it must lead to, with a part of its evidence.
type Case = (fn(&mut Facts), &'static str, State, &'static str);

fn check_cases(judge: fn(&Facts) -> Vec<Finding>, always: &[&str], cases: &[Case]) {
    for (index, (spoil, check, state, evidence)) in cases.iter().enumerate() {
        let mut facts = healthy();
        spoil(&mut facts);
        let mut found = problems(judge(&facts));
        found.retain(|finding| !always.contains(&finding.check));
        let [finding] = found.as_slice() else { panic!("case {index}, {check}: {found:#?}") };
        assert_eq!((finding.check, finding.state), (*check, *state), "case {index}");
        assert!(finding.found.contains(evidence), "case {index}: {}", finding.found);
        assert!(*state == Unknown || !finding.advice.is_empty(), "case {index} has no next step");
    }
}

#[test]
fn a_healthy_cluster_has_no_problems() {
    assert_eq!(problems(diagnose(&healthy())), []);
    // A partition with one replica takes acks=all whatever min.insync.replicas says.
    let mut single = healthy();
    for topic in &mut cluster(&mut single).topics {
        topic.settings.insert("min.insync.replicas".to_owned(), "2".to_owned());
        for partition in &mut topic.partitions {
            partition.replicas.truncate(1);
            partition.isr.truncate(1);
            partition.leader = partition.replicas[0];
        }
    }
    assert_eq!(problems(diagnose(&single)), []);
}

#[test]
fn each_wrong_node_and_cluster_is_found_and_named() {
    let cases: &[Case] = &[
        (|it| it.cluster = Err("connection refused".to_owned()), "broker", Wrong, "refused"),
        (|it| it.service.as_mut().unwrap().restarts = 9, "restarts", Warning, "9 times"),
        (
            |it| {
                let state = "activating".to_owned();
                it.service = Some(Service { state, at_boot: "enabled".to_owned(), restarts: 9 });
            },
            "restarts",
            Wrong,
            "9 times",
        ),
        (
            |it| it.file = Some(Err(FileProblem::Unreadable("f: Permission denied".to_owned()))),
            "configuration",
            Unknown,
            "with sudo",
        ),
        (
            |it| it.file = Some(Err(FileProblem::Wrong(vec!["f:3: no number".to_owned()]))),
            "configuration",
            Wrong,
            "f:3: no number",
        ),
        (
            |it| file(it).warnings.push("unknown key x".to_owned()),
            "configuration",
            Warning,
            "unknown key x",
        ),
        (
            |it| file(it).dirs[0].problem = Some("is not formatted".to_owned()),
            "log directories",
            Wrong,
            "/data: is not formatted",
        ),
        (
            |it| {
                let value = setting("24");
                cluster(it).brokers[0].settings.insert("log.retention.hours".to_owned(), value);
            },
            "values in force",
            Warning,
            "log.retention.hours: 168 in the file, 24 in the node",
        ),
        (|it| cluster(it).brokers[1].fenced = true, "brokers", Wrong, "broker 2 is fenced"),
        (
            |it| cluster(it).brokers[1].reached = Err("no such host".to_owned()),
            "addresses",
            Wrong,
            "broker 2 at broker2.example.com:9092: no such host",
        ),
        (
            |it| cluster(it).quorum.as_mut().unwrap().leader = -1,
            "controllers",
            Wrong,
            "no controller is active",
        ),
        (|it| voters(it)[2].lag = Some(50_000), "controllers", Warning, "controller 9 lacks 50000"),
        (
            |it| voters(it)[2].silent_ms = 11_000,
            "controllers",
            Warning,
            "9 has not fetched for 11 s",
        ),
        (|it| voters(it)[2].lag = None, "controllers", Warning, "9 has not fetched since"),
        (|it| cluster(it).topics[0].partitions[1].leader = -1, "leaders", Wrong, "orders-1"),
        (
            |it| cluster(it).topics[0].partitions[1].isr = vec![1, 3],
            "replicas",
            Warning,
            "orders-1",
        ),
        (
            |it| cluster(it).disks[2].problem = Some("KAFKA_STORAGE_ERROR".to_owned()),
            "disks",
            Wrong,
            "broker 3 /data: KAFKA_STORAGE_ERROR",
        ),
        (
            |it| cluster(it).disks[2].total_and_free = Some((1 << 40, 1 << 33)),
            "free space",
            Wrong,
            "broker 3 /data: 100 % full, 8",
        ),
        (
            |it| cluster(it).groups = vec![billing(0, 20_000)],
            "consumer groups",
            Warning,
            "billing: 20000 records behind, without consumers",
        ),
        (
            |it| cluster(it).unanswered.push("quorum: timed out".to_owned()),
            "request",
            Unknown,
            "quorum: timed out",
        ),
        (
            |it| it.host.push(Finding::new("swap", Warning, "60", "Lower it.")),
            "swap",
            Warning,
            "60",
        ),
    ];
    check_cases(diagnose, &[], cases);
}

#[test]
fn groups_that_are_not_known_are_not_said_to_keep_up() {
    let mut facts = healthy();
    let keep_up = |facts: &Facts| diagnose(facts).iter().any(|it| it.found == "all keep up");
    assert!(keep_up(&facts));
    cluster(&mut facts).unanswered.push("consumer groups: broker 2 is silent".to_owned());
    assert!(!keep_up(&facts));
}

#[test]
fn the_new_replica_of_a_move_is_no_slow_broker() {
    let mut facts = healthy();
    cluster(&mut facts).topics[0].partitions[0].replicas.push(4);
    let has = |facts: &Facts, check| problems(diagnose(facts)).iter().any(|it| it.check == check);
    assert_eq!([has(&facts, "replicas"), has(&facts, "moves")], [true, false]);
    cluster(&mut facts).adding.insert(("orders".to_owned(), 0), vec![4]);
    assert_eq!([has(&facts, "replicas"), has(&facts, "moves")], [false, true]);
    cluster(&mut facts).topics[0].partitions[0].isr.pop();
    assert_eq!([has(&facts, "replicas"), has(&facts, "moves")], [true, true]);
}

#[test]
fn each_stage_of_a_move_is_as_writable_as_its_leader_makes_it() {
    use flowstone_wire::nodes::Node;
    // Brokers 2 and 3 are added to broker 1, and min.insync.replicas is 2.
    let moving = |isr: &[i32], software: &str| {
        let mut facts = healthy();
        let cluster = cluster(&mut facts);
        cluster.topics[0].partitions[0].isr = isr.to_vec();
        cluster.adding.insert(("orders".to_owned(), 0), vec![2, 3]);
        let node = Node { id: 1, software: software.to_owned(), ..Node::default() };
        cluster.nodes.insert(1, node);
        let failed = |all| problems(all).iter().map(|it| it.check).collect::<Vec<_>>().join(" ");
        [failed(health(cluster)), failed(can_stop(cluster, &[2], false).unwrap())]
    };
    assert_eq!(moving(&[1], "0.6.0"), ["moves", ""]);
    assert_eq!(moving(&[1, 2], "0.6.0"), ["moves", ""]);
    assert_eq!(moving(&[1, 2, 3], "0.6.0"), ["", ""]);
    assert_eq!(moving(&[1], "Apache Kafka"), ["writable moves", ""]);
    assert_eq!(moving(&[1, 2], "Apache Kafka"), ["moves", "writable"]);
}

#[test]
fn a_silent_broker_that_is_back_is_said_to_be_in_sync() {
    use flowstone_wire::symptoms::{Kind, Symptom};
    let mut facts = healthy();
    cluster(&mut facts)
        .symptoms
        .push(Symptom { kind: Kind::SilentBroker as i8, ..Symptom::default() });
    let advice = |facts: &Facts| {
        diagnose(facts).into_iter().find(|it| it.check == "silent brokers").unwrap().advice
    };
    assert!(advice(&facts).starts_with("The broker is in sync again."));
    cluster(&mut facts).topics[0].partitions[0].isr.pop();
    assert!(advice(&facts).contains("If it is down, start it."));
}

#[test]
fn the_most_urgent_comes_first() {
    let mut facts = healthy();
    cluster(&mut facts).topics[0].partitions[0].isr = vec![1];
    cluster(&mut facts).unanswered.push("x".to_owned());
    let found: Vec<_> = problems(diagnose(&facts)).iter().map(|it| (it.check, it.state)).collect();
    assert_eq!(
        found,
        [
            ("writable", Wrong),
            ("replicas", Warning),
            ("in sync in one rack", Warning),
            ("request", Unknown)
        ]
    );
}

/// The next step depends on where the node stands.
#[test]
fn a_silent_node_gets_the_advice_that_fits() {
    let advice = |state: Option<&str>, daemon_runs| {
        let mut facts = healthy();
        facts.cluster = Err("refused".to_owned());
        facts.daemon_runs = daemon_runs;
        facts.service = facts.service.filter(|_| state.is_some());
        if let (Some(service), Some(state)) = (&mut facts.service, state) {
            state.clone_into(&mut service.state);
        }
        problems(diagnose(&facts)).remove(0).advice
    };
    assert!(advice(Some("failed"), false).contains("journalctl -u flowstone -n 50"));
    assert!(advice(Some("activating"), true).contains("may still be starting"));
    assert!(advice(None, false).contains("No flowstoned runs on this host"));
}

/// A host that runs one of these is healthy all the same.
#[test]
fn a_node_that_cannot_be_asked_is_not_wrong() {
    let found = |instead| {
        let mut facts = healthy();
        facts.cluster = Err("no broker".to_owned());
        facts.instead = Some(instead);
        let reviewed = problems(review(&facts)).into_iter().filter(|it| it.state == Wrong).count();
        let found = problems(diagnose(&facts));
        assert_eq!(facts.has_answer(), found.is_empty());
        (reviewed, found.iter().map(|it| (it.check, it.state)).collect::<Vec<_>>())
    };
    assert_eq!(found(Instead::Controller(Ok(()))), (0, vec![]));
    let silent = Instead::Controller(Err("refused".to_owned()));
    assert_eq!(found(silent), (0, vec![("controller", Wrong)]));
    let secured = Instead::NotAsked("it needs TLS".to_owned());
    assert_eq!(found(secured), (0, vec![("broker", Unknown)]));
}

/// What a command cannot see stays open in each review.
const BY_HAND: [&str; 2] = ["alerts", "failover"];

#[test]
fn a_cluster_that_is_ready_has_only_manual_steps_left() {
    let found: Vec<_> = problems(review(&healthy())).iter().map(|it| it.check).collect();
    assert_eq!(found, BY_HAND);
}

#[test]
fn each_point_that_is_not_ready_is_found_and_named() {
    let cases: &[Case] = &[
        (
            |it| it.service.as_mut().unwrap().at_boot = "disabled".to_owned(),
            "start at boot",
            Warning,
            "disabled",
        ),
        (|it| file(it).dirs[0].encrypted = Ok(false), "disk encryption", Warning, "/data"),
        (|it| voters(it).truncate(1), "controllers", Warning, "1"),
        (|it| voters(it).push(voter(4)), "controllers", Warning, "4"),
        (
            |it| cluster(it).topics[0].partitions[0].replicas = vec![1],
            "copies of records",
            Warning,
            "one: orders",
        ),
        (|it| cluster(it).brokers[0].rack = None, "racks", Warning, "1 brokers without"),
        (
            |it| set_topic(it, "unclean.leader.election.enable", "true"),
            "unclean elections",
            Warning,
            "orders",
        ),
        (
            |it| {
                set_topic(it, "retention.bytes", "-1");
                set_topic(it, "retention.ms", "-1");
            },
            "retention",
            Warning,
            "orders",
        ),
        // Two partitions of 800 GiB on a disk of 1 TiB.
        (
            |it| set_topic(it, "retention.bytes", "858993459200"),
            "retention",
            Wrong,
            "1602 GiB may be kept on 1024 GiB",
        ),
        (
            |it| set(it, "listener.security.protocol.map", "CLIENTS:SASL_PLAINTEXT"),
            "listeners",
            Warning,
            "CLIENTS is SASL_PLAINTEXT",
        ),
        (
            |it| cluster(it).brokers[0].address = "localhost:9092".to_owned(),
            "addresses",
            Warning,
            "localhost:9092",
        ),
        (|it| set(it, "authorizer.class.name", ""), "access control", Warning, "none"),
        (|it| set(it, "flowstone.durability", "written"), "durability", Warning, "written"),
        (|it| set(it, "auto.create.topics.enable", "true"), "topic creation", Warning, "clients"),
        (|it| set(it, "flowstone.metrics.listener", ""), "metrics", Warning, "off"),
        (|it| set(it, "flowstone.metrics.password", ""), "metrics", Warning, "0.0.0.0:9644"),
        (|it| set(it, "ssl.truststore.location", ""), "truststore", Warning, "none for CLIENTS"),
        (
            |it| {
                set(it, "listener.security.protocol.map", "CLIENTS:SASL_SSL,CONTROLLER:SSL");
                set(it, "sasl.enabled.mechanisms", "PLAIN,OAUTHBEARER");
            },
            "OAuth",
            Warning,
            "unsigned tokens on CLIENTS",
        ),
        (
            |it| set(it, "flowstone.metrics.listener", "127.0.0.1:9644"),
            "metrics",
            Warning,
            "127.0.0.1:9644",
        ),
    ];
    check_cases(review, &BY_HAND, cases);
}

#[test]
fn controllers_and_copies_in_wrong_places_are_found_and_named() {
    let cases: &[Case] = &[
        (|it| voters(it)[1].host = voter(7).host, "controllers", Warning, "2 of 3 are on"),
        (|it| voters(it).clear(), "controllers", Unknown, "did not answer"),
        (|it| set(it, "process.roles", "broker,controller"), "roles", Warning, "broker 1"),
        (|it| voters(it)[1].id = 2, "node ids", Warning, "the id 2"),
        (|it| file(it).node = 5, "node ids", Warning, "node 5"),
        (
            |it| {
                let mut offsets = Topic { internal: true, ..topic("__consumer_offsets") };
                offsets.partitions[0].replicas = vec![1];
                cluster(it).topics.push(offsets);
            },
            "copies of records",
            Warning,
            "one: __consumer_offsets",
        ),
        (
            |it| set(it, "offsets.topic.replication.factor", "1"),
            "copies of records",
            Warning,
            "factor=1",
        ),
        (|it| set_topic(it, "min.insync.replicas", "1"), "acknowledgements", Warning, "1 of 3"),
        (|it| set_topic(it, "min.insync.replicas", "3"), "acknowledgements", Warning, "3 of 3"),
        (
            |it| {
                for each in &mut cluster(it).brokers {
                    each.rack = broker(1).rack;
                }
            },
            "places of copies",
            Warning,
            "orders",
        ),
        (
            |it| {
                for each in &mut cluster(it).brokers {
                    each.address = format!("one:909{}", each.id);
                }
            },
            "places of copies",
            Warning,
            "orders",
        ),
    ];
    check_cases(review, &BY_HAND, cases);
}

#[test]
fn each_open_door_is_found_and_named() {
    let cases: &[Case] = &[
        (
            |it| set(it, "listener.security.protocol.map", "CLIENTS:SSL,CONTROLLER:PLAINTEXT"),
            "listeners",
            Warning,
            "CONTROLLER is PLAINTEXT",
        ),
        (|it| set(it, "ssl.client.auth", "requested"), "identities", Warning, "CLIENTS"),
        (
            |it| set(it, "listener.name.clients.ssl.client.auth", "none"),
            "identities",
            Warning,
            "CLIENTS",
        ),
        (|it| set(it, "super.users", "User:a; User:ANONYMOUS"), "access control", Warning, "super"),
        (
            |it| set(it, "allow.everyone.if.no.acl.found", "true"),
            "access control",
            Warning,
            "allow.everyone",
        ),
        (|it| cluster(it).grants = Some(Vec::new()), "ACLs", Warning, "none"),
        (
            |it| cluster(it).grants = Some(vec![grant("User:*", "*")]),
            "ACLs",
            Warning,
            "User:* on orders",
        ),
    ];
    check_cases(review, &BY_HAND, cases);
}

#[test]
fn what_was_not_read_does_not_pass_for_ready() {
    let cases: &[Case] = &[
        (
            |it| cluster(it).brokers[1].fenced = true,
            "not reviewed",
            Warning,
            "broker 2 is unreachable",
        ),
        (|it| cluster(it).unanswered.push("denied".to_owned()), "not reviewed", Warning, "denied"),
    ];
    check_cases(review, &BY_HAND, cases);
}

#[test]
fn a_topic_may_be_less_durable_than_its_brokers() {
    let memory = |it: &mut Facts| set_topic(it, "flowstone.durability", "memory");
    check_cases(review, &BY_HAND, &[(memory, "durability", Warning, "topic orders: memory")]);
}

#[test]
fn a_key_that_was_deleted_from_the_file_is_still_in_force() {
    let started_with = |it: &mut Facts| {
        let setting = Setting { source: Source::StaticBroker as i8, ..setting("6") };
        cluster(it).brokers[0].settings.insert("num.partitions".to_owned(), setting);
    };
    let cases: &[Case] = &[
        (started_with, "values in force", Warning, "num.partitions: not in the file, 6 in"),
        (|it| cluster(it).brokers[0].settings.clear(), "values in force", Unknown, "broker 1"),
    ];
    check_cases(diagnose, &[], cases);
}

#[test]
fn a_node_of_another_cluster_is_found_whatever_its_id() {
    let other = |it: &mut Facts| file(it).cluster_id = Some("theirs".to_owned());
    check_cases(review, &BY_HAND, &[(other, "node ids", Wrong, "cluster theirs, not ours")]);
}

#[test]
fn a_certificate_that_ends_soon_is_found() {
    const CHECK: &str = "certificates";
    let cases: &[Case] = &[
        (
            |it| it.certificates = Some(Ok(certificate(300_000))),
            CHECK,
            Warning,
            "SSL: expires in 3",
        ),
        (|it| it.certificates = Some(Ok(certificate(-1))), CHECK, Wrong, "SSL: expired"),
        (|it| it.certificates = Some(Err("refused".to_owned())), CHECK, Unknown, "refused"),
        (|it| it.certificates = Some(Ok(failed_renewal())), CHECK, Wrong, "listener SSL"),
    ];
    check_cases(diagnose, &[], cases);
    check_cases(review, &BY_HAND, cases);
}

/// Each broker keeps 1602 GiB, and has two directories on file systems of 1024 GiB.
#[test]
fn directories_on_one_file_system_count_once() {
    let state = |second_device, free_elsewhere| {
        let mut facts = healthy();
        set_topic(&mut facts, "retention.bytes", "858993459200");
        let path = "/second".to_owned();
        let first = file(&mut facts).dirs[0].clone();
        let second = LogDir { path: path.clone(), device: Some(second_device), ..first };
        file(&mut facts).dirs.push(second);
        for broker in 1..=3 {
            let free = if broker == 1 { 1 << 39 } else { free_elsewhere };
            let total_and_free = Some((1 << 40, free));
            let disk = Disk { broker, path: path.clone(), problem: None, total_and_free };
            cluster(&mut facts).disks.push(disk);
        }
        review(&facts).iter().find(|finding| finding.check == "retention").unwrap().state
    };
    assert_eq!(state(1, 1 << 38), Wrong);
    assert_eq!(state(2, 1 << 38), State::Good);
    // Of other hosts, only the sizes are known.
    assert_eq!(state(2, 1 << 39), Warning);
}

/// The checks of `cluster can-stop` that do not pass after this change.
fn against_stop(node: i32, change: impl FnOnce(&mut Facts)) -> Option<Vec<&'static str>> {
    let mut facts = healthy();
    change(&mut facts);
    let findings = can_stop(cluster(&mut facts), &[node], false)?.into_iter();
    Some(findings.filter(|it| it.state != State::Good).map(|it| it.check).collect())
}

#[test]
fn a_broker_can_stop_while_the_others_keep_each_partition_writable() {
    let isr = |ids: &'static [i32]| {
        move |facts: &mut Facts| cluster(facts).topics[0].partitions[1].isr = ids.to_vec()
    };
    assert_eq!(against_stop(1, |_| {}), Some(vec![]));
    assert_eq!(against_stop(1, isr(&[1, 2])), Some(vec!["writable"]));
    assert_eq!(against_stop(3, isr(&[1, 2])), Some(vec![]), "it is not in the ISR");
    assert_eq!(against_stop(1, isr(&[1])), Some(vec!["leaders"]));
    let just_killed = |facts: &mut Facts| cluster(facts).brokers[1].reached = Err(String::new());
    assert_eq!(against_stop(1, just_killed), Some(vec!["writable"]));
    let unknown = |facts: &mut Facts| cluster(facts).unanswered.push("configs".to_owned());
    assert_eq!(against_stop(1, unknown), Some(vec!["request"]));
    assert_eq!(against_stop(99, |_| {}), None);
}

#[test]
fn a_voter_can_stop_while_the_others_are_a_majority() {
    let one_away = |facts: &mut Facts| voters(facts)[2].silent_ms = 4000;
    assert_eq!(against_stop(7, |_| {}), Some(vec![]));
    assert_eq!(against_stop(7, one_away), Some(vec!["controllers"]));
    assert_eq!(against_stop(9, one_away), Some(vec![]));
    assert_eq!(against_stop(1, one_away), Some(vec![]));
    let lost = |it: &mut Facts| cluster(it).quorum = Some(Quorum { leader: -1, voters: vec![] });
    assert_eq!(against_stop(1, lost), Some(vec!["controllers"]));
}

#[test]
fn symptoms_displaced_leaders_and_missing_permissions_are_named() {
    fn restarts(age_seconds: i32) -> Symptom {
        let subject = "broker 3".to_owned();
        let text = "restarted\n".to_owned();
        Symptom { kind: 0, subject, text, age_seconds, ..Symptom::default() }
    }
    let cases: &[Case] = &[
        (
            |it| cluster(it).symptoms = vec![restarts(9), restarts(8)],
            "restarts",
            Warning,
            "broker 3: restarted  (8 s ago)",
        ),
        (
            |it| cluster(it).topics[0].partitions[1].leader = 2,
            "preferred leaders",
            Warning,
            "orders-1",
        ),
        (
            |it| {
                cluster(it).unanswered = vec!["quorum: CLUSTER_AUTHORIZATION_FAILED".to_owned(); 7];
            },
            "permissions",
            Unknown,
            "may not describe",
        ),
    ];
    check_cases(diagnose, &[], cases);
}

#[test]
fn an_outage_is_unavoidable_only_if_all_other_replicas_and_voters_are_there() {
    let failed = |facts: &mut Facts, node, allows| {
        let findings = problems(can_stop(cluster(facts), &[node], allows).unwrap());
        findings.iter().map(|it| it.check).collect::<Vec<_>>()
    };
    let facts = &mut healthy();
    let [alone, pair] = &mut cluster(facts).topics[0].partitions[..] else { panic!("two") };
    alone.replicas = vec![1];
    alone.isr = vec![1];
    pair.replicas = vec![1, 2];
    pair.isr = vec![1, 2];
    assert_eq!(failed(facts, 1, false), ["leaders", "writable"]);
    assert!(failed(facts, 1, true).is_empty());
    cluster(facts).topics[0].partitions[1].isr = vec![1];
    assert_eq!(failed(facts, 1, true), ["leaders"]);

    voters(facts).pop();
    assert_eq!(failed(facts, 7, false), ["controllers"]);
    assert!(failed(facts, 7, true).is_empty());
    voters(facts).push(Voter { silent_ms: 60_000, ..voter(9) });
    assert_eq!(failed(facts, 7, true), ["controllers"]);
}

fn break_replica(facts: &mut Facts, broker: i32) {
    let of_topic = cluster(facts).broken.entry("orders".to_owned()).or_default();
    of_topic.insert((1, broker), "its disk is full".to_owned());
}

fn break_replica_outside_isr(facts: &mut Facts) {
    break_replica(facts, 3);
    cluster(facts).topics[0].partitions[1].isr.retain(|id| *id != 3);
}

fn damage_segment(facts: &mut Facts) {
    let subject = "orders-1 on broker 2".into();
    let text = "offset 4 cannot be read".into();
    cluster(facts).symptoms.push(Symptom { kind: 9, subject, text, ..Symptom::default() });
}

fn stop_metadata(facts: &mut Facts) {
    cluster(facts).stuck.insert(2, "no metadata for 9 s".to_owned());
}

#[test]
fn a_node_that_answers_and_does_not_work_fails_the_checks() {
    let cases: &[Case] = &[
        (|it| break_replica(it, 1), "writable", Wrong, "orders-1 (broker 1: its disk is full)"),
        (|it| break_replica(it, 3), "writable", Wrong, "orders-1 (broker 3"),
        (break_replica_outside_isr, "replicas", Warning, "orders-1 (broker 3: its disk is full)"),
        (stop_metadata, "metadata", Wrong, "broker 2: no metadata"),
        (damage_segment, "damaged segments", Wrong, "orders-1 on broker 2: offset 4"),
        (|it| voters(it)[0].silent_ms = 4_000, "controllers", Wrong, "active controller 7"),
        (|it| voters(it)[1].is_only_broker = true, "controllers", Wrong, "voter 8 is a broker"),
    ];
    check_cases(diagnose, &[], cases);
    check_cases(|facts| health(facts.cluster.as_ref().unwrap()), &[], cases);
}

#[test]
fn damage_stops_only_the_restart_of_the_last_intact_copy() {
    let facts = &mut healthy();
    damage_segment(facts);
    let cluster = cluster(facts);
    let mut damage_on = |broker: i32| {
        let subject = format!("orders-1 on broker {broker}");
        cluster.symptoms.push(Symptom { kind: 9, subject, ..Symptom::default() });
        assert!(problems(health_for_maintenance(cluster)).is_empty());
        assert!(problems(can_stop(cluster, &[1], true).unwrap()).is_empty());
        [1, 2, 3].map(|node| problems(can_stop(cluster, &[node], false).unwrap()).is_empty())
    };
    assert_eq!(damage_on(2), [true, true, true]);
    assert_eq!(damage_on(3), [false, true, true]);
    assert_eq!(damage_on(1), [true, true, true], "no copy is intact");
}

#[test]
fn no_follower_of_a_leader_with_old_metadata_can_stop() {
    let facts = &mut healthy();
    let cluster = cluster(facts);
    cluster.brokers.push(broker(4));
    for partition in &mut cluster.topics[0].partitions {
        partition.leader = 2;
        partition.replicas = vec![2, 1, 3, 4];
        partition.isr = vec![2, 1, 3, 4];
    }
    let failed = |cluster: &ClusterFacts, node| {
        let findings = problems(can_stop(cluster, &[node], false).unwrap());
        findings.iter().map(|it| it.check).collect::<Vec<_>>()
    };
    cluster.stuck.insert(2, "no metadata for 9 s".to_owned());
    assert_eq!([4, 2, 8].map(|node| failed(cluster, node)), [vec!["metadata"], vec![], vec![]]);
    cluster.stuck.extend([1, 3, 4].map(|id| (id, "no metadata for 9 s".to_owned())));
    assert_eq!(failed(cluster, 8), ["metadata"], "no broker knows the ISRs");
}

#[test]
fn only_the_node_that_does_not_work_can_stop() {
    let check = |spoil: fn(&mut Facts), nodes: [i32; 2]| {
        let facts = &mut healthy();
        spoil(facts);
        nodes.map(|node| problems(can_stop(cluster(facts), &[node], false).unwrap()).is_empty())
    };
    assert_eq!(check(|it| break_replica(it, 2), [1, 2]), [false, true]);
    assert_eq!(check(stop_metadata, [1, 2]), [false, true]);
    assert_eq!(check(|it| voters(it)[0].silent_ms = 4_000, [8, 7]), [false, true]);
    assert_eq!(check(|it| voters(it)[1].is_only_broker = true, [7, 8]), [false, true]);
    let is_silent = |it: &mut Facts| {
        cluster(it).unanswered.push(format!("{}: no answer", log_directories_of(2)));
    };
    assert_eq!(check(is_silent, [1, 2]), [false, true]);
}

#[test]
fn drains_cordons_and_mixed_versions_are_shown_and_fail_no_gate() {
    use flowstone_wire::nodes::Node;
    fn register(facts: &mut Facts, id: i32, change: fn(&mut Node)) {
        let node =
            |id| Node { id, software: "0.2.0".to_owned(), supports_drain: true, ..Node::default() };
        let nodes = &mut cluster(facts).nodes;
        *nodes = [1, 2, 3, 7, 8, 9, 10].map(|id| (id, node(id))).into();
        change(nodes.get_mut(&id).unwrap());
    }
    fn downgrade(node: &mut Node) {
        node.software = "0.1.0".to_owned();
        node.supports_drain = false;
    }
    let cases: &[Case] = &[
        (
            |it| register(it, 2, |node| node.is_drained = true),
            "maintenance",
            Warning,
            "2 is drained",
        ),
        (|it| set(it, "cordoned.log.dirs", "*"), "maintenance", Warning, "1 is cordoned"),
        (
            |it| register(it, 8, downgrade),
            "versions",
            Warning,
            "0.1.0 on 8; 0.2.0 on 1, 2, 3, 7, 9",
        ),
    ];
    check_cases(diagnose, &[], cases);
    for (spoil, .., evidence) in cases {
        let facts = &mut healthy();
        spoil(facts);
        let findings = health(cluster(facts));
        assert!(findings.iter().any(|it| it.found.contains(evidence)), "{evidence}");
        assert_eq!(problems(findings), []);
        let mut findings = diagnose(facts);
        assert!(!has_unplanned_warning(&findings), "{evidence} fails no --strict");
        findings.push(Finding::new("leaders", Warning, "", ""));
        assert!(has_unplanned_warning(&findings));
    }
    for (old, supports) in [(2, true), (8, false), (10, true)] {
        let facts = &mut healthy();
        register(facts, old, downgrade);
        assert_eq!(cluster(facts).supports_drain(), supports, "only voters count: {old}");
    }
}

#[test]
fn a_mirror_topic_on_a_broker_of_apache_kafka_is_wrong() {
    for (state, software, is_wrong) in [
        ("following", "Apache Kafka", true),
        ("promoted", "Apache Kafka", false),
        ("following", "0.1.0", false),
    ] {
        let facts = &mut healthy();
        let cluster = cluster(facts);
        let id = cluster.topics[0].partitions[0].replicas[1];
        cluster.topics[0].settings.insert("flowstone.mirror.state".to_owned(), state.to_owned());
        let node = flowstone_wire::nodes::Node::default();
        cluster.nodes =
            [(id, flowstone_wire::nodes::Node { id, software: software.to_owned(), ..node })]
                .into();
        let found = problems(diagnose(facts));
        assert_eq!(found.iter().any(|it| it.check == "mirror topics"), is_wrong, "{state}");
    }
}

#[test]
fn a_cluster_in_two_racks_must_survive_the_loss_of_one() {
    let mut facts = healthy();
    let failed = |facts: &mut Facts| {
        racks::check(cluster(facts)).iter().map(|it| it.check).collect::<Vec<_>>()
    };
    cluster(&mut facts).brokers[1].rack = broker(1).rack;
    assert!(failed(&mut facts).is_empty());
    cluster(&mut facts).topics[0].partitions[0].isr = vec![1, 2];
    assert_eq!(failed(&mut facts), ["in sync in one rack"]);
    cluster(&mut facts).brokers[0]
        .settings
        .insert("flowstone.two.racks".to_owned(), setting("true"));
    assert_eq!(failed(&mut facts), ["in sync in one rack", "two racks", "loss of a rack"]);
}

#[test]
fn a_failing_store_late_uploads_and_uploads_in_clear_are_named() {
    use flowstone_wire::tiered::TieredPartition;
    fn of(facts: &mut Facts, broker: i32) -> &mut TieredStatus {
        cluster(facts).tiered.entry(broker).or_default()
    }
    let cases: &[Case] = &[
        (
            |it| of(it, 1).problem = "no\nbucket".into(),
            "tiered store",
            Wrong,
            "broker 1: no bucket",
        ),
        (
            |it| {
                of(it, 1)
                    .partitions
                    .push(TieredPartition { copy_lag_segments: 3, ..TieredPartition::default() });
            },
            "tiered uploads",
            Warning,
            "3 segments",
        ),
        (
            |it| of(it, 1).has_encrypted_disks = true,
            "tiered encryption",
            Warning,
            "its disks are encrypted",
        ),
        (
            |it| (1..=2).for_each(|id| of(it, id).is_encrypted = id == 1),
            "tiered encryption",
            Warning,
            "broker 2",
        ),
    ];
    check_cases(diagnose, &[], cases);
}
