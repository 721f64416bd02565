//! What other flows do with a topic: those of the same file, and a running one in the opposite direction.

use serde_json::{Value, json};

use super::{ClusterConfig, FlowConfig, Mode};
use crate::names::{Filter, Patterns, Policy};

/// A topic that has come back so often is taken to circle without end.
const LAPS_MAX: usize = 3;

impl FlowConfig {
    /// Whether other flows of the file would copy this topic back into the source, without end.
    pub(crate) fn is_in_ring(&self, topic: &str) -> bool {
        (0..LAPS_MAX).try_fold(topic.to_owned(), |name, _| self.lap(&name)).is_some()
    }

    /// What another file needs to tell whether it forms a ring with this flow.
    pub(crate) fn to_report(&self) -> Value {
        let Self { policy, topics, source, target, .. } = self;
        if self.mode == Mode::Exact {
            return Value::Null;
        }
        json!({
            "source": source.label,
            "target": target.label,
            "aliases": policy.aliases,
            "identity": policy.is_identity,
            "separator": policy.separator,
            "topics": topics.include.expression,
            "exclude": topics.exclude.expression,
        })
    }

    /// This flow, as if its file had only one other flow: the opposite one of this report.
    pub(crate) fn beside(&self, report: &Value) -> Option<Self> {
        let text = |key: &str| report[key].as_str().map(str::to_owned);
        let patterns = |key: &str| Patterns::parse(&text(key).unwrap_or_default()).ok();
        let opposite = Self {
            source: ClusterConfig { label: text("source")?, ..self.target.clone() },
            target: ClusterConfig { label: text("target")?, ..self.source.clone() },
            policy: Policy {
                is_identity: report["identity"] == true,
                separator: text("separator")?,
                aliases: serde_json::from_value(report["aliases"].clone()).ok()?,
                ..self.policy.clone()
            },
            topics: Filter { include: patterns("topics")?, exclude: patterns("exclude")? },
            ..self.clone()
        };
        Some(Self { all: [opposite].into(), ..self.clone() })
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
