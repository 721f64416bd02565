//! The keys of SASL logins. They are read through [`crate::sasl`], since a listener and a mechanism
//! can have values of their own.

use super::{ANY, Fallback, Key, Kind, Range, Treatment, Updates, at_least, fallback, other_keys};

const TICKETS: &str = "the Kerberos library gets new tickets with the keytab";
const TOKEN_CALLS: &str =
    "a node gets a new OAuth token after 80 % of the life of the last one, with fixed time limits";

/// Classes whose work is built in. No other class can be loaded.
const SERVER_HANDLERS: Range = Range::OneOf(&[
    "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler",
    "org.apache.kafka.common.security.oauthbearer.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler",
    "io.strimzi.kafka.oauth.server.JaasServerOauthValidatorCallbackHandler",
    "org.apache.kafka.common.security.plain.internals.PlainServerCallbackHandler",
    "org.apache.kafka.common.security.scram.internals.ScramServerCallbackHandler",
    "org.apache.kafka.common.security.authenticator.SaslServerCallbackHandler",
]);
const LOGIN_HANDLERS: Range = Range::OneOf(&[
    "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler",
    "org.apache.kafka.common.security.oauthbearer.internals.unsecured.OAuthBearerUnsecuredLoginCallbackHandler",
    "org.apache.kafka.common.security.authenticator.AbstractLogin$DefaultLoginCallbackHandler",
]);
const VALIDATORS: Range = Range::OneOf(&[
    "org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator",
    "org.apache.kafka.common.security.oauthbearer.BrokerJwtValidator",
]);
const RETRIEVERS: Range = Range::OneOf(&[
    "org.apache.kafka.common.security.oauthbearer.DefaultJwtRetriever",
    "org.apache.kafka.common.security.oauthbearer.ClientCredentialsJwtRetriever",
    "org.apache.kafka.common.security.oauthbearer.FileJwtRetriever",
]);

other_keys! {
    /// The keys of SASL logins.
    LOGINS;
    Treatment::Used => {
        "sasl.enabled.mechanisms" List = "GSSAPI", ANY, ReadOnly,
            "SASL mechanisms that clients can authenticate with: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER, GSSAPI.";
        "sasl.server.max.receive.size" Int = "524288", at_least(1), ReadOnly,
            "Largest request that is read before a client has authenticated, in bytes; at most 524288.";
        "connections.max.reauth.ms" Long = "0", ANY, ReadOnly,
            "Time after which a client has to authenticate again on its connection; 0 never.";
        "connection.failed.authentication.delay.ms" Int = "100", at_least(0), ReadOnly,
            "Delay of the response to a failed authentication. The connection is closed after it.";
        "sasl.jaas.config" Password = none, ANY, ReadOnly,
            "Users and passwords in JAAS form. It has an effect for a listener and a mechanism only: listener.name.LISTENER.MECHANISM.sasl.jaas.config.";
        "flowstone.jaas.file" String = none, ANY, ReadOnly,
            "Path of a JAAS file, for the mechanisms without sasl.jaas.config. The default is java.security.auth.login.config in KAFKA_OPTS.";
        "sasl.mechanism.inter.broker.protocol" String = "GSSAPI", ANY, ReadOnly,
            "SASL mechanism by which this broker authenticates to other brokers.";
        "sasl.mechanism.controller.protocol" String = "GSSAPI", ANY, ReadOnly,
            "SASL mechanism by which this node authenticates to controllers.";
        "sasl.server.callback.handler.class" Class = none, SERVER_HANDLERS, ReadOnly,
            "Kafka's or Strimzi's class that checks OAuth tokens. Without one, OAUTHBEARER takes unsigned tokens.";
        "sasl.login.callback.handler.class" Class = none, LOGIN_HANDLERS, ReadOnly,
            "Kafka's class that gets this node's OAuth tokens. Without one, the node makes unsigned tokens.";
        "sasl.oauthbearer.jwt.validator.class" Class =
            "org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator", VALIDATORS, ReadOnly,
            "Kafka's class that checks signed tokens.";
        "sasl.oauthbearer.jwt.retriever.class" Class =
            "org.apache.kafka.common.security.oauthbearer.DefaultJwtRetriever", RETRIEVERS, ReadOnly,
            "Kafka's class that gets tokens from the token endpoint.";
        "sasl.oauthbearer.jwks.endpoint.url" String = none, ANY, ReadOnly,
            "URL of the identity provider's keys: https, http or file.";
        "sasl.oauthbearer.token.endpoint.url" String = none, ANY, ReadOnly,
            "URL from which this node gets its own tokens: https, http or file.";
        "sasl.oauthbearer.expected.audience" List = "", ANY, ReadOnly,
            "Audiences of which a token must name one. Kafka's handler for signed tokens needs it.";
        "sasl.oauthbearer.expected.issuer" String = none, ANY, ReadOnly,
            "Issuer a token must name. Kafka's handler for signed tokens needs it.";
        "sasl.oauthbearer.allow.unverified.audience" Boolean = "false", ANY, ReadOnly,
            "Whether sasl.oauthbearer.expected.audience may be missing. Tokens for any audience are then accepted.";
        "sasl.oauthbearer.allow.unverified.issuer" Boolean = "false", ANY, ReadOnly,
            "Whether sasl.oauthbearer.expected.issuer may be missing. Tokens of any issuer are then accepted.";
        "sasl.oauthbearer.clock.skew.seconds" Int = "30", ANY, ReadOnly,
            "Allowed difference between clocks.";
        "sasl.oauthbearer.sub.claim.name" String = "sub", ANY, ReadOnly,
            "Claim of a token that holds the subject.";
        "sasl.oauthbearer.scope.claim.name" String = "scope", ANY, ReadOnly,
            "Claim of a token that holds the scope.";
        "sasl.oauthbearer.jwks.endpoint.refresh.ms" Long = "3600000", ANY, ReadOnly,
            "How often the identity provider's keys are fetched.";
        "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms" Long = "100", ANY, ReadOnly,
            "Pause before the identity provider's keys are fetched again after a failure.";
        "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms" Long = "10000", ANY, ReadOnly,
            "Longest pause before the identity provider's keys are fetched again.";
        "sasl.oauthbearer.client.credentials.client.id" String = none, ANY, ReadOnly,
            "Client id for the identity provider.";
        "sasl.oauthbearer.client.credentials.client.secret" Password = none, ANY, ReadOnly,
            "Client secret for the identity provider.";
        "sasl.oauthbearer.scope" String = none, ANY, ReadOnly,
            "Scope to ask the identity provider for.";
        "sasl.kerberos.service.name" String = none, ANY, ReadOnly,
            "First part of the Kerberos principal of the nodes, such as kafka.";
        "sasl.kerberos.principal.to.local.rules" List = "DEFAULT", ANY, ReadOnly,
            "How a Kerberos name becomes a user name.";
        "delegation.token.secret.key" Password = none, ANY, ReadOnly,
            "Secret that signs delegation tokens; the same on all nodes. Without it, there are no tokens.";
        "delegation.token.max.lifetime.ms" Long = "604800000", at_least(1), ReadOnly,
            "Longest life of a delegation token.";
        "delegation.token.expiry.time.ms" Long = "86400000", at_least(1), ReadOnly,
            "Life of a delegation token without renewal.";
        "delegation.token.expiry.check.interval.ms" Long = "3600000", at_least(1), ReadOnly,
            "How often expired delegation tokens are removed.";
    }
    Treatment::NotNeeded(TICKETS) => {
        "sasl.kerberos.kinit.cmd" String = "/usr/bin/kinit", ANY, PerBroker,
            "Path of kinit.";
        "sasl.kerberos.ticket.renew.window.factor" Double = "0.8", ANY, PerBroker,
            "Share of a ticket's life after which it is renewed.";
        "sasl.kerberos.ticket.renew.jitter" Double = "0.05", ANY, PerBroker,
            "Random part of the share of a ticket's life after which it is renewed.";
        "sasl.kerberos.min.time.before.relogin" Long = "60000", ANY, PerBroker,
            "Shortest time between two logins.";
    }
    Treatment::NotNeeded(TOKEN_CALLS) => {
        "sasl.login.refresh.window.factor" Double = "0.8", ANY, PerBroker,
            "Share of a token's life after which it is refreshed.";
        "sasl.login.refresh.window.jitter" Double = "0.05", ANY, PerBroker,
            "Random part of the share of a token's life after which it is refreshed.";
        "sasl.login.refresh.min.period.seconds" Short = "60", ANY, PerBroker,
            "Shortest time between two refreshes of a token.";
        "sasl.login.refresh.buffer.seconds" Short = "300", ANY, PerBroker,
            "Time before a token's end by which it is refreshed.";
        "sasl.login.connect.timeout.ms" Int = none, ANY, ReadOnly,
            "How long a connection to the identity provider may take to be made.";
        "sasl.login.read.timeout.ms" Int = none, ANY, ReadOnly,
            "How long an answer of the identity provider may take.";
        "sasl.login.retry.backoff.ms" Long = "100", ANY, ReadOnly,
            "Pause before a login is tried again.";
        "sasl.login.retry.backoff.max.ms" Long = "10000", ANY, ReadOnly,
            "Longest pause before a login is tried again.";
    }
}
