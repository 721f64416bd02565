//! The group epoch and the target assignment: when they change, and to what.

use super::draft::Draft;
use super::group::Resolved;
use super::hash::metadata_hash;
use super::member::{Member, Partitions};
use super::request::ResolvedRegex;
use crate::assignors::Subscriber;
use crate::config::GROUP_BYTES_MAX;
use crate::error::{Failure, coordinator_full, group_too_large};
use crate::request::Text;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use flowstone_types::{PartitionId, Uuid};

impl Draft<'_> {
    /// Raises the group epoch if the members or their subscriptions have `changed`, or if their topics have.
    pub(super) fn update_group_epoch(&mut self, changed: bool) {
        let version = Some(self.cluster.topics_version());
        if !changed && self.group.epochs.topics_version == version {
            return;
        }
        let hash = metadata_hash(self.group.topics.keys(), self.cluster);
        let epochs = &mut self.group.epochs;
        epochs.topics_version = version;
        if changed || hash != epochs.metadata_hash {
            epochs.raise(hash, self.now);
        }
    }

    /// Computes the target assignment of the group epoch, unless the last one is younger than
    /// `consumer.assignment.interval.ms`.
    pub(super) fn update_target(&mut self) {
        let epochs = self.group.epochs;
        let interval_ms =
            self.group_config.assignment_interval_ms.unwrap_or(self.config.assignment_interval_ms);
        if epochs.assignment == epochs.group || epochs.was_assigned_within(interval_ms, self.now) {
            return;
        }
        for (id, target) in self.assign() {
            let member = self.member(&id);
            if member.target.as_deref() != Some(&target) {
                let member = Member { target: Some(Arc::new(target)), ..member.clone() };
                self.put(&id, Some(member));
            }
        }
        self.group.epochs.assignment = epochs.group;
        self.group.epochs.assigned_at = self.now.wall;
    }

    fn assign(&self) -> Vec<(Text, Partitions)> {
        let group = &*self.group;
        let existing =
            group.topics.keys().filter_map(|name| Some((name, self.cluster.topic(name)?)));
        let (names, topics): (Vec<_>, Vec<_>) = existing.unzip();
        let places: BTreeMap<Uuid, usize> = topics.iter().map(|topic| topic.id).zip(0..).collect();
        // As in Kafka, static members come first, by instance id. So they keep their ranges across restarts.
        let mut members: Vec<_> = group.members().iter().collect();
        members.sort_by_key(|(_, member)| {
            let instance = member.metadata.instance.clone();
            (instance.is_none(), instance)
        });
        let subscriber = |(_, member): &(&Text, &Member)| {
            let subscribed = group.topics_of(&member.metadata);
            let mut topics: Vec<_> =
                subscribed.filter_map(|name| names.binary_search(&name).ok()).collect();
            topics.sort_unstable();
            topics.dedup();
            let previous =
                member.target().filter_map(|it| Some((*places.get(&it.topic)?, it.index)));
            Subscriber { topics, previous: previous.collect() }
        };
        let subscribers: Vec<_> = members.iter().map(subscriber).collect();
        let counts: Vec<_> = topics.iter().map(|topic| topic.partitions).collect();
        let assignment = group.assignor(self.config).assign(&counts, &subscribers);
        let partition =
            |(topic, index): (usize, i32)| PartitionId { topic: topics[topic].id, index };
        let targets = assignment.into_iter().map(|all| all.into_iter().map(partition).collect());
        members.into_iter().map(|(id, _)| id.clone()).zip(targets).collect()
    }

    /// Whether the topics of `regex` are unknown, or may have changed. A result is kept for one heartbeat interval, so
    /// that topics which are created together cause one rebalance. A policy's decisions can change at any time, so an
    /// old result is checked too.
    pub(super) fn must_resolve(&self, regex: &str) -> bool {
        self.group.regexes().get(regex).is_none_or(|resolved| {
            let is_outdated = resolved.version < self.cluster.topics_version();
            let kept_ms = if is_outdated {
                self.heartbeat_interval_ms()
            } else {
                self.config.regex_refresh_interval_ms
            };
            !(0..i64::from(kept_ms)).contains(&self.now.wall.0.saturating_sub(resolved.at.0))
        })
    }

    /// Stores the topics of a regular expression. The coordinator has `room` for so many more bytes.
    pub fn resolve(&mut self, resolved: ResolvedRegex, room: usize) -> Result<(), Failure> {
        let ResolvedRegex { regex, topics, version, .. } = resolved;
        if self.group.regex_subscribers.of(&regex) == 0 {
            return Ok(());
        }
        let known = self.group.regexes().get(&regex);
        let changed = known.map_or(!topics.is_empty(), |known| *known.topics != topics);
        let before = self.group.bytes();
        self.put_regex(
            &regex,
            Some(Resolved { topics: Arc::new(topics), version, at: self.now.wall }),
        );
        match self.group.bytes().saturating_sub(before) {
            0 => {}
            _ if self.group.bytes() > GROUP_BYTES_MAX => return Err(group_too_large()),
            more if more > room => return Err(coordinator_full()),
            _ => {}
        }
        self.update_group_epoch(changed);
        Ok(())
    }

    /// Removes the topics of `regex` if no member subscribes to it any more.
    pub(super) fn release_regex(&mut self, regex: &Text) {
        if self.group.regex_subscribers.of(regex) == 0 && self.group.regexes().contains_key(regex) {
            self.put_regex(regex, None);
        }
    }
}
