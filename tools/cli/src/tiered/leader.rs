//! What the cluster says about tiered partitions. Apache Kafka answers these requests too.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flowstone_tiering::History;
use flowstone_types::{LeaderEpoch, Offset};
use flowstone_wire::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use flowstone_wire::messages::{BrokerId, OffsetForLeaderEpochRequest};
use flowstone_wire::tiered::TieredStatus;
use flowstone_wire::{ErrorCode, topic_name};

use super::POLL_INTERVAL;
use crate::client::{Cluster, Topic, until};
use crate::commands::configs;
use crate::failure::{Failure, check};
use crate::survey;

const COPY_DISABLED: &str = "remote.log.copy.disable";

/// A topic with `remote.storage.enable=true`.
pub struct TieredTopic {
    pub layout: Topic,
    pub is_copy_disabled: bool,
    /// Whether no local retention is set, so that the brokers keep all records.
    pub stays_local: bool,
}

/// The named topics, or all tiered topics.
pub fn tiered_topics(cluster: &mut Cluster, named: &[String]) -> Result<Vec<TieredTopic>, Failure> {
    const ENABLED: &str = "remote.storage.enable";
    const LOCAL: [&str; 2] = ["local.retention.bytes", "local.retention.ms"];
    cluster.refresh(None)?;
    for name in named {
        cluster.topic(name)?;
    }
    let all = cluster.topics().keys().filter(|name| named.is_empty() || named.contains(name));
    let names: Vec<String> = all.cloned().collect();
    let is_set = |configs: &BTreeMap<String, String>, key: &str| {
        configs.get(key).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
    };
    let mut topics = Vec::new();
    for (name, configs) in
        configs::of_topics(cluster, &names, &[ENABLED, COPY_DISABLED, LOCAL[0], LOCAL[1]])?
    {
        if is_set(&configs, ENABLED) {
            let is_copy_disabled = is_set(&configs, COPY_DISABLED);
            let stays_local = LOCAL
                .iter()
                .all(|key| configs.get(*key).is_none_or(|it| it.trim().starts_with('-')));
            topics.push(TieredTopic {
                layout: cluster.topic(&name)?,
                is_copy_disabled,
                stays_local,
            });
        } else if !named.is_empty() {
            return Err(Failure::Usage(format!("topic {name} does not have {ENABLED}=true")));
        }
    }
    Ok(topics)
}

/// The first broker whose status `matches`, and still does after this `wait`. Apache Kafka and a broker without a store have no status.
pub fn find_broker(
    cluster: &mut Cluster,
    wait: Duration,
    matches: impl Fn(Option<TieredStatus>) -> bool,
) -> Result<Option<i32>, Failure> {
    let deadline = Instant::now() + wait;
    for id in cluster.brokers.keys().copied().collect::<Vec<_>>() {
        while matches(survey::tiered(cluster, id)?) {
            if Instant::now() >= deadline {
                return Ok(Some(id));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    Ok(None)
}

/// The offset for one of the special timestamps of ListOffsets.
pub fn offset(cluster: &mut Cluster, topic: &str, index: i32, at: i64) -> Result<Offset, Failure> {
    let found = cluster.offsets(topic, &[index], at)?.remove(&index).filter(|offset| *offset >= 0);
    found.map(Offset).ok_or_else(|| not_told(format!("offsets of {topic}-{index}")))
}

/// The leader's log, in both tiers.
pub struct LeaderLog {
    pub start: Offset,
    pub end: Offset,
    /// The epoch in which it leads.
    pub epoch: LeaderEpoch,
    /// Each epoch with its first offset, the oldest first.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
}

impl LeaderLog {
    /// The log of a partition that does not exist yet.
    pub const EMPTY: Self = Self {
        start: Offset::ZERO,
        end: Offset::ZERO,
        epoch: LeaderEpoch(i32::MAX),
        epochs: Vec::new(),
    };

    pub fn history(&self) -> History<'_> {
        History { epochs: &self.epochs, end: self.end }
    }

    /// Begins again if the leader changes.
    pub fn ask(cluster: &mut Cluster, topic: &str, index: i32) -> Result<Self, Failure> {
        until(cluster.timeout, || {
            let log = Self::ask_once(cluster, topic, index);
            log.inspect_err(|_| cluster.forget(topic))
        })
    }

    /// An epoch begins where the one before it ends.
    fn ask_once(cluster: &mut Cluster, topic: &str, index: i32) -> Result<Self, Failure> {
        let start = offset(cluster, topic, index, survey::START)?;
        let partition = cluster.topic(topic)?.partition(index)?.clone();
        let what = || format!("leader epochs of {topic}-{index}");
        let mut end_of = |epoch: i32| -> Result<(i32, Offset), Failure> {
            let asked = OffsetForLeaderPartition::default()
                .with_partition(index)
                .with_current_leader_epoch(partition.epoch)
                .with_leader_epoch(epoch);
            let asked = OffsetForLeaderTopic::default()
                .with_topic(topic_name(topic))
                .with_partitions(vec![asked]);
            let request = OffsetForLeaderEpochRequest::default()
                .with_replica_id(BrokerId(-1))
                .with_topics(vec![asked]);
            let response = cluster.call(partition.leader, |_| request)?;
            let answer = response.topics.first().and_then(|it| it.partitions.first());
            let answer = answer.ok_or_else(|| not_told(what()))?;
            check(what, answer.error_code, None)?;
            if !(0..=epoch).contains(&answer.leader_epoch) {
                return Err(not_told(what()));
            }
            Ok((answer.leader_epoch, Offset(answer.end_offset)))
        };
        let (mut epoch, end) = end_of(partition.epoch)?;
        let mut epochs = Vec::new();
        let mut first = end;
        while first > start {
            let later = LeaderEpoch(epoch);
            (epoch, first) = if epoch > 0 { end_of(epoch - 1)? } else { (0, start) };
            epochs.push((later, first));
        }
        epochs.reverse();
        Ok(Self { start, end, epoch: LeaderEpoch(partition.epoch), epochs })
    }
}

fn not_told(what: String) -> Failure {
    Failure::Refused { what, code: ErrorCode::OffsetNotAvailable as i16, message: None }
}
