//! The review before production: what is encrypted, who is known by name, and who may do what.

use std::collections::BTreeSet;

use super::{Broker, ClusterFacts, Grant, host_of, is_loopback, judge, some_of};
use crate::finding::{Finding, State};

/// The principal of a client without a login and without a certificate.
const ANONYMOUS: &str = "User:ANONYMOUS";

/// Every point.
pub fn check(cluster: &ClusterFacts) -> Vec<Finding> {
    let brokers = cluster.brokers.iter().filter(|broker| !broker.settings.is_empty());
    let findings = brokers.flat_map(|it| {
        let usual = [listeners(cluster, it), identities(it), access(it)];
        usual.into_iter().chain(unsigned_tokens(it)).chain(foreign_certificates(it))
    });
    findings.chain(cluster.grants.as_deref().map(acls)).collect()
}

/// Names of the listeners that other hosts can reach.
fn open_listeners(broker: &Broker) -> impl Iterator<Item = &str> {
    let all = broker.setting("listeners").split(',').filter_map(|it| it.trim().split_once("://"));
    all.filter(|(_, address)| !is_loopback(host_of(address))).map(|(name, _)| name)
}

/// Only a controllers' listener may be missing in the map. It is plaintext then.
fn protocol(broker: &Broker, listener: &str) -> String {
    let map = broker.setting("listener.security.protocol.map");
    let mut entries = map.split(',').filter_map(|entry| entry.split_once(':'));
    let found = entries.find(|(name, _)| name.trim().eq_ignore_ascii_case(listener));
    found.map_or("PLAINTEXT", |(_, protocol)| protocol.trim()).to_uppercase()
}

fn listeners(cluster: &ClusterFacts, broker: &Broker) -> Finding {
    const CHECK: &str = "listeners";
    let mut names: BTreeSet<&str> = open_listeners(broker).collect();
    // Dedicated controllers are not asked. The broker knows how it talks to them.
    let voters = cluster.quorum.iter().flat_map(|quorum| &quorum.voters);
    if voters.filter_map(|voter| voter.host.as_deref()).any(|host| !is_loopback(host)) {
        let first = broker.setting("controller.listener.names").split(',').next();
        names.extend(first.map(str::trim).filter(|name| !name.is_empty()));
    }
    let plain = names.into_iter().filter_map(|name| {
        let protocol = protocol(broker, name);
        protocol.ends_with("PLAINTEXT").then(|| format!("{name} is {protocol}"))
    });
    let plain: Vec<String> = plain.collect();
    if plain.is_empty() {
        return Finding::good(
            CHECK,
            format!("broker {}: encrypted, or on this host only", broker.id),
        );
    }
    let advice =
        "Whoever sees the network can read and change what is sent. Use TLS: see docs/tls.md.";
    Finding::new(
        CHECK,
        State::Warning,
        format!("broker {}: {}", broker.id, some_of(&plain)),
        advice,
    )
}

fn identities(broker: &Broker) -> Finding {
    const CHECK: &str = "identities";
    let needs_certificate =
        |name: &str| of_listener(broker, name, "ssl.client.auth").eq_ignore_ascii_case("required");
    let nameless = open_listeners(broker).filter(|name| match protocol(broker, name).as_str() {
        "PLAINTEXT" => true,
        "SSL" => !needs_certificate(name),
        _ => false,
    });
    let nameless: Vec<String> = nameless.map(str::to_owned).collect();
    if nameless.is_empty() {
        let found = format!("broker {}: no client of another host is anonymous", broker.id);
        return Finding::good(CHECK, found);
    }
    let found = format!("broker {}: anonymous clients on {}", broker.id, some_of(&nameless));
    let advice = "ACLs, quotas and the audit log cannot tell them apart. Use SASL, or TLS with ssl.client.auth=required.";
    Finding::new(CHECK, State::Warning, found, advice)
}

/// The value of a key for one listener, or else for all.
fn of_listener<'a>(broker: &'a Broker, listener: &str, key: &str) -> &'a str {
    let own = broker.setting(&format!("listener.name.{}.{key}", listener.to_lowercase()));
    if own.is_empty() { broker.setting(key) } else { own }
}

/// Whether a key has a value. A broker does not tell the value of a secret.
pub fn is_set(broker: &Broker, key: &str) -> bool {
    broker.settings.get(key).is_some_and(|it| {
        it.value.as_ref().map_or(it.is_from_start() || it.is_dynamic(), |text| !text.is_empty())
    })
}

fn unsigned_tokens(broker: &Broker) -> Option<Finding> {
    let takes_unsigned = |name: &&str| {
        let key = format!(
            "listener.name.{}.oauthbearer.sasl.server.callback.handler.class",
            name.to_lowercase()
        );
        let is_signed = is_set(broker, &key) && !broker.setting(&key).contains("Unsecured");
        let mechanisms = of_listener(broker, name, "sasl.enabled.mechanisms").to_uppercase();
        protocol(broker, name).starts_with("SASL")
            && mechanisms.contains("OAUTHBEARER")
            && !is_signed
    };
    let names: Vec<_> = open_listeners(broker).filter(takes_unsigned).map(str::to_owned).collect();
    let found = format!("broker {}: unsigned tokens on {}", broker.id, some_of(&names));
    let advice = "Anybody can authenticate as any user. Set sasl.server.callback.handler.class and the JWKS URL: see docs/authentication.md.";
    (!names.is_empty()).then(|| Finding::new("OAuth", State::Warning, found, advice))
}

fn foreign_certificates(broker: &Broker) -> Option<Finding> {
    let trusts_host = |name: &&str| {
        let prefixes = [format!("listener.name.{}.", name.to_lowercase()), String::new()];
        let has = |key| prefixes.iter().any(|prefix| is_set(broker, &format!("{prefix}{key}")));
        let asks = of_listener(broker, name, "ssl.client.auth").to_lowercase();
        protocol(broker, name) == "SSL"
            && matches!(&*asks, "required" | "requested")
            && !has("ssl.truststore.location")
            && !has("ssl.truststore.certificates")
    };
    let names: Vec<_> = open_listeners(broker).filter(trusts_host).map(str::to_owned).collect();
    let found = format!("broker {}: none for {}", broker.id, some_of(&names));
    let advice = "A certificate of any CA that the host trusts is accepted, also of a public CA. Set ssl.truststore.location.";
    (!names.is_empty()).then(|| Finding::new("truststore", State::Warning, found, advice))
}

fn access(broker: &Broker) -> Finding {
    const CHECK: &str = "access control";
    let warning = |found: &str, advice| {
        Finding::new(CHECK, State::Warning, format!("broker {}: {found}", broker.id), advice)
    };
    let authorizer = broker.setting("authorizer.class.name");
    if authorizer.is_empty() {
        let advice = "Each client may read, write and delete everything. Set authorizer.class.name: see docs/acls.md.";
        return warning("none", advice);
    }
    if broker.setting("super.users").split(';').any(|user| user.trim() == ANONYMOUS) {
        let advice = "Unauthenticated clients may do everything. Give the nodes SASL users or certificates, and put those \
             principals into super.users.";
        return warning(&format!("{ANONYMOUS} is a super user"), advice);
    }
    if broker.setting("allow.everyone.if.no.acl.found").eq_ignore_ascii_case("true") {
        let advice = "Each topic and group without an ACL is open to all. Add ACLs for the clients, then remove this key.";
        return warning("allow.everyone.if.no.acl.found=true", advice);
    }
    Finding::good(CHECK, format!("broker {}: {authorizer}", broker.id))
}

fn acls(grants: &[Grant]) -> Finding {
    const CHECK: &str = "ACLs";
    if grants.is_empty() {
        let advice = "No client has just the permissions that it needs. docs/acls.md has ACLs for each role.";
        return Finding::new(CHECK, State::Warning, "none allows anything", advice);
    }
    let open =
        grants.iter().filter(|it| it.host == "*" && matches!(&*it.principal, ANONYMOUS | "User:*"));
    let open: BTreeSet<_> = open.map(|it| format!("{} on {}", it.principal, it.resource)).collect();
    let advice = "These ACLs are for anybody, from any address. Name the principals instead.";
    let good = format!("{} allow something, each to one principal or address", grants.len());
    judge(CHECK, State::Warning, &open.into_iter().collect::<Vec<_>>(), &good, advice)
}
