//! Keeps a process with an old file from copying a topic that a newer file has excluded.
//!
//! The group refuses such a process only while another one runs. So the target keeps each `topics.exclude` of a flow, in a
//! compacted topic with the flow's group as key. All of them stay in force until a file has a higher `topics.exclude.version`.

use std::collections::BTreeSet;

use flowstone_client::{Cluster, Error, Network};
use flowstone_wire::ErrorCode;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::flow::Flow;
use crate::names::Patterns;
use crate::records::keyed;
use crate::survey::{Step, Surveyed};
use crate::topics::{read_internal, write_internal};

/// The exclusions of all files that have run a flow.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Exclusions {
    version: i64,
    /// Each `topics.exclude`, as one regular expression.
    lists: BTreeSet<String>,
}

impl Exclusions {
    /// What is in force once a file with this version and this list runs.
    fn with(&self, version: i64, list: &Patterns) -> Self {
        let mut after =
            if version > self.version { Self { version, ..Self::default() } } else { self.clone() };
        if version == after.version && !list.is_default {
            after.lists.extend(list.expression.clone());
        }
        after
    }

    /// Refuses the selected topics that another file has excluded.
    pub fn refuse(&self, topics: &mut [Surveyed]) {
        for list in &self.lists {
            let patterns = Patterns::parse(list).ok();
            for topic in topics.iter_mut().filter(|it| matches!(it.step, Step::Create | Step::Copy))
            {
                if patterns.as_ref().and_then(|it| it.matches(&topic.source.name)) != Some(false) {
                    topic.step = Step::Refused(format!(
                        "topics.exclude of another file of this flow has excluded it. Give this process the current file. If the topic may leave now, set topics.exclude.version = {}",
                        self.version.saturating_add(1)
                    ));
                }
            }
        }
    }
}

impl<N: Network + Clone> Flow<N> {
    /// The exclusions that are in force for this file, and whether the target lacks some of them.
    pub(crate) async fn read_exclusions(
        &self,
        target: &mut Cluster<N>,
    ) -> Result<(Exclusions, bool), Error> {
        let config = &self.config;
        let topic = config.policy.exclusions();
        let last = match read_internal(target, &topic).await {
            Err(error) if error.is(ErrorCode::TopicAuthorizationFailed) => {
                return Err(Error::Invalid(format!(
                    "the mirror cannot tell which topics another file has excluded. Allow it Read on {topic} in the target"
                )));
            }
            all => all?.remove(config.group.as_bytes()),
        };
        let Ok(stored) = last.map_or(Ok(Exclusions::default()), |it| serde_json::from_slice(&it))
        else {
            return Err(Error::Invalid(format!(
                "the record of {} in {topic} is not valid. Delete that key, and start the process with the current file first",
                config.group
            )));
        };
        let all = stored.with(config.exclude_version, &config.topics.exclude);
        let is_new = all != stored;
        Ok((all, is_new))
    }

    /// Stores the exclusions of this file, and returns all that are in force. Only a member of the flow's group may do so.
    pub(crate) async fn store_exclusions(
        &self,
        target: &mut Cluster<N>,
    ) -> Result<Exclusions, Error> {
        let config = &self.config;
        let (all, is_new) = self.read_exclusions(target).await?;
        if !is_new {
            return Ok(all);
        }
        let topic = config.policy.exclusions();
        let record = keyed(&*config.group, json!(all).to_string(), self.host.wall_clock());
        let factor = config.replication.offsets;
        match write_internal(target, (&topic, factor), &mut None, vec![record]).await {
            Err(error) if !error.may_pass() => self.warn(format_args!(
                "topics.exclude is not stored in {topic}, so a process with an older file could copy the excluded topics: {error}"
            )),
            written => written?,
        }
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_of_0_2_0_and_0_3_0_keeps_its_bytes() {
        let text = r#"{"lists":["secret.*|hr"],"version":2}"#;
        let stored: Exclusions = serde_json::from_str(text).unwrap();
        assert_eq!(stored, Exclusions { version: 2, lists: ["secret.*|hr".to_owned()].into() });
        assert_eq!(json!(stored).to_string(), text);
    }
}
