//! The pods that the chart's values ask for. They are in a file, so a change of their number restarts no pod.

use std::collections::BTreeMap;
use std::ops::Range;

use super::read_keys;
use crate::Files;

/// The port of clients in the Kubernetes cluster, and of other brokers.
pub const BROKER_PORT: u16 = 9092;
/// The port of the controllers.
pub const CONTROLLER_PORT: u16 = 9093;
/// The port of the probes and the metrics.
pub const PROBE_PORT: u16 = 9644;
const EXTERNAL_PORT: u16 = 9094;

pub(super) const FILE: &str = "/etc/flowstone/pods.properties";
/// The external listener must fit the security in `server.properties`, so a pod keeps both files until it is replaced.
pub(super) const EXTERNAL_FILE: &str = "/etc/flowstone/external.properties";
/// Where the hook has the file of the installed values.
pub(super) const INSTALLED_FILE: &str = "/etc/flowstone-installed/pods.properties";
/// The ordinal of a pod is its node id. Those of the brokers begin at 0, and those of dedicated controllers here.
const FIRST_CONTROLLER: i32 = 1000;

/// The pods of an installation.
pub struct Layout {
    name: String,
    domain: String,
    brokers: u16,
    controllers: u16,
    external: Option<External>,
    /// The voters of `controller.quorum.voters` that are no pods, with their addresses.
    outside: BTreeMap<i32, String>,
    /// The other voters of that key. They count only if there are voters outside.
    inside: Vec<i32>,
    /// The checksums of the pod templates of the brokers and of the dedicated controllers.
    revisions: [Option<String>; 2],
    /// The value `upgradeCheck.enabled`.
    pub checks_stops: bool,
    /// The value `allowLessSecurity`.
    pub(super) allows_less_security: bool,
    /// Whether the pods run without their nodes.
    pub is_maintenance: bool,
}

/// The addresses of the brokers for clients outside Kubernetes.
struct External {
    /// `{id}` stands for the node id.
    host: String,
    /// The port of broker 0.
    port: u16,
    /// 1 if each broker has a port of its own, or else 0.
    port_step: u16,
}

impl Layout {
    /// Reads the chart's file. Kubernetes updates that file while the pod runs.
    pub fn read(files: &dyn Files) -> Result<Self, String> {
        Self::read_from(files, FILE, read_keys(files, EXTERNAL_FILE)?)
    }

    /// The layout before an upgrade, if the hook has it.
    pub fn read_installed(files: &dyn Files) -> Option<Self> {
        Self::read_from(files, INSTALLED_FILE, BTreeMap::new()).ok()
    }

    fn read_from(
        files: &dyn Files,
        path: &str,
        mut keys: BTreeMap<String, String>,
    ) -> Result<Self, String> {
        keys.extend(read_keys(files, path)?);
        let wrong = |key| format!("{path}: {key} is missing or wrong. Use the chart of this image");
        let text = |key| keys.get(key).cloned().ok_or_else(|| wrong(key));
        let number = |key| text(key)?.parse::<u16>().map_err(|_| wrong(key));
        let external = |host| -> Result<_, String> {
            let port = number("external.port")?;
            Ok(External { host, port, port_step: number("external.port.step")? })
        };
        let list = |key: &str| keys.get(key).into_iter().flat_map(|it| it.split_terminator(','));
        let outside = list("outside.voters").map(|voter| {
            let (id, address) = voter.split_once('@')?;
            Some((id.parse().ok()?, address.to_owned()))
        });
        let inside = list("inside.voters").map(|id| id.parse().ok());
        Ok(Self {
            outside: outside.collect::<Option<_>>().ok_or_else(|| wrong("outside.voters"))?,
            inside: inside.collect::<Option<_>>().ok_or_else(|| wrong("inside.voters"))?,
            revisions: [text("broker.revision").ok(), text("controller.revision").ok()],
            checks_stops: keys.get("check.stops").is_none_or(|it| it == "true"),
            allows_less_security: keys.get("allow.less.security").is_some_and(|it| it == "true"),
            name: text("name")?,
            domain: text("domain")?,
            brokers: number("brokers")?,
            controllers: number("controllers")?,
            external: text("external.host").ok().map(external).transpose()?,
            is_maintenance: text("maintenance")? == "true",
        })
    }

    /// The node ids of the brokers.
    pub fn brokers(&self) -> Range<i32> {
        0..i32::from(self.brokers)
    }

    /// The node ids of the dedicated controllers.
    pub fn controllers(&self) -> Range<i32> {
        FIRST_CONTROLLER..FIRST_CONTROLLER + i32::from(self.controllers)
    }

    /// The node ids of all pods, the dedicated controllers first.
    pub fn pods(&self) -> impl Iterator<Item = i32> + use<> {
        self.controllers().chain(self.brokers())
    }

    /// The name of a node's pod.
    pub fn pod(&self, id: i32) -> String {
        format!("{}-{}-{id}", self.name, if is_broker(id) { "broker" } else { "controller" })
    }

    /// Its name in the cluster's DNS.
    pub fn host(&self, id: i32) -> String {
        format!("{}.{}", self.pod(id), self.domain)
    }

    /// The address of a voter's controller listener.
    pub fn controller_address(&self, id: i32) -> String {
        let of_pod = || format!("{}:{CONTROLLER_PORT}", self.host(id));
        self.outside.get(&id).cloned().unwrap_or_else(of_pod)
    }

    /// The voters that are no pods of this installation.
    pub fn outside_voters(&self) -> impl Iterator<Item = i32> {
        self.outside.keys().copied()
    }

    /// Whether this is one of them.
    pub fn is_outside(&self, id: i32) -> bool {
        self.outside.contains_key(&id)
    }

    /// The revision that these values give the pod of node `id`.
    pub(super) fn revision(&self, id: i32) -> Option<&str> {
        self.revisions[usize::from(!is_broker(id))].as_deref()
    }

    /// What the pod of node `id` waits for once it has entered a maintenance. Kubernetes replaces only one pod while none is
    /// ready, so a pod with an older `revision` would start without the TLS or SCRAM of the new values.
    pub fn awaited_in_maintenance(&self, id: i32, revision: Option<&str>) -> Option<String> {
        if self.revision(id) != revision {
            return Some(format!(
                "a pod with the new values. Run `kubectl delete pod {}`",
                self.pod(id)
            ));
        }
        self.is_maintenance.then(|| "the end of the maintenance. The node is stopped".to_owned())
    }

    /// Whether these values and the others are known to have the same pod templates.
    pub(super) fn has_same_pods(&self, other: &Self) -> bool {
        self.revision(0).is_some() && self.revisions == other.revisions
    }

    /// The voters of a new cluster. Two combined voters would tolerate no more failures than one.
    pub fn first_voters(&self) -> Vec<i32> {
        if !self.outside.is_empty() {
            let mut all: Vec<_> = self.outside_voters().chain(self.inside.clone()).collect();
            all.sort_unstable();
            return all;
        }
        let combined = if self.brokers < 3 { 0..1 } else { 0..3 };
        if self.controllers > 0 { self.controllers() } else { combined }.collect()
    }

    /// The nodes that can be voters.
    pub(super) fn possible_voters(&self) -> Vec<i32> {
        if !self.outside.is_empty() {
            return self.first_voters();
        }
        if self.controllers > 0 { self.controllers() } else { self.brokers() }.collect()
    }

    /// Fails if the values ask for other controllers than a cluster with these voters has.
    pub fn check_voters(&self, voters: &[i32]) -> Result<(), String> {
        let pods = || voters.iter().copied().filter(|id| !self.is_outside(*id));
        let dedicated = pods().filter(|id| !is_broker(*id)).count();
        let brokers = pods().filter(|id| is_broker(*id)).max().map_or(0, |last| last + 1);
        let remedy = if dedicated != usize::from(self.controllers) {
            format!("controllers.replicas={dedicated}")
        } else if brokers > i32::from(self.brokers) {
            format!("brokers.replicas to at least {brokers}")
        } else {
            return Ok(());
        };
        let voters = super::joined(voters);
        Err(format!("the voters of this cluster are {voters}, and cannot change. Set {remedy}"))
    }

    /// The variables that give node `id` its roles and its addresses.
    pub(super) fn variables(&self, id: i32, voters: &[i32]) -> [(&'static str, String); 5] {
        let host = self.host(id);
        let mut roles = Vec::new();
        let mut listeners = Vec::new();
        let mut advertised = Vec::new();
        let mut listen = |name: &str, port: u16, address: String| {
            listeners.push(format!("{name}://:{port}"));
            advertised.push(format!("{name}://{address}"));
        };
        if is_broker(id) {
            roles.push("broker");
            listen("BROKER", BROKER_PORT, format!("{host}:{BROKER_PORT}"));
            if let Some(External { host, port, port_step }) = &self.external {
                let host = host.replace("{id}", &id.to_string());
                let host = if host.contains(':') { format!("[{host}]") } else { host };
                let port = i32::from(*port) + id * i32::from(*port_step);
                listen("EXTERNAL", EXTERNAL_PORT, format!("{host}:{port}"));
            }
        }
        if voters.contains(&id) || !is_broker(id) {
            roles.push("controller");
            listen("CONTROLLER", CONTROLLER_PORT, format!("{host}:{CONTROLLER_PORT}"));
        }
        let voters = voters.iter().map(|id| format!("{id}@{}", self.controller_address(*id)));
        [
            ("KAFKA_NODE_ID", id.to_string()),
            ("KAFKA_PROCESS_ROLES", roles.join(",")),
            ("KAFKA_LISTENERS", listeners.join(",")),
            ("KAFKA_ADVERTISED_LISTENERS", advertised.join(",")),
            ("KAFKA_CONTROLLER_QUORUM_VOTERS", voters.collect::<Vec<_>>().join(",")),
        ]
    }
}

pub(super) const fn is_broker(id: i32) -> bool {
    id < FIRST_CONTROLLER
}
