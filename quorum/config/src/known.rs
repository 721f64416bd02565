//! Decides whether a server key is known, accepted or refused.

use crate::foreign::not_read;
use crate::keys::{
    Key, LISTENER_PREFIX, RACK_AWARE_SELECTOR, Treatment, behind_listener, listener_key,
    server_key, server_keys, topic_key,
};
use crate::providers::PROVIDER_PREFIX;
use alloc::format;
use alloc::string::String;
use core::fmt::Write;

/// The result for a key that is not refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// It has an effect.
    Used,
    /// It has no effect, for this reason.
    NotNeeded(&'static str),
}

/// Checks one setting. The error says what is wrong and what to do.
pub(crate) fn judge(name: &str, text: &str) -> Result<Verdict, String> {
    if let Some(key) = server_key(name) {
        return judge_value(name, key, text);
    }
    if name.starts_with(LISTENER_PREFIX) {
        let Some(key) = listener_key(name) else { return judge_not_of_listener(name, text) };
        if name.chars().any(char::is_uppercase) {
            let right = name.to_lowercase();
            return Err(format!("{name}: write the listener's name in lower case: {right}"));
        }
        return judge_value(name, key, text);
    }
    if name.starts_with(PROVIDER_PREFIX) {
        return Ok(Verdict::Used);
    }
    if let Some(why) = not_read(name) {
        return Ok(Verdict::NotNeeded(why));
    }
    Err(unknown(name))
}

/// Why a key of a plugin has no effect.
const PLUGINS: &str = "for a Java class, which cannot be loaded";

/// Keys that begin like this are never a plugin's: a wrong one that is ignored may leave a listener open.
const SERVER_PREFIXES: [&str; 6] =
    ["ssl.", "sasl.", "security.", "authorizer.", "opa.authorizer.", "flowstone."];

/// The same for a file that names a Java class, such as a metrics reporter. It may have keys of its own, so an unknown key
/// that does not look like a misspelled one is accepted.
pub(crate) fn judge_beside_plugins(name: &str, text: &str) -> Result<Verdict, String> {
    let verdict = judge(name, text);
    let is_known = || {
        server_key(name).is_some()
            || name.starts_with(LISTENER_PREFIX)
            || topic_key(name).is_some()
            || of_variable(name).is_some()
    };
    let is_a_plugins = || {
        let lower = name.to_lowercase();
        let is_the_servers = SERVER_PREFIXES.iter().any(|prefix| lower.starts_with(prefix));
        name.starts_with("client.quota.callback.")
            || !is_the_servers && name.contains('.') && nearest(&lower).is_none()
    };
    match verdict {
        Err(_) if !is_known() && is_a_plugins() => Ok(Verdict::NotNeeded(PLUGINS)),
        verdict => verdict,
    }
}

/// Whether this names a Java class that may have keys of its own.
pub(crate) fn names_plugin(name: &str, text: &str) -> bool {
    let may = matches!(
        name,
        "client.quota.callback.class"
            | "metric.reporters"
            | "kafka.metrics.reporters"
            | "replica.selector.class"
            | "group.streams.topology.description.plugin.class"
            | "remote.log.storage.manager.impl.prefix"
            | "remote.log.metadata.manager.impl.prefix"
    );
    may && text != RACK_AWARE_SELECTOR
        && server_key(name).is_some_and(|key| !key.asks_for_nothing(text))
}

/// Checks the value of a key, which is set by `name`.
fn judge_value(name: &str, key: &Key, text: &str) -> Result<Verdict, String> {
    let empty_and_null = text.trim().is_empty() && key.default.text().is_none();
    if let Treatment::Refused(why) = key.treatment {
        if key.asks_for_nothing(text) {
            return Ok(Verdict::NotNeeded(why));
        }
        return Err(format!("{name} cannot be set: {why}"));
    }
    if !empty_and_null || key.default == crate::keys::Fallback::Required {
        key.check(text).map_err(|why| why.replacen(key.name, name, 1))?;
    }
    Ok(match key.treatment {
        Treatment::Used => Verdict::Used,
        Treatment::NotNeeded(why) => Verdict::NotNeeded(why),
        Treatment::Internal => Verdict::NotNeeded("one of Kafka's internal keys"),
        Treatment::Refused(_) => unreachable!("answered above"),
    })
}

/// The error for an unknown key. It must be an error, because a misspelled key would otherwise go unnoticed.
fn unknown(name: &str) -> String {
    let shown = escaped(name);
    if let Some(synonym) = topic_key(name).and_then(|key| key.synonyms.first()) {
        return format!("{name} is a topic's config; its default for all topics is {synonym}");
    }
    if let Some(key) = of_variable(name) {
        return format!("{shown} is how a container's variable is called; here it is {}", key.name);
    }
    match nearest(&name.to_lowercase()) {
        Some(known) => format!("unknown key {shown}; did you mean {known}?"),
        None if may_be_secret(name) => {
            "this line has no known key; flowstoned config --list shows all".into()
        }
        None => format!("unknown key {shown}; flowstoned config --list shows all"),
    }
}

/// Whether this looks like a line of a key in PEM format, which was pasted over several lines.
fn may_be_secret(name: &str) -> bool {
    let is_word = name == name.to_lowercase() || name == name.to_uppercase();
    !(name.contains('.') || is_word && !name.contains(|c: char| c.is_ascii_digit() || c == '/'))
}

/// The key for an environment variable, as Kafka's container images convert it.
fn of_variable(name: &str) -> Option<&'static Key> {
    let rest = name.strip_prefix("KAFKA_CFG_").or_else(|| name.strip_prefix("KAFKA_"))?;
    server_key(&rest.to_lowercase().replace('_', "."))
}

/// Replaces characters that are invisible or look like a letter of a key by `\u` escapes, as Java writes them.
fn escaped(name: &str) -> String {
    let mut shown = String::new();
    for c in name.chars() {
        if c.is_ascii_graphic() || c == ' ' {
            shown.push(c);
        } else {
            for unit in c.encode_utf16(&mut [0; 2]) {
                write!(shown, "\\u{unit:04x}").expect("a string takes all");
            }
        }
    }
    shown
}

/// Keys that begin like this restrict clients, as do those of [`SERVER_PREFIXES`].
const RESTRICTIONS: [&str; 3] = ["max.connections", "super.users", "allow.everyone."];

/// Checks `listener.name.<listener>.<key>` with a key that has one value for all listeners. Kafka ignores such a line. It is
/// refused only if it suggests a protection that the listener does not get.
fn judge_not_of_listener(name: &str, text: &str) -> Result<Verdict, String> {
    let protects =
        |key: &str| SERVER_PREFIXES.iter().chain(&RESTRICTIONS).any(|it| key.starts_with(it));
    let Some(key) = behind_listener(name).find_map(server_key) else {
        let why = behind_listener(name).take_while(|key| !protects(key)).find_map(not_read);
        return why.map(Verdict::NotNeeded).ok_or_else(|| {
            format!("unknown key {name}: no key of that name can be set per listener")
        });
    };
    if protects(key.name) && !key.asks_for_nothing(text) {
        return Err(format!("{name} cannot be set for one listener; set {} for all", key.name));
    }
    Ok(Verdict::NotNeeded("all listeners have the same value, as in Kafka"))
}

/// The known key that is most similar to `name`, if one is similar enough.
fn nearest(name: &str) -> Option<&'static str> {
    let length = name.chars().count();
    // Keys with a very different length cannot be similar. This also skips the comparison for a huge name.
    let as_long = |known: &&'static str| {
        let shorter = length.min(known.len());
        let longer = length.max(known.len());
        shorter * 10 >= longer * 7
    };
    let likeness =
        |known: &'static str| (strsim::normalized_damerau_levenshtein(name, known), known);
    let keys = server_keys().map(|key| key.name).filter(as_long).map(likeness);
    let (likeness, known) = keys.max_by(|a, b| a.0.total_cmp(&b.0))?;
    (likeness >= LIKE).then_some(known)
}

/// Three of ten letters may differ. With more, the hint would mislead.
const LIKE: f64 = 0.7;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::loading::tests::load;
    use crate::{Config, Overrides};

    #[test]
    fn every_key_is_judged_by_its_row() {
        for key in server_keys() {
            let default = key.default.text().unwrap_or_default();
            let verdict = judge(key.name, default);
            match key.treatment {
                _ if key.default == crate::keys::Fallback::Required => {}
                Treatment::Used => assert_eq!(verdict, Ok(Verdict::Used), "{}", key.name),
                Treatment::NotNeeded(why) | Treatment::Refused(why) => {
                    assert_eq!(verdict, Ok(Verdict::NotNeeded(why)), "{}", key.name);
                }
                Treatment::Internal => assert!(verdict.is_ok(), "{}", key.name),
            }
        }
    }

    /// The name and the default of each key of these scopes that Kafka 3.9 or 4.4 defines. `test_config_keys.py` compares the
    /// file with Kafka's jars.
    fn of_kafka(scopes: &[&str]) -> Vec<(&'static str, &'static str)> {
        let rows = include_str!("../golden/kafka-keys.tsv")
            .lines()
            .map(|line| line.split('\t').collect::<Vec<_>>());
        let rows = rows.filter(|row| scopes.contains(&row[0]));
        rows.map(|row| (row[1], if ["null", "empty"].contains(&row[3]) { "" } else { row[3] }))
            .collect()
    }

    #[test]
    fn every_server_key_of_kafka_is_accepted_with_every_prefix() {
        const OF_THE_NODE: [&str; 8] = [
            "process.roles",
            "node.id",
            "broker.id",
            "listeners",
            "listener.security.protocol.map",
            "controller.listener.names",
            "controller.quorum.bootstrap.servers",
            "config.providers",
        ];
        let keys = of_kafka(&["server", "plugin", "read"]);
        assert!(keys.len() > 400);
        let mut refused = Vec::new();
        for (key, default) in keys {
            // Kafka defines no default for this key.
            let default = if key == "allow.everyone.if.no.acl.found" { "false" } else { default };
            let prefixes = [
                "",
                "listener.name.plaintext.",
                "listener.name.plaintext.scram-sha-512.",
                "rsm.config.",
                "rlmm.config.",
            ];
            let prefixes = prefixes.iter().skip(OF_THE_NODE.contains(&key).into());
            let lines: Vec<String> =
                prefixes.map(|prefix| format!("{prefix}{key}={default}")).collect();
            refused.extend(load(&lines.join("\n")).err().map(|why| why.to_string()));
        }
        assert!(refused.is_empty(), "{refused:#?}");
        load("kafka.csv.metrics.dir=/m\nkafka.csv.metrics.reporter.enabled=true\nmetrics.context.site=a").unwrap();
        load("remote.log.storage.manager.impl.prefix=s3.\ns3.bucket.name=a").unwrap();
    }

    #[test]
    fn every_topic_and_group_key_of_kafka_4_is_accepted() {
        let config = load("").unwrap().config;
        let refused = |scope, check: fn(&Config, &Overrides) -> Result<(), String>| -> Vec<&str> {
            let mut keys = of_kafka(&[scope]);
            keys.retain(|(key, default)| {
                let value = if *key == "internal.segment.bytes" { "1024" } else { *default };
                check(&config, &[((*key).to_owned(), value.to_owned())].into()).is_err()
            });
            keys.into_iter().map(|(key, _)| key).collect()
        };
        let removed = [
            "message.downconversion.enable",
            "message.format.version",
            "message.timestamp.difference.max.ms",
        ];
        assert_eq!(refused("topic", Config::check_topic), removed);
        assert_eq!(refused("group", Config::check_group), [""; 0]);
    }

    #[test]
    fn the_coordinators_leave_memory_for_requests() {
        assert!(load("flowstone.memory.transactions.percent=47.5").is_ok());
        assert!(load("flowstone.memory.transactions.percent=48").is_err());
    }

    #[test]
    fn the_former_name_of_the_token_key_counts_unless_the_new_one_is_set() {
        let key = "delegation.token.secret.key";
        for (more, want) in [(String::new(), "old"), (format!("{key}=new"), "new")] {
            let loaded = load(&format!("delegation.token.master.key=old\n{more}")).unwrap();
            assert_eq!(loaded.config.server_text(key), Some(want));
        }
    }

    #[test]
    fn what_would_be_wrong_to_ignore_is_refused() {
        check("principal.builder.class", "com.acme.Principals", "Java classes");
        check("ssl.engine.factory.class", "com.acme.Engines", "Java classes");
        check("sasl.oauthbearer.assertion.file", "/a", "with a client secret");
        check("create.topic.policy.class.name", "com.acme.Policy", "Java policies");
        check(
            "listener.name.external.ssl.engine.factory.class",
            "com.acme.Engines",
            "Java classes",
        );
        check("listener.name.external.ssl.client.auth", "yes", "must be one of: required");
        check("listener.name.EXTERNAL.ssl.client.auth", "none", "listener.name.external.ssl");
        check("listener.name.sasl_ssl.gssapi.sasl.login.class", "x", "Java classes");
        check(
            "listener.name.external.max.connections.per.ip",
            "5",
            "set max.connections.per.ip for all",
        );
        check("listener.name.external.principal.builder.class", "com.acme.P", "Java classes");
        check("listener.name.external.security.protocol", "SSL", "per listener");
        check("listener.name.external.nonsense", "5", "per listener");
    }

    #[test]
    fn kafkas_default_classes_may_be_named() {
        for (key, class) in [
            (
                "plain.sasl.server.callback.handler.class",
                "plain.internals.PlainServerCallbackHandler",
            ),
            (
                "scram-sha-512.sasl.server.callback.handler.class",
                "scram.internals.ScramServerCallbackHandler",
            ),
            ("plain.sasl.client.callback.handler.class", "authenticator.SaslClientCallbackHandler"),
            ("gssapi.sasl.login.class", "kerberos.KerberosLogin"),
            ("ssl.engine.factory.class", "ssl.DefaultSslEngineFactory"),
        ] {
            let class = format!("org.apache.kafka.common.security.{class}");
            assert_eq!(judge(&format!("listener.name.apps.{key}"), &class).err(), None);
        }
    }

    #[test]
    fn a_listener_and_a_mechanism_can_have_their_own_values() {
        for name in [
            "listener.name.external.sasl.enabled.mechanisms",
            "listener.name.external.plain.sasl.jaas.config",
            "listener.name.external.scram-sha-256.sasl.jaas.config",
        ] {
            assert_eq!(judge(name, "x"), Ok(Verdict::Used), "{name}");
        }
        let reauth = "listener.name.x.plain.connections.max.reauth.ms";
        assert_eq!(judge(reauth, "5"), Ok(Verdict::Used));
        check(reauth, "soon", "Not a number");
    }

    #[test]
    fn a_listener_may_have_keys_that_no_listener_needs() {
        let verdict = judge("listener.name.external.num.network.threads", "3");
        assert!(matches!(verdict, Ok(Verdict::NotNeeded(_))), "{verdict:?}");
        let rate = "listener.name.external.max.connection.creation.rate";
        assert_eq!(judge(rate, "3"), Ok(Verdict::Used));
    }

    /// Found by fuzzing: against every key, this takes minutes.
    #[test]
    fn a_name_of_any_length_is_refused_at_once() {
        let long = "log.dirs".repeat(100_000);
        assert!(judge(&long, "").unwrap_err().contains("shows all"));
    }

    #[test]
    fn unknown_keys_are_named_with_the_nearest() {
        check("log.segmnt.bytes", "1", "did you mean log.segment.bytes?");
        check("num.partition", "1", "did you mean num.partitions?");
        check("flowstone.shard", "1", "did you mean flowstone.shards?");
        check("colour", "red", "flowstoned config --list");
        check("retention.ms", "1", "its default for all topics is log.retention.ms");
        check("NUM.PARTITIONS", "3", "did you mean num.partitions?");
        check("KAFKA_CFG_NUM_PARTITIONS", "3", "variable is called; here it is num.partitions");
        check("KAFKA_LOG_DIRS", "/d", "here it is log.dirs");
    }

    #[test]
    fn keys_of_security_and_of_flowstone_are_never_a_plugins() {
        for name in [
            "security.protocols.required",
            "ssl.client.authentication",
            "SSL.client.authentication",
            "sasl.required",
            "authorizer.enable",
            "flowstone.colour.of.the.day",
        ] {
            let refused = judge(name, "x").unwrap_err();
            assert_eq!(judge_beside_plugins(name, "x"), Err(refused));
        }
        let verdict = judge_beside_plugins("acme.reporter.ssl.url", "x");
        assert_eq!(verdict, Ok(Verdict::NotNeeded(PLUGINS)));
    }

    /// A space without width that came with a copy from a web page; a Cyrillic letter.
    #[test]
    fn odd_characters_of_an_unknown_key_are_shown() {
        for (name, shown) in [
            ("num.partitions\u{200b}", "num.partitions\\u200b;"),
            ("l\u{43e}g.dirs", "l\\u043eg.dirs;"),
        ] {
            let refused = judge(name, "1").unwrap_err();
            assert!(refused.contains(shown) && refused.contains("did you mean"), "{refused}");
        }
    }

    #[test]
    fn keys_that_no_server_reads_are_passed_over() {
        for (name, why) in [
            ("max.request.size", "clients"),
            ("confluent.balancer.enable", "vendor"),
            ("cluster.id", "meta.properties"),
            ("zookeeper.connection.timeout.ms", "no ZooKeeper"),
            ("inter.broker.protocol.version", "metadata.version"),
            ("controlled.shutdown.max.retries", "gone since Kafka 4.0"),
        ] {
            let Ok(Verdict::NotNeeded(told)) = judge(name, "1") else {
                panic!("{name} is refused")
            };
            assert!(told.contains(why), "{name}: {told}");
        }
    }

    #[test]
    fn secrets_are_not_repeated() {
        let refused =
            judge("sasl.oauthbearer.assertion.private.key.passphrase", "hunter2").unwrap_err();
        assert!(!refused.contains("hunter2"));
        let line = "MIIEvQIBADANBgkqhkiG9w0BAQEFAASCBKcwggSjAgEAAoIBAQC7VJTUt9Us8cKj";
        assert!(!judge(line, "").unwrap_err().contains("MIIE"), "pasted without backslashes");
    }

    fn check(name: &str, text: &str, want: &str) {
        let got = judge(name, text).unwrap_err();
        assert!(got.contains(want) && got.contains(name), "{got}");
    }
}
