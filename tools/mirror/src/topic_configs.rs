//! Decides the configs of the target's topic, from the effective values in both clusters. Pure.
//!
//! Invariant: unless [`Following::may_shorten`] is set, no change lets the topic delete a record that it would have kept.

use flowstone_client::mirror::REGISTRY_OWNER;
use flowstone_client::topic_configs::fit;
use flowstone_client::{Configs, TopicConfigs};
use flowstone_config::{TopicTiering, is_tiering_key};

use crate::config::{FlowConfig, Mode};

pub const BATCH_LIMIT: &str = "max.message.bytes";
const SEGMENT_LIMIT: &str = "segment.bytes";
const TIME_LIMITS: [&str; 3] = [
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
    "message.timestamp.difference.max.ms",
];
/// With a lower value, a topic keeps fewer records.
const RETENTIONS: [&str; 4] =
    ["delete.retention.ms", "min.compaction.lag.ms", "retention.bytes", "retention.ms"];
const CLEANUP_POLICY: &str = "cleanup.policy";
/// With another value, a topic keeps other records.
const POLICIES: [&str; 2] = [CLEANUP_POLICY, "message.timestamp.type"];
/// The prefixes of the configs with which a broker validates the records of producers.
pub const VALIDATION: [&str; 3] =
    ["confluent.key.", "confluent.value.", "flowstone.value.validation"];
/// Further configs whose difference is reported even if both topics have their brokers' defaults.
const GUARANTEES: [&str; 4] =
    [BATCH_LIMIT, "max.compaction.lag.ms", "min.insync.replicas", "unclean.leader.election.enable"];

/// What the target has refused of the source's records. Its rules are meant for new records, not for stored ones.
#[derive(Clone, Copy, Default, Debug)]
pub struct Refused {
    /// The size of the largest batch that cannot be split, or 0.
    pub bytes: usize,
    pub timestamp: bool,
}

/// The changes of the target's topic.
#[derive(Default, Debug)]
pub struct Decision {
    pub set: Configs,
    pub delete: Vec<String>,
    /// A sentence for each change.
    pub changes: Vec<String>,
    /// A sentence for each config that differs from the source's after the changes.
    pub differences: Vec<String>,
    /// Whether a config of the source is left out, because the topic would keep fewer records with it.
    pub keeps_more: bool,
}

/// Which configs of its source a topic gets.
#[derive(Clone, Copy)]
pub struct Following<'a> {
    /// Only those in which the own configs of the source, or those of the target, differ from these. The target's show
    /// a change that the mirror has carried, and that the source has undone. `None` for all.
    pub changed_since: Option<[&'a Configs; 2]>,
    /// Also those with which the topic keeps fewer records.
    pub may_shorten: bool,
}

impl Following<'_> {
    pub const ALL: Self = Self { changed_since: None, may_shorten: true };

    pub fn has(&self, key: &str, source: &TopicConfigs, target: &TopicConfigs) -> bool {
        let now = [source.own.get(key), target.own.get(key)];
        self.changed_since.is_none_or(|before| before.map(|it| it.get(key)) != now)
    }
}

/// `target` has the defaults of its cluster if the topic is new.
pub fn decide(
    flow: &FlowConfig,
    source: &TopicConfigs,
    target: &TopicConfigs,
    following: Following<'_>,
    refused: Refused,
) -> Decision {
    // Turning tiered storage off would delete the target's older records.
    let tiers_alone = TopicTiering::is_set(&target.own) && !TopicTiering::is_set(&source.own);
    // Flowstone's own configs stay in their cluster: Apache Kafka refuses them, and some mark a mirror topic.
    // The owner of `_schemas` follows, so that a forced promotion needs no source.
    let has_owner = flow.mode == Mode::Exact
        && source.effective.contains_key(REGISTRY_OWNER)
        && [source, target].iter().any(|it| it.own.contains_key(REGISTRY_OWNER));
    let stays = |key: &str| match key {
        REGISTRY_OWNER => !has_owner,
        // The target would check the copied records against its own schemas.
        _ if VALIDATION.iter().any(|it| key.starts_with(it)) => flow.mode == Mode::Copy,
        _ => key.starts_with("flowstone.") || (tiers_alone && is_tiering_key(key)),
    };
    let is_copied = |key: &str| !stays(key) && flow.configs.selects(key);
    let follows = |key: &str| is_copied(key) && following.has(key, source, target);
    let mut copied = source.effective.clone();
    copied.retain(|key, value| {
        follows(key) && (source.own.contains_key(key) || copies_default(flow, key, value, target))
    });
    let fitted = fit(&copied, &target.effective);
    let mut decision = Decision { differences: fitted.warnings, ..Decision::default() };
    let mut wanted = target.own.clone();
    wanted.retain(|key, _| !follows(key));
    wanted.extend(fitted.configs);
    for key in RETENTIONS.into_iter().chain([CLEANUP_POLICY]).filter(|_| !following.may_shorten) {
        let own = target.own.get(key);
        let new = wanted.get(key);
        if new != own && !keeps_all(key, new, target.effective.get(key)) {
            wanted.remove(key);
            wanted.extend(own.map(|it| (key.to_owned(), it.clone())));
            decision.keeps_more |= source.effective.get(key) != target.effective.get(key);
        }
    }
    for (key, least) in least_limits(flow.mode, target, refused) {
        let is_deleted = target.own.contains_key(key) && !wanted.contains_key(key);
        let limit = number(&wanted, key).or(number(&target.effective, key));
        if flow.syncs_configs && is_copied(key) && limit.is_some_and(|it| it < least || is_deleted)
        {
            let least =
                least.max(number(&source.effective, key).filter(|_| follows(key)).unwrap_or(0));
            wanted.insert(key.to_owned(), least.to_string());
        }
    }
    for (key, old) in target.own.iter().filter(|(key, _)| !wanted.contains_key(*key)) {
        decision.changes.push(format!("{key} changes from {old} to the broker's default"));
        decision.delete.push(key.clone());
    }
    for (key, new) in wanted.iter().filter(|(key, new)| target.own.get(*key) != Some(new)) {
        decision.changes.push(match (target.own.get(key), target.effective.get(key)) {
            (Some(old), _) => format!("{key} changes from {old} to {new}"),
            (None, Some(default)) if default != new => format!(
                "{key} is set, because the broker's default is {key}={default} instead of {new}"
            ),
            (None, _) => format!("{key} is set to {new}"),
        });
        decision.set.insert(key.clone(), new.clone());
    }
    for (key, ours) in source.effective.iter().filter(|(key, _)| !decision.delete.contains(key)) {
        let is_set = source.own.contains_key(key) || wanted.contains_key(key);
        let is_local = key.starts_with("flowstone.mirror.") || key.ends_with(".throttled.replicas");
        let matters = RETENTIONS.iter().chain(&POLICIES).chain(&GUARANTEES).any(|it| it == key);
        let theirs = wanted.get(key).or(target.effective.get(key)).filter(|it| *it != ours);
        if let Some(theirs) = theirs.filter(|_| matters || (is_set && !is_local)) {
            decision.differences.push(format!("the target has {key}={theirs} instead of {ours}"));
        }
    }
    decision
}

/// Whether a value that the source's topic has from its broker is set on the target's topic.
fn copies_default(flow: &FlowConfig, key: &str, value: &str, target: &TopicConfigs) -> bool {
    let theirs = target.effective.get(key);
    // The topic's own value hides the default to which it would fall back.
    let is_hidden = target.own.contains_key(key);
    match flow.copies_default_configs {
        Some(copies) => copies && (theirs.is_some() || target.effective.is_empty()),
        None if flow.mode == Mode::Copy => false,
        None if RETENTIONS.contains(&key) => {
            is_hidden || theirs.is_none_or(|it| amount(it) < amount(value))
        }
        None => POLICIES.contains(&key) && (is_hidden || theirs.is_none_or(|it| it != value)),
    }
}

/// Whether a topic keeps all its records if this config gets a `new` value. `None` is a default that is not known.
fn keeps_all(key: &str, new: Option<&String>, old: Option<&String>) -> bool {
    new.zip(old).is_some_and(|(new, old)| {
        if key == CLEANUP_POLICY {
            new.split(',').all(|policy| old.contains(policy.trim()))
        } else {
            amount(new) >= amount(old)
        }
    })
}

/// A retention of -1 is the longest.
fn amount(text: &str) -> u64 {
    text.trim().parse().unwrap_or(u64::MAX)
}

/// The lowest values of the limits. A raised limit stays, because another process may need it.
fn least_limits(mode: Mode, target: &TopicConfigs, refused: Refused) -> Vec<(&'static str, i64)> {
    let bytes = (refused.bytes > 0)
        .then(|| refused.bytes.next_power_of_two().min(i32::MAX as usize) as i64);
    let sizes =
        [(BATCH_LIMIT, bytes.max(number(&target.own, BATCH_LIMIT))), (SEGMENT_LIMIT, bytes)];
    let times = TIME_LIMITS.map(|key| {
        let is_lifted = refused.timestamp || number(&target.own, key) == Some(i64::MAX);
        (key, (mode == Mode::Copy && is_lifted).then_some(i64::MAX))
    });
    sizes.into_iter().chain(times).filter_map(|(key, least)| Some((key, least?))).collect()
}

pub fn number(configs: &Configs, key: &str) -> Option<i64> {
    configs.get(key)?.trim().parse().ok()
}

pub fn is_compacted(configs: &TopicConfigs) -> bool {
    has_policy(configs, "compact")
}

pub fn has_policy(configs: &TopicConfigs, name: &str) -> bool {
    configs.effective.get(CLEANUP_POLICY).is_some_and(|policy| policy.contains(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    const FILE: &str = "clusters=a,b a.bootstrap.servers=a b.bootstrap.servers=b a->b.enabled=true";
    const DEFAULTS: &str = "retention.ms=7 cleanup.policy=delete max.message.bytes=100 message.timestamp.type=CreateTime";

    fn configs(text: &str) -> Configs {
        let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    /// A topic is written as its own configs, a `|`, and further defaults of its broker.
    fn decided(
        keys: &str,
        source: &str,
        target: &str,
        following: Following<'_>,
        bytes: usize,
    ) -> Decision {
        let flow = Config::parse(configs(&format!("{FILE} {keys}"))).unwrap().flows.remove(0);
        let [source, target] = [source, target].map(|text| {
            let (own, defaults) = text.split_once('|').unwrap_or((text, ""));
            TopicConfigs {
                own: configs(own),
                effective: configs(&format!("{DEFAULTS} {defaults} {own}")),
            }
        });
        decide(&flow, &source, &target, following, Refused { bytes, timestamp: false })
    }

    #[test]
    fn a_copy_gets_the_values_that_keep_the_same_records() {
        let kept = "retention.ms=-1 cleanup.policy=compact";
        let append = "message.timestamp.type=LogAppendTime";
        let inherited = &*format!("|{kept}");
        let validates = "confluent.value.schema.validation=true";
        let can_validate = "|confluent.value.schema.validation=false";
        for (keys, source, target, set, differences) in [
            ("mode=exact", inherited, "", kept, 0),
            ("mode=exact", inherited, kept, "", 0),
            ("mode=exact", "|retention.ms=1", "", "", 1),
            ("mode=exact use.defaults.from=target", inherited, "", "", 2),
            (
                "mode=exact config.properties.exclude=retention.ms",
                "retention.ms=-1",
                "retention.ms=1",
                "",
                1,
            ),
            ("mode=exact", append, "", append, 0),
            ("mode=exact", "", "remote.storage.enable=true local.retention.ms=1", "", 0),
            ("mode=exact", "remote.storage.enable=true", "", "", 1),
            ("mode=copy", append, "", "", 1),
            ("mode=copy", inherited, "", "", 2),
            ("mode=copy", validates, can_validate, "", 1),
            ("mode=exact", validates, can_validate, validates, 0),
            ("mode=exact", validates, "", "", 1),
            ("mode=copy", "message.format.version=2.8", "", "", 1),
            (
                "mode=exact use.defaults.from=source",
                "|errors.deadletterqueue.group.enable=false",
                "",
                DEFAULTS,
                0,
            ),
        ] {
            let it = decided(keys, source, target, Following::ALL, 0);
            assert_eq!(
                (it.set, it.delete.len(), it.differences.len()),
                (configs(set), 0, differences),
                "{keys} {source}"
            );
        }
    }

    #[test]
    fn a_topic_that_has_returned_gets_the_changes_that_delete_nothing() {
        for (promoted, source, target, set, keeps_more) in [
            ("retention.ms=1", "retention.ms=9", "retention.ms=1", "retention.ms=9", false),
            ("retention.ms=1", "", "retention.ms=1", "retention.ms=7", false),
            (
                "",
                "retention.ms=-1 segment.ms=5",
                "|segment.ms=1",
                "retention.ms=-1 segment.ms=5",
                false,
            ),
            // A raise in the source may still be a cut in the target.
            ("retention.ms=1", "retention.ms=9", "retention.ms=-1", "", true),
            ("", "retention.ms=1", "", "", true),
            ("retention.ms=-1", "", "retention.ms=-1", "", true),
            ("", "cleanup.policy=compact", "", "", true),
            (
                "",
                "cleanup.policy=compact",
                "cleanup.policy=compact,delete",
                "cleanup.policy=compact",
                false,
            ),
            // Each cluster keeps what was different before.
            ("retention.ms=-1", "retention.ms=-1", "retention.ms=1 segment.ms=5", "", false),
            ("", "|retention.ms=-1", "", "", false),
        ] {
            let before = [promoted, target.split('|').next().unwrap()].map(configs);
            let following =
                Following { changed_since: Some(before.each_ref()), may_shorten: false };
            let it = decided("mode=exact", source, target, following, 0);
            assert_eq!(
                (it.set, it.delete.len(), it.keeps_more),
                (configs(set), 0, keeps_more),
                "{source} / {target}"
            );
        }
    }

    #[test]
    fn a_change_that_the_source_undoes_is_undone_unless_that_deletes_records() {
        for (promoted, returned, target, set, delete) in [
            ("segment.ms=1", "segment.ms=1", "segment.ms=5", "segment.ms=1", ""),
            ("", "", "segment.ms=5", "", "segment.ms"),
            ("segment.ms=1", "segment.ms=5", "segment.ms=5", "", ""),
            ("retention.ms=1", "retention.ms=1", "retention.ms=9", "", ""),
        ] {
            let before = [promoted, returned].map(configs);
            let following =
                Following { changed_since: Some(before.each_ref()), may_shorten: false };
            let it = decided("mode=exact", promoted, target, following, 0);
            assert_eq!((it.set, &*it.delete.concat()), (configs(set), delete), "{target}");
        }
    }

    #[test]
    fn a_validation_flows_back_only_if_it_was_changed() {
        let whole = "flowstone.value.validation=refuse";
        let key = "flowstone.value.validation";
        for (promoted, source, target, set, delete) in [
            ("", "", whole, "", ""),
            (whole, whole, "", "", ""),
            ("", whole, "", whole, ""),
            (whole, "", whole, "", key),
        ] {
            let before = [promoted, target].map(|it| crate::mark::base_of(configs(it)));
            let following =
                Following { changed_since: Some(before.each_ref()), may_shorten: false };
            let it = decided("mode=exact", source, &format!("{target}|{key}=off"), following, 0);
            assert_eq!(
                (it.set, &*it.delete.concat()),
                (configs(set), delete),
                "{source} / {target}"
            );
        }
    }

    #[test]
    fn a_mirror_topic_has_the_owner_of_a_source_that_knows_owners() {
        let owned = "flowstone.registry.owner=true";
        let unowned = "|flowstone.registry.owner=false";
        for (keys, source, target, set, delete) in [
            ("mode=exact", owned, unowned, owned, ""),
            ("mode=exact", unowned, owned, "", REGISTRY_OWNER),
            ("mode=exact", "", owned, "", ""),
            ("mode=exact", owned, "", "", ""),
            ("mode=copy", owned, unowned, "", ""),
        ] {
            let it = decided(keys, source, target, Following::ALL, 0);
            assert_eq!(
                (it.set, &*it.delete.concat()),
                (configs(set), delete),
                "{source} / {target}"
            );
        }
    }

    #[test]
    fn a_limit_that_refuses_records_is_raised_in_any_topic() {
        let before = ["", "retention.ms=-1"].map(configs);
        let following = Following { changed_since: Some(before.each_ref()), may_shorten: false };
        for (bytes, set) in [(0, ""), (300, "max.message.bytes=512")] {
            let it = decided("mode=exact", "", "retention.ms=-1", following, bytes);
            assert_eq!((it.set, it.delete), (configs(set), Vec::new()));
        }
    }
}
