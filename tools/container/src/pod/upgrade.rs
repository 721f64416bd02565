//! What an upgrade does to the pods. The hook mounts the installed ConfigMap and asks the pods, so it knows that under GitOps too.

use std::ops::Range;
use std::path::Path;

use super::layout::is_broker;
use super::volume::{check_cluster_id, check_log_dir, moved_metadata};
use super::{Answer, Layout, Volume};

/// What the hook learns from the port of a pod's probes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Node {
    /// It serves, and its pod has this revision.
    Serving(String),
    /// It does not serve, so its pod can be replaced.
    Down,
    /// Its pod does not answer in time.
    Unknown,
}

/// The difference between the installed values and the new ones.
pub struct Upgrade {
    /// Whether the pod templates may differ from those of the installed ConfigMap.
    pub changes_pods: bool,
    /// Whether brokers are removed, or the number of dedicated controllers changes.
    pub removes_nodes: bool,
    /// The brokers that exist before or after it.
    pub brokers: Range<i32>,
    controllers: Range<i32>,
    is_installed: bool,
}

impl Upgrade {
    /// `installed` is `None` before the installation. `exists` tells whether a broker's pod answers.
    pub fn new(installed: Option<&Layout>, wanted: &Layout, exists: impl Fn(i32) -> bool) -> Self {
        let before = installed.unwrap_or(wanted);
        let mut end = before.brokers().end.max(wanted.brokers().end);
        while is_broker(end) && exists(end) {
            end += 1;
        }
        let is_same = installed.is_some_and(|it| it.has_same_pods(wanted));
        Self {
            changes_pods: !is_same,
            removes_nodes: end > wanted.brokers().end
                || before.controllers() != wanted.controllers(),
            brokers: 0..end,
            controllers: before.controllers(),
            is_installed: installed.is_some(),
        }
    }

    /// Whether a serving node stops while the cluster is to stay available. After a failed upgrade, the installed ConfigMap does
    /// not tell what the pods run.
    pub fn stops(&self, wanted: &Layout, id: i32, node: &Node) -> bool {
        !wanted.is_maintenance
            && match node {
                Node::Serving(revision) => wanted.revision(id) != Some(revision.as_str()),
                Node::Down => false,
                Node::Unknown => self.changes_pods,
            }
    }

    /// The pods that may exist now.
    pub fn pods(&self) -> Vec<i32> {
        self.controllers.clone().chain(self.brokers.clone()).collect()
    }

    /// While no broker serves, nobody can tell where the replicas are. So only an installation without data may shrink.
    pub fn check_stopped(&self, ask: impl FnOnce(&[i32]) -> Vec<Answer>) -> Result<(), String> {
        let may_have_data = |it: &Answer| match it {
            Answer::Running | Answer::Waiting(Volume::Used(_)) => true,
            Answer::Waiting(_) => false,
            Answer::Silent(_) => self.is_installed,
        };
        if self.removes_nodes && ask(&self.pods()).iter().any(may_have_data) {
            return Err(format!(
                "no broker serves, so the nodes that would be removed may have replicas or votes. Keep brokers.replicas={} and \
                 controllers.replicas={} until the cluster runs",
                self.brokers.len(),
                self.controllers.len()
            ));
        }
        Ok(())
    }
}

/// The values of a broker that the replacement of its pod must keep.
#[derive(Clone, Debug)]
pub struct Kept {
    /// The cluster id. Values without `clusterId` have none.
    pub cluster_id: Option<String>,
    /// The directory of the metadata log.
    pub metadata_dir: String,
    /// The log directories. Of a running broker, only those with partitions count.
    pub log_dirs: Vec<String>,
    /// The value of `advertised.listeners`.
    pub advertised: String,
}

impl Kept {
    /// Compares each running broker with what the new values give it. Fails if its new pod would not start, or if external
    /// clients would lose the brokers that are not yet replaced.
    pub fn check(running_and_wanted: &[(Self, Self)]) -> Result<(), String> {
        for (running, wanted) in running_and_wanted {
            if let Some((id, required)) =
                running.cluster_id.as_ref().zip(wanted.cluster_id.as_ref())
            {
                check_cluster_id(required, id)?;
            }
            if Path::new(&running.metadata_dir) != Path::new(&wanted.metadata_dir) {
                return Err(moved_metadata(&running.metadata_dir, &wanted.metadata_dir));
            }
            running.log_dirs.iter().try_for_each(|dir| check_log_dir(dir, &wanted.log_dirs))?;
        }
        let ports =
            |(running, wanted): &(Self, Self)| running.external_port().zip(wanted.external_port());
        let ports: Vec<(u16, u16)> = running_and_wanted.iter().filter_map(ports).collect();
        // If some brokers have the new port already, the upgrade completes or undoes a change.
        match ports.first() {
            Some((old, new)) if ports.iter().all(|(old, new)| old != new) => Err(format!(
                "external.port changes a broker's port from {old} to {new}. All Services would change at once, while the brokers \
                 still advertise their old ports. Change it with maintenance=true"
            )),
            _ => Ok(()),
        }
    }

    fn external_port(&self) -> Option<u16> {
        let address =
            self.advertised.split(',').find_map(|it| it.trim().strip_prefix("EXTERNAL://"))?;
        address.rsplit_once(':')?.1.parse().ok()
    }
}

/// What must hold before one StatefulSet replaces its pods.
#[derive(PartialEq, Eq, Debug)]
pub struct Roll {
    /// The nodes for which `cluster can-stop` must pass.
    pub stopping: Vec<i32>,
    /// The pods that are not ready, and whose turn comes after that of a ready pod.
    pub broken: Vec<i32>,
}

impl Roll {
    /// A StatefulSet replaces its last pod first, and goes on only when the new pod is ready. So the last pods may be down, as
    /// after an upgrade with a wrong value. Whether the others can stop is not known before those are back.
    pub fn new(pods: &[i32], ready: &[i32], stopped: &[i32], has_controller: bool) -> Self {
        let (earlier, last) =
            pods.split_at(pods.iter().rposition(|id| ready.contains(id)).map_or(0, |at| at + 1));
        let first = if last.is_empty() { earlier } else { last };
        let may_end_outage = !has_controller && !last.is_empty();
        let highest = earlier.iter().rposition(|id| ready.contains(id) && stopped.contains(id));
        let later = &earlier[..highest.filter(|_| !may_end_outage).unwrap_or(0)];
        Self {
            stopping: first.iter().copied().filter(|id| stopped.contains(id)).collect(),
            broken: later.iter().copied().filter(|id| !ready.contains(id)).collect(),
        }
    }
}
