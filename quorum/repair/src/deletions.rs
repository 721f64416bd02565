//! Counts the records that the repaired cluster deletes: by truncation at its start, and by retention once the repair is confirmed.

use alloc::string::String;
use alloc::vec::Vec;
use flowstone_metadata::{ConfigResource, Image};
use flowstone_types::{NodeId, Timestamp, is_internal_topic};

use crate::placement::Found;
use crate::plan::PartitionChange;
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
    /// The value of each of [`RETENTION_KEYS`], if a file shows it, on the broker that deletes most.
    pub configs: [Option<String>; 3],
    /// The records of the new leaders, in both tiers.
    pub records: i64,
    /// Those of them that retention would delete now.
    pub expired: i64,
    /// Further records that retention may delete. They are in tiered storage, so no disk shows their age and size.
    pub may_expire: i64,
    /// The records of other replicas that the new leaders lack.
    pub truncated: i64,
}

/// The log with which a partition starts.
pub struct Leader<'a> {
    pub placed: &'a PartitionChange,
    pub found: Found<'a>,
    /// The most offsets that another replica has, and that this log lacks.
    pub truncated: i64,
    /// See [`Deletion::expired`].
    pub expired: i64,
    may_expire: i64,
    configs: [Option<String>; 3],
}

/// The partitions of a topic that have a log.
pub fn leaders<'a>(
    image: &Image,
    sources: &Sources<'_>,
    topic: &Chosen<'a>,
    partitions: &'a [PartitionChange],
) -> Vec<Leader<'a>> {
    let is_internal = is_internal_topic(topic.name);
    let value = |broker: NodeId, key: &str| {
        let brokers = [ConfigResource::broker(broker), ConfigResource::all_brokers()];
        let dynamic = || brokers.iter().find_map(|it| image.config(it, default_key(key)));
        let mut in_file =
            sources.brokers.get(&broker).into_iter().flat_map(|it| &it.config.topic_defaults);
        let in_file = in_file.find(|it| it.key == key).map(|it| &*it.value);
        topic.configs.get(key).map(String::as_str).or_else(dynamic).or(in_file).map(String::from)
    };
    let leader = |placed: &'a PartitionChange| {
        let logs = topic.logs.get(&placed.index)?;
        let leader = placed.eligible.first().or(placed.replicas.first()).copied();
        let found = logs.iter().find(|it| Some(it.broker) == leader);
        let found = *found.or(logs.iter().max_by_key(|it| it.rank()))?;
        // Each replica deletes by the defaults of its own broker, and any of them may lead later.
        let brokers = placed.replicas.iter().filter(|it| sources.brokers.contains_key(*it));
        let by_broker = brokers.chain([&found.broker]).map(|broker| {
            let configs = RETENTION_KEYS.map(|key| value(*broker, key));
            (if is_internal { (0, 0) } else { expired(found.log, &configs, sources.time) }, configs)
        });
        let ((expired, may_expire), configs) = by_broker.max_by_key(|it| it.0)?;
        let truncated = logs.iter().map(|other| found.lacks(other)).max().unwrap_or(0);
        Some(Leader { placed, found, truncated, expired, may_expire, configs })
    };
    partitions.iter().filter_map(leader).collect()
}

/// `None` if there is nothing to show.
pub fn of_topic(sources: &Sources<'_>, topic: &str, leaders: &[Leader<'_>]) -> Option<Deletion> {
    let row = Deletion {
        topic: topic.into(),
        configs: leaders.iter().max_by_key(|it| (it.expired, it.may_expire))?.configs.clone(),
        records: leaders.iter().map(|it| it.found.log.end - it.found.log.start).sum(),
        expired: leaders.iter().map(|it| it.expired).sum(),
        may_expire: leaders.iter().map(|it| it.may_expire).sum(),
        truncated: leaders.iter().map(|it| it.truncated).sum(),
    };
    let is_in_doubt = sources.may_be_outdated && !is_internal_topic(topic) && row.records > 0;
    (is_in_doubt || row.expired > 0 || row.may_expire > 0 || row.truncated > 0).then_some(row)
}

/// Retention deletes whole segments, the oldest first. Returns [`Deletion::expired`] and [`Deletion::may_expire`].
fn expired(log: &Replica, [policy, ms, bytes]: &[Option<String>; 3], now: Timestamp) -> (i64, i64) {
    if policy.as_ref().is_some_and(|policy| !policy.contains("delete")) {
        return (0, 0);
    }
    let limit = |text: &String| text.trim().parse::<i64>().ok().filter(|limit| *limit >= 0);
    let ms = ms.as_ref().and_then(limit);
    let bytes = bytes.as_ref().and_then(limit);
    let mut left = log.bytes();
    let first_kept = log.segments.iter().find(|segment| {
        left -= segment.bytes;
        let age = now.0.saturating_sub(segment.max_timestamp);
        bytes.is_none_or(|limit| left < limit) && ms.is_none_or(|limit| age <= limit)
    });
    let all = if log.segments.is_empty() { log.start } else { log.end };
    let kept_from = first_kept.map_or(all, |segment| segment.base).min(log.end);
    if kept_from > log.local_start() {
        (kept_from - log.start, 0)
    } else {
        (0, ms.or(bytes).map_or(0, |_| log.local_start() - log.start))
    }
}
