//! The topics that a rebuilt cluster has got from a tiered store or from a mirror. Their groups get the offsets that they lack.
//! Their records and configs stay as they are, because those may be newer. The operator is told what only the backup has.
//!
//! Invariant: no group gets an offset beyond the records that the topic shares with the backup, or loses an offset that it has.

use std::collections::BTreeMap;

use flowstone_client::mirror::{names_cluster, state_of};
use flowstone_client::{Committed, Error, GroupOffsets, Lineage, Network};
use flowstone_config::TopicTiering;
use flowstone_mirror::has_passed_field_rule;
use flowstone_plan::{Difference, TopicState, differences};
use flowstone_wire::ErrorCode;

use super::Target;
use super::configs::lacking_configs;
use crate::{CommandError, Entry, Topic, abridged};

/// The offsets to commit, by group.
#[derive(Default)]
pub(super) struct LackingOffsets(pub BTreeMap<String, GroupOffsets>);

impl LackingOffsets {
    /// Their rows in the plan.
    pub(super) fn rows(&self) -> Vec<Difference> {
        let mut topics = BTreeMap::<&str, TopicState>::new();
        for (group, offsets) in &self.0 {
            for ((topic, index), it) in offsets {
                topics.entry(topic).or_default().offsets.insert((group.clone(), *index), it.offset);
            }
        }
        let before = TopicState::default();
        topics.iter().flat_map(|(name, after)| differences(name, &before, after)).collect()
    }
}

impl<N: Network> Target<'_, N> {
    /// The offsets that groups lack in those of the `existing` topics that have the backup's records.
    pub(super) async fn lacking_offsets(
        &mut self,
        existing: &[&Topic],
    ) -> Result<LackingOffsets, CommandError> {
        let mut lacking = LackingOffsets::default();
        if existing.is_empty() || !self.is_new_cluster().await? {
            return Ok(lacking);
        }
        for topic in existing {
            if !self.has_same_offsets(topic).await? {
                continue;
            }
            self.name_differences(topic).await?;
            let ends = self.shared_ends(topic).await?;
            for (group, offsets) in topic.groups.iter().filter(|_| !self.options.no_groups) {
                let present = self.offsets_of(group).await?;
                for (index, it) in offsets {
                    let place = (topic.name.clone(), *index);
                    let Some(end) = ends.get(index).filter(|_| !present.contains_key(&place))
                    else {
                        continue;
                    };
                    let offset =
                        Committed { offset: it.offset.min(*end), metadata: it.metadata.clone() };
                    lacking.0.entry(group.clone()).or_default().insert(place, offset);
                }
            }
        }
        Ok(lacking)
    }

    /// In the backup's own cluster, an operator may have deleted the offsets that a group lacks.
    async fn is_new_cluster(&mut self) -> Result<bool, Error> {
        if !self.is_source() {
            return Ok(true);
        }
        let now = self.retry(async |cluster| cluster.lineage().await).await?;
        Ok(now.has_lost(&Lineage(self.manifest.lineage.clone())))
    }

    /// Whether the cluster's topic of this name has come from the original's tiered store, or returns from the original's copy.
    pub(super) async fn has_same_offsets(&mut self, topic: &Topic) -> Result<bool, Error> {
        let name = &topic.name;
        let configs = self.retry(async |cluster| cluster.topic_config(name).await).await?;
        let (state, source) = state_of(&configs.own);
        if !state.is_writable() && names_cluster(source) && self.is_source() {
            return Ok(true);
        }
        Ok(TopicTiering::is_set(&topic.configs) && self.has_original(topic, name).await?)
    }

    /// Names the configs and the older records that only the backup has, each with its remedy.
    async fn name_differences(&mut self, topic: &Topic) -> Result<(), Error> {
        let name = &topic.name;
        let configs = self.retry(async |cluster| cluster.topic_config(name).await).await?;
        let (state, source) = state_of(&configs.own);
        let is_mirrored = !state.is_writable() && names_cluster(source);
        let when = if is_mirrored { "After the failback, run" } else { "Run" };
        for (key, value) in lacking_configs(topic, &configs) {
            // Only a list has spaces, and needs none.
            let value = value.replace(' ', "");
            self.host.warn(format!(
                "{name} lacks a config of the backup. {when} `flowstone configs set --topic {name} {key}={value}`"
            ));
        }
        // The deletion of a tiered topic would delete its records in the store.
        let remedy = if is_mirrored && !TopicTiering::is_set(&configs.own) {
            format!(
                "To get the backup's records, delete {name} in this cluster before the failback, run this command again with --read-only, and then `flowstone mirror return` for {name}"
            )
        } else {
            "--as restores the backup's records into another topic".to_owned()
        };
        if has_passed_field_rule(&configs.own) {
            self.host.warn(format!(
                "{name} has the records of a copy with a field rule, so fields may be masked, encrypted or missing. {remedy}"
            ));
        }
        // Compaction alone removes only records that later ones have replaced.
        if configs.effective.get("cleanup.policy").is_none_or(|it| it.contains("delete")) {
            for loss in self.lacking_starts(topic).await? {
                self.host.warn(format!("{loss}. {remedy}"));
            }
        }
        Ok(())
    }

    /// A sentence for each partition that begins later than the original did. It names the groups that had not read that far.
    async fn lacking_starts(&mut self, topic: &Topic) -> Result<Vec<String>, Error> {
        let name = &topic.name;
        let ends = self.end_offsets(name).await?;
        let indices: Vec<i32> = ends.keys().copied().collect();
        // The log of a mirror topic starts at 0, wherever its source starts. The timestamp 0 finds its first record.
        let starts = self.retry(async |cluster| cluster.offsets(name, &indices, 0).await).await?;
        let mut sentences = Vec::new();
        for (index, end) in ends {
            let start = starts.get(&index).copied().filter(|it| *it >= 0).unwrap_or(end);
            let Some(partition) = topic.partitions.get(index as usize) else { continue };
            let all = Entry::sum(&partition.entries).unwrap_or_default();
            let first = all.from.max(partition.source_start.unwrap_or(0));
            let last = start.min(all.end) - 1;
            if first > last {
                continue;
            }
            let groups = topic.groups.iter();
            let behind = groups.filter(|it| it.1.get(&index).is_some_and(|it| it.offset <= last));
            let behind: Vec<String> = behind.map(|it| it.0.clone()).collect();
            let lack = format!("{name}-{index} lacks the backup's offsets {first} to {last}");
            sentences.push(if behind.is_empty() {
                lack
            } else {
                format!("{lack}, which these groups had not read to the end: {}", abridged(&behind))
            });
        }
        Ok(sentences)
    }

    /// The offset in each partition from which the topic may have other records than the backup. Those records are newer than
    /// the backup's last contact, and so is the control record before them. Names the records that only the backup has.
    async fn shared_ends(&mut self, topic: &Topic) -> Result<BTreeMap<i32, i64>, Error> {
        let name = &topic.name;
        let mut ends = self.end_offsets(name).await?;
        let indices: Vec<i32> = ends.keys().copied().collect();
        let seen = topic.groups.values().flat_map(BTreeMap::values).map(|it| it.seen);
        let last_contact = seen.chain(topic.partitions.iter().filter_map(|it| it.caught_up)).max();
        let time = last_contact.unwrap_or(self.manifest.time).saturating_add(1);
        let newer = self.retry(async |cluster| cluster.offsets(name, &indices, time).await).await?;
        for (index, end) in &mut ends {
            *end = newer.get(index).copied().filter(|it| *it >= 0).unwrap_or(*end);
            let backed_up = topic.partitions.get(*index as usize).and_then(|it| it.end);
            if let Some(last) = backed_up.filter(|it| it > end).map(|it| it - 1) {
                self.host.warn(format!(
                    "{name}-{index} lacks the backup's offsets {end} to {last}. --as restores them into another topic"
                ));
            }
        }
        Ok(ends)
    }

    async fn offsets_of(&mut self, group: &str) -> Result<GroupOffsets, Error> {
        let found = self.retry(async |cluster| {
            let coordinator = cluster.coordinator(group).await?;
            cluster.group_offsets(coordinator, group).await
        });
        match found.await {
            Err(error) if error.is(ErrorCode::GroupIdNotFound) => Ok(GroupOffsets::new()),
            found => found,
        }
    }
}
