//! The review before production: what is encrypted, who is known by name, and who may do what.

use std::collections::BTreeSet;

use super::{Broker, ClusterFacts, Grant, host_of, is_loopback, judge, some_of};
use crate::finding::{Finding, State};

/// The principal of a client without a login and without a certificate.
const ANONYMOUS: &str = "User:ANONYMOUS";

/// Every point.
pub fn check(cluster: &ClusterFacts) -> Vec<Finding> {
    let brokers = cluster.brokers.iter().filter(|broker| !broker.settings.is_empty());
    let findings = brokers.flat_map(|it| [listeners(cluster, it), identities(it), access(it)]);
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
    let needs_certificate = |name: &str| {
        let own = broker.setting(&format!("listener.name.{}.ssl.client.auth", name.to_lowercase()));
        let value = if own.is_empty() { broker.setting("ssl.client.auth") } else { own };
        value.eq_ignore_ascii_case("required")
    };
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
