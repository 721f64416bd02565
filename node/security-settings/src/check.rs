//! The checks of the security settings that a start makes, for `flowstone info` and `flowstone migration check`.

use crate::delegation::Delegation;
use crate::login::accounts::Accounts;
use crate::login::settings::Logins;
use crate::login::signing_keys::LIMITS;
use crate::policy::source::Source;
use crate::tls::stored::{self, Caller};
use flowstone_config::Config;
use flowstone_links::http::Endpoint;
use futures_lite::future::block_on;

/// Reads all stores, JAAS lines and policies, and fails where a start would. Returns the warnings about TLS. It blocks, and
/// contacts no other server.
pub fn check(config: &Config) -> anyhow::Result<Vec<String>> {
    let tls = block_on(stored::load_for_start(config, Caller::Tool))?;
    Delegation::check(config)?;
    Accounts::new(config)?;
    Source::read(config)?;
    for endpoint in config.listeners.iter().chain(&config.controller_listeners) {
        Logins::of_listener(config, &endpoint.listener)?;
    }
    Ok(tls.warnings)
}

/// Calls the OAuth issuers and the OPA server as a node does, and returns the failures. A node starts without these servers, but
/// then refuses its clients. Settings that [`check`] refuses are left out.
pub async fn call_servers(config: &Config) -> Vec<String> {
    let mut failures = Vec::new();
    for endpoint in config.listeners.iter().chain(&config.controller_listeners) {
        let listener = &endpoint.listener;
        if let Ok(Some(logins)) = Logins::of_listener(config, listener)
            && let Some(keys) = logins.signing_keys()
            && let Err(why) = keys.fetch_once().await
        {
            failures.push(format!("listener {listener}: {why:#}"));
        }
    }
    // Any answer shows that the server is reached and trusted.
    if let Ok(Some(Source::Server(url, tls))) = Source::read(config)
        && let Err(why) = Endpoint::new(url, tls).get(&[], LIMITS).await
    {
        failures.push(format!("opa.authorizer.url: {why}"));
    }
    failures.into_iter().map(|failure| config.without_secrets(failure)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_config::File;

    const PATHS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tls/tests/golden/paths");
    const WITH_CONTROLLER: &str = "process.roles=broker,controller\nnode.id=9\nlisteners=A://localhost:9092,CONTROLLER://:9093";
    const URL: &str = "sasl.oauthbearer.jwks.endpoint.url=https://localhost/keys";
    const HANDLER: &str = "listener.name.a.oauthbearer.sasl.server.callback.handler.class=\
                           org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler";

    /// Why a broker with these lines does not start. Empty if it starts.
    fn refusal(protocol: &str, lines: &str) -> String {
        let text = format!(
            "process.roles=broker\nnode.id=1\ncontroller.quorum.voters=9@h:9093\nlisteners=A://localhost:9092\n\
             controller.listener.names=CONTROLLER\ninter.broker.listener.name=A\nlog.dirs={PATHS}/none\n\
             listener.security.protocol.map=A:{protocol},CONTROLLER:PLAINTEXT\n{lines}"
        );
        let config = Config::load(Some(File { name: "f", bytes: text.as_bytes() }), &[]).unwrap();
        check(&config.config).err().map_or_default(|why| format!("{why:#}"))
    }

    fn tls(identity: &str, more: &str) -> String {
        let pem = std::fs::read_to_string(format!("{PATHS}/{identity}.pem")).unwrap();
        let pem = pem.replace("TEST KEY", "PRIVATE KEY").replace('\n', " ");
        let keys = format!("ssl.keystore.key={pem}\nssl.keystore.certificate.chain={pem}");
        refusal("SSL", &format!("{keys}\nssl.truststore.location={PATHS}/root.crt\n{more}"))
    }

    #[test]
    fn a_broker_without_credentials_for_other_brokers_is_refused() {
        let scram = "sasl.enabled.mechanisms=SCRAM-SHA-512\nsasl.mechanism.inter.broker.protocol=SCRAM-SHA-512";
        let why = refusal("SASL_PLAINTEXT", scram);
        assert!(why.contains("listener.name.a.scram-sha-512.sasl.jaas.config is missing"), "{why}");
        assert_eq!(refusal("SASL_PLAINTEXT", &format!("{scram}\n{WITH_CONTROLLER}")), "");
    }

    #[test]
    fn the_only_broker_may_have_a_jaas_line_without_credentials() {
        let plain = "sasl.enabled.mechanisms=PLAIN\nsasl.mechanism.inter.broker.protocol=PLAIN\n\
                     listener.name.a.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_a=b;";
        let why = |replicas| {
            refusal(
                "SASL_PLAINTEXT",
                &format!("{plain}\noffsets.topic.replication.factor={replicas}"),
            )
        };
        assert_eq!(why(1), "");
        assert!(why(3).contains("cannot authenticate to other brokers"), "{}", why(3));
    }

    /// The same for a listener with OAUTHBEARER.
    fn oauth(more: &str) -> String {
        let lines = format!(
            "sasl.enabled.mechanisms=OAUTHBEARER\nsasl.mechanism.inter.broker.protocol=OAUTHBEARER\n{WITH_CONTROLLER}\n\
             listener.name.a.oauthbearer.sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule \
             required unsecuredLoginStringClaim_sub=\"node\";\n{more}"
        );
        refusal("SASL_PLAINTEXT", &lines)
    }

    #[test]
    fn a_jwks_url_needs_a_handler_and_unsigned_tokens_need_none() {
        assert!(oauth(URL).contains("has no handler that checks signatures"), "{}", oauth(URL));
        let unsigned = HANDLER.replace("OAuthBearerV", "internals.unsecured.OAuthBearerUnsecuredV");
        assert_eq!(oauth(&format!("{URL}\n{unsigned}")), "");
        assert_eq!(oauth(""), "");
    }

    /// The rule of `BrokerJwtValidator` in Kafka 4.4.
    #[test]
    fn signed_tokens_need_an_issuer_and_an_audience_or_their_opt_outs() {
        for prefix in ["", "listener.name.a.", "listener.name.a.oauthbearer."] {
            for (keys, missing) in [
                ("expected.issuer=idp expected.audience=kafka", ""),
                ("allow.unverified.issuer=true allow.unverified.audience=TRUE", ""),
                ("expected.issuer=idp allow.unverified.audience=true", ""),
                ("expected.audience=kafka", "issuer"),
                ("expected.audience=kafka expected.issuer=", "issuer"),
                ("allow.unverified.audience=true allow.unverified.issuer=false", "issuer"),
                ("expected.issuer=idp allow.unverified.issuer=true", "audience"),
                ("expected.audience=", "issuer audience"),
            ] {
                let lines = keys.split(' ').map(|key| format!("{prefix}sasl.oauthbearer.{key}"));
                let lines = lines.collect::<Vec<_>>().join("\n");
                let why = oauth(&format!("{URL}\n{HANDLER}\n{lines}"));
                assert_eq!(why.is_empty(), missing.is_empty(), "{lines}: {why}");
                for name in ["issuer", "audience"] {
                    let is_named = why.contains(&format!("Set sasl.oauthbearer.expected.{name}"));
                    assert_eq!(is_named, missing.contains(name), "{lines}: {why}");
                }
            }
        }
    }

    #[test]
    fn a_policy_needs_its_authorizer() {
        let load = |more: &str| {
            let text = format!(
                "process.roles=controller\nnode.id=9\ncontroller.quorum.voters=9@h:9093\nlisteners=CONTROLLER://:9093\n\
                 controller.listener.names=CONTROLLER\nflowstone.opa.policy.path=kafka.rego\n{more}"
            );
            Config::load(Some(File { name: "f", bytes: text.as_bytes() }), &[]).err()
        };
        let why = load("").expect("it is refused").to_string();
        assert!(why.contains("no request would be checked against that policy"), "{why}");
        assert!(load("authorizer.class.name=org.openpolicyagent.kafka.OpaAuthorizer").is_none());
    }

    #[test]
    fn tls_settings_are_checked() {
        assert_eq!(tls("plain", ""), "");
        for (identity, more, cause) in [
            (
                "plain",
                "ssl.cipher.suites=TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA384",
                "ssl.cipher.suites: ",
            ),
            ("plain", "ssl.principal.mapping.rules=RULE:(/a/", "ssl.principal.mapping.rules: "),
            ("short-key", "", "the private key is not supported"),
        ] {
            assert!(tls(identity, more).contains(cause), "{}", tls(identity, more));
        }
    }

    /// Kafka's `SslFactory` tries the same handshake.
    #[test]
    fn a_broker_that_other_brokers_would_refuse_is_refused() {
        let mutual = "ssl.client.auth=required";
        let why = tls("server-only", mutual);
        assert!(
            why.contains("cannot connect to other brokers") && why.contains("clientAuth"),
            "{why}"
        );
        assert_eq!(tls("server-only", &format!("{mutual}\n{WITH_CONTROLLER}")), "");
        assert_eq!(tls("plain", "advertised.listeners=A://other:9092"), "", "only a warning");
    }
}
