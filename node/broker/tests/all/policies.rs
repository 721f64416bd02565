//! Permissions by the claims of tokens and by policies of OPA, against the built daemon.

use crate::daemon::client::Fetch;
use crate::daemon::opa::{self, OPA, decision};
use crate::daemon::{Daemon, PATIENCE, ask, complaint, connect, flowstoned, fresh_dir, run};
use bytes::Bytes;
use flowstone_controller::messages::{EnvelopeRequest, EnvelopeResponse};
use flowstone_schema::Message;
use flowstone_types::{AclOperation, AclPattern, AclPermission, AclResource};
use flowstone_wire::client::{decode, encode};
use flowstone_wire::messages::create_acls_request::AclCreation;
use flowstone_wire::messages::create_topics_request::CreatableTopic;
use flowstone_wire::messages::{
    CreateAclsRequest, CreateDelegationTokenRequest, CreateTopicsRequest,
    DescribeTopicPartitionsRequest,
};
use flowstone_wire::{string, topic_name};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

const ACLS: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
const TOKEN_REQUEST_NOT_ALLOWED: i16 = 64;
/// What OPA answers if a rule has two values.
const CONFLICT: &str = r#"{"code": "internal_error", "message": "error(s) occurred while evaluating query",
    "errors": [{"code": "eval_conflict_error", "message": "complete rules must not produce multiple outputs"}]}"#;

/// Whether the client may read a topic.
fn may_read(client: &mut TcpStream, topic: &str) -> bool {
    let fetch = Fetch { from: &[(topic, 0, 0)], max_wait_ms: 0, ..Fetch::default() };
    fetch.ask(client)[0].error != TOPIC_AUTHORIZATION_FAILED
}

fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let end = Instant::now() + PATIENCE;
    while !is_so() {
        assert!(Instant::now() < end, "never: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn name(input: &Value) -> &str {
    input["action"]["resourcePattern"]["name"].as_str().unwrap()
}

/// Passes a request of `User:alice` with these claims to the controller, as a broker does.
fn forward(daemon: &Daemon, frame: &Bytes, claims: Option<&Value>) -> Bytes {
    let envelope = EnvelopeRequest {
        request_data: frame.slice(4..),
        request_principal: Some(Bytes::from_static(b"\0\0\x05User\x06alice\0\0")),
        client_host_address: Bytes::from_static(&[127, 0, 0, 1]),
        claims: claims.map(|claims| claims.to_string().into()),
        ..EnvelopeRequest::default()
    };
    let mut body = vec![0]; // The header has no tags.
    envelope.encode(0, &mut body).unwrap();
    let response = ask(&mut connect(daemon.controllers), EnvelopeRequest::KEY, 0, &body).unwrap();
    let response = EnvelopeResponse::decode_sharing(0, &Bytes::from(response).slice(1..));
    response.unwrap().response_data.unwrap()
}

fn may_create(daemon: &Daemon, topic: &str, claims: Option<&Value>) -> bool {
    let topic = CreatableTopic::default().with_name(topic_name(topic));
    let topics = vec![topic.with_num_partitions(1).with_replication_factor(1)];
    let request = CreateTopicsRequest::default().with_topics(topics).with_validate_only(true);
    let response = forward(daemon, &encode(&request, 7, 1, None).unwrap(), claims);
    let code = decode::<CreateTopicsRequest>(7, response).unwrap().topics[0].error_code;
    assert!([0, TOPIC_AUTHORIZATION_FAILED].contains(&code), "{code}");
    code == 0
}

#[test]
fn claims_give_principals_to_acls_and_super_users() {
    let keys = [
        ACLS,
        "super.users=User:ANONYMOUS;Role:admin",
        "flowstone.claims.principals=Group:groups, Role:realm_access.roles",
        "delegation.token.secret.key=key",
    ];
    let mut daemon = Daemon::dev(&fresh_dir("claims"), &keys);
    let acl = |principal: &str, permission: AclPermission, prefix: &str| {
        AclCreation::default()
            .with_resource_type(AclResource::Topic.number())
            .with_resource_name(string(prefix))
            .with_resource_pattern_type(AclPattern::Prefixed.number())
            .with_principal(string(principal))
            .with_host(string("*"))
            .with_operation(AclOperation::Create.number())
            .with_permission_type(permission.number())
    };
    let acls = CreateAclsRequest::default().with_creations(vec![
        acl("User:alice", AclPermission::Allow, "own"),
        acl("Group:billing", AclPermission::Allow, "bills"),
        acl("Group:guests", AclPermission::Deny, "own"),
        acl("Group:guests", AclPermission::Deny, "bills"),
    ]);
    let admin = json!({"realm_access": {"roles": ["admin"]}, "groups": ["guests"]});
    forward(&daemon, &encode(&acls, 3, 1, None).unwrap(), Some(&admin));
    for (claims, want) in [
        (None, [true, false, false]),
        (Some(json!({"groups": ["billing", "admin"]})), [true, true, false]),
        (Some(json!({"groups": ["billing", "guests"]})), [false, false, false]),
        (Some(admin), [true, true, true]),
    ] {
        let may = ["own", "bills", "other"].map(|it| may_create(&daemon, it, claims.as_ref()));
        assert_eq!(may, want, "{claims:?}");
        // A login with a delegation token would be rid of the denials for guests.
        let request = encode(&CreateDelegationTokenRequest::default(), 2, 1, None).unwrap();
        let response = forward(&daemon, &request, claims.as_ref());
        let code = decode::<CreateDelegationTokenRequest>(2, response).unwrap().error_code;
        assert_eq!(code, if want[0] { 0 } else { TOKEN_REQUEST_NOT_ALLOWED }, "{claims:?}");
    }
    let by_group =
        |line: &Value| line["message"].as_str().unwrap().contains("principal=Group:guests");
    daemon.line("Principal = User:alice");
    until("the log names the ACL", || daemon.lines_with("Principal").iter().any(by_group));
}

/// A delegation token has no claims, so it would escape what they deny.
#[test]
fn a_client_whose_claims_a_policy_sees_gets_no_delegation_token() {
    let url = opa::serve(|_| Some(decision(true)));
    let keys = [
        OPA,
        &url,
        "delegation.token.secret.key=key",
        "super.users=User:ANONYMOUS;Role:admin",
        "flowstone.claims.principals=Role:roles",
    ];
    let daemon = Daemon::dev(&fresh_dir("opa-tokens"), &keys);
    let request = encode(&CreateDelegationTokenRequest::default(), 3, 1, None).unwrap();
    let claims = [None, Some(json!({"sub": "alice"})), Some(json!({"roles": ["admin"]}))];
    let codes = claims.map(|claims| {
        let response = forward(&daemon, &request, claims.as_ref());
        decode::<CreateDelegationTokenRequest>(3, response).unwrap().error_code
    });
    assert_eq!(codes, [0, TOKEN_REQUEST_NOT_ALLOWED, 0]);
}

#[test]
fn a_server_gets_the_input_of_the_plugin_once_for_each_question() {
    let inputs = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&inputs);
    let url = opa::serve(move |input| {
        seen.lock().unwrap().push(input.clone());
        Some(if name(input) == "undefined" {
            (200, "{}".into())
        } else {
            decision(name(input) == "open")
        })
    });
    let of_plugin =
        ["opa.authorizer.cache.initial.capacity=5", "opa.authorizer.metrics.enabled=true"];
    let daemon = Daemon::dev(&fresh_dir("opa-input"), &[&[OPA, &url], &of_plugin[..]].concat());
    for _ in 0..3 {
        let may = ["open", "a\"}", "undefined"].map(|it| may_read(&mut daemon.connect(), it));
        assert_eq!(may, [true, false, false]);
    }
    let inputs = inputs.lock().unwrap();
    assert_eq!(inputs.iter().map(name).collect::<Vec<_>>(), ["open", "a\"}", "undefined"]);
    let action = json!({
        "operation": "READ", "resourceReferenceCount": 1, "logIfAllowed": true, "logIfDenied": true,
        "resourcePattern": {"resourceType": "TOPIC", "name": "open", "patternType": "LITERAL", "unknown": false},
    });
    assert_eq!(inputs[0]["action"], action);
    let context = &inputs[0]["requestContext"];
    assert_eq!(context["principal"], json!({"principalType": "User", "name": "ANONYMOUS"}));
    let texts = ["clientAddress", "listenerName", "securityProtocol"].map(|it| &context[it]);
    assert_eq!(texts, ["/127.0.0.1", "PLAINTEXT", "PLAINTEXT"]);
    let header =
        json!({"clientId": null, "correlationId": 7, "requestApiKey": 1, "requestApiVersion": 4});
    assert_eq!(context["header"], json!({"name": header, "data": header, "headerVersion": 1}));
    let counts = ["queries_total", "errors_total", "cached_decisions"];
    assert_eq!(counts.map(|it| daemon.count(&format!("flowstone_opa_{it}"))), [3, 0, 3]);
}

#[test]
fn a_slow_decision_holds_up_only_its_own_client() {
    let (arrives, arrived) = mpsc::channel();
    let (release, released) = mpsc::channel::<()>();
    let released = Mutex::new(released);
    let url = opa::serve(move |input| {
        if name(input) == "slow" {
            arrives.send(()).unwrap();
            released.lock().unwrap().recv().unwrap();
        }
        Some(decision(true))
    });
    let daemon =
        Daemon::dev(&fresh_dir("opa-slow"), &[OPA, &url, "flowstone.opa.timeout.ms=60000"]);
    let mut waiting = daemon.connect();
    let waiting = std::thread::spawn(move || may_read(&mut waiting, "slow"));
    arrived.recv().unwrap();
    assert!(may_read(&mut daemon.connect(), "quick"));
    assert!(!waiting.is_finished());
    release.send(()).unwrap();
    assert!(waiting.join().unwrap());
}

#[test]
fn without_an_answer_the_setting_decides_and_nothing_is_cached() {
    for on_error in [false, true] {
        let works = Arc::new(AtomicBool::new(false));
        let is_working = Arc::clone(&works);
        let url = opa::serve(move |input| match name(input) {
            _ if is_working.load(Relaxed) => Some(decision(!on_error)),
            "conflict" => Some((500, CONFLICT.into())),
            "package" => Some((200, json!({"result": {"allow": true}}).to_string())),
            "proxy" => Some((502, "<html>".into())),
            "empty" => Some((401, String::new())),
            "closed" => None,
            _ => {
                std::thread::sleep(Duration::from_secs(30));
                None
            }
        });
        let setting = format!("opa.authorizer.allow.on.error={on_error}");
        let start = |timeout_ms| {
            let timeout = format!("flowstone.opa.timeout.ms={timeout_ms}");
            let dir = fresh_dir(&format!("opa-away-{on_error}-{timeout_ms}"));
            Daemon::dev(&dir, &[OPA, &url, &setting, &timeout])
        };
        let mut daemon = start(60_000);
        let impatient = start(1_000);
        let mut client = daemon.connect();
        let topics = ["conflict", "package", "empty", "proxy", "closed"];
        assert_eq!(
            topics.map(|it| may_read(&mut client, it)),
            [false, false, false, on_error, on_error]
        );
        let line = daemon.line("OPA has no decision");
        assert!(line["message"].as_str().unwrap().contains("eval_conflict_error"), "{line}");
        assert_eq!(daemon.count("flowstone_opa_errors_total"), 5);
        let mut client = impatient.connect();
        assert_eq!(may_read(&mut client, "silent"), on_error);
        assert_eq!(impatient.count("flowstone_opa_errors_total"), 1);
        works.store(true, Relaxed);
        until("the server decides again", || may_read(&mut client, "silent") != on_error);
    }
}

#[test]
fn a_super_user_needs_no_server() {
    let url = opa::serve(|_| None);
    let daemon = Daemon::dev(&fresh_dir("opa-super"), &[OPA, &url, "super.users=User:ANONYMOUS"]);
    assert!(may_read(&mut daemon.connect(), "t"));
    assert_eq!(daemon.count("flowstone_opa_queries_total"), 0);
}

#[test]
fn rego_files_decide_and_are_read_again() {
    let dir = fresh_dir("rego");
    let policy = dir.join("policy");
    std::fs::create_dir_all(policy.join("open")).unwrap();
    let rules = "\u{feff}package kafka.authz\r\n\
        allow if input.action.resourcePattern.name in data.open.topics\r\n\
        allow if input.action.operation == \"CLUSTER_ACTION\"\r\n\
        allow if \"admins\" in input.requestContext.principal.claims.groups\r\n";
    let write = |name: &str, text: &str| std::fs::write(policy.join(name), text).unwrap();
    write("kafka.rego", rules);
    write("README.md", "no policy");
    write("open/data.json", r#"{"topics": ["a"]}"#);
    let path = format!("flowstone.opa.policy.path={}", policy.display());
    let mut daemon = Daemon::dev(&dir.join("data"), &[OPA, &path]);
    let mut client = daemon.connect();
    crate::daemon::client::create_topic(&mut client, "a", 1);
    assert_eq!(["b", "a"].map(|it| may_read(&mut client, it)), [false, true]);
    let of_groups = |it| may_create(&daemon, "c", Some(&json!({"groups": [it]})));
    assert_eq!(["admins", "guests"].map(of_groups), [true, false]);

    write("open/data.json", r#"{"topics": ["b"]}"#);
    until("a consumer loses its topic", || !may_read(&mut client, "a"));
    write("kafka.rego", "package kafka.authz\nallow if {");
    daemon.line("the changed policy cannot be used");
    assert!(may_read(&mut client, "b"), "the old one stays");

    let mut command = flowstoned(["dev", "--port", "0", "--set", OPA, "--set", &path, "--data"]);
    command.arg(dir.join("other"));
    let (status, said) = run(command);
    assert!(status != 0 && complaint(&said).contains("kafka.rego is not valid"), "{said}");
}

#[test]
fn a_rego_file_that_fails_or_lacks_its_data_allows_nothing() {
    let dir = fresh_dir("rego-fails");
    let policy = dir.join("policy");
    std::fs::create_dir_all(&policy).unwrap();
    let rules = "package kafka.authz\nname := input.action.resourcePattern.name\n\
        allow := true if startswith(name, \"a\")\nallow := false if endswith(name, \"z\")";
    std::fs::write(policy.join("kafka.rego"), rules).unwrap();
    let path = format!("flowstone.opa.policy.path={}", policy.display());
    let keys = [OPA, &path, "opa.authorizer.allow.on.error=true"];
    let mut daemon = Daemon::dev(&dir.join("data"), &keys);
    assert_eq!(["a", "az"].map(|it| may_read(&mut daemon.connect(), it)), [true, false]);
    std::fs::write(policy.join("data.yaml"), "banned: [a]").unwrap();
    let line = daemon.line("the changed policy cannot be used");
    assert!(line["message"].as_str().unwrap().contains("write data.json"), "{line}");
}

#[test]
fn the_policy_is_asked_for_the_operations_of_topics_in_the_response_only() {
    let asked = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&asked);
    let url = opa::serve(move |input| {
        if input["action"]["operation"] == "WRITE" {
            seen.lock().unwrap().push(name(input).to_owned());
        }
        Some(decision(name(input) != "a" || input["action"]["operation"] != "DESCRIBE"))
    });
    let daemon = Daemon::dev(&fresh_dir("opa-pages"), &[OPA, &url]);
    let mut client = daemon.connect();
    for topic in ["a", "b", "c", "d"] {
        crate::daemon::client::create_topic(&mut client, topic, 2);
    }
    let request = DescribeTopicPartitionsRequest::default().with_response_partition_limit(3);
    client.write_all(&encode(&request, 0, 1, None).unwrap()).unwrap();
    let mut length = [0; 4];
    client.read_exact(&mut length).unwrap();
    let mut response = vec![0; u32::from_be_bytes(length) as usize];
    client.read_exact(&mut response).unwrap();
    let topics = decode::<DescribeTopicPartitionsRequest>(0, response.into()).unwrap().topics;
    let may_write = |bits: i32| bits & 1 << AclOperation::Write.number() != 0;
    let told: Vec<_> = topics.iter().map(|it| may_write(it.topic_authorized_operations)).collect();
    let mut asked = asked.lock().unwrap();
    asked.sort();
    assert_eq!(told, [true, true]);
    assert_eq!(*asked, ["b", "c"]);
}

#[test]
fn clients_that_go_leave_no_queue_for_the_rego_thread() {
    const JOIN_GROUP: i16 = 11;
    let dir = fresh_dir("rego-queue");
    std::fs::create_dir_all(&dir).unwrap();
    let rules = "package kafka.authz\nmany := numbers.range(1, 1000)\n\
        allow if { input.action.resourcePattern.resourceType == \"GROUP\"; \
        some a in many; some b in many; some c in many; a + b + c == 0 }";
    std::fs::write(dir.join("kafka.rego"), rules).unwrap();
    let path = format!("flowstone.opa.policy.path={}", dir.join("kafka.rego").display());
    let keys = [OPA, &path, "flowstone.opa.timeout.ms=60000"];
    let daemon = Daemon::dev(&dir.join("data"), &keys);
    let queries = "flowstone_opa_queries_total";
    let open = r#"flowstone_shard_connections{shard="0"}"#;
    let before = (daemon.count(queries), daemon.count(open));
    // The group `g`, a session of 10 seconds, and empty fields.
    let join = b"\0\x01g\0\0\x27\x10\0\0\0\0\0\0\0\0";
    let mut clients: Vec<_> = (0..20).map(|_| daemon.connect()).collect();
    for client in &mut clients {
        crate::daemon::send(client, JOIN_GROUP, 0, join).unwrap();
    }
    until("the policy is asked", || daemon.count(queries) > before.0);
    drop(clients);
    until("the connections end", || daemon.count(open) <= before.1);
    assert_eq!(daemon.count(queries), before.0 + 1);
}
