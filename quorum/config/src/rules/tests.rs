use crate::config::Config;
use crate::loading::{File, Loaded};
use crate::problem::Problems;

const SAMPLE: &str = "\
process.roles=broker,controller
node.id=1
controller.quorum.bootstrap.servers=localhost:9093
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
inter.broker.listener.name=PLAINTEXT
advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL
num.network.threads=3
num.io.threads=8
socket.send.buffer.bytes=102400
socket.receive.buffer.bytes=102400
socket.request.max.bytes=104857600
log.dirs=/var/kraft-combined-logs
num.partitions=1
num.recovery.threads.per.data.dir=1
offsets.topic.replication.factor=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
log.retention.hours=168
log.segment.bytes=1073741824
log.retention.check.interval.ms=300000
";

/// Kafka: "the sample config/server.properties is the drop-in target".
#[test]
fn kafkas_own_sample_runs() {
    let Loaded { config, warnings } = load(&[]).unwrap();
    assert_eq!(config.listeners.len(), 1);
    assert_eq!(config.controller_listeners[0].port, 9093);
    assert_eq!(config.advertised[0].to_string(), "PLAINTEXT://localhost:9092");
    assert_eq!(config.advertised[1].to_string(), "CONTROLLER://localhost:9093");
    assert_eq!(config.inter_broker_listener, "PLAINTEXT");
    assert_eq!(config.data_dirs, ["/var/kraft-combined-logs"]);
    assert_eq!(config.metadata_dir, config.data_dirs[0]);
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    assert!(warnings[0].contains("num.io.threads"), "{warnings:?}");
}

/// `KafkaConfig.effectiveAdvertisedControllerListeners`.
#[test]
fn a_controller_on_all_interfaces_advertises_its_address_as_a_voter() {
    let advertised = |listener: &str, voters: &str| {
        let listeners = format!("listeners=PLAINTEXT://:9092,CONTROLLER://{listener}");
        let voters = format!("controller.quorum.voters={voters}");
        let set = [&*listeners, &*voters, "advertised.listeners=PLAINTEXT://b1:9092"];
        let config = load(&set).unwrap().config;
        let told = config.advertised.iter().find(|told| told.listener == "CONTROLLER");
        let told = told.unwrap_or(&config.controller_listeners[0]);
        (told.host.clone().unwrap_or_default(), told.port)
    };
    for wildcard in ["0.0.0.0:9093", ":9093", "[::]:9093"] {
        assert_eq!(advertised(wildcard, "2@c2:1,1@c1:19093"), ("c1".to_owned(), 19093));
        assert_eq!(advertised(wildcard, ""), (String::new(), 9093), "the name of the host");
    }
    assert_eq!(advertised("h:9093", "1@c1:19093"), ("h".to_owned(), 9093));
}

/// Cruise Control deletes the throttles after a reassignment, and waits until they have no value.
#[test]
fn replication_throttles_are_described_only_while_they_are_set() {
    for key in ["leader.replication.throttled.rate", "follower.replication.throttled.rate"] {
        let is_listed = |config: &Config| config.describe_broker().iter().any(|it| it.name == key);
        let config = load(&[]).unwrap().config;
        assert!(!is_listed(&config));
        let set = crate::Overrides::from([(key.to_owned(), "7".to_owned())]);
        assert!(is_listed(&config.with_dynamic(None, Some(&set)).0));
        assert!(is_listed(&config.with_dynamic(Some(&set), None).0));
    }
}

#[test]
fn kafkas_refusals_are_ours() {
    for (set, want) in [
        ("broker.id=2", "must be the same as node.id"),
        ("process.roles=", "process.roles"),
        ("controller.quorum.bootstrap.servers=", "set controller.quorum.bootstrap.servers"),
        ("controller.quorum.bootstrap.servers=localhost", "expected host:port"),
        ("controller.quorum.voters=localhost:9093", "expected id@host:port"),
        ("controller.quorum.voters=2@localhost:9093", "must be among the voters"),
        ("process.roles=broker controller.quorum.voters=1@h:1", "cannot be a voter"),
        ("process.roles=broker", "cannot have a controller's listener"),
        (
            "process.roles=broker controller.quorum.auto.join.enable=true",
            "only a controller can join",
        ),
        ("process.roles=controller", "controllers' listeners only"),
        ("controller.listener.names=", "at least one listener"),
        ("listeners=PLAINTEXT://:9092", "a controller must listen where"),
        ("listeners=PLAINTEXT://:9092,CONTROLLER://:9092", "different port"),
        ("listeners=PLAINTEXT://:1,PLAINTEXT://:2,CONTROLLER://:9093", "different name"),
        ("listeners=nonsense", "is no listener"),
        ("listeners=OTHER://:9092,CONTROLLER://:9093", "listener OTHER has no protocol"),
        ("advertised.listeners=OTHER://h:1", "not one of the listeners"),
        ("advertised.listeners=PLAINTEXT://0.0.0.0:9092", "nobody can connect to 0.0.0.0"),
        ("advertised.listeners=CONTROLLER://h:1", "must advertise at least one"),
        ("inter.broker.listener.name=OTHER", "must be advertised"),
        ("inter.broker.listener.name=CONTROLLER", "controllers' listener, not for brokers"),
        ("security.inter.broker.protocol=PLAINTEXT", "set only one of"),
        (
            "listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:SASL_SSL",
            "but no JAAS line",
        ),
        ("listener.security.protocol.map=PLAINTEXT:TLS", "no security protocol"),
        ("max.connections.per.ip=0", "only if"),
        ("max.connections.per.ip.overrides=host", "no host:number"),
        ("log.retention.ms=0", "at least 1"),
        ("log.retention.hours=0", "at least 1"),
        ("log.dirs=/a,,/b", "must name a directory"),
        ("log.retention.hours=168  # a week", "a comment needs a line of its own"),
        ("log.cleanup.policy=keep", "compact, delete"),
        ("group.min.session.timeout.ms=9 group.max.session.timeout.ms=8", "no member could join"),
        ("authorizer.class.name=com.acme.Authorizer", "StandardAuthorizer is built in"),
        (
            "super.users=User:a;bob authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "\"bob\" is no principal",
        ),
        ("authorizer.class.name=org.openpolicyagent.kafka.OpaAuthorizer", "needs one of"),
        ("flowstone.claims.principals=groups", "as TYPE:CLAIM"),
        ("flowstone.claims.principals=Group:groups,User:email", "User is for authenticated users"),
        ("early.start.listeners=OTHER", "not one of the listeners"),
        ("replica.fetch.wait.max.ms=40000", "must not be above replica.socket.timeout.ms"),
        ("queued.max.request.bytes=5", "at least socket.request.max.bytes"),
        ("flowstone.data.buffered=true", "for flowstoned dev"),
        ("flowstone.metrics.listener=9644", "expected host:port"),
        ("log.dirs=/a,/b/ flowstone.audit.dir=/b/audit", "is in the log directory /b/"),
        ("flowstone.audit.dir=/a flowstone.audit.events=reads", "Invalid value reads"),
        ("flowstone.audit.topic=audit", "set flowstone.audit.dir"),
        ("flowstone.audit.dir=/a flowstone.audit.topic=__consumer_offsets", "no name for a topic"),
        ("num.partitions=0", "Value must be at least 1"),
        ("log.segment.bytes=1000", "Value must be at least 1048576"),
    ] {
        let set: Vec<&str> = if set.contains('#') { vec![set] } else { set.split(' ').collect() };
        let refused = load(&set).expect_err(want).to_string();
        assert!(refused.contains(want), "{set:?}: {refused}");
    }
}

#[test]
fn what_is_allowed_is_allowed() {
    for set in [
        "max.connections.per.ip=0 max.connections.per.ip.overrides=127.0.0.1:5,::1:7",
        "listeners=PLAINTEXT://127.0.0.1:9092,CONTROLLER://[::1]:9092",
        "listeners=PLAINTEXT://:0,CONTROLLER://:0",
        "advertised.listeners=",
        "log.retention.ms=-1",
        "log.retention.ms=",
        "log.retention.ms=-2",
        "log.retention.ms=5 log.retention.hours=0",
        "queued.max.request.bytes=0",
        "client.quota.callback.class=io.strimzi.kafka.quotas.StaticQuotaCallback client.quota.callback.static.fetch=1",
        "metric.reporters=com.acme.Reporter com.acme.interval=5",
        "broker.id=1",
        "log.roll.ms=0 log.roll.jitter.ms=-1", // A released version takes these.
        "log.dirs=/a,/a process.roles=broker,controller,broker",
        "min.insync.replicas=2",
        "allow.everyone.if.no.acl.found=true super.users=User:admin",
        "ssl.endpoint.identification.algorithm=HTTPS",
        "metric.reporters=com.acme.Reporter replica.selector.class=com.acme.Selector",
        "controller.quorum.voters=1@localhost:9093 controller.quorum.bootstrap.servers=",
        "flowstone.metrics.listener=",
        "log.dirs=/a,/b flowstone.audit.dir=/b2",
        "log.cleanup.policy=",
        "ssl.client.auth=none",
        "listener.security.protocol.map=CONTROLLER:SSL,PLAINTEXT:SSL ssl.keystore.location=/k",
        "listener.name.plaintext.ssl.keystore.password=x",
        "metric.reporters=",
    ] {
        let set: Vec<&str> = set.split(' ').collect();
        assert!(load(&set).is_ok(), "{set:?}: {:?}", load(&set));
    }
}

/// Java's plugins read keys of their own. What looks like a misspelled key is refused also beside them.
#[test]
fn keys_of_plugins_are_passed_over() {
    let plugin = "client.quota.callback.class=com.acme.Quotas";
    let warnings = load(&[plugin, "client.quota.callback.static.produce=5"]).unwrap().warnings;
    let told = "client.quota.callback.static.produce (for a Java class";
    assert!(warnings.iter().any(|warning| warning.contains(told)), "{warnings:?}");
    assert!(load(&[plugin, "num.partition=5"]).is_err());
    assert!(load(&["client.quota.callback.static.produce=5"]).is_err());
    assert!(load(&["metric.reporters=", "com.acme.interval=5"]).is_err());
}

#[test]
fn an_unmapped_controller_listener_is_plaintext_by_default() {
    let text: String = SAMPLE
        .lines()
        .filter(|l| !l.starts_with("listener.security"))
        .map(|l| l.to_owned() + "\n")
        .collect();
    assert!(Config::load(Some(File { name: "f", bytes: text.as_bytes() }), &[]).is_ok());
}

#[test]
fn a_late_heartbeat_is_warned_about() {
    let loaded = load(&["broker.heartbeat.interval.ms=5000"]).unwrap();
    assert!(loaded.warnings[0].contains("at most half"), "{:?}", loaded.warnings);
}

#[test]
fn an_authorizer_that_shuts_out_other_nodes_is_warned_about() {
    const ACLS: &str =
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let warned = |set: &[&str], text: &str| {
        let warnings = load(set).unwrap().warnings;
        warnings.iter().any(|warning| warning.contains(text))
    };
    let several = "controller.quorum.bootstrap.servers=a:1,b:1";
    let shut_out = "their requests come from User:ANONYMOUS";
    assert!(warned(&[ACLS, several], shut_out));
    assert!(!warned(&[ACLS], shut_out), "there is no other node");
    assert!(!warned(&[several], shut_out), "nothing is refused");
    assert!(!warned(&[ACLS, several, "super.users=User:a; User:ANONYMOUS"], shut_out));
    let tls = "listener.security.protocol.map=CONTROLLER:SSL,PLAINTEXT:SSL";
    let tls = [ACLS, several, tls, "ssl.keystore.location=/k", "ssl.client.auth=none"];
    assert!(warned(&tls, shut_out), "nobody shows a certificate");
    let [acls, several, map, store, _] = tls;
    assert!(!warned(&[acls, several, map, store, "ssl.client.auth=required"], shut_out));
    assert!(warned(&["super.users=admin"], "authorizer.class.name is not set"));
    assert!(warned(&[ACLS, "super.users=User:a,User:b"], "separated by semicolons"));
    assert!(!warned(&[ACLS, "super.users=User:CN=a,O=b"], "separated by semicolons"));
}

#[test]
fn replicas_that_cannot_be_are_warned_about() {
    let warnings = |set: &[&str]| load(set).unwrap().warnings;
    assert_eq!(warnings(&["min.insync.replicas=2"]), warnings(&[]), "one replica is enough");
    let bare: String = SAMPLE
        .lines()
        .filter(|l| !l.starts_with("offsets."))
        .map(|l| l.to_owned() + "\n")
        .collect();
    let loaded = Config::load(Some(File { name: "f", bytes: bare.as_bytes() }), &[]).unwrap();
    assert!(loaded.warnings[0].contains("offsets.topic.replication.factor is 3"));
}

#[test]
fn keys_for_a_listener_that_is_not_there_are_warned_about() {
    let warned = |listener: &str| {
        let set = format!("listener.name.{listener}.ssl.client.auth=required");
        let warnings = load(&[&set]).unwrap().warnings;
        warnings.iter().any(|line| line.contains("has no effect"))
    };
    assert_eq!(["plaintext", "controller", "external"].map(warned), [false, false, true]);
}

/// Whatever is written, it is taken or refused: reading a checked text cannot fail.
#[test]
fn no_value_of_a_used_key_is_a_panic() {
    let used = crate::keys::server_keys().filter(|key| key.treatment == crate::Treatment::Used);
    for key in used {
        for value in ["", " ", "0", "-1", "2147483647", "a,b", "a:1", "x://:1", "nonsense"] {
            if let Ok(loaded) = load(&[&format!("{}={value}", key.name)]) {
                loaded.config.topic(None);
            }
        }
    }
}

fn load(set: &[&str]) -> Result<Loaded, Problems> {
    let set: Vec<_> = set
        .iter()
        .map(|pair| pair.split_once('=').map(|(k, v)| (k.to_owned(), v.to_owned())).unwrap())
        .collect();
    Config::load(Some(File { name: "server.properties", bytes: SAMPLE.as_bytes() }), &set)
}
