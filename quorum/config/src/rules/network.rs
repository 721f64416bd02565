//! The rules of listeners: their protocols, their advertised addresses, and the limits of their connections.

use super::Found;
use crate::config::Roles;
use crate::keys::Settings;
use crate::layers::Layers;
use crate::listeners::{self, Endpoint, SecurityProtocol, check_distinct, parse_all};
use crate::sasl;
use crate::value::Value;
use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

pub(super) struct Network {
    pub listeners: Vec<Endpoint>,
    pub controller_listeners: Vec<Endpoint>,
    pub advertised: Vec<Endpoint>,
    pub inter_broker_listener: String,
    pub protocols: Vec<(String, SecurityProtocol)>,
}

pub(super) fn network(
    settings: &Settings,
    roles: Roles,
    layers: &Layers,
    found: &mut Found,
) -> Network {
    let upper = |name: &String| name.trim().to_uppercase();
    let controller_names: Vec<String> =
        settings.controller_listener_names.0.iter().map(upper).collect();
    let mut problems = Vec::new();
    let all = parse_all(&settings.listeners.0, &mut problems);
    check_distinct(&all, true, &mut problems);
    found.extend(problems.drain(..).map(|text| ("listeners", text)));

    let is_controllers = |endpoint: &Endpoint| controller_names.contains(&endpoint.listener);
    let (controllers, clients): (Vec<_>, Vec<_>) = all.iter().cloned().partition(is_controllers);
    if controller_names.is_empty() {
        let text = "controller.listener.names must name at least one listener";
        found.push(("controller.listener.names", text.to_owned()));
    } else if roles.controller && controllers.is_empty() && !all.is_empty() {
        let text = format!(
            "a controller must listen where controller.listener.names says: \
             add {}://:9093 to listeners",
            controller_names[0]
        );
        found.push(("listeners", text));
    }
    if !roles.controller && !controllers.is_empty() {
        let text = "a broker without the role controller cannot have a controller's listener";
        found.push(("listeners", text.to_owned()));
    }
    if !roles.broker && !clients.is_empty() {
        let text = "a controller without the role broker can have controllers' listeners only";
        found.push(("listeners", text.to_owned()));
    }

    let advertised = advertised(settings, roles, &all, &clients, found);

    let by_name = settings.inter_broker_listener_name.as_ref().map(upper);
    let protocol_was_set = layers.fixed.contains_key("security.inter.broker.protocol");
    if by_name.is_some() && protocol_was_set {
        let text = "set only one of inter.broker.listener.name and security.inter.broker.protocol";
        found.push(("inter.broker.listener.name", text.to_owned()));
    }
    let inter_broker = by_name.unwrap_or_else(|| settings.security_inter_broker_protocol.clone());
    let of_brokers = (!roles.broker && settings.audit_topic.is_some()).then_some(&inter_broker);
    let protocols = protocols(settings, &all, &controller_names, of_brokers, layers, found);
    if roles.broker && !advertised.is_empty() {
        if controller_names.contains(&inter_broker) {
            let text = format!("{inter_broker} is a controllers' listener, not for brokers");
            found.push(("inter.broker.listener.name", text));
        } else if !advertised.iter().any(|endpoint| endpoint.listener == inter_broker) {
            let text = format!(
                "brokers use the listener {inter_broker} among themselves, so it must be advertised; \
                 set inter.broker.listener.name to one that is"
            );
            found.push(("inter.broker.listener.name", text));
        }
    }
    sasl::check(layers, &all, &protocols, roles.broker.then_some(&*inter_broker), found);
    Network {
        listeners: clients,
        controller_listeners: controllers,
        advertised,
        inter_broker_listener: inter_broker,
        protocols,
    }
}

/// The security protocol of each listener. `of_brokers` is the one to which a controller connects, if it does.
fn protocols(
    settings: &Settings,
    all: &[Endpoint],
    controller_names: &[String],
    of_brokers: Option<&String>,
    layers: &Layers,
    found: &mut Found,
) -> Vec<(String, SecurityProtocol)> {
    let key = "listener.security.protocol.map";
    let map = match listeners::parse_protocols(&settings.listener_security_protocol_map) {
        Ok(map) => map,
        Err(text) => {
            found.push((key, text));
            return Vec::new();
        }
    };
    // If the map is not set and no other listener is secured, controller listeners may be missing in it. They
    // are then PLAINTEXT.
    let secured = |name: &str| matches!(name, "SSL" | "SASL_PLAINTEXT" | "SASL_SSL");
    let names = || all.iter().map(|e| &e.listener).chain(controller_names);
    let lenient = !layers.fixed.contains_key(key) && !names().any(|name| secured(name));
    let mut asked: Vec<(String, SecurityProtocol)> = Vec::new();
    for name in names().chain(of_brokers) {
        if asked.iter().any(|(known, _)| known == name) {
            continue;
        }
        let protocol = map.iter().find(|(known, _)| known == name).map(|(_, protocol)| *protocol);
        asked.push((name.clone(), protocol.unwrap_or(SecurityProtocol::Plaintext)));
        match protocol {
            Some(_) => {}
            None if lenient && controller_names.contains(name) => {}
            None => {
                let text =
                    format!("listener {name} has no protocol: add {name}:PLAINTEXT to {key}");
                found.push((key, text));
            }
        }
    }
    asked
}

fn advertised(
    settings: &Settings,
    roles: Roles,
    all: &[Endpoint],
    clients: &[Endpoint],
    found: &mut Found,
) -> Vec<Endpoint> {
    let key = "advertised.listeners";
    let mut problems = Vec::new();
    let (mut advertised, of_controllers) = match &settings.advertised_listeners {
        Some(list) if !list.0.is_empty() => {
            let mut advertised = parse_all(&list.0, &mut problems);
            // One template may serve all roles. As in Kafka, the listeners of a role that this node lacks are ignored.
            advertised.retain(|endpoint| {
                let mut names = settings.controller_listener_names.0.iter();
                let of_controllers = names.any(|it| it.trim().to_uppercase() == endpoint.listener);
                if of_controllers { roles.controller } else { roles.broker }
            });
            // KIP-291: advertised ports may be equal, because they may belong to a load balancer.
            check_distinct(&advertised, false, &mut problems);
            for endpoint in &advertised {
                if !all.iter().any(|known| known.listener == endpoint.listener) {
                    let name = &endpoint.listener;
                    problems.push(format!("{name} is advertised, but is not one of the listeners"));
                }
            }
            let of_clients = |endpoint: &Endpoint| {
                clients.iter().any(|known| known.listener == endpoint.listener)
            };
            advertised.into_iter().partition(of_clients)
        }
        Some(_) | None => (clients.to_vec(), Vec::new()),
    };
    let is_of_all = |endpoint: &Endpoint| endpoint.host.as_deref() == Some("0.0.0.0");
    if advertised.iter().any(is_of_all) {
        let text = "nobody can connect to 0.0.0.0: set advertised.listeners to a name or address \
                    that clients can reach";
        problems.push(text.to_owned());
    }
    if roles.broker && advertised.is_empty() && problems.is_empty() && !all.is_empty() {
        problems.push("a broker must advertise at least one listener to clients".to_owned());
    }
    if problems.is_empty() {
        advertised.extend(of_controllers.into_iter().filter(|endpoint| !is_of_all(endpoint)));
    }
    found.extend(problems.into_iter().map(|text| (key, text)));
    advertised
}

/// Adds an address for each controller listener that binds all interfaces and is not in `advertised.listeners`. As in Kafka, the
/// first listener has this node's address in `controller.quorum.voters`. Otherwise it is the name of the host.
pub(super) fn advertise_wildcards(
    settings: &Settings,
    controller_listeners: &[Endpoint],
    voters: &[(i32, String, u16)],
    advertised: &mut Vec<Endpoint>,
) {
    let is_wildcard =
        |host: &str| host.parse().is_ok_and(|ip: core::net::IpAddr| ip.is_unspecified());
    let first = settings.controller_listener_names.0.first();
    let as_voter =
        voters.iter().find(|(id, host, _)| *id == settings.node_id && !is_wildcard(host));
    for own in controller_listeners {
        let is_advertised = advertised.iter().any(|told| told.listener == own.listener);
        if is_advertised || !own.host.as_deref().is_none_or(is_wildcard) {
            continue;
        }
        let is_first = first.is_some_and(|first| first.trim().eq_ignore_ascii_case(&own.listener));
        let (host, port) = match as_voter.filter(|_| is_first) {
            Some((_, host, port)) => (Some(host.clone()), *port),
            None => (None, own.port),
        };
        advertised.push(Endpoint { listener: own.listener.clone(), host, port });
    }
}

pub(super) fn connections(
    settings: &Settings,
    layers: &Layers,
    found: &mut Found,
) -> Vec<(String, i32)> {
    let all = "max.connections";
    let in_file = layers.fixed.get(all).and_then(|text| i32::parse(text.trim()));
    if settings.connections_max == 0 && in_file != Some(0) {
        let text = format!("{all} must be at least 1: nobody could connect to change it back");
        found.push((all, text));
    }
    let key = "max.connections.per.ip.overrides";
    let text = &settings.connections_per_ip_overrides;
    let mut overrides = Vec::new();
    for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
        // Split at the last colon, because the host may be an IPv6 address.
        let parsed = pair.rsplit_once(':').and_then(|(host, count)| {
            let count = i32::parse(count.trim()).filter(|count| *count >= 0)?;
            (!host.trim().is_empty()).then(|| (host.trim().to_owned(), count))
        });
        match parsed {
            Some(pair) => overrides.push(pair),
            None => found.push((key, format!("{pair:?} is no host:number"))),
        }
    }
    if settings.connections_per_ip_max == 0 && overrides.is_empty() {
        let text = "max.connections.per.ip can be 0 only if max.connections.per.ip.overrides lets \
                    someone in";
        found.push(("max.connections.per.ip", text.to_owned()));
    }
    overrides
}
