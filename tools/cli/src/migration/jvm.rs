//! The security options of Kafka's JVM. Flowstone has no JVM, so a key must do what an option has done. Pure.

use flowstone_config::Config;
use flowstone_container::{JVM_OPTIONS, SECURITY_OPTIONS};

use crate::finding::{Finding, State};

const TRUSTSTORE: &str = "-Djavax.net.ssl.trustStore";
const REVOCATION: [&str; 2] =
    ["-Dcom.sun.net.ssl.checkRevocation", "-Dcom.sun.security.enableCRLDP"];
/// Strimzi's OAuth handler also reads its options from these.
const STRIMZI: &str = "-Doauth.";
/// Flowstone has neither finite-field key exchange nor renegotiation. The others only describe a store.
const HARMLESS: [&str; 5] = [
    "-Djdk.tls.ephemeralDHKeySize",
    "-Djdk.tls.rejectClientInitiatedRenegotiation",
    "-Djavax.net.ssl.trustStorePassword",
    "-Djavax.net.ssl.trustStoreType",
    "-Djavax.net.ssl.keyStore",
];

/// Judges the options in Kafka's variables. No finding has an option's value, which may be a password.
pub fn check(config: &Config, variable: fn(&str) -> Option<String>) -> Vec<Finding> {
    let texts: Vec<String> = JVM_OPTIONS.into_iter().filter_map(variable).collect();
    let options = texts.iter().flat_map(|text| text.split_whitespace());
    let options = options.map(|option| option.split_once('=').unwrap_or((option, "")));
    options.filter_map(|(name, value)| judge(config, name, value)).collect()
}

fn judge(config: &Config, name: &str, value: &str) -> Option<Finding> {
    let (keys, advice): (&[&str], _) = if name == TRUSTSTORE {
        (
            &["ssl.truststore.location", "ssl.truststore.certificates"],
            "Flowstone would trust the CAs of the host instead. Set ssl.truststore.location to that store.",
        )
    } else if REVOCATION.contains(&name) {
        if !value.eq_ignore_ascii_case("true") {
            return None;
        }
        (
            &["flowstone.ssl.crl.location"],
            "Flowstone would accept revoked certificates. Set flowstone.ssl.crl.location to the revocation lists.",
        )
    } else if name.starts_with(STRIMZI) {
        let advice = "Flowstone would check tokens without it. Move it into the listener's sasl.jaas.config.";
        return Some(Finding::new("JVM options", State::Wrong, name, advice));
    } else {
        let is_among = |prefixes: &[&str]| prefixes.iter().any(|it| name.starts_with(it));
        let advice = "Flowstone has no JVM. Set the ssl.* keys that do the same (docs/tls.md).";
        let matters = is_among(&SECURITY_OPTIONS) && !is_among(&HARMLESS);
        return matters.then(|| Finding::new("JVM options", State::Warning, name, advice));
    };
    let is_set = |listener: &str, key: &str| {
        config.listener_text(listener, key).is_some_and(|text| !text.trim().is_empty())
    };
    let with_tls = config.protocols.iter().filter(|(_, protocol)| protocol.has_tls());
    let mut listeners = with_tls.map(|(name, _)| name).filter(|it| checks_certificates(config, it));
    let lacking = listeners.find(|listener| !keys.iter().any(|key| is_set(listener, key)));
    let Some(listener) = lacking else {
        let advice = "Flowstone ignores it. The TLS of the listeners does not depend on it.";
        return Some(Finding::new("JVM options", State::Warning, name, advice));
    };
    let found = format!("{name} applies to the listener {listener}");
    Some(Finding::new("JVM options", State::Wrong, found, advice))
}

/// Whether the node asks the clients of a listener for certificates, or connects to that listener of other nodes.
fn checks_certificates(config: &Config, listener: &str) -> bool {
    let client_auth = config.listener_text(listener, "ssl.client.auth");
    client_auth.is_some_and(|it| !it.eq_ignore_ascii_case("none"))
        || listener == config.inter_broker_listener
        || listener == config.controller_listener_name()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::migration::effective::tests::config;

    const TLS: &str = "listeners=SSL://:9092\ninter.broker.listener.name=SSL\nssl.keystore.location=/k\n\
        listener.security.protocol.map=SSL:SSL,CONTROLLER:PLAINTEXT\n";

    #[test]
    fn an_option_is_wrong_until_a_key_does_the_same() {
        let state = |lines: &str, name, value| {
            judge(&config(&format!("{TLS}{lines}")), name, value).map(|it| it.state)
        };
        assert_eq!(state("", TRUSTSTORE, "/t"), Some(State::Wrong));
        assert_eq!(state("ssl.truststore.location=/t", TRUSTSTORE, "/t"), Some(State::Warning));
        assert_eq!(state("", REVOCATION[0], "true"), Some(State::Wrong));
        assert_eq!(
            state("flowstone.ssl.crl.location=/c", REVOCATION[0], "true"),
            Some(State::Warning)
        );
        assert_eq!(state("", REVOCATION[0], "false"), None);
        assert_eq!(state("", "-Doauth.check.audience", "true"), Some(State::Wrong));
        assert_eq!(state("", "-Djdk.tls.namedGroups", "x25519"), Some(State::Warning));
        assert_eq!(state("", "-Djdk.tls.ephemeralDHKeySize", "2048"), None);
    }

    #[test]
    fn only_security_options_are_named_and_no_value() {
        let variable = |name: &str| {
            let options =
                "-Xmx1g -Djavax.net.ssl.trustStore=/t -Djavax.net.ssl.trustStorePassword=secret";
            (name == "KAFKA_OPTS").then(|| options.to_owned())
        };
        let found: Vec<_> = check(&config(""), variable).into_iter().map(|it| it.found).collect();
        assert_eq!(found, [TRUSTSTORE]);
    }
}
