//! Tells a cluster that has lost its metadata from one whose operator has deleted topics and ACLs.
//!
//! Both may have the old cluster id, because a template sets that id. No deletion gives the controllers other directories,
//! shortens the metadata log, or replaces `__consumer_offsets`. A repair or new controllers do some of that, but keep the
//! topics. So ask only if no topic proves that the metadata has survived.

use std::collections::BTreeSet;

use flowstone_types::{CLUSTER_METADATA, CONSUMER_OFFSETS};
use flowstone_wire::messages::DescribeQuorumRequest;
use flowstone_wire::messages::describe_quorum_request::{PartitionData, TopicData};
use flowstone_wire::{ErrorCode, Uuid, topic_name};

use crate::{Cluster, Error, Network, check};

/// Precedes the directory id of a replica of the metadata log.
const DIRECTORY: &str = "directory ";
/// Precedes an offset that the metadata log has reached.
const REACHED: &str = "reached ";
/// Precedes the topic id of `__consumer_offsets`.
const OFFSETS_TOPIC: &str = "offsets ";
/// The client may not describe `__consumer_offsets`.
const OFFSETS_HIDDEN: &str = "hides offsets";

/// The facts that a cluster has shown about its metadata. Backups and mirrors store these texts.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Lineage(pub BTreeSet<String>);

impl Lineage {
    /// The facts among these texts.
    pub fn among(texts: &BTreeSet<String>) -> Self {
        let is_fact = |text: &&String| {
            [DIRECTORY, REACHED, OFFSETS_TOPIC].iter().any(|kind| text.starts_with(kind))
        };
        Self(texts.iter().filter(is_fact).cloned().collect())
    }

    /// Whether a cluster that shows these facts has lost the metadata that it had `before`.
    pub fn has_lost(&self, before: &Self) -> bool {
        let [directories, former] = [self, before].map(|it| it.facts(DIRECTORY));
        let is_formatted =
            !directories.is_empty() && !former.is_empty() && directories.is_disjoint(&former);
        let is_shorter = self.reached().zip(before.reached()).is_some_and(|(now, then)| now < then);
        let lacks_offsets = !self.0.contains(OFFSETS_HIDDEN)
            && !before.facts(OFFSETS_TOPIC).is_subset(&self.facts(OFFSETS_TOPIC));
        is_formatted || is_shorter || lacks_offsets
    }

    /// The same facts, with an offset that changes only when the log has doubled.
    #[must_use]
    pub fn rounded(&self) -> Self {
        let others = Self::among(&self.0).0.into_iter().filter(|it| !it.starts_with(REACHED));
        let power = self.reached().and_then(u64::checked_ilog2);
        Self(others.chain(power.map(|it| format!("{REACHED}{}", 1_u64 << it))).collect())
    }

    fn facts(&self, kind: &str) -> BTreeSet<&str> {
        self.0.iter().filter_map(|it| it.strip_prefix(kind)).collect()
    }

    fn reached(&self) -> Option<u64> {
        self.facts(REACHED).iter().filter_map(|it| it.parse().ok()).max()
    }
}

impl<N: Network> Cluster<N> {
    /// Whether a topic that still has its id proves that the metadata of `before` has survived. `flowstone tiered restore` gives
    /// a new cluster the id of a tiered topic, but not that of `__consumer_offsets`. The caller has just read all topics.
    pub fn is_proof_of(&self, before: &Lineage, is_tiered: bool) -> bool {
        let offsets = self.topics().get(CONSUMER_OFFSETS).map(|it| it.id.to_string());
        !is_tiered || offsets.is_some_and(|id| before.facts(OFFSETS_TOPIC).contains(&*id))
    }

    /// The cluster's facts. Without Describe on the cluster, or with ZooKeeper, `__consumer_offsets` is the only fact.
    pub async fn lineage(&mut self) -> Result<Lineage, Error> {
        let mut facts = match self.metadata_log().await {
            Err(error) if error.may_pass() => return Err(error),
            facts => facts.unwrap_or_default(),
        };
        match self.refresh(Some(&[CONSUMER_OFFSETS.to_owned()])).await {
            Err(error) if error.is(ErrorCode::TopicAuthorizationFailed) => {
                facts.insert(OFFSETS_HIDDEN.to_owned());
            }
            Err(error) if error.is(ErrorCode::UnknownTopicOrPartition) => {}
            read => read?,
        }
        let offsets = self.topics().get(CONSUMER_OFFSETS);
        facts.extend(offsets.map(|it| format!("{OFFSETS_TOPIC}{}", it.id)));
        Ok(Lineage(facts))
    }

    async fn metadata_log(&mut self) -> Result<BTreeSet<String>, Error> {
        let topic = TopicData::default()
            .with_topic_name(topic_name(CLUSTER_METADATA))
            .with_partitions(vec![PartitionData::default()]);
        let request = DescribeQuorumRequest::default().with_topics(vec![topic]);
        let response = self.call_any(|_| request).await?;
        let what = || "metadata quorum".to_owned();
        check(what, response.error_code, response.error_message.as_deref())?;
        let mut facts = BTreeSet::new();
        for log in response.topics.iter().flat_map(|it| &it.partitions) {
            check(what, log.error_code, log.error_message.as_deref())?;
            let replicas = log.current_voters.iter().chain(&log.observers);
            let ids = replicas.map(|it| it.replica_directory_id).filter(|id| *id != Uuid::ZERO);
            facts.extend(ids.map(|id| format!("{DIRECTORY}{id}")));
            let reached = u64::try_from(log.high_watermark).ok();
            facts.extend(reached.map(|offset| format!("{REACHED}{offset}")));
        }
        Ok(facts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lineage(facts: &str) -> Lineage {
        Lineage(facts.split(", ").map(str::to_owned).collect())
    }

    #[test]
    fn only_a_fact_that_no_deletion_changes_shows_a_loss() {
        for (before, now, has_lost) in [
            ("directory a, reached 9", "directory a, reached 9", false),
            ("directory a, directory b", "directory b, directory c", false),
            ("directory a, reached 9", "directory b, reached 20", true),
            ("directory a, reached 10", "directory a, reached 9", true),
            ("offsets x", "offsets y", true),
            ("offsets x", "", true),
            ("offsets x", "hides offsets", false),
            ("", "directory a, reached 1, offsets x", false),
            ("directory a, reached 9, offsets x", "offsets x", false),
        ] {
            assert_eq!(lineage(now).has_lost(&lineage(before)), has_lost, "{before} / {now}");
        }
    }

    #[test]
    fn a_rounded_offset_is_never_higher() {
        let rounded = |facts| lineage(facts).rounded();
        assert_eq!(rounded("directory a, reached 1023"), lineage("directory a, reached 512"));
        assert_eq!(rounded("reached 0"), Lineage::default());
        assert_eq!(Lineage::among(&lineage("reached 1, 0a").0), lineage("reached 1"));
    }
}
