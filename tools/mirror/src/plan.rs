//! Describes a topic before and after a promotion or a return, for the plan that all commands share. Nothing is changed here.
//!
//! Both commands move the clients of the source's topic to the target's. Both also change the target's topic itself.

use std::collections::BTreeMap;

use flowstone_client::mirror::MirrorState;
use flowstone_client::{Cluster, Configs, Error, Network, NewTopic, Topic};
use flowstone_plan::{
    Access, Difference, Effect, Log, Subject, TopicState, differences, needs_consent,
};

use crate::acls::BothAcls;
use crate::failback::Forks;
use crate::flow::Flow;
use crate::groups::{Group, offsets_in};
use crate::lane::resume::{EARLIEST, LATEST};
use crate::names::fork_topic;
use crate::reader::{Reader, end_of};
use crate::survey::Surveyed;
use crate::topic_configs::{RETENTION_KEYS, number};

/// The clock of this host may be so far behind a broker's.
const CLOCK_SKEW_MS: i64 = 300_000;
/// The time at which ListOffsets finds the first record. The log start of a mirror topic may be lower.
const FIRST_RECORD: i64 = 0;
/// The size of a partition is estimated from so many samples, each of so many bytes.
const SAMPLES: i64 = 4;
const SAMPLE_BYTES: usize = 32 << 10;
/// With this share of `retention.bytes`, a partition counts as full. Retention never leaves less than all of it.
const FULL_SHARE: f64 = 0.9;

type Logs = BTreeMap<i32, Log>;

impl<N: Network + Clone> Flow<N> {
    /// The source's topic, and the target's topic as the clients will find it.
    pub(crate) async fn states_for_clients(
        &self,
        (source, target): (&mut Cluster<N>, &mut Cluster<N>),
        (topic, copy): (&Surveyed, &Topic),
        acls: &BothAcls,
    ) -> Result<(TopicState, TopicState), Error> {
        let (mut before, mut after) = access_states(topic, acls, self.next_access(topic, acls));
        before.logs = logs(source, &topic.source).await?;
        after.logs = logs(target, copy).await?;
        Box::pin(self.hide_expired((source, target), topic, &before.logs, &mut after.logs)).await?;
        Ok((before, after))
    }

    /// The rows for the states of [`Self::states_for_clients`].
    pub(crate) fn differences_for_clients(
        &self,
        topic: &Surveyed,
        (before, after): &(TopicState, TopicState),
        acls: &BothAcls,
    ) -> Vec<Difference> {
        let revoked = self.revoked(topic, acls);
        // A field rule is there to give other readers a copy.
        let has_same_readers = topic.rule.is_none();
        let may_open = has_same_readers && before.access.refuses_readers();
        let mut rows = differences(&topic.name, before, after);
        for row in &mut rows {
            row.needs_consent &= match &row.subject {
                // Each site has principals of its own.
                Subject::Acl(rule) if rule.allows() => {
                    revoked.contains(rule)
                        || (may_open && rule.is_for_everybody() && rule.is_about_reading())
                }
                Subject::Acl(rule) => rule.is_about_reading() && has_same_readers,
                // What the target lacks stays in the source. The file says which configs and groups are copied.
                _ => row.effect == Effect::Revives,
            };
        }
        let hiding = match (&acls.source, &acls.target) {
            (Err(_), _) => Some(&self.config.source),
            (Ok(ours), Err(_)) if ours.refuses_readers(&topic.source.name) => {
                Some(&self.config.target)
            }
            _ => None,
        };
        if let Some(cluster) =
            hiding.filter(|_| has_same_readers && self.config.every.acls.is_some())
        {
            let why = format!("{} does not show them", cluster.alias);
            rows.push(Difference::unknown(&topic.name, Subject::Acls, &why));
        }
        rows
    }

    /// The rows for the ACLs alone. Unless the target `takes_acls`, the mirror's changes of them do not count.
    pub(crate) fn differences_of_access(
        &self,
        topic: &Surveyed,
        acls: &BothAcls,
        takes_acls: bool,
    ) -> Vec<Difference> {
        let in_target = if takes_acls {
            self.next_access(topic, acls)
        } else {
            acls.target.as_ref().ok().map(|it| it.access(&topic.name))
        };
        self.differences_for_clients(topic, &access_states(topic, acls, in_target), acls)
    }

    /// Before a topic that returns gets a record: fails for a reader whom the `confirmed` rows do not cover.
    pub(crate) async fn check_readers(
        &self,
        topic: &Surveyed,
        takes_acls: bool,
        confirmed: &[Difference],
    ) -> Result<(), Error> {
        let acls = Box::pin(self.both_acls(Some(topic))).await?;
        let rows = self.differences_of_access(topic, &acls, takes_acls);
        let Some(row) = rows.iter().find(|it| it.needs_consent && !confirmed.contains(it)) else {
            return Ok(());
        };
        Err(Error::Invalid(format!(
            "{} in {} may have readers whom {} refuses ({}). Correct its ACLs, or allow the mirror Describe and Alter on the cluster. `flowstone mirror return` shows the plan, and asks",
            topic.name, self.config.target.alias, self.config.source.alias, row.subject
        )))
    }

    /// The rows for the configs that the target's topic gets from the source, if they delete records. Otherwise none.
    pub(crate) async fn losses_by_configs(
        &self,
        target: &mut Cluster<N>,
        topic: &Surveyed,
    ) -> Result<Vec<Difference>, Error> {
        let Some(copy) = &topic.target else { return Ok(Vec::new()) };
        if !self.plan_configs(target, topic).await?.changes_retention() {
            return Ok(Vec::new());
        }
        let forks = Forks::new();
        let rows = Box::pin(self.differences_in_target(target, (topic, copy), &forks, &[])).await?;
        Ok(if needs_consent(&rows) { rows } else { Vec::new() })
    }

    /// Leaves the target only those records before the source's log start that retention cannot have deleted there. The
    /// target has a retention of its own for the others.
    async fn hide_expired(
        &self,
        (source, target): (&mut Cluster<N>, &mut Cluster<N>),
        topic: &Surveyed,
        in_source: &Logs,
        copy: &mut Logs,
    ) -> Result<(), Error> {
        let is_longer =
            |index: &i32| copy.get(index).is_some_and(|it| it.start < in_source[index].start);
        let longer: Vec<i32> = in_source.keys().copied().filter(is_longer).collect();
        let mut young = BTreeMap::new();
        // Kafka Streams trims its repartition topics all the time.
        if !longer.is_empty() && !topic.source.name.ends_with("-repartition") {
            let now = self.host.wall_clock().0 + CLOCK_SKEW_MS;
            let time =
                topic.retention_ms().map_or(FIRST_RECORD, |ms| now.saturating_sub(ms).max(0));
            young = target.offsets(&topic.name, &longer, time).await?;
        }
        for (index, log) in copy.iter_mut().filter(|(index, _)| longer.contains(index)) {
            let ours = &in_source[index];
            let young = young.get(index).copied().filter(|it| *it >= 0);
            log.start = young.unwrap_or(i64::MAX).min(ours.start);
            if let Some(limit) = topic.retention_bytes().filter(|_| log.start < ours.start)
                && is_full(&mut Reader::new(source, &topic.source.name, *index), ours, limit)
                    .await?
            {
                log.start = ours.start;
            }
        }
        Ok(())
    }

    /// What a command changes in the target's topic itself: its end, the offsets of its `groups`, and the configs that it
    /// gets from the source, with the records that these delete.
    pub(crate) async fn differences_in_target(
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

/// Who may use the source's topic, and who may use the target's if it has the rules `in_target`.
fn access_states(
    topic: &Surveyed,
    acls: &BothAcls,
    in_target: Option<Access>,
) -> (TopicState, TopicState) {
    let (mut before, mut after) = (TopicState::default(), TopicState::default());
    if let (Ok((ours, theirs)), Some(in_target)) = (acls.both(), in_target)
        && ours.has_authorizer
    {
        // Flowstone tells a super user. So if it does not tell, only an open cluster lets the mirror see a topic without ACLs.
        let is_flowstone = topic.source_configs.effective.contains_key(MirrorState::KEY);
        before.access =
            ours.access(&topic.source.name).in_cluster(ours.is_open.unwrap_or(is_flowstone));
        after.access = in_target.in_cluster(theirs.is_open != Some(false));
    }
    (before, after)
}

/// Whether `retention.bytes` explains the start of a log. It deletes whole segments, and only beyond the limit.
async fn is_full(
    reader: &mut Reader<'_, impl Network>,
    log: &Log,
    limit: i64,
) -> Result<bool, Error> {
    let mut size = 0.0;
    let bound = |part: i64| {
        log.start
            + (i128::from(log.end - log.start) * i128::from(part) / i128::from(SAMPLES)) as i64
    };
    for part in 0..SAMPLES {
        let (from, to) = (bound(part), bound(part + 1));
        let (mut bytes, mut read) = (0, from..from);
        reader.seek(from);
        while read.end < to
            && bytes < SAMPLE_BYTES
            && let Some((header, batch)) = reader.next().await?
        {
            if header.base_offset.0 < log.start {
                return Ok(false);
            }
            bytes += batch.len();
            read = read.start.min(header.base_offset.0)..end_of(&header);
        }
        size += bytes as f64 * (to - from) as f64 / (read.end - read.start).max(1) as f64;
    }
    Ok(size >= FULL_SHARE * limit as f64)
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
