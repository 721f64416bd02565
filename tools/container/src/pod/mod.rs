//! The start of a pod of the Helm chart.
//!
//! A chart that a GitOps tool renders knows nothing about the running cluster. So the cluster id and the voters are not among its
//! values: each volume keeps them, and a pod with an empty volume gets them from the other pods.

mod layout;
mod start;
#[cfg(test)]
mod tests;
mod upgrade;
mod volume;

use std::collections::BTreeMap;

use flowstone_config::properties;

use crate::{Files, Plan, read_text};
pub use layout::{BROKER_PORT, CONTROLLER_PORT, Layout, PROBE_PORT};
pub use start::{Answer, Quorum, Start, Step};
pub use upgrade::{Kept, Node, Roll, Upgrade};
pub use volume::{Membership, RECORD, Record, Volume};

/// Each file in this directory is named for a key, and has the key's value from a Secret.
const SECRET_KEYS: &str = "/etc/flowstone-secrets";
const METRICS_LISTENER: &str = "flowstone.metrics.listener";

/// The configuration of node `id`. `any_address` stands for all interfaces of the pod.
pub fn plan(
    mut environment: BTreeMap<String, String>,
    files: &dyn Files,
    layout: &Layout,
    id: i32,
    voters: &[i32],
    any_address: &str,
) -> Result<Plan, String> {
    for (name, value) in layout.variables(id, voters) {
        if environment.insert(name.to_owned(), value).is_some() {
            return Err(format!(
                "{name} is derived from the pod and its cluster: remove it from env"
            ));
        }
    }
    let node_user = environment.get("FLOWSTONE_SCRAM_NODE_USER").map(|it| format!("User:{it}"));
    let mut plan = crate::plan(environment, files)?;
    plan.settings.fill(METRICS_LISTENER, &format!("{any_address}:{PROBE_PORT}"), "the chart");
    if files.exists(SECRET_KEYS) {
        let keys = files.list(SECRET_KEYS).map_err(|why| format!("{SECRET_KEYS}: {why}"))?;
        // Kubernetes keeps the versions of a Secret in hidden directories.
        for key in keys.iter().filter(|key| !key.starts_with('.')) {
            let value = read_text(files, &format!("{SECRET_KEYS}/{key}"), "secretConfig")?;
            plan.settings.set(key, &value, "secretConfig");
        }
    }
    // Without its permissions, no other node could fetch from this one.
    let listed = plan.settings.get("super.users").unwrap_or_default();
    if let Some(user) = node_user.filter(|user| !listed.split(';').any(|it| it.trim() == user)) {
        let all = format!("{user};{listed}");
        plan.settings.set("super.users", all.trim_end_matches(';'), "scram.nodeUser");
    }
    Ok(plan)
}

/// The kind of listener that a client connects to.
#[derive(Clone, Copy)]
pub enum Listener {
    /// The one between brokers.
    Broker,
    /// That of the controllers.
    Controller,
}

/// The client properties with which a command connects as the node does. References to config providers stay references.
pub fn client_properties(plan: &Plan, layout: &Layout, listener: Listener) -> String {
    let settings = &plan.settings;
    let (name, mechanism_key) = match listener {
        Listener::Broker => ("broker", "sasl.mechanism.inter.broker.protocol"),
        Listener::Controller => ("controller", "sasl.mechanism.controller.protocol"),
    };
    let mechanism = settings.get(mechanism_key).unwrap_or("GSSAPI");
    let of_listener = format!("listener.name.{name}.");
    let of_mechanism = format!("{of_listener}{}.", mechanism.to_lowercase());
    let all = keys_of(&settings.text()).expect("the settings write valid properties");
    let mut keys = BTreeMap::new();
    for prefix in ["", &of_listener, &of_mechanism] {
        let own = all.iter().filter_map(|(key, value)| Some((key.strip_prefix(prefix)?, &**value)));
        let is_for_clients =
            |key: &str| ["ssl.", "sasl.", "config.providers"].iter().any(|it| key.starts_with(it));
        keys.extend(own.filter(|(key, _)| is_for_clients(key)));
    }
    let brokers = layout.brokers().map(|id| format!("{}:{BROKER_PORT}", layout.host(id)));
    let brokers = brokers.collect::<Vec<_>>().join(",");
    keys.insert("bootstrap.servers", &brokers);
    keys.insert("security.protocol", protocol(plan, name));
    keys.insert("sasl.mechanism", mechanism);
    keys.iter().map(|(key, value)| properties::line(key, value)).collect()
}

/// The security protocols between the nodes. A node with other protocols cannot reach its cluster.
pub fn protocols(plan: &Plan) -> String {
    format!("BROKER:{},CONTROLLER:{}", protocol(plan, "broker"), protocol(plan, "controller"))
}

/// Fails if a change of the [`protocols`] turns TLS or SASL off, and the values do not confirm that.
pub fn check_security(layout: &Layout, former: &str, present: &str) -> Result<(), String> {
    let is_less = former.split(',').zip(present.split(',')).any(|(old, new)| {
        ["SASL", "SSL"].into_iter().any(|layer| old.contains(layer) && !new.contains(layer))
    });
    if is_less && !layout.allows_less_security {
        return Err(format!(
            "these values turn TLS or SCRAM off: the listeners had {former}. Set tls.secret and scram.secret as before, or confirm \
             the change with allowLessSecurity=true"
        ));
    }
    Ok(())
}

fn protocol<'a>(plan: &'a Plan, listener: &str) -> &'a str {
    let map = plan.settings.get("listener.security.protocol.map").unwrap_or_default();
    let mut pairs = map.split(',').filter_map(|pair| pair.split_once(':'));
    let own = pairs.find(|(name, _)| name.trim().eq_ignore_ascii_case(listener));
    own.map_or("PLAINTEXT", |(_, protocol)| protocol.trim())
}

fn keys_of(text: &str) -> Result<BTreeMap<String, String>, String> {
    let all = properties::parse(text).map_err(|why| why.to_string())?;
    Ok(all.into_iter().map(|it| (it.key, it.value)).collect())
}

fn read_keys(files: &dyn Files, path: &str) -> Result<BTreeMap<String, String>, String> {
    let bytes = files.read(path).map_err(|why| format!("cannot read {path}: {why}"))?;
    keys_of(&properties::decode(&bytes)).map_err(|why| format!("{path}: {why}"))
}

fn joined(ids: &[i32]) -> String {
    ids.iter().map(i32::to_string).collect::<Vec<_>>().join(",")
}
