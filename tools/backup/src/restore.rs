//! What a restore decides: where a partition ends, and which configs the topic gets.

use bytes::Bytes;
use flowstone_batch::{BatchError, Limits, Selection, batches, records};

use crate::{Configs, Entry, Segment, Topic};

/// Configs that describe the source's brokers or its mirror, not the topic.
const NOT_RESTORED: [&str; 3] = [
    "flowstone.mirror.",
    "leader.replication.throttled.replicas",
    "follower.replication.throttled.replicas",
];

/// The part of a segment before the end of a restore.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cut {
    /// Whole batches. The last one may have lost records.
    pub batches: Bytes,
    /// The offset of the first record that is not restored.
    pub end: i64,
}

/// Cuts a segment before its first record with a timestamp after `until`. `None` if it has no such record.
pub fn cut(segment: &Segment, until: i64) -> Result<Option<Cut>, BatchError> {
    let (all, limits) = (&segment.batches, Limits::default());
    for batch in batches(all) {
        let (position, header, batch) = batch?;
        if header.max_timestamp.0 <= until {
            continue;
        }
        let batch = all.slice_ref(batch);
        for record in records(&batch, &limits)? {
            let record = record?;
            if record.timestamp.0 > until {
                let earlier = Selection::new(&batch, &limits, |it| it.offset < record.offset)?;
                let rest =
                    if earlier.is_empty() { None } else { earlier.rewrite(None, &limits)? };
                let batches = [&all[..position], &rest.unwrap_or_default()].concat().into();
                return Ok(Some(Cut { batches, end: record.offset.0 }));
            }
        }
    }
    Ok(None)
}

/// The configs of a restored topic. An override with an empty value removes a config.
pub fn kept_configs(topic: &Topic, overrides: &Configs) -> Configs {
    let mut configs = topic.configs.clone();
    configs.retain(|key, _| !NOT_RESTORED.iter().any(|prefix| key.starts_with(prefix)));
    configs.extend(overrides.clone());
    configs.retain(|key, value| !value.is_empty() || !overrides.contains_key(key));
    configs
}

/// The configs to change, so that the target takes every batch and its retention does not delete restored records at once.
/// `effective` has the values of the new topic, with the target's defaults.
pub fn raised_limits(topic: &Topic, effective: &Configs, now: i64) -> Configs {
    let sums: Vec<Entry> =
        topic.partitions.iter().filter_map(|it| Entry::sum(&it.entries)).collect();
    let age =
        sums.iter().filter_map(|sum| sum.oldest).min().map(|oldest| now.saturating_sub(oldest));
    let bytes = sums.iter().map(|sum| sum.bytes as i64).max();
    let deletes = effective.get("cleanup.policy").is_none_or(|policy| policy.contains("delete"));
    let batch_bytes = topic.batch_bytes_max as i64;
    let limits = [
        ("retention.ms", age.filter(|_| deletes), -1),
        ("retention.bytes", bytes.filter(|_| deletes), -1),
        ("max.message.bytes", Some(batch_bytes), batch_bytes),
        ("segment.bytes", Some(batch_bytes), batch_bytes),
    ];
    let raised = limits.into_iter().filter(|(key, needed, _)| {
        let limit = effective.get(*key).and_then(|value| value.trim().parse::<i64>().ok());
        limit.zip(*needed).is_some_and(|(limit, needed)| (0..needed).contains(&limit))
    });
    raised.map(|(key, _, value)| (key.to_owned(), value.to_string())).collect()
}
