//! Consumer groups, their offsets and their lag, under the names of kafka_exporter.
//!
//! Separate since a lag joins two shards, or two brokers: that of the group's coordinator and that of the partition.

use super::ends::Wanted;
use super::scrape::Scrape;
use super::text::Series;
use crate::coordinator::recovered_ends::valid_offset;
use flowstone_coordinators::{GroupFigures, OffsetFigures};
use flowstone_shard::counters::lag::{EndHistory, Unread};
use flowstone_types::{Instant, NodeId, PartitionId};
use std::sync::Arc;

/// Committed offsets that have series of their own, two for each. With more, only the sums of each topic are served:
/// clients that choose a new group id at each start leave millions, and each scrape would carry them.
const OFFSETS_MAX: usize = 50_000;
/// Groups of one broker up to which those without members have series. A small group takes about 600 bytes of a
/// scrape, so these take 1.2 MB. Groups with members always have series: their sessions end when their clients go.
const GROUPS_MAX: usize = 2_000;

/// One committed offset, and how many records behind it may be read.
#[derive(Clone, Copy)]
pub struct Progress {
    partition: i32,
    /// The committed offset.
    pub offset: i64,
    /// Records that the group has not read. `None` if the partition's leader has not said where it ends.
    pub lag: Option<i64>,
}

impl Scrape {
    fn all_groups(&self) -> impl Iterator<Item = &GroupFigures> {
        self.shards.iter().flat_map(|shard| &shard.groups)
    }

    /// The groups that have series.
    fn groups(&self) -> impl Iterator<Item = &GroupFigures> {
        let are_few = self.group_count() <= GROUPS_MAX;
        self.all_groups().filter(move |group| are_few || group.members > 0)
    }

    /// Groups that this node coordinates.
    pub fn group_count(&self) -> usize {
        self.shards.iter().map(|shard| shard.groups.len()).sum()
    }

    /// Groups without members that this node coordinates.
    pub fn empty_group_count(&self) -> usize {
        self.all_groups().filter(|group| group.members == 0).count()
    }

    /// The number of groups of each type.
    pub fn groups_by_type(&self, out: &mut Series<'_>) {
        for name in ["classic", "consumer", "streams", "share"] {
            out.put(&[name], self.all_groups().filter(|group| group.group_type == name).count());
        }
    }

    /// The number of groups of one type in each state.
    pub fn groups_by_state(&self, group_type: &str, out: &mut Series<'_>) {
        let not_ready = (group_type == "streams").then_some("NotReady");
        for state in ["Empty", "Assigning", "Reconciling", "Stable"].into_iter().chain(not_ready) {
            if group_type == "share" && !["Empty", "Stable"].contains(&state) {
                continue;
            }
            let is_in = |it: &&GroupFigures| it.group_type == group_type && it.state == state;
            out.put(&[state], self.all_groups().filter(is_in).count());
        }
    }

    /// Groups that have no series, since there are too many.
    pub fn groups_left_out(&self) -> usize {
        self.group_count() - self.groups().count()
    }

    /// The members of each group.
    pub fn group_members(&self, out: &mut Series<'_>) {
        for group in self.groups() {
            out.put(&[&group.id], group.members);
        }
    }

    /// One figure of each committed offset, unless there are too many.
    pub fn group_offsets(&self, out: &mut Series<'_>, of: fn(Progress) -> Option<i64>) {
        if self.group_offsets_left_out() > 0 {
            return;
        }
        self.by_group_and_topic(|group, topic, all| {
            for progress in all {
                if let Some(figure) = of(progress) {
                    out.put(&[group, topic, &progress.partition.to_string()], figure);
                }
            }
        });
    }

    /// The same, added up over the partitions of each topic. A sum without one of them would be too small, so there is none.
    pub fn group_sums(&self, out: &mut Series<'_>, of: fn(Progress) -> Option<i64>) {
        self.by_group_and_topic(|group, topic, all| {
            if let Some(sum) = all.map(of).sum::<Option<i64>>() {
                out.put(&[group, topic], sum);
            }
        });
    }

    /// Adds this scrape to `history`. Returns the largest lag of each group in each topic, in seconds.
    pub fn lag_in_time(
        &self,
        history: &mut EndHistory,
        now: Instant,
    ) -> Vec<(Arc<str>, Arc<str>, u64)> {
        let mut unread = Unread::default();
        let mut lags = Vec::new();
        self.by_group_and_topic(|group, name, all| {
            let Some(topic) = self.image.topics.named(name).map(|topic| topic.id) else { return };
            let mut longest = Some(0);
            for Progress { partition: index, offset, lag } in all.filter(|it| it.lag != Some(0)) {
                let id = PartitionId { topic, index };
                unread.add(id, offset, lag.map(|lag| offset + lag));
                longest = lag.and(longest).map(|it| history.age(id, offset, now).as_secs().max(it));
            }
            lags.extend(longest.map(|seconds| (Arc::clone(group), Arc::clone(name), seconds)));
        });
        history.note(unread, now);
        lags
    }

    /// The partitions with committed offsets that other brokers lead.
    pub fn ends_wanted(&self) -> Wanted {
        let mut wanted = Wanted::new();
        for (topic, offsets) in self.groups().flat_map(|group| &group.committed) {
            let Some(topic) = self.image.topics.named(topic) else { continue };
            for OffsetFigures { partition: index, .. } in offsets {
                let leader = topic.partition(*index).map_or(NodeId::NONE, |told| told.leader);
                if leader != NodeId::NONE && leader != self.node.id {
                    let of_leader = wanted.entry(leader).or_default();
                    of_leader.entry(Arc::clone(&topic.name)).or_default().insert(*index);
                }
            }
        }
        wanted
    }

    /// Committed offsets that have no series of their own, since they are too many.
    pub fn group_offsets_left_out(&self) -> usize {
        let topics = self.groups().flat_map(|group| &group.committed);
        let offsets = topics.map(|(_, offsets)| offsets.len()).sum();
        if offsets > OFFSETS_MAX { offsets } else { 0 }
    }

    /// Calls back for each group and topic with committed offsets.
    fn by_group_and_topic(
        &self,
        mut call: impl FnMut(&Arc<str>, &Arc<str>, &mut dyn Iterator<Item = Progress>),
    ) {
        let ends = self.readable_ends.get_or_init(|| {
            let mut ends = self.ends_elsewhere.clone();
            for partition in self.partitions().filter(|partition| self.leads(partition)) {
                let of_topic = ends.entry(Arc::clone(&partition.topic)).or_default();
                of_topic.insert(partition.index, partition.high_watermark.0);
            }
            ends
        });
        for group in self.groups() {
            for (topic, offsets) in &group.committed {
                // A commit of -1 means that the group has no offset.
                let mut offsets = offsets.iter().filter(|it| it.offset >= 0).peekable();
                let known = self.image.topics.named(topic).filter(|_| offsets.peek().is_some());
                let Some(known) = known else { continue };
                let ends = ends.get(topic);
                let mut progress = offsets.map(|&OffsetFigures { partition, offset, in_epoch }| {
                    let offset = valid_offset(known, partition, offset, in_epoch);
                    let end = ends.and_then(|ends| ends.get(&partition));
                    Progress { partition, offset, lag: end.map(|end| (end - offset).max(0)) }
                });
                call(&group.id, topic, &mut progress);
            }
        }
    }
}
