//! Server keys of Kafka for features that Flowstone does not have yet. Ignoring them would be wrong: a broker
//! must not start without encryption if encryption is configured.

use super::{
    ANY, ASSERTIONS, CLASSES, Fallback, Key, Kind, POLICY, PRINCIPALS, Range, TWO_PHASE, Treatment,
    Updates, between, fallback, other_keys,
};

/// The classes in `org.apache.kafka.common.security` that Kafka uses when a key is not set.
const DEFAULT_CLASSES: [(&str, &str); 7] = [
    ("ssl.engine.factory.class", "ssl.DefaultSslEngineFactory"),
    ("sasl.client.callback.handler.class", "authenticator.SaslClientCallbackHandler"),
    ("sasl.client.callback.handler.class", "kerberos.KerberosClientCallbackHandler"),
    (
        "sasl.client.callback.handler.class",
        "oauthbearer.internals.OAuthBearerSaslClientCallbackHandler",
    ),
    ("sasl.login.class", "authenticator.DefaultLogin"),
    ("sasl.login.class", "kerberos.KerberosLogin"),
    ("sasl.login.class", "oauthbearer.internals.OAuthBearerRefreshingLogin"),
];

/// Whether a key names a class whose work is built in.
pub(super) fn is_built_in(key: &str, class: &str) -> bool {
    let class = class.strip_prefix("org.apache.kafka.common.security.");
    class.is_some_and(|class| DEFAULT_CLASSES.contains(&(key, class)))
}

other_keys! {
    /// Refused keys. The default or an empty value is accepted.
    REFUSED;
    Treatment::Refused(POLICY) => {
        "create.topic.policy.class.name" Class = none, ANY, ReadOnly,
            "Java class that decides whether a topic may be created.";
        "alter.config.policy.class.name" Class = none, ANY, ReadOnly,
            "Java class that decides whether a config may be changed.";
    }
    Treatment::Refused(TWO_PHASE) => {
        "transaction.two.phase.commit.enable" Boolean = "false", ANY, ReadOnly,
            "Whether transactions may take part in a two-phase commit.";
    }
    Treatment::Refused(PRINCIPALS) => {
        "principal.builder.class" Class =
            "org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder",
            ANY, PerBroker,
            "Java class that makes a principal of a connection.";
    }
    Treatment::Refused(CLASSES) => {
        "security.providers" String = none, ANY, ReadOnly,
            "Java classes that provide security algorithms.";
        "ssl.engine.factory.class" Class = none, ANY, PerBroker,
            "Java class that makes TLS engines.";
        "sasl.client.callback.handler.class" Class = none, ANY, ReadOnly,
            "Java class of a SASL client.";
        "sasl.login.class" Class = none, ANY, ReadOnly,
            "Java class that logs in.";
    }
    Treatment::Refused(ASSERTIONS) => {
        "sasl.oauthbearer.assertion.algorithm" String =
            "RS256", Range::OneOfIgnoringCase(&["ES256", "RS256"]), ReadOnly,
            "Algorithm that signs a client assertion.";
        "sasl.oauthbearer.assertion.claim.aud" String = none, ANY, ReadOnly,
            "Audience of a client assertion.";
        "sasl.oauthbearer.assertion.claim.exp.seconds" Int = "300", between(0, 86_400), ReadOnly,
            "Life of a client assertion.";
        "sasl.oauthbearer.assertion.claim.iss" String = none, ANY, ReadOnly,
            "Issuer of a client assertion.";
        "sasl.oauthbearer.assertion.claim.jti.include" Boolean = "false", ANY, ReadOnly,
            "Whether a client assertion has an id.";
        "sasl.oauthbearer.assertion.claim.nbf.seconds" Int = "60", between(0, 3600), ReadOnly,
            "How long before now a client assertion becomes valid.";
        "sasl.oauthbearer.assertion.claim.sub" String = none, ANY, ReadOnly,
            "Subject of a client assertion.";
        "sasl.oauthbearer.assertion.file" String = none, ANY, ReadOnly,
            "File with a ready client assertion.";
        "sasl.oauthbearer.assertion.private.key.file" String = none, ANY, ReadOnly,
            "File with the key that signs client assertions.";
        "sasl.oauthbearer.assertion.private.key.passphrase" Password = none, ANY, ReadOnly,
            "Passphrase of the key that signs client assertions.";
        "sasl.oauthbearer.assertion.template.file" String = none, ANY, ReadOnly,
            "File with a template of client assertions.";
    }
}
