//! When a group needs a new target assignment: its epoch, and the topics of its regular expressions.

use super::group::{Draft, Resolved};
use super::hash::metadata_hash;
use super::request::ResolvedRegex;
use crate::error::Failure;
use crate::request::Text;
use alloc::sync::Arc;

impl Draft<'_> {
    /// Raises the group epoch if the members or their subscriptions have `changed`, or if their topics have.
    pub(super) fn update_group_epoch(&mut self, changed: bool) {
        let version = Some(self.cluster.topics_version());
        if !changed && self.group.epochs.topics_version == version {
            return;
        }
        let hash = metadata_hash(self.group.counts.subscriptions.topics(), self.cluster);
        let epochs = &mut self.group.epochs;
        epochs.topics_version = version;
        if changed || hash != epochs.metadata_hash {
            epochs.raise(hash, self.now);
        }
    }

    /// Whether the topics of `regex` are unknown, or may have changed. A result is kept for one heartbeat interval, so
    /// that topics which are created together cause one rebalance. A policy's decisions can change at any time, so an
    /// old result is checked too.
    pub(super) fn must_resolve(&self, regex: &str) -> bool {
        self.group.regexes().get(regex).is_none_or(|resolved| {
            let is_outdated = resolved.version < self.cluster.topics_version();
            let kept_ms = if is_outdated {
                self.settings.heartbeat_interval_ms
            } else {
                self.config.regex_refresh_interval_ms
            };
            !(0..i64::from(kept_ms)).contains(&self.now.wall.0.saturating_sub(resolved.at.0))
        })
    }

    /// Stores the topics of a regular expression.
    pub fn resolve(&mut self, resolved: ResolvedRegex) -> Result<(), Failure> {
        let ResolvedRegex { regex, topics, version, .. } = resolved;
        if self.group.counts.regex_subscribers.of(&regex) == 0 {
            return Ok(());
        }
        let known = self.group.regexes().get(&regex);
        let changed = known.map_or(!topics.is_empty(), |known| *known.topics != topics);
        self.group.put_regex(
            &regex,
            Some(Resolved { topics: Arc::new(topics), version, at: self.now.wall }),
        );
        self.check_growth()?;
        self.update_group_epoch(changed);
        Ok(())
    }

    /// Removes the topics of `regex` if no member subscribes to it any more.
    pub(super) fn release_regex(&mut self, regex: &Text) {
        if self.group.counts.regex_subscribers.of(regex) == 0
            && self.group.regexes().contains_key(regex)
        {
            self.group.put_regex(regex, None);
        }
    }
}
