use flowstone_config::{Config, File};

use super::*;
use crate::tests::Mounted;

const LOGS: &str = "/var/lib/kafka/data/logs";
const SERVER: &str = "controller.listener.names=CONTROLLER\ninter.broker.listener.name=BROKER\n\
                      listener.security.protocol.map=BROKER:PLAINTEXT,CONTROLLER:PLAINTEXT,EXTERNAL:PLAINTEXT\n";

/// `keys` are separated by spaces, and override those of three combined nodes.
fn layout(keys: &str) -> Layout {
    let text = format!("name=f domain=d brokers=3 controllers=0 maintenance=false {keys}");
    let (external, shared): (Vec<_>, Vec<_>) =
        text.split(' ').partition(|it| it.starts_with("external."));
    let external = external.join("\n");
    let shared = shared.join("\n");
    Layout::read(&Mounted(&[(layout::FILE, &shared), (layout::EXTERNAL_FILE, &external)])).unwrap()
}

fn membership(cluster_id: &str, voters: &[i32]) -> Membership {
    Membership { cluster_id: cluster_id.to_owned(), voters: voters.to_vec() }
}

fn answer(text: &str) -> Answer {
    match text {
        "running" => Answer::Running,
        "down" => Answer::Silent("no route".to_owned()),
        volume => Answer::Waiting(Volume::parse(volume).unwrap()),
    }
}

/// `pods` has the state of each pod, in the order of [`Layout::pods`]. `current` are voters of a quorum of 0, 1 and 2 in cluster A.
fn step(keys: &str, id: i32, pods: &[&str], current: Option<&[i32]>) -> Result<Step, String> {
    let layout = layout(keys);
    let mut others: BTreeMap<_, _> = layout.pods().zip(pods.iter().map(|it| answer(it))).collect();
    let Some(Answer::Waiting(volume)) = others.remove(&id) else { panic!("pod {id} must wait") };
    let quorum = current.map(|current| Quorum {
        membership: membership("A", &[0, 1, 2]),
        current: current.to_vec(),
    });
    let start =
        Start { layout: &layout, id, volume: &volume, required_id: None, former_protocols: None };
    start.decide(&others, quorum.as_ref())
}

fn waits(step: Result<Step, String>) -> String {
    match step {
        Ok(Step::Wait(why)) => why,
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_first_voter_founds_a_cluster_if_all_pods_are_empty() {
    let empty = ["empty"; 5];
    assert_eq!(step("brokers=5", 0, &empty, None), Ok(Step::Agree(None, vec![0, 1, 2])));
    assert_eq!(step("brokers=2", 0, &empty, None), Ok(Step::Agree(None, vec![0])));
    let dedicated = step("brokers=2 controllers=3", 1000, &empty, None);
    assert_eq!(dedicated, Ok(Step::Agree(None, vec![1000, 1001, 1002])));
    waits(step("", 1, &empty, None));
    let proposed = ["founding A 0,1,2", "empty", "empty", "empty"];
    let agreed = Step::Agree(Some("A".to_owned()), vec![0, 1, 2]);
    assert_eq!(step("brokers=4", 1, &proposed, None), Ok(agreed));
    waits(step("brokers=4", 3, &proposed, None));
    assert!(waits(step("brokers=4", 0, &proposed, None)).contains("f-broker-1"));
}

#[test]
fn empty_voters_found_nothing_while_a_pod_may_have_data() {
    for third in ["down", "running", "used A 0,1,2", "formatted A"] {
        waits(step("", 0, &["empty", "empty", third], None));
        waits(step("", 1, &["founding B 0,1,2", "empty", third], None));
        waits(step("brokers=1 controllers=3", 1000, &["empty", "empty", "empty", third], None));
    }
    assert!(waits(step("brokers=1", 0, &["formatted A"], None)).contains("recover"));
}

#[test]
fn an_empty_voter_joins_only_a_majority_that_works_without_it() {
    let pods = ["running", "empty", "running"];
    assert_eq!(step("", 1, &pods, Some(&[0, 2])), Ok(Step::Enter(membership("A", &[0, 1, 2]))));
    waits(step("", 1, &pods, Some(&[0, 1])));
    let foreign = step("", 1, &["running", "formatted B", "running"], Some(&[0, 2]));
    assert!(foreign.unwrap_err().contains("belongs to cluster B"));
}

/// Three pods take their steps in every order, each with the answers of the others or without them.
#[test]
fn founders_start_in_one_cluster_in_any_order_and_leave_no_voter_empty() {
    let mut open = vec![["empty"; 3].map(str::to_owned)];
    let mut seen = std::collections::BTreeSet::new();
    while let Some(state) = open.pop() {
        if !seen.insert(state.clone()) {
            continue;
        }
        let runs = |at: &usize| state[*at] == "running";
        assert!(!(0..3).any(|at| runs(&at)) || !state.contains(&"empty".to_owned()), "{state:?}");
        let before = open.len();
        for (at, down) in
            (0..3).filter(|at| !runs(at)).flat_map(|at| (0..8).map(move |it| (at, it)))
        {
            let seen =
                |pod: usize| if pod != at && down >> pod & 1 == 1 { "down" } else { &state[pod] };
            let mut next = state.clone();
            next[at] = match step("", at as i32, &[0, 1, 2].map(seen), None).unwrap() {
                Step::Agree(id, _) => format!("founding {} 0,1,2", id.unwrap_or(at.to_string())),
                Step::Enter(it) => {
                    assert_eq!(it, membership("0", &[0, 1, 2]));
                    "running".to_owned()
                }
                Step::Wait(_) => continue,
            };
            open.push(next);
        }
        assert!(open.len() > before || (0..3).all(|at| runs(&at)), "{state:?} is stuck");
    }
}

#[test]
fn a_volume_keeps_its_voters_whatever_the_values_say() {
    let own = Ok(Step::Enter(membership("A", &[0, 1, 2])));
    assert_eq!(step("brokers=5", 0, &["used A 0,1,2"], None), own);
    assert_eq!(step("controllers=1", 0, &["down", "used A 0,1,2"], None), own);
    let added = step("controllers=1", 1000, &["empty"], Some(&[0, 1, 2]));
    assert!(added.unwrap_err().ends_with("Set controllers.replicas=0"));
    assert!(layout("brokers=2").check_voters(&[0, 1, 2]).unwrap_err().ends_with("at least 3"));
    assert!(layout("").check_voters(&[1000]).unwrap_err().ends_with("controllers.replicas=1"));
    assert_eq!(layout("brokers=9").check_voters(&[0, 1, 2]), Ok(()));
}

#[test]
fn another_cluster_id_and_other_protocols_are_refused() {
    let own = membership("A", &[0, 1, 2]);
    let usual = layout("");
    let maintenance = layout("maintenance=true");
    let volume = &Volume::Used(own.clone());
    let start = |layout, required_id, former_protocols| Start {
        layout,
        id: 0,
        volume,
        required_id,
        former_protocols,
    };
    let nobody = BTreeMap::new();
    assert!(!start(&usual, None, None).needs_others());
    assert!(
        start(&usual, Some("B"), None).decide(&nobody, None).unwrap_err().contains("clusterId")
    );
    let changed = start(&usual, None, Some("BROKER:SSL"));
    assert!(changed.needs_others());
    assert!(changed.decide(&nobody, None).unwrap_err().contains("BROKER:SSL"));
    let quorum = Quorum { membership: own.clone(), current: Vec::new() };
    assert_eq!(changed.decide(&nobody, Some(&quorum)), Ok(Step::Enter(own.clone())));
    let stopped = start(&maintenance, None, Some("BROKER:SSL"));
    assert_eq!(stopped.decide(&nobody, None), Ok(Step::Enter(own)));
}

#[test]
fn in_maintenance_an_empty_volume_is_formatted_for_the_cluster_of_the_others() {
    let step = |pods| step("maintenance=true", 0, pods, None);
    let own = Step::Enter(membership("A", &[0, 1, 2]));
    assert_eq!(step(&["empty", "formatted A", "used A 0,1,2"]), Ok(own));
    waits(step(&["empty", "used B 0,1,2", "used A 0,1,2"]));
    assert!(waits(step(&["empty"; 3])).contains("clusterId"));
}

#[test]
fn the_state_of_a_volume_follows_from_its_files() {
    let examine = |files: &[(&str, &str)], dir| {
        let record = Record::read(&Mounted(files))?;
        Volume::examine(&Mounted(files), &layout(""), record.as_ref(), dir).map(|it| it.to_string())
    };
    let meta = (&*format!("{LOGS}/meta.properties"), "cluster.id=A");
    let log = (&*format!("{LOGS}/__cluster_metadata-0"), "");
    let voters = r#"{"votedId":1,"currentVoters":[{"voterId":1},{"voterId":0}],"data_version":0}"#;
    let state = (&*format!("{}/quorum-state", log.0), voters);
    let record = |is_founding| {
        let metadata_dir = LOGS.to_owned();
        let protocols = String::new();
        Record {
            membership: membership("A", &[0]),
            is_founding,
            metadata_dir,
            log_dirs: Vec::new(),
            protocols,
        }
        .text()
    };
    let founding = (RECORD, &*record(true));
    let started = (RECORD, &*record(false));
    for (files, expected) in [
        (&[][..], "empty"),
        (&[founding], "founding A 0"),
        (&[founding, meta], "founding A 0"),
        (&[founding, meta, log], "used A 0"),
        (&[started], "formatted A"),
        (&[started, meta], "formatted A"),
        (&[meta], "formatted A"),
        (&[meta, log, state], "used A 0,1"),
        (&[meta, log], "used A 0,1,2"),
    ] {
        assert_eq!(examine(files, LOGS).as_deref(), Ok(expected), "{files:?}");
    }
    assert!(examine(&[started, meta, log], "/other").unwrap_err().contains("log.dirs"));
    assert!(examine(&[(RECORD, "voters=0")], LOGS).unwrap_err().contains("damaged"));
}

fn planned(
    keys: &str,
    id: i32,
    variables: &[(&str, &str)],
    files: &[(&str, &str)],
) -> Result<Plan, String> {
    let variables = variables.iter().map(|it| (it.0.to_owned(), it.1.to_owned())).collect();
    let files = [files, &[("/etc/flowstone/server.properties", SERVER)]].concat();
    plan(variables, &Mounted(&files), &layout(keys), id, &[0, 1, 2], "[::]")
}

#[test]
fn a_pod_beyond_the_voters_is_only_a_broker() {
    let config = |keys, id| {
        let text = planned(keys, id, &[], &[]).unwrap().settings.text();
        Config::load(Some(File { name: "file", bytes: text.as_bytes() }), &[]).unwrap().config
    };
    assert!(config("", 2).roles.controller);
    let fourth =
        config("brokers=4 external.host=k{id}.example external.port=31000 external.port.step=1", 3);
    assert!(!fourth.roles.controller);
    assert_eq!(fourth.static_voters[2], (2, "f-broker-2.d".to_owned(), 9093));
    let advertised = "BROKER://f-broker-3.d:9092,EXTERNAL://k3.example:31003";
    assert_eq!(fourth.server_text("advertised.listeners"), Some(advertised));
    assert_eq!(fourth.metrics_address, Some(("::".to_owned(), 9644)));
    let overridden = planned("", 0, &[("KAFKA_LISTENERS", "A://:1")], &[]);
    assert!(overridden.err().unwrap().contains("remove it from env"));
}

#[test]
fn secrets_become_keys_and_a_client_logs_in_as_the_node() {
    let server = format!(
        "{}sasl.mechanism.inter.broker.protocol=SCRAM-SHA-512\nssl.truststore.location=/all\n\
         listener.name.broker.ssl.truststore.location=/own\n",
        SERVER.replace("BROKER:PLAINTEXT", "BROKER:SASL_SSL")
    );
    let files = [
        ("/etc/flowstone/server.properties", &*server),
        ("/users/nodes", "secret\n"),
        (SECRET_KEYS, ""),
        ("/etc/flowstone-secrets/..data", ""),
        ("/etc/flowstone-secrets/flowstone.metrics.password", "a\\b\n"),
    ];
    let variables = [("FLOWSTONE_SCRAM_USERS", "/users"), ("FLOWSTONE_SCRAM_NODE_USER", "nodes")];
    let plan = planned("", 0, &variables, &files).unwrap();
    assert_eq!(plan.settings.get("flowstone.metrics.password"), Some("a\\b"));
    assert_eq!(protocols(&plan), "BROKER:SASL_SSL,CONTROLLER:PLAINTEXT");
    let client =
        keys_of(&client_properties(&plan, &layout("brokers=1"), Listener::Broker)).unwrap();
    assert_eq!(client["bootstrap.servers"], "f-broker-0.d:9092");
    assert_eq!(client["security.protocol"], "SASL_SSL");
    assert_eq!(client["ssl.truststore.location"], "/own");
    assert!(client["sasl.jaas.config"].ends_with(r#"username="nodes" password="secret";"#));
    assert!(!client.contains_key("flowstone.metrics.password"));
}

const OUTSIDE: &str = "inside.voters=0,1,2 outside.voters=7@a:9093,2000@b:9095";

#[test]
fn voters_outside_the_installation_keep_their_addresses() {
    let own = layout(OUTSIDE);
    let voters = [0, 1, 2, 7, 2000];
    assert_eq!(own.check_voters(&voters), Ok(()));
    assert!(layout(&format!("{OUTSIDE} brokers=2")).check_voters(&voters).is_err());
    let (_, list) = &own.variables(0, &voters)[4];
    assert!(list.ends_with(",2@f-broker-2.d:9093,7@a:9093,2000@b:9095"), "{list}");

    assert_eq!(step(OUTSIDE, 0, &["empty"; 3], None), Ok(Step::Agree(None, voters.to_vec())));
    let agreed = ["founding A 0,1,2,7,2000"; 3];
    assert_eq!(step(OUTSIDE, 1, &agreed, None), Ok(Step::Enter(membership("A", &voters))));
    waits(step(OUTSIDE, 0, &["empty", "empty", "down"], None));
    let dedicated = "controllers=1 inside.voters=1000 outside.voters=7@a:9093";
    assert_eq!(step(dedicated, 1000, &["empty"; 4], None), Ok(Step::Agree(None, vec![7, 1000])));
    waits(step("inside.voters= outside.voters=7@a:9093", 0, &["empty"; 3], None));
}

/// `answering` brokers have a pod that answers.
fn upgrade(installed: Option<&str>, wanted: &str, answering: i32) -> Upgrade {
    let layout = |keys| layout(&format!("broker.revision=a {keys}"));
    Upgrade::new(installed.map(layout).as_ref(), &layout(wanted), |id| id < answering)
}

#[test]
fn the_hook_knows_which_upgrades_stop_a_node() {
    for (installed, wanted, expected) in [
        (Some("maintenance=true"), "", (false, false)),
        (Some(""), "brokers=4", (false, false)),
        (Some(""), "maintenance=true broker.revision=b", (false, false)),
        (Some(""), "broker.revision=b", (true, false)),
        (Some("maintenance=true"), "broker.revision=b", (true, false)),
        (Some(""), "maintenance=true brokers=2", (false, true)),
        (Some("brokers=5"), "", (false, true)),
        (Some(""), "maintenance=true controllers=3", (false, true)),
        (None, "", (true, false)),
        (None, "brokers=1", (true, true)),
    ] {
        let it = upgrade(installed, wanted, 3);
        let stops = it.stops(&layout(wanted), 0, &Node::Unknown);
        assert_eq!((stops, it.removes_nodes), expected, "{installed:?} to {wanted}");
    }
    assert_eq!(upgrade(Some(""), "brokers=1", 0).brokers, 0..3);
}

#[test]
fn a_stopped_cluster_with_data_does_not_shrink() {
    let check = |wanted, pods: [&str; 3]| {
        upgrade(Some(""), wanted, 0).check_stopped(|_| pods.map(answer).to_vec())
    };
    let stopped = ["down", "down", "used A 0,1,2"];
    assert!(check("brokers=1", stopped).unwrap_err().contains("Keep brokers.replicas=3"));
    assert_eq!(check("broker.revision=b", stopped), Ok(()));
    assert_eq!(check("brokers=1", ["empty"; 3]), Ok(()));
    assert!(check("brokers=1", ["down"; 3]).is_err());
}

#[test]
fn the_revision_of_a_pod_counts_and_not_that_of_the_config_map() {
    let wanted = layout("broker.revision=a controller.revision=c");
    let retry = upgrade(Some(""), "", 3);
    let rollback = upgrade(Some("broker.revision=b"), "", 3);
    let serving = |revision: &str| Node::Serving(revision.to_owned());
    assert!(retry.stops(&wanted, 0, &serving("b")));
    assert!(!rollback.stops(&wanted, 0, &serving("a")));
    assert!(!rollback.stops(&wanted, 1000, &serving("c")));
    assert!(!rollback.stops(&wanted, 2, &Node::Down));
}

#[test]
fn a_roll_waits_for_a_broken_pod_unless_it_may_end_an_outage() {
    let roll = |ready: &[i32], stopped: &[i32], has_controller| {
        let Roll { stopping, broken } = Roll::new(&[0, 1, 2], ready, stopped, has_controller);
        (stopping, broken)
    };
    assert_eq!(roll(&[1, 2], &[1, 2], true), (vec![1, 2], vec![0]));
    assert_eq!(roll(&[0, 1], &[0, 1, 2], true), (vec![2], vec![]));
    assert_eq!(roll(&[1], &[1], true), (vec![], vec![0]));
    assert_eq!(roll(&[1], &[1], false), (vec![], vec![]));
    assert_eq!(roll(&[1, 2], &[], true), (vec![], vec![]));
}

#[test]
fn the_user_of_the_nodes_stays_a_super_user() {
    for listed in ["User:ops", "User:nodes;User:ops"] {
        let variables = [
            ("FLOWSTONE_SCRAM_USERS", "/users"),
            ("FLOWSTONE_SCRAM_NODE_USER", "nodes"),
            ("KAFKA_SUPER_USERS", listed),
        ];
        let plan = planned("", 0, &variables, &[("/users/nodes", "secret")]).unwrap();
        assert_eq!(plan.settings.get("super.users"), Some("User:nodes;User:ops"));
    }
}

#[test]
fn less_security_needs_a_confirmation() {
    let plain = layout("maintenance=true");
    let confirmed = layout("allow.less.security=true");
    for less in ["BROKER:SSL", "BROKER:SASL_PLAINTEXT", "BROKER:PLAINTEXT"] {
        assert!(check_security(&plain, "BROKER:SASL_SSL", less).is_err());
        assert_eq!(check_security(&confirmed, "BROKER:SASL_SSL", less), Ok(()));
        assert_eq!(check_security(&plain, less, "BROKER:SASL_SSL"), Ok(()));
    }
}

#[test]
fn a_log_directory_with_partitions_cannot_be_removed() {
    let text =
        "cluster.id=A\nvoters=0\nfounding=false\nmetadata.log.dir=/a\nprotocols=\nlog.dirs=/a,/b";
    let files =
        [(RECORD, text), ("/a/__cluster_metadata-0", ""), ("/a/t-0.1-delete", ""), ("/b/t-1", "")];
    let record = Record::read(&Mounted(&files)).unwrap().unwrap();
    let check = |dir: &str| record.check_log_dirs(&Mounted(&files), &[dir.to_owned()]);
    assert!(check("/a").unwrap_err().contains("lacks /b"));
    assert_eq!(check("/b/"), Ok(()));
}

#[test]
fn a_pod_with_old_values_does_not_leave_a_maintenance() {
    let awaited = |keys| layout(keys).awaited_in_maintenance(1, Some("a"));
    assert_eq!(awaited("broker.revision=a"), None);
    assert!(awaited("broker.revision=a maintenance=true").unwrap().starts_with("the end"));
    for keys in ["broker.revision=b", "broker.revision=b maintenance=true"] {
        assert!(awaited(keys).unwrap().contains("kubectl delete pod f-broker-1"));
    }
}

#[test]
fn the_hook_refuses_another_cluster_id_log_directory_or_external_port() {
    let running = Kept {
        cluster_id: Some("A".to_owned()),
        metadata_dir: LOGS.to_owned(),
        log_dirs: vec![LOGS.to_owned(), "/more".to_owned()],
        advertised: "BROKER://f:9092,EXTERNAL://[::1]:31000".to_owned(),
    };
    let changed = |change: fn(&mut Kept)| {
        let mut wanted = running.clone();
        change(&mut wanted);
        (running.clone(), wanted)
    };
    let refusal = |change| Kept::check(&[changed(change)]).err().unwrap_or_default();
    assert!(refusal(|it| it.cluster_id = Some("B".to_owned())).contains("has the id A"));
    assert!(refusal(|it| "/more".clone_into(&mut it.metadata_dir)).contains("not in /more"));
    assert!(refusal(|it| it.log_dirs.truncate(1)).contains("log.dirs lacks /more"));
    let other_port = |it: &mut Kept| "EXTERNAL://k:32000".clone_into(&mut it.advertised);
    assert!(refusal(other_port).contains("from 31000 to 32000"));

    assert_eq!(refusal(|it| it.cluster_id = None), "");
    assert_eq!(refusal(|it| it.metadata_dir.push('/')), "");
    assert_eq!(refusal(|it| it.log_dirs.push("/new".to_owned())), "");
    assert_eq!(refusal(|it| "EXTERNAL://k:31000".clone_into(&mut it.advertised)), "");
    assert_eq!(refusal(|it| "BROKER://f:9092".clone_into(&mut it.advertised)), "");
    assert_eq!(Kept::check(&[changed(other_port), changed(|_| ())]), Ok(()));
}
