//! Accounts for every entry of `topics` and `topics.exclude`: it has an effect, or the operator is told why it has none.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use flowstone_client::{Cluster, Error, Network, Topic};
use flowstone_protect::patterns::{check_entry, is_name};
use flowstone_wire::ErrorCode;

use crate::config::FlowConfig;
use crate::flow::Flow;
use crate::survey::Surveyed;

type Topics = BTreeMap<String, Topic>;

/// A topic that the file asks for and that is not copied, or an entry that matches nothing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeftOut {
    /// The topic or the entry.
    pub name: String,
    /// Its state in a table. `None` if it does not stand for one topic.
    pub state: Option<&'static str>,
    /// Whether the target lacks what the operator has asked for by name.
    pub is_fault: bool,
    /// Whether `topics` selects it. Only then does a fault stop a failover.
    pub is_selected: bool,
    why: String,
}

impl LeftOut {
    /// It has no row in a table, and is no fault. `why` continues a sentence that begins with the name.
    pub(crate) fn remark(name: &str, why: String) -> Self {
        Self { name: name.to_owned(), state: None, is_fault: false, is_selected: true, why }
    }
}

impl fmt::Display for LeftOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.state {
            Some(_) => write!(f, "{} is not copied: {}", self.name, self.why),
            None => write!(f, "`{}` {}", self.name, self.why),
        }
    }
}

impl<N: Network + Clone> Flow<N> {
    /// What the last survey has left out. The source's metadata omits the topics that the mirror may not describe, so
    /// the source is asked for each missing name.
    pub async fn left_out(&self, source: &mut Cluster<N>) -> Result<Vec<LeftOut>, Error> {
        let mut all = self.findings.borrow().left_out().to_vec();
        let alias = &self.config.source.alias;
        for it in all.iter_mut().filter(|it| is_name(&it.name)) {
            if source.topics().contains_key(&it.name) || self.name_in_target(&it.name).is_none() {
                continue;
            }
            match source.refresh(Some(std::slice::from_ref(&it.name))).await {
                Err(error) if error.is(ErrorCode::TopicAuthorizationFailed) => {
                    it.state = Some("hidden");
                    it.is_fault = true;
                    it.why = format!(
                        "the mirror lacks Read on the topic {} in {alias}. Add an ACL, or remove the name from topics",
                        it.name
                    );
                }
                Err(error) if error.ends_connection() => return Err(error),
                Ok(()) | Err(_) => {}
            }
        }
        all.extend(self.compare_schemas().await);
        Ok(all)
    }

    /// Ends a survey. A process that copies logs what is new.
    pub(crate) fn note_left_out(
        &self,
        [source, target]: [&Topics; 2],
        surveyed: &[Surveyed],
        of_schemas: Option<LeftOut>,
    ) {
        let config = &self.config;
        let filter = &self.config.topics;
        let surveyed: BTreeSet<&String> = surveyed.iter().map(|it| &it.source.name).collect();
        let others = source.keys().filter(|name| !surveyed.contains(name));
        let mut all: Vec<_> = others.filter_map(|name| config.passed_over(name, target)).collect();
        let unmatched = filter.include.unmatched(source).into_iter();
        all.extend(unmatched.map(|entry| config.missing(entry, source, target)));
        let unmatched = filter.exclude.unmatched(source).into_iter();
        all.extend(unmatched.map(|entry| config.without_match(entry, "topics.exclude")));
        all.extend(of_schemas);
        let new = self.findings.borrow_mut().see_left_out(all);
        for it in new.iter().filter(|_| self.share().is_some()) {
            self.warn(it);
        }
    }
}

impl FlowConfig {
    /// Whether `topics` has exactly this name.
    pub fn names(&self, topic: &str) -> bool {
        self.topics.include.names(topic)
    }

    /// Why a topic of the source is not copied, if the operator may expect its copy.
    fn passed_over(&self, name: &str, target: &Topics) -> Option<LeftOut> {
        let policy = &self.policy;
        let filter = &self.topics;
        let alias = &self.target.alias;
        let is_named = self.names(name);
        let (state, is_fault, why) = if policy.is_internal(name) {
            let why = "it is internal to Kafka or to the mirror. Remove it from topics";
            is_named.then(|| ("internal", true, why.to_owned()))?
        } else if !filter.selects(name) {
            let why = if filter.exclude.is_default {
                "the default of topics.exclude matches it. Set topics.exclude"
            } else {
                "topics.exclude matches it"
            };
            is_named.then(|| ("excluded", filter.exclude.is_default, why.to_owned()))?
        } else {
            let original = policy.name_in(&self.target.label, name)?;
            let exists = target.contains_key(original);
            if policy.is_heartbeats(name) || (exists && (!is_named || self.others_copy(original))) {
                return None;
            }
            let why = format!(
                "its name says that it is a copy of {original} in {alias}. If it is not, give {alias} another alias, or set another replication.policy.separator"
            );
            ("named as a copy", is_named && !exists, why)
        };
        Some(LeftOut {
            name: name.to_owned(),
            state: Some(state),
            is_fault,
            is_selected: true,
            why,
        })
    }

    /// An entry of `topics` that matches no topic of the source.
    fn missing(&self, entry: &str, source: &Topics, target: &Topics) -> LeftOut {
        let name = entry.replace(r"\.", ".");
        // Flows may share one list, and the flow for a return names copies that do not exist yet.
        let is_copy = |label: &str, topics: &Topics| {
            self.policy.name_in(label, &name).is_some_and(|original| topics.contains_key(original))
        };
        let is_for_another_flow = (target.contains_key(&name) && self.others_copy(&name))
            || is_copy(&self.source.label, source)
            || is_copy(&self.target.label, target)
            || self.third_cluster_names(&name);
        // The topic of an existing copy was deleted, so its name is not misspelt.
        let has_copy = target.contains_key(&self.policy.remote(&self.source.label, &name));
        let why = match check_entry(entry) {
            Err(why) => why,
            Ok(()) if !is_name(&name) => return self.without_match(entry, "topics"),
            Ok(()) if is_for_another_flow || has_copy => {
                return self.without_match(&name, "topics");
            }
            Ok(()) => {
                format!("{} does not list it. Create it, or correct topics", self.source.alias)
            }
        };
        LeftOut { name, state: Some("missing"), is_fault: true, is_selected: true, why }
    }

    fn without_match(&self, entry: &str, key: &str) -> LeftOut {
        LeftOut::remark(entry, format!("of {key} matches no topic in {}", self.source.alias))
    }
}
