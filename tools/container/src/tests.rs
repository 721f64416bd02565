use flowstone_config::File;

use super::*;

/// Paths with their content. A volume has the content `volume`.
pub(crate) struct Mounted<'a>(pub &'a [(&'a str, &'a str)]);

impl Files for Mounted<'_> {
    fn read(&self, path: &str) -> Result<Vec<u8>, String> {
        let found = self.0.iter().find(|it| it.0 == path);
        found.map(|it| it.1.as_bytes().to_vec()).ok_or_else(|| "no such file".to_owned())
    }

    fn list(&self, dir: &str) -> Result<Vec<String>, String> {
        let names = self.0.iter().filter_map(|it| it.0.strip_prefix(dir)?.strip_prefix('/'));
        Ok(names.map(str::to_owned).collect())
    }

    fn exists(&self, path: &str) -> bool {
        self.read(path).is_ok()
    }

    fn is_volume(&self, path: &str) -> bool {
        self.0.contains(&(path, "volume"))
    }
}

const KRAFT: &str = "KAFKA_PROCESS_ROLES=broker,controller|KAFKA_NODE_ID=1|KAFKA_CONTROLLER_LISTENER_NAMES=CONTROLLER|\
                     KAFKA_LISTENERS=PLAINTEXT://:9092,CONTROLLER://:9093|KAFKA_CONTROLLER_QUORUM_VOTERS=1@a:9093";
const SASL: &str = "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=CONTROLLER:PLAINTEXT,PLAINTEXT:SASL_PLAINTEXT|\
                    KAFKA_SASL_MECHANISM_INTER_BROKER_PROTOCOL=PLAIN";

/// `variables` are separated by `|`.
pub(crate) fn planned(variables: &str, files: &[(&str, &str)]) -> Result<Plan, String> {
    let pairs = variables.split('|').filter_map(|it| it.split_once('='));
    plan(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())), &Mounted(files))
}

fn loaded(variables: &str, files: &[(&str, &str)]) -> Result<Config, String> {
    let settings = planned(variables, files)?.settings;
    let loaded = Config::load(Some(File { name: "file", bytes: settings.text().as_bytes() }), &[]);
    loaded.map(|it| it.config).map_err(|problems| settings.explain(&problems.0[0]))
}

fn value(variables: &str, files: &[(&str, &str)], key: &str) -> String {
    planned(variables, files).unwrap().settings.get(key).unwrap_or_default().to_owned()
}

fn for_bitnami(variables: &str) -> String {
    variables.replace("KAFKA_", "KAFKA_CFG_")
}

#[test]
fn quotes_and_carriage_returns_around_a_value_are_dropped() {
    for saved in ["abc", "'abc'", "\"abc\"", "abc\r", " \"abc\" \r"] {
        let plan =
            planned(&format!("{KRAFT}|CLUSTER_ID={saved}|KAFKA_KRAFT_CLUSTER_ID={saved}"), &[])
                .unwrap();
        assert_eq!(plan.required_cluster_id.as_deref(), Some("abc"), "{saved:?}");
        assert_eq!(plan.new_cluster_id.as_deref(), Some("abc"), "{saved:?}");
    }
    let plan = planned(&format!("{KRAFT}|CLUSTER_ID_FILE='/id'\r"), &[("/id", "abc\r\n")]).unwrap();
    assert_eq!(plan.required_cluster_id.as_deref(), Some("abc"));
    assert_eq!(planned(&format!("{KRAFT}|CLUSTER_ID=''"), &[]).unwrap().required_cluster_id, None);
}

#[test]
fn without_variables_the_node_is_a_cluster_on_localhost() {
    let config = loaded("PATH=/bin", &[]).unwrap();
    assert_eq!(config.advertised[0].host.as_deref(), Some("localhost"));
    assert_eq!(config.static_voters, [(1, "127.0.0.1".to_owned(), 9093)]);
    assert_eq!(config.server_text("offsets.topic.replication.factor"), Some("1"));
    assert_eq!(planned("", &[]).unwrap().new_cluster_id, None);
}

#[test]
fn a_cluster_keeps_kafkas_replication_and_shares_a_cluster_id() {
    assert_eq!(value(KRAFT, &[], "offsets.topic.replication.factor"), "");
    assert_eq!(planned(KRAFT, &[]).unwrap().new_cluster_id.unwrap(), SHARED_CLUSTER_ID);
}

#[test]
fn one_replica_by_default_is_a_warning_with_several_voters() {
    let warns = |variables: &str| {
        let warnings = planned(&for_bitnami(variables), &[]).unwrap().warnings.concat();
        warnings.contains("offsets.topic.replication.factor")
    };
    let several = format!("{KRAFT},2@b:9093");
    assert!(warns(&several));
    assert!(!warns(&format!("{several}|KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR=1")));
    assert!(!warns(KRAFT));
}

#[test]
fn one_broker_with_zookeeper_gets_a_controller_on_a_free_port() {
    let variables = "KAFKA_ZOOKEEPER_CONNECT=z:2181|KAFKA_BROKER_ID=0|KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://a:9093";
    assert_eq!(loaded(variables, &[]).unwrap().static_voters, [(0, "127.0.0.1".to_owned(), 9094)]);
}

#[test]
fn a_refusal_names_the_variable_and_no_secret() {
    for variables in [
        "KAFKA_NUM_PARTITIONS=many",
        "KAFKA_SSL_CLIENT_AUHT=secret",
        "KAFKA_TLS_CLIENT_AUTH=secret",
        "KAFKA_AUTHORISER_CLASS_NAME=secret",
        "KAFKA_PRINCIPAL_BUILDER_CLASS=com.example.Builder",
        "KAFKA_OPTS=-Xmx1g -Djavax.net.ssl.trustStorePassword=secret",
        "KAFKA_ZOOKEEPER_CONNECT=z:2181|KAFKA_BROKER_ID=2",
        "KAFKA_ZOOKEEPER_CONNECT=z:2181|KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR=3",
        "KAFKA_SSL_KEY_CREDENTIALS=missing|KAFKA_LISTENERS=SSL://:9092",
        "KAFKA_MOUNTED_CONF_DIR=/config",
        "FLOWSTONE_SCRAM_NODE_USER=nodes",
    ] {
        let why = loaded(variables, &[]).unwrap_err();
        assert!(why.starts_with(variables.split('=').next().unwrap()), "{why}");
        assert!(!why.replace("/secrets/", "").contains("secret"), "{why}");
    }
}

#[test]
fn only_the_edits_of_a_generated_file_override_the_variables() {
    let variables = "KAFKA_NUM_PARTITIONS=2|KAFKA_BROKER_RACK=a|KAFKA_LOG_RETENTION_MS=5";
    for path in ["/etc/kafka/kafka.properties", "/opt/bitnami/kafka/config/server.properties"] {
        let unedited = format!("{path}.unedited");
        let files = [
            (&*unedited, "num.partitions=2\nlog.retention.ms=4\nlog.roll.ms=3\nbroker.rack=a"),
            (path, "num.partitions=2\nlog.retention.ms=4\nlog.roll.ms=3\nnum.partitions=7"),
        ];
        let keys = ["num.partitions", "broker.rack", "log.retention.ms", "log.roll.ms"];
        assert_eq!(keys.map(|key| value(variables, &files, key)), ["7", "", "5", ""]);
    }
}

#[test]
fn variables_without_an_effect_are_named_once() {
    let variables = "KAFKA_HEAP_OPTS=-Xmx1g|JMX_PORT=1|KAFKA_SASL_PASSWORD=x|HOME=/|KAFKA_SSL_SERVICE_HOST=h|KAFKA_SSL_PORT=tcp://h:1";
    loaded(variables, &[]).unwrap();
    let warnings = planned(variables, &[]).unwrap().warnings.concat();
    assert!(warnings.ends_with(": JMX_PORT, KAFKA_HEAP_OPTS, KAFKA_SASL_PASSWORD"), "{warnings}");
}

#[test]
fn names_and_values_are_read_as_the_images_read_them() {
    let key = "listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config";
    for name in ["SASL__SSL_SCRAM___SHA___256", "SASL_SSL_SCRAM-SHA-256", "SASL_SSL_SCRAM_SHA_256"]
    {
        let variables = format!(
            "KAFKA_LISTENERS=SASL_SSL://:1|KAFKA_LISTENER_NAME_{name}_SASL_JAAS_CONFIG=a \\\n  b;\n"
        );
        assert_eq!(value(&variables, &[], key), "a b;");
    }
    let config = loaded("KAFKA_BROKER_RACK=\u{e4}\nnode.id=7", &[]).unwrap();
    assert_eq!(config.server_text("broker.rack"), Some("\u{e4}\nnode.id=7"));
}

#[test]
fn a_jaas_file_is_read_only_if_it_can_serve_a_listener() {
    let options =
        "KAFKA_OPTS=-Xmx1g -Djava.security.auth.login.config=/jaas -Djava.security.krb5.conf=/krb5";
    let plain = format!("{KRAFT}|{options}");
    let secured = format!("{KRAFT}|{SASL}|{options}");
    let file = [("/jaas", "")];
    let key = "flowstone.jaas.file";
    assert_eq!(value(&secured, &file, key), "/jaas");
    assert_eq!(value(&plain, &file, key), "");
    assert_eq!(planned(&plain, &[]).unwrap().krb5_config.as_deref(), Some("/krb5"));

    let users = "KAFKA_CLIENT_USERS=a|KAFKA_CLIENT_PASSWORDS=b";
    let bitnami = format!("{}|{users}|{options}", for_bitnami(&format!("{KRAFT}|{SASL}")));
    loaded(&bitnami, &[]).unwrap();
    assert!(planned(&bitnami, &[]).unwrap().warnings.concat().contains("/jaas is not used"));
    let without_users = format!("{secured}|KAFKA_SASL_ENABLED_MECHANISMS=PLAIN");
    assert!(loaded(&without_users, &[]).unwrap_err().contains("JAAS"));
}

#[test]
fn variables_of_the_first_start_say_that_they_have_no_effect() {
    let ignored = |more: &str| {
        planned(&format!("{KRAFT}|{more}"), &[]).unwrap().ignored_after_first_start("A").concat()
    };
    assert!(ignored("KAFKA_KRAFT_CLUSTER_ID=B").contains("B has no effect"));
    assert_eq!(ignored("KAFKA_KRAFT_CLUSTER_ID=A") + &ignored(""), "");
    let plan = planned(&format!("{KRAFT}|KAFKA_INITIAL_CONTROLLERS=1@a:9093:x"), &[]).unwrap();
    assert!(plan.warnings.concat().contains("KAFKA_INITIAL_CONTROLLERS has no effect"));
}

#[test]
fn variables_override_a_mounted_file() {
    let file =
        [("/mnt/shared/config/server.properties", "\u{feff}num.partitions=2\r\nbroker.rack=a\r\n")];
    assert_eq!(value("KAFKA_BROKER_RACK=b", &file, "broker.rack"), "b");
    assert_eq!(value("", &file, "num.partitions"), "2");
}

#[test]
fn the_data_is_where_the_volume_is() {
    let dir = |files: &[(&str, &str)]| value(KRAFT, files, "log.dirs");
    assert_eq!(dir(&[]), "/var/lib/kafka/data");
    assert_eq!(dir(&[("/bitnami", "volume")]), "/bitnami/kafka/data");
    let formatted = ("/tmp/kafka-logs/meta.properties", "");
    assert_eq!(dir(&[("/bitnami", "volume"), formatted]), "/tmp/kafka-logs");
}

#[test]
fn only_the_one_named_controller_starts_a_dynamic_quorum() {
    let starts = |servers: &str| {
        let variables = KRAFT.replace("VOTERS=1@a:9093", &format!("BOOTSTRAP_SERVERS={servers}"));
        is_standalone(&loaded(&variables, &[]).unwrap(), "a")
    };
    let servers = ["a:9093", "localhost:9093", "b:9093", "a:9094", "a:9093,b:9093"];
    assert_eq!(servers.map(starts), [true, true, false, false, false]);
}

#[test]
fn bitnamis_users_get_plain_and_scram() {
    let variables = for_bitnami(&format!("{KRAFT}|{SASL}"))
        + "|KAFKA_CLIENT_USERS=user,b|KAFKA_CLIENT_PASSWORDS_FILE=/passwords";
    let files = [("/passwords", "x\"y,z\r\n")];
    loaded(&variables, &files).unwrap();
    let plan = planned(&variables, &files).unwrap();
    let jaas = plan.settings.get("listener.name.plaintext.plain.sasl.jaas.config").unwrap();
    assert!(jaas.ends_with(r#"password="x\"y" user_b="z" user_user="x\"y";"#), "{jaas}");
    assert_eq!((plan.users.len(), plan.warnings.len()), (4, 0));
}

#[test]
fn only_a_file_for_bitnami_gets_its_default_user() {
    let variables = format!("{KRAFT}|{SASL}");
    let plan = planned(&for_bitnami(&variables), &[]).unwrap();
    assert!(plan.warnings.concat().contains("default password"));
    let plan = planned(&for_bitnami(&variables), &[(bitnami::SERVER_PROPERTIES, "")]).unwrap();
    assert!(plan.users.is_empty());
    let plan = planned(&(variables + "|KAFKA_CFG_NUM_PARTITIONS=2"), &[]).unwrap();
    assert!(plan.users.is_empty() && !plan.settings.text().contains("bitnami"));
}

#[test]
fn bitnamis_tls_requires_client_certificates() {
    assert_eq!(value("KAFKA_CFG_LISTENERS=SSL://:9092", &[], "ssl.client.auth"), "required");
}

#[test]
fn bitnamis_clusters_need_no_roles_and_no_controller_listener_name() {
    loaded(&for_bitnami(&KRAFT.replace("KAFKA_CONTROLLER_LISTENER_NAMES=CONTROLLER", "")), &[])
        .unwrap();
    let variables = "KAFKA_CFG_NODE_ID=1|KAFKA_CFG_CONTROLLER_QUORUM_VOTERS=10@a:9093,1@b:9095";
    loaded(variables, &[]).unwrap();
    assert_eq!(value(variables, &[], "listeners"), "PLAINTEXT://:9092,CONTROLLER://b:9095");
    assert_eq!(value(variables, &[], "advertised.listeners"), "");
    assert_eq!(planned(variables, &[]).unwrap().new_cluster_id.unwrap(), SHARED_CLUSTER_ID);
}

#[test]
fn zookeepers_authorizer_is_replaced_only_if_brokers_need_no_login() {
    let closed = "KAFKA_ZOOKEEPER_CONNECT=z:2181|KAFKA_AUTHORIZER_CLASS_NAME=kafka.security.authorizer.AclAuthorizer";
    let open = format!("{closed}|KAFKA_ALLOW_EVERYONE_IF_NO_ACL_FOUND=true");
    for variables in [&open, &format!("{closed}|KAFKA_SUPER_USERS=User:a;User:ANONYMOUS")] {
        let config = loaded(variables, &[]).unwrap();
        assert!(
            config.server_text("authorizer.class.name").unwrap().ends_with("StandardAuthorizer")
        );
    }
    for variables in [closed, &format!("{open}|{SASL}")] {
        assert!(loaded(variables, &[]).unwrap_err().starts_with("KAFKA_AUTHORIZER_CLASS_NAME"));
    }
}

#[test]
fn a_variable_that_can_protect_nothing_is_ignored() {
    let is_ignored = |variables: &str, name: &str| {
        planned(&format!("{variables}|{name}=x"), &[]).unwrap().warnings.concat().contains(name)
    };
    assert!(is_ignored(KRAFT, "KAFKA_SSL_ENABLED_MECHANISMS"));
    assert!(is_ignored(&format!("{KRAFT}|{SASL}"), "KAFKA_SASL_OAUTHBEARER_EXPECTED_SCOPE"));
    assert!(!is_ignored(&format!("{KRAFT}|{SASL}"), "KAFKA_SSL_ENABLED_MECHANISMS"));
    let store = "KAFKA_LISTENER_NAME_CONTROLLER_SSL_TRUSTSTORE";
    assert!(is_ignored(&format!("{KRAFT}|{store}_LOCATION=/x"), &format!("{store}_FILENAME")));
    assert!(!is_ignored(KRAFT, &format!("{store}_FILENAME")));
}

#[test]
fn unused_data_and_volumes_are_named() {
    let warnings = |variables: &str, files: &[(&str, &str)]| {
        planned(variables, files).unwrap().warnings.concat()
    };
    let data = ("/var/lib/kafka/data/meta.properties", "");
    let volume = ("/bitnami", "volume");
    assert!(warnings("KAFKA_LOG_DIRS=/new", &[data]).contains("/var/lib/kafka/data is not served"));
    assert!(warnings("", &[data, volume]).contains("/bitnami gets no data"));
    assert_eq!(warnings("KAFKA_LOG_DIRS=/var/lib/kafka/data/,/bitnami/x", &[data, volume]), "");
}

#[test]
fn no_new_metadata_log_replaces_that_of_the_data() {
    let check = |variables: &str, dirs: &str, version: &str, log: &str| {
        let config = loaded(&format!("{variables}|KAFKA_LOG_DIRS={dirs}"), &[]).unwrap();
        check_directories(&config, "a", &Mounted(&[("/old/meta.properties", version), (log, "")]))
    };
    let metadata = "/old/__cluster_metadata-0";
    let orders = "/old/orders-0";
    check(KRAFT, "/old,/new", "version=1", metadata).unwrap();
    assert!(check(KRAFT, "/new,/old", "version=1", metadata).unwrap_err().ends_with("DIR=/old"));
    assert!(
        check(KRAFT, "/new,/old", "version=1", orders).unwrap_err().contains("no other controller")
    );
    check(&format!("{KRAFT},2@b:9093,3@c:9093"), "/new,/old", "version=1", orders).unwrap();
    assert!(check(KRAFT, "/old", "version=0", orders).unwrap_err().contains("ZooKeeper"));
    check(KRAFT, "/old", "version=0", metadata).unwrap();
}

#[test]
fn variables_name_a_tiered_store() {
    let config = loaded(
        "KAFKA_REMOTE_LOG_STORAGE_SYSTEM_ENABLE=true|KAFKA_RSM_CONFIG_STORAGE_ROOT=/mnt/a",
        &[],
    );
    assert_eq!(config.unwrap().tiered.unwrap().plugin.root.as_deref(), Some("/mnt/a"));
}
