//! Describes a topic before and after a promotion or a return, for the plan that all commands share. Nothing is changed here.
//!
//! Both commands move the clients of the source's topic to the target's. A return also changes the target's topic itself.

use std::collections::BTreeMap;

use flowstone_client::{Cluster, Configs, Error, Network, NewTopic, Topic};
use flowstone_plan::{Access, Difference, Effect, Log, Subject, TopicState, differences};

use crate::acls::{BothAcls, access, in_target, limits};
use crate::failback::Forks;
use crate::flow::Flow;
use crate::groups::{Group, offsets_in};
use crate::lane::resume::{EARLIEST, LATEST};
use crate::names::fork_topic;
use crate::reader::Reader;
use crate::survey::Surveyed;
use crate::topic_configs::number;

/// The clock of this host may be so far behind a broker's.
const CLOCK_SKEW_MS: i64 = 300_000;
/// The time at which ListOffsets finds the first record. The log start of a mirror topic may be lower.
const FIRST_RECORD: i64 = 0;
const RETENTION_KEYS: [&str; 3] = ["cleanup.policy", "retention.bytes", "retention.ms"];

type Logs = BTreeMap<i32, Log>;

impl<N: Network + Clone> Flow<N> {
    /// The source's topic, and the target's topic as the clients will find it. `acls` is `None` if they cannot be read.
    pub(crate) async fn states_for_clients(
        &self,
        (source, target): (&mut Cluster<N>, &mut Cluster<N>),
        (topic, copy): (&Surveyed, &Topic),
        acls: Option<&BothAcls>,
    ) -> Result<(TopicState, TopicState), Error> {
        let mut before =
            TopicState { logs: logs(source, &topic.source).await?, ..TopicState::default() };
        let mut after = TopicState { logs: logs(target, copy).await?, ..TopicState::default() };
        self.hide_expired(target, topic, &before.logs, &mut after.logs).await?;
        if let Some(BothAcls { source: Some(ours), target: theirs }) = acls {
            let mut theirs = theirs.clone();
            if self.config.every.acls.is_some() && (!topic.is_to_original || topic.is_unrelated()) {
                if let Some(route) = topic.route().filter(|it| !it.is_to_original) {
                    theirs.extend(in_target(ours, &[&route]));
                }
                if topic.rule.is_none() {
                    theirs.extend(limits((ours, &topic.source.name), (&theirs, &topic.name)));
                }
            }
            before.access = access(ours, &topic.source.name);
            after.access = access(&theirs, &topic.name);
        }
        Ok((before, after))
    }

    /// The rows for the states of [`Self::states_for_clients`].
    pub(crate) fn differences_for_clients(
        &self,
        topic: &Surveyed,
        (before, after): &(TopicState, TopicState),
        acls: Option<&BothAcls>,
    ) -> Vec<Difference> {
        let revoked = acls.map(|it| self.revoked(topic, it)).unwrap_or_default();
        let mut rows = differences(&topic.name, before, after);
        for row in &mut rows {
            row.needs_consent &= match &row.subject {
                // Each site has principals of its own.
                Subject::Acl(rule) if rule.allows() => revoked.contains(rule),
                // A field rule is there to give other readers a copy.
                Subject::Acl(rule) => rule.is_about_reading() && topic.rule.is_none(),
                // What the target lacks stays in the source. The file says which configs and groups are copied.
                _ => row.effect == Effect::Revives,
            };
        }
        rows
    }

    /// Leaves the target only those records before the source's log start that were trimmed there. The others have
    /// expired in the source, and the target has a retention of its own.
    async fn hide_expired(
        &self,
        target: &mut Cluster<N>,
        topic: &Surveyed,
        source: &Logs,
        copy: &mut Logs,
    ) -> Result<(), Error> {
        let is_longer =
            |index: &i32| copy.get(index).is_some_and(|it| it.start < source[index].start);
        let longer: Vec<i32> = source.keys().copied().filter(is_longer).collect();
        let configs = &topic.source_configs.effective;
        // The end of tiering removes records as retention does. Kafka Streams trims its repartition topics all the time.
        let may_have_expired = limit(configs, "retention.bytes").is_some()
            || configs.get("remote.log.delete.on.disable").is_some_and(|it| it == "true")
            || !topic.has_policy("delete")
            || topic.source.name.ends_with("-repartition");
        let mut young = BTreeMap::new();
        if !may_have_expired && !longer.is_empty() {
            let now = self.host.wall_clock().0 + CLOCK_SKEW_MS;
            let time =
                topic.retention_ms().map_or(FIRST_RECORD, |ms| now.saturating_sub(ms).max(0));
            young = target.offsets(&topic.name, &longer, time).await?;
        }
        for (index, log) in copy.iter_mut().filter(|(index, _)| longer.contains(index)) {
            let young = young.get(index).copied().filter(|it| *it >= 0);
            log.start = young.unwrap_or(i64::MAX).min(source[index].start);
        }
        Ok(())
    }

    /// What a return changes in the target's topic itself: its end, the offsets of its `groups`, and the configs that it
    /// gets from the source, with the records that these delete.
    pub(crate) async fn differences_of_return(
        &self,
        target: &mut Cluster<N>,
        (topic, original): (&Surveyed, &Topic),
        forks: &Forks,
        groups: &[Group],
    ) -> Result<Vec<Difference>, Error> {
        let mut before = TopicState {
            logs: logs(target, original).await?,
            configs: topic.target_configs.effective.clone(),
            offsets: offsets_in(groups, &topic.name),
            access: Access::default(),
        };
        let configs = self.next_configs(target, topic).await?;
        let [ms, bytes] = ["retention.ms", "retention.bytes"].map(|key| {
            let old = limit(&before.configs, key);
            limit(&configs, key).filter(|new| old.is_none_or(|old| *new < old))
        });
        let mut young = BTreeMap::new();
        if let Some(ms) = ms {
            let time = self.host.wall_clock().0.saturating_sub(ms).max(0);
            young = target.offsets(&topic.name, &original.indices(), time).await?;
        }
        if ms.or(bytes).is_some() {
            for (index, first) in
                target.offsets(&topic.name, &original.indices(), FIRST_RECORD).await?
            {
                before
                    .logs
                    .entry(index)
                    .and_modify(|log| log.start = if first < 0 { log.end } else { first });
            }
        }
        let mut after = TopicState { configs, ..before.clone() };
        for (index, log) in &mut after.logs {
            log.end = forks.get(index).map_or(log.end, |(fork, _)| *fork);
            if let Some(bytes) = bytes {
                let kept =
                    offsets_within(&mut Reader::new(target, &topic.name, *index), bytes).await?;
                log.start = log.start.max(log.end.saturating_sub(kept));
            }
            let young = young.get(index).map(|it| if *it < 0 { log.end } else { *it });
            log.start = log.start.max(young.unwrap_or(0).min(log.end));
        }
        for ((_, index), offset) in &mut after.offsets {
            *offset = after.logs.get(index).map_or(*offset, |log| log.end.min(*offset));
        }
        Ok(differences(&topic.name, &before, &after))
    }

    /// The configs in force once the mirror has changed those of the target's topic.
    pub(crate) async fn next_configs(
        &self,
        target: &mut Cluster<N>,
        topic: &Surveyed,
    ) -> Result<Configs, Error> {
        let decision = self.plan_configs(target, topic).await?;
        let mut configs = topic.target_configs.effective.clone();
        let mut defaults = Configs::new();
        if decision.delete.iter().any(|key| RETENTION_KEYS.contains(&&**key)) {
            let name = fork_topic(&topic.name);
            let new =
                NewTopic { name, partitions: 1, replication_factor: 1, configs: Configs::new() };
            // Only the validation of a new topic tells the defaults. If that is refused, the source's value stands in.
            defaults = target.topic_defaults(&new, &Configs::new()).await.unwrap_or_default();
        }
        for key in decision.delete {
            match defaults.get(&key).or(topic.source_configs.effective.get(&key)) {
                Some(value) => configs.insert(key, value.clone()),
                None => configs.remove(&key),
            };
        }
        configs.extend(decision.set);
        Ok(configs)
    }
}

/// A limit of retention, if it is in force.
fn limit(configs: &Configs, key: &str) -> Option<i64> {
    let deletes = configs.get("cleanup.policy").is_none_or(|policy| policy.contains("delete"));
    number(configs, key).filter(|limit| *limit >= 0 && deletes)
}

async fn logs(cluster: &mut Cluster<impl Network>, topic: &Topic) -> Result<Logs, Error> {
    let starts = cluster.offsets(&topic.name, &topic.indices(), EARLIEST).await?;
    let ends = cluster.offsets(&topic.name, &topic.indices(), LATEST).await?;
    let ranges = starts.into_iter().zip(ends.into_values());
    Ok(ranges.map(|((index, start), end)| (index, Log::new(start, end))).collect())
}

/// An estimate of the offsets that fit into so many bytes, by the first batches. `i64::MAX` if all fit.
async fn offsets_within(
    reader: &mut Reader<'_, impl Network>,
    mut bytes: i64,
) -> Result<i64, Error> {
    let mut first = None;
    while let Some((header, batch)) = reader.next().await? {
        let first = *first.get_or_insert(header.base_offset.0);
        bytes -= batch.len() as i64;
        if bytes < 0 {
            return Ok(header.base_offset.0 - first);
        }
    }
    Ok(i64::MAX)
}
