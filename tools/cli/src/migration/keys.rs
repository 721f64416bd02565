//! The keys of a Kafka node, and the files that they name.

use std::net::IpAddr;

use flowstone_config::properties::{self, Property};
use flowstone_config::{Config, File, Loaded, Place, Problem, Treatment, server_key};
use flowstone_health::judge;
use flowstone_remote_settings::RemoteSettings;

use crate::finding::{Finding, State};
use crate::node_config::OUTSIDE;

/// The beginning of the warning that lists the keys for the JVM's threads and buffers.
const NOT_NEEDED: &str = "accepted, but not needed";

/// Judges a `server.properties`. The configuration lacks the lines that Flowstone refuses, so that the other checks can go on.
pub fn check(name: &str, bytes: &[u8]) -> (Option<Config>, Vec<Finding>) {
    let load = |bytes: &[u8]| Config::load_with(Some(File { name, bytes }), &[], OUTSIDE);
    let lines = properties::parse(&properties::decode(bytes)).unwrap_or_default();
    let mut findings = Vec::new();
    let loaded = load(bytes).or_else(|problems| {
        let advice = "Flowstone does not start with this. Change or remove the key.";
        let refuse = |it: &Problem| Finding::new("keys", State::Wrong, it.to_string(), advice);
        findings.extend(problems.0.iter().map(refuse));
        load(without_refused(&lines, &problems.0).as_bytes())
    });
    if findings.is_empty() {
        findings.push(Finding::good("keys", "Flowstone accepts all keys"));
    }
    findings.push(plugins(&lines));
    let Ok(Loaded { config, warnings }) = loaded else { return (None, findings) };
    findings.extend(warnings.into_iter().map(|warning| {
        let state = if warning.starts_with(NOT_NEEDED) { State::Good } else { State::Warning };
        Finding::new("keys", state, warning, "")
    }));
    findings.extend(files(&config));
    findings.push(monitoring(&config));
    (Some(config), findings)
}

/// The other lines keep their numbers.
fn without_refused(lines: &[Property], problems: &[Problem]) -> String {
    let is_refused = |number: usize| {
        problems.iter().any(|it| matches!(it.place, Place::Line { line, .. } if line == number))
    };
    let mut text = String::new();
    let mut next = 1;
    for Property { key, value, line } in lines.iter().filter(|it| !is_refused(it.line)) {
        text.push_str(&"\n".repeat(line - next));
        text.push_str(&properties::line(key, value));
        next = line + 1;
    }
    text
}

/// Whether a key names Java classes that Flowstone ignores.
pub fn is_ignored_plugin(name: &str, value: &str) -> bool {
    let names_class = [".class", ".class.name", ".reporters"].iter().any(|end| name.ends_with(end));
    let key = server_key(name).filter(|key| matches!(key.treatment, Treatment::NotNeeded(_)));
    let is_set = key.is_some_and(|key| key.default.text() != Some(value.trim()));
    names_class && is_set && !value.trim().is_empty()
}

fn plugins(lines: &[Property]) -> Finding {
    let ignored = lines.iter().filter(|it| is_ignored_plugin(&it.key, &it.value));
    let ignored: Vec<String> = ignored.map(|it| format!("{}={}", it.key, it.value)).collect();
    let good = "no plugin is ignored";
    let advice = "Flowstone loads no Java class. See \"Missing features\" in docs/differences.md.";
    judge("plugins", State::Warning, &ignored, good, advice)
}

/// Flowstone has no JMX, and runs no Java agent. So a monitor of Kafka loses the node.
fn monitoring(config: &Config) -> Finding {
    const CHECK: &str = "monitoring";
    let is_loopback =
        |host: &str| host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback());
    let found = match &config.metrics_address {
        None => "JMX ends, and Flowstone would serve no metrics".to_owned(),
        Some((host, port)) if is_loopback(host) => {
            format!("JMX ends, and Flowstone would serve its metrics only on {host}:{port}")
        }
        Some((_, port)) => {
            return Finding::good(CHECK, format!("JMX ends. Prometheus can scrape port {port}"));
        }
    };
    let advice =
        "No monitor on another host would see the node. See \"Monitoring\" in docs/migration.md.";
    Finding::new(CHECK, State::Warning, found, advice)
}

/// Opens the keystores, JAAS lines, policies and the keys of the tiered store, as a start does.
fn files(config: &Config) -> Vec<Finding> {
    const CHECK: &str = "security";
    let wrong = |check, why: String| {
        let advice = "Flowstone does not start with this.";
        Finding::new(check, State::Wrong, config.without_secrets(why), advice)
    };
    let mut findings = match flowstone_security_settings::check(config) {
        Err(why) => vec![wrong(CHECK, format!("{why:#}"))],
        Ok(warnings) if warnings.is_empty() => {
            vec![Finding::good(CHECK, "Flowstone reads all keystores, JAAS lines and policies")]
        }
        Ok(warnings) => {
            warnings.into_iter().map(|it| Finding::new(CHECK, State::Warning, it, "")).collect()
        }
    };
    findings.extend(RemoteSettings::read(config).err().map(|why| wrong("tiered storage", why)));
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: &str = "process.roles=broker\nnode.id=1\ncontroller.quorum.voters=9@localhost:9093\n\
                        controller.listener.names=CONTROLLER\n\n# The data.\nlog.dirs=/none\nnum.io.threads=16\n";
    const MONITORED: &str = "flowstone.metrics.listener=0.0.0.0:9644";

    fn not_good(more: &str) -> (bool, Vec<(&'static str, State, String)>) {
        let (config, findings) = check("f", format!("{NODE}{more}\n{MONITORED}").as_bytes());
        let findings = findings.into_iter().filter(|it| it.state != State::Good);
        (config.is_some(), findings.map(|it| (it.check, it.state, it.found)).collect())
    }

    #[test]
    fn metrics_that_no_other_host_reaches_are_a_warning() {
        let state = |line: &str| {
            let (config, _) = check("f", format!("{NODE}{line}").as_bytes());
            monitoring(&config.unwrap()).state
        };
        let states = ["", "flowstone.metrics.listener=", MONITORED].map(state);
        assert_eq!(states, [State::Warning, State::Warning, State::Good]);
    }

    #[test]
    fn keys_that_would_admit_everybody_are_wrong() {
        let oauth = "listeners=SASL_PLAINTEXT://localhost:9092,PLAINTEXT://localhost:9094\nsasl.enabled.mechanisms=OAUTHBEARER\n\
            listener.security.protocol.map=SASL_PLAINTEXT:SASL_PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT\n\
            listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config=\
            org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;\n\
            sasl.oauthbearer.jwks.endpoint.url=https://localhost/keys";
        let signed = format!(
            "{oauth}\nlistener.name.sasl_plaintext.oauthbearer.sasl.server.callback.handler.class=\
             org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler"
        );
        for (lines, cause) in [
            (oauth, "has no handler that checks signatures"),
            (signed.as_str(), "Set sasl.oauthbearer.expected.issuer"),
            ("flowstone.opa.policy.path=/kafka.rego", "no request would be checked"),
        ] {
            let (_, found) = not_good(lines);
            assert!(
                found.iter().any(|it| it.1 == State::Wrong && it.2.contains(cause)),
                "{found:?}"
            );
        }
    }

    #[test]
    fn keys_for_the_jvm_are_no_warning() {
        let default = "metric.reporters=org.apache.kafka.common.metrics.JmxReporter";
        assert_eq!(not_good(default), (true, Vec::new()));
    }

    #[test]
    fn a_refused_key_does_not_hide_the_other_findings() {
        let lines = "create.topic.policy.class.name=a.Policy\nmetric.reporters=a.Reporter\nsuper.users=User:a";
        let (goes_on, found) = not_good(lines);
        let kinds: Vec<_> = found.iter().map(|it| (it.0, it.1)).collect();
        let expected =
            [("keys", State::Wrong), ("plugins", State::Warning), ("keys", State::Warning)];
        assert_eq!((goes_on, &kinds[..]), (true, &expected[..]));
        assert!(found[0].2.starts_with("f:9: create.topic.policy.class.name"), "{found:?}");
        assert_eq!(found[1].2, "metric.reporters=a.Reporter");
    }
}
