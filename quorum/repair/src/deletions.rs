//! Counts the records that the repaired cluster deletes: by truncation at its start, and by retention once the repair is confirmed.

use alloc::string::String;
use flowstone_metadata::{ConfigResource, Image};
use flowstone_types::{NodeId, Timestamp, is_internal_topic};

use crate::restore::default_key;
use crate::saved::Replica;
use crate::sources::Sources;
use crate::topics::Chosen;

/// The topic configs that decide what retention deletes.
pub const RETENTION_KEYS: [&str; 3] = ["cleanup.policy", "retention.ms", "retention.bytes"];

/// A topic that loses records, or whose retention may be outdated. The counts are of offsets.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Deletion {
    /// The topic's name.
    pub topic: String,
    /// The value of each of [`RETENTION_KEYS`], if a file shows it.
    pub configs: [Option<String>; 3],
    /// The records of the new leaders.
    pub records: i64,
    /// Those of them that retention would delete now.
    pub expired: i64,
    /// The records of other replicas that the new leaders lack.
    pub truncated: i64,
}

/// `leaders` has the first leader of each partition. `None` if there is nothing to show.
pub fn of_topic(
    image: &Image,
    sources: &Sources<'_>,
    topic: &Chosen<'_>,
    leaders: impl Iterator<Item = Option<NodeId>>,
) -> Option<Deletion> {
    let mut row = Deletion { topic: topic.name.into(), ..Deletion::default() };
    let is_internal = is_internal_topic(topic.name);
    for (index, leader) in (0..).zip(leaders) {
        let Some(logs) = topic.logs.get(&index) else { continue };
        let leader = logs.iter().find(|it| Some(it.broker) == leader);
        let Some(leader) = leader.or(logs.iter().max_by_key(|it| it.rank())) else { continue };
        let value = |key: &str| {
            let brokers = [ConfigResource::broker(leader.broker), ConfigResource::all_brokers()];
            let dynamic = || brokers.iter().find_map(|it| image.config(it, default_key(key)));
            let mut in_file = sources.brokers.get(&leader.broker)?.config.topic_defaults.iter();
            let in_file = in_file.find(|it| it.key == key).map(|it| &*it.value);
            topic
                .configs
                .get(key)
                .map(String::as_str)
                .or_else(dynamic)
                .or(in_file)
                .map(String::from)
        };
        row.configs = RETENTION_KEYS.map(value);
        row.records += leader.log.end - leader.log.start;
        row.truncated += logs.iter().map(|other| leader.lacks(other)).max().unwrap_or(0);
        if !is_internal {
            row.expired += expired(leader.log, &row.configs, sources.time);
        }
    }
    let is_in_doubt = sources.may_be_outdated && !is_internal && row.records > 0;
    (is_in_doubt || row.expired > 0 || row.truncated > 0).then_some(row)
}

/// Retention deletes whole segments, the oldest first.
fn expired(log: &Replica, [policy, ms, bytes]: &[Option<String>; 3], now: Timestamp) -> i64 {
    if policy.as_ref().is_some_and(|policy| !policy.contains("delete")) {
        return 0;
    }
    let limit = |text: &String| text.trim().parse::<i64>().ok().filter(|limit| *limit >= 0);
    let (ms, bytes) = (ms.as_ref().and_then(limit), bytes.as_ref().and_then(limit));
    let mut left = log.bytes();
    let first_kept = log.segments.iter().find(|segment| {
        left -= segment.bytes;
        let age = now.0.saturating_sub(segment.max_timestamp);
        bytes.is_none_or(|limit| left < limit) && ms.is_none_or(|limit| age <= limit)
    });
    let all = if log.segments.is_empty() { log.start } else { log.end };
    (first_kept.map_or(all, |segment| segment.base).min(log.end) - log.start).max(0)
}
