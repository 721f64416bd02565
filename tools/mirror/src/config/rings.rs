//! What the other flows of a file do with a topic.

use super::{FlowConfig, Mode};

/// A topic that has come back so often is taken to circle without end.
const LAPS_MAX: usize = 3;

impl FlowConfig {
    /// Whether other flows of the file would copy this topic back into the source, without end.
    pub(crate) fn is_in_ring(&self, topic: &str) -> bool {
        self.flows > 1
            && (0..LAPS_MAX).try_fold(topic.to_owned(), |name, _| self.lap(&name)).is_some()
    }

    /// Whether a flow out of the target selects this topic.
    pub(crate) fn others_copy(&self, topic: &str) -> bool {
        self.all.iter().any(|it| it.source.alias == self.target.alias && it.topics.selects(topic))
    }

    /// Whether a flow out of another cluster than these two has this name in its `topics`.
    pub(crate) fn third_cluster_names(&self, topic: &str) -> bool {
        let own = [&self.source.alias, &self.target.alias];
        self.all.iter().any(|it| !own.contains(&&it.source.alias) && it.topics.include.names(topic))
    }

    /// The name under which the records of a topic come back into the source.
    fn lap(&self, topic: &str) -> Option<String> {
        let mut reached = vec![(&self.target.alias, self.name_of_copy(topic)?)];
        let mut next = 0;
        while let Some((cluster, name)) = reached.get(next).cloned() {
            if *cluster == self.source.alias {
                return Some(name);
            }
            for flow in self.all.iter().filter(|it| it.source.alias == *cluster) {
                if reached.iter().all(|(alias, _)| **alias != flow.target.alias) {
                    reached.extend(flow.name_of_copy(&name).map(|it| (&flow.target.alias, it)));
                }
            }
            next += 1;
        }
        None
    }

    /// `mode = exact` is in no ring, because a mirror topic names its source.
    fn name_of_copy(&self, topic: &str) -> Option<String> {
        let is_copied = self.mode == Mode::Copy
            && !self.policy.has_passed(&self.target.label, topic)
            && self.topics.selects(topic);
        is_copied.then(|| self.policy.remote(&self.source.label, topic))
    }
}
