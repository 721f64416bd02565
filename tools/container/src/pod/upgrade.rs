//! What an upgrade does to the pods. The hook mounts the installed ConfigMap, so it knows that under GitOps too.

use std::ops::Range;

use super::layout::is_broker;
use super::{Answer, Layout, Volume};

/// The difference between the installed values and the new ones.
pub struct Upgrade {
    /// Whether the StatefulSets replace their pods, and the cluster is to stay available meanwhile.
    pub replaces_pods: bool,
    /// Whether brokers are removed, or the number of dedicated controllers changes.
    pub removes_nodes: bool,
    /// The brokers that exist before or after it.
    pub brokers: Range<i32>,
    controllers: Range<i32>,
}

impl Upgrade {
    /// `installed` is `None` before the installation, and with the chart 0.2.0. `exists` tells whether a broker's pod answers.
    pub fn new(installed: Option<&Layout>, wanted: &Layout, exists: impl Fn(i32) -> bool) -> Self {
        let before = installed.unwrap_or(wanted);
        let mut end = before.brokers().end.max(wanted.brokers().end);
        while is_broker(end) && exists(end) {
            end += 1;
        }
        let is_same = installed.is_some_and(|it| it.has_same_pods(wanted));
        Self {
            replaces_pods: !is_same && !wanted.is_maintenance,
            removes_nodes: end > wanted.brokers().end
                || before.controllers() != wanted.controllers(),
            brokers: 0..end,
            controllers: before.controllers(),
        }
    }

    /// The pods that may exist now.
    pub fn pods(&self) -> Vec<i32> {
        self.controllers.clone().chain(self.brokers.clone()).collect()
    }

    /// While no broker serves, nobody can tell where the replicas are. So only an installation without data may shrink.
    pub fn check_stopped(&self, ask: impl FnOnce(&[i32]) -> Vec<Answer>) -> Result<(), String> {
        let has_data =
            |it: &Answer| matches!(it, Answer::Running | Answer::Waiting(Volume::Used(_)));
        if self.removes_nodes && ask(&self.pods()).iter().any(has_data) {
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
