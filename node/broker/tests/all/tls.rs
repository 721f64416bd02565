//! The built daemon with TLS: who is served, who is refused and with which words, and what stops the start.

use crate::daemon::{API_VERSIONS, Daemon, complaint, flowstoned, frame, fresh_dir, run};
use flowstone_tls::{ClientTls, Session, Settings};
use flowstone_types::Timestamp;
use flowstone_wire::messages::IncrementalAlterConfigsRequest;
use flowstone_wire::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use flowstone_wire::{client as wire, string};
use rustix::fs::inotify;
use rustix::process::Signal;
use std::io::{self, IoSlice, Read, Write};
use std::mem::MaybeUninit;
use std::net::TcpStream;
use std::path::Path;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

const STORES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tls/tests/golden/stores");
const TLS: &str = "listener.security.protocol.map=PLAINTEXT:SSL,CONTROLLER:PLAINTEXT";
const PASSWORD: &str = "ssl.keystore.password=store-secret";
/// How often a node looks whether a store has changed.
const LOOK_SECONDS: u64 = 60;

/// A golden file. PEM files have another label there.
fn store(name: &str) -> io::Result<Vec<u8>> {
    let content = std::fs::read(format!("{STORES}/{name}"))?;
    Ok(match String::from_utf8(content) {
        Ok(text) => text.replace("TEST KEY", "PRIVATE KEY").into_bytes(),
        Err(binary) => binary.into_bytes(),
    })
}

fn client(identity: Option<&str>) -> ClientTls {
    let value = |key: &str| match key {
        "ssl.truststore.location" => Some("ca.pem".to_owned()),
        "ssl.keystore.location" => identity.map(str::to_owned),
        _ => None,
    };
    let clock = || {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        Timestamp(since.as_millis() as i64)
    };
    let settings = Settings { value: &value, read: &store, revocation_lists: &[], clock };
    ClientTls::new(&settings, "").unwrap()
}

/// One side of a connection whose other side is the daemon.
struct Client {
    stream: TcpStream,
    session: Session,
    plain: Vec<u8>,
}

impl Client {
    fn connect(daemon: &Daemon, identity: Option<&str>) -> Self {
        Self::handshake(daemon.connect(), identity)
    }

    fn handshake(stream: TcpStream, identity: Option<&str>) -> Self {
        let session = client(identity).connect("localhost").unwrap();
        let mut client = Self { stream, session, plain: Vec::new() };
        client.send();
        while client.session.is_handshaking() && client.receive() {}
        client
    }

    fn send(&mut self) {
        let mut bytes = Vec::new();
        self.session.take_outgoing(&mut bytes);
        let _ = self.stream.write_all(&bytes); // A refused client may be disconnected already.
    }

    /// Returns whether more may come.
    fn receive(&mut self) -> bool {
        let mut bytes = [0; 16_384];
        let received = self.stream.read(&mut bytes).unwrap_or(0);
        let taken = self.session.receive(&bytes[..received], &mut self.plain);
        self.send();
        received > 0 && taken.is_ok()
    }

    /// Sets a config of broker 1. Returns why it is refused, or nothing.
    fn configure(&mut self, key: &str, value: &str) -> String {
        let config =
            AlterableConfig::default().with_name(string(key)).with_value(Some(string(value)));
        let resource = AlterConfigsResource::default()
            .with_resource_type(4) // Broker.
            .with_resource_name(string("1"))
            .with_configs(vec![config]);
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let request = wire::encode(&request, 1, 0, None).unwrap();
        self.plain.clear();
        self.session.send(&[IoSlice::new(&request)]).unwrap();
        self.send();
        let is_whole = |plain: &[u8]| {
            let length = plain.first_chunk().map(|length| u32::from_be_bytes(*length) as usize);
            length.is_some_and(|length| plain.len() == 4 + length)
        };
        while !is_whole(&self.plain) && self.receive() {}
        let response = self.plain.split_off(4).into();
        let response = wire::decode::<IncrementalAlterConfigsRequest>(1, response).unwrap();
        response.responses[0].error_message.as_deref().unwrap_or_default().to_owned()
    }

    /// Whether it is answered.
    fn is_served(&mut self) -> bool {
        if self.session.send(&[IoSlice::new(&frame(API_VERSIONS, 0, &[]))]).is_err() {
            return false;
        }
        self.send();
        while self.plain.is_empty() && self.receive() {}
        !self.plain.is_empty()
    }
}

fn keystore(name: &str) -> String {
    format!("ssl.keystore.location={STORES}/{name}")
}

#[test]
fn clients_are_served_or_refused_with_a_reason() {
    let trust = format!("ssl.truststore.location={STORES}/trust-jks");
    let set = [
        TLS,
        PASSWORD,
        &keystore("ec-pkcs12"),
        &trust,
        "ssl.truststore.password=trust-secret",
        "listener.name.plaintext.ssl.client.auth=required",
        "ssl.principal.mapping.rules=RULE:^CN=([^,]+),.*$/$1/,DEFAULT",
    ];
    let mut daemon = Daemon::dev(&fresh_dir("tls"), &set);
    let mut known = Client::connect(&daemon, Some("client.pem"));
    assert!(known.is_served() && known.is_served());
    known.session.send(&[IoSlice::new(&[0xff; 8])]).unwrap(); // A length below 0.
    known.send();
    assert_eq!(daemon.line("closed a connection")["principal"], "User:reader");
    assert!(!Client::connect(&daemon, None).is_served());
    let line = daemon.line("closed a connection: the client sent no certificate");
    assert!(line["peer"].as_str().unwrap().starts_with("127.0.0.1:"), "{line}");
    assert!(!Client::connect(&daemon, Some("self-signed.pem")).is_served());
    assert!(!daemon.serves());
    daemon.line("closed a connection: the peer does not speak TLS");
    let count = |what: &str| {
        let name = format!("kafka_server_socket_server_metrics_{what}_authentication_total");
        daemon.count(&format!("{name}{{listener=\"PLAINTEXT\",networkProcessor=\"0\"}}"))
    };
    assert_eq!((count("successful"), count("failed")), (1, 3));
    let ends = daemon.count("flowstone_certificate_ends_timestamp_seconds{listener=\"PLAINTEXT\"}");
    assert!(ends > 1_800_000_000);
}

/// As in Kafka, the rules are for listeners where the certificate alone says who a client is.
#[test]
fn a_client_that_logs_in_needs_no_rule_for_its_certificate() {
    let set = [
        "listener.security.protocol.map=PLAINTEXT:SASL_SSL,CONTROLLER:PLAINTEXT",
        PASSWORD,
        &keystore("ec-pkcs12"),
        &format!("ssl.truststore.location={STORES}/ca.pem"),
        "listener.name.plaintext.ssl.client.auth=required",
        "ssl.principal.mapping.rules=RULE:^CN=nobody$/nobody/",
        "sasl.enabled.mechanisms=PLAIN",
        "sasl.mechanism.inter.broker.protocol=PLAIN",
        "listener.name.plaintext.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule \
         required username=\"a\" password=\"b\" user_a=\"b\";",
    ];
    let daemon = Daemon::dev(&fresh_dir("tls-login"), &set);
    assert!(Client::connect(&daemon, Some("client.pem")).is_served(), "before its login");
}

/// Each listener has a store of its own. The node starts again if the store in its configuration is gone.
#[test]
fn stores_are_renewed_at_another_path() {
    let dir = fresh_dir("tls-renewal");
    let path = |name: &str| Path::join(&dir, name).display().to_string();
    let copy = |to: &str| {
        std::fs::copy(format!("{STORES}/ec-pkcs12"), path(to)).unwrap();
    };
    for name in ["clients", "renewed", "controllers"] {
        copy(name);
    }
    std::fs::write(path("self-signed.pem"), store("self-signed.pem").unwrap()).unwrap();
    let set = [
        "listener.security.protocol.map=PLAINTEXT:SSL,CONTROLLER:SSL",
        PASSWORD,
        &format!("listener.name.plaintext.ssl.keystore.location={}", path("clients")),
        &format!("listener.name.controller.ssl.keystore.location={}", path("controllers")),
        &format!("ssl.truststore.location={STORES}/trust-jks"),
        "ssl.truststore.password=trust-secret",
        "ssl.allow.dn.changes=true",
        "ssl.allow.san.changes=true",
        // That of another CA, which is for clients.
        &format!("flowstone.ssl.crl.location={STORES}/other-list.pem"),
    ];
    let daemon = Daemon::dev(&dir.join("data"), &set);
    assert_eq!(daemon.lines_with("TLS: no other node"), [] as [serde_json::Value; 0]);
    let mut client = Client::connect(&daemon, None);
    let key = "listener.name.plaintext.ssl.keystore.location";
    for (wrong, why) in [
        ("/none".to_owned(), "No such file"),
        ("/dev/zero".to_owned(), "not a regular file"),
        (path("self-signed.pem"), "no other node will be able to connect"),
    ] {
        let refused = client.configure(key, &wrong);
        assert!(refused.contains(why), "{wrong}: {refused}");
    }
    let refused = client.configure("listener.name.plaintext.ssl.client.auth", "required");
    assert!(refused.contains("restart"), "{refused}");
    std::fs::remove_file(path("controllers")).unwrap();
    assert_eq!(client.configure(key, &path("renewed")), "", "the other listener does not matter");
    copy("controllers");
    drop(client);
    assert!(daemon.end_by(Signal::TERM).success());
    std::fs::remove_file(path("clients")).unwrap();
    assert!(Client::connect(&Daemon::dev(&dir.join("data"), &set), None).is_served());
}

#[test]
fn a_store_that_cannot_be_used_stops_the_start() {
    let refuse = |dir: &str, set: &[&str]| {
        let mut command = flowstoned(["dev", "--port", "0", "--data"]);
        command.arg(fresh_dir(dir)).args(["--set", "flowstone.metrics.listener=", "--set", TLS]);
        for pair in set {
            command.args(["--set", pair]);
        }
        let (status, stderr) = run(command);
        assert_eq!(status, 1, "{stderr}");
        complaint(&stderr)
    };
    let none = refuse("tls-none", &[]);
    assert!(none.contains("ssl.keystore.location is not set"), "{none}");
    let wrong = [keystore("ec-jks"), "ssl.keystore.password=wrong".to_owned()];
    let wrong = refuse("tls-password", &[&wrong[0], &wrong[1]]);
    assert!(wrong.contains("ssl.keystore.location: the password is wrong"), "{wrong}");
    let own = "listener.name.plaintext.ssl.keystore.location=/none";
    let missing = refuse("tls-missing", &[own]);
    assert!(missing.contains("listener.name.plaintext.ssl.keystore.location: cannot"), "{missing}");
    let dir = fresh_dir("tls-expired-store");
    let path = Path::join(&dir, "expired.pem");
    std::fs::write(&path, store("expired.pem").unwrap()).unwrap();
    let expired = refuse("tls-expired", &[&format!("ssl.keystore.location={}", path.display())]);
    assert!(expired.contains("ssl.keystore.location: the certificate expired"), "{expired}");
}

/// As in Kafka: only the clients of that listener notice. Brokers could not connect to each other, so theirs stops the start.
#[test]
fn an_expired_certificate_for_clients_stops_nobody_else() {
    let dir = fresh_dir("tls-expired-clients");
    let path = dir.join("expired.pem").display().to_string();
    std::fs::write(&path, store("expired.pem").unwrap()).unwrap();
    let set = [
        "listeners=PLAINTEXT://127.0.0.1:0,EXTERNAL://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
        "listener.security.protocol.map=PLAINTEXT:SSL,EXTERNAL:SSL,CONTROLLER:PLAINTEXT",
        "inter.broker.listener.name=PLAINTEXT",
        &format!("listener.name.plaintext.{}", keystore("ec-pkcs12")),
        "listener.name.plaintext.ssl.keystore.password=store-secret",
        &format!("listener.name.external.ssl.keystore.location={path}"),
        &format!("ssl.truststore.location={STORES}/ca.pem"),
    ];
    let mut daemon = Daemon::dev(&dir.join("data"), &set);
    assert_eq!(daemon.line("the certificate has expired")["listener"], "EXTERNAL");
    let mut client = Client::connect(&daemon, None);
    assert!(client.is_served());
    // What else is set for that listener can be changed, and a valid certificate is not replaced by an expired one.
    let other = format!("{STORES}/self-signed.pem");
    assert_eq!(client.configure("listener.name.external.ssl.truststore.location", &other), "");
    let refused = client.configure("listener.name.plaintext.ssl.keystore.location", &path);
    assert!(refused.contains("expired"), "{refused}");
}

/// The value comes from elsewhere, so it may be a secret in the wrong place.
#[test]
fn a_mistyped_reference_shows_no_secret() {
    let dir = fresh_dir("tls-secrets");
    let shown = dir.display();
    std::fs::write(dir.join("secrets.properties"), "password=hunter2").unwrap();
    let properties = format!(
        "process.roles=broker,controller\nnode.id=1\nlisteners=SSL://127.0.0.1:0,CONTROLLER://127.0.0.1:0\n\
         controller.listener.names=CONTROLLER\ncontroller.quorum.voters=1@127.0.0.1:9093\n\
         listener.security.protocol.map=SSL:SSL,CONTROLLER:PLAINTEXT\ninter.broker.listener.name=SSL\n\
         flowstone.metrics.listener=\nlog.dirs={shown}\nconfig.providers=file\n\
         ssl.keystore.location=${{file:{shown}/secrets.properties:password}}\n"
    );
    let file = dir.join("server.properties");
    std::fs::write(&file, properties).unwrap();
    let mut command = flowstoned(["--config"]);
    command.arg(file);
    let (status, stderr) = run(command);
    assert_eq!(status, 1, "{stderr}");
    assert!(complaint(&stderr).contains("cannot read [hidden]") && !stderr.contains("hunter2"));
}

#[test]
fn metrics_need_tls_from_other_hosts_and_the_password() {
    use rustix::net::{AddressFamily, SocketType, bind, connect, socket};
    let keystore = format!("listener.name.metrics.ssl.keystore.location={STORES}/ec-pkcs12");
    let keys = [
        "flowstone.metrics.tls=true",
        "flowstone.metrics.password=open sesame",
        "ssl.client.auth=required",
        &keystore,
        PASSWORD,
    ];
    let daemon = Daemon::dev(&fresh_dir("metrics-tls"), &keys);
    let get = |has_tls: bool, host: u8, path: &str, login: &str| {
        let from = socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
        bind(&from, &std::net::SocketAddr::from(([127, 0, 0, host], 0))).unwrap();
        connect(&from, &daemon.http).unwrap();
        let mut stream = TcpStream::from(from);
        let request = format!("GET {path} HTTP/1.1\r\nauthorization: basic {login}\r\n\r\n");
        let mut plain = Vec::new();
        if has_tls {
            let mut client = Client::handshake(stream, None);
            client.session.send(&[IoSlice::new(request.as_bytes())]).unwrap();
            client.send();
            while client.receive() {}
            assert!(client.session.is_closed());
            plain = client.plain;
        } else {
            stream.write_all(request.as_bytes()).unwrap();
            stream.read_to_end(&mut plain).unwrap();
        }
        let answer = String::from_utf8(plain).unwrap();
        (answer[9..12].to_owned(), answer.contains(r#"{listener="METRICS"}"#))
    };
    let right = "cHJvbWV0aGV1czpvcGVuIHNlc2FtZQ==";
    let wrong = "cHJvbWV0aGV1czpvcGVuIHNlc2FtRQ==";
    for (has_tls, host, path, login, status) in [
        (true, 9, "/metrics", right, "200"),
        (true, 9, "/metrics", wrong, "401"),
        (true, 9, "/metrics?a", "?", "401"),
        (false, 9, "/metrics", right, "403"),
        (false, 1, "/metrics", right, "200"),
        (false, 1, "/metrics", "", "401"),
        (false, 9, "/readyz", "", "200"),
        (true, 9, "/healthz", "", "200"),
    ] {
        let want = (status.to_owned(), (path, status) == ("/metrics", "200"));
        assert_eq!(get(has_tls, host, path, login), want, "{has_tls} {host} {path} {login}");
    }
    assert!(daemon.lines_with("listener.name.metrics").is_empty(), "its keys have an effect");
}

#[test]
fn a_node_tells_of_plaintext_for_other_hosts_and_dumps_no_memory() {
    let has_no_dump = |daemon: &Daemon| {
        let filter = format!("/proc/{}/coredump_filter", daemon.pid().as_raw_nonzero());
        std::fs::read_to_string(filter).unwrap().trim() == "00000000"
    };
    let daemon = Daemon::dev(&fresh_dir("plaintext-here"), &[]);
    assert!(daemon.lines_with("listener ").is_empty() && has_no_dump(&daemon));
    let keys = [
        "listeners=PLAINTEXT://0.0.0.0:0,CONTROLLER://127.0.0.1:0",
        "advertised.listeners=PLAINTEXT://127.0.0.1:0",
        "flowstone.core.dumps=true",
    ];
    let daemon = Daemon::dev(&fresh_dir("plaintext-everywhere"), &keys);
    assert_eq!(daemon.lines_with("listener ").len(), 1);
    assert_eq!(daemon.lines_with("listener PLAINTEXT://0.0.0.0").len(), 1);
    assert!(!has_no_dump(&daemon));
}

/// The key derivation of a store takes time at each start. The listener reads it, and so do the connections to other brokers.
#[test]
fn a_start_reads_the_keystore_once_for_each_use() {
    let dir = fresh_dir("tls-once");
    let path = dir.join("keystore");
    std::fs::write(&path, store("ec-pkcs12").unwrap()).unwrap();
    let watch = inotify::init(inotify::CreateFlags::NONBLOCK).unwrap();
    // The kernel merges equal events that follow each other, so closes are watched too.
    let flags = inotify::WatchFlags::OPEN | inotify::WatchFlags::CLOSE;
    inotify::add_watch(&watch, &path, flags).unwrap();
    let location = format!("ssl.keystore.location={}", path.display());
    let began = Instant::now();
    let _daemon = Daemon::dev(&dir.join("data"), &[TLS, PASSWORD, &location, "flowstone.shards=2"]);
    let mut buffer = [MaybeUninit::uninit(); 4096];
    let mut events = inotify::Reader::new(&watch, &mut buffer);
    let mut opened = 0;
    while let Ok(event) = events.next() {
        opened += u64::from(event.events().contains(inotify::ReadFlags::OPEN));
    }
    let looks_for_renewals = began.elapsed().as_secs() / LOOK_SECONDS;
    assert!((2..=2 + looks_for_renewals).contains(&opened), "opened {opened} times");
}
