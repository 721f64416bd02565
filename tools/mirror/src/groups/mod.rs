//! The offsets of consumer groups and share groups: MirrorMaker 2's checkpoints, and commits in the target.
//!
//! An offset in the target is never ahead of the records that the group has read. In `mode = exact` it follows the source's
//! in both directions until the promotion. The promotion and `mode = copy` only move it forward. A group that has members in
//! the target is left alone.

mod of_topics;
mod requests;

pub(crate) use of_topics::{carry_offsets, groups_in, has_members};
pub(crate) use requests::following;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flowstone_batch::Codec;
use flowstone_client::{
    Acks, Cluster, Committed, Configs, Error, GroupOffsets, ListedGroup, Network, Producer,
};
use flowstone_wire::ErrorCode;

use crate::config::Mode;
use crate::flow::{Flow, STOPPED_FOR};
use crate::lane::resume::LATEST;
use crate::records::checkpoint;
use crate::state::Name;
use crate::survey::Surveyed;
use crate::tasks::join_all;
use crate::topics::internal_topic;

/// Checkpoints in one batch. With the longest metadata that Kafka takes by default, they are below 1 MiB.
const CHECKPOINTS_AT_ONCE: usize = 200;
/// Quiet groups that one round copies all the same. The target may have lost their offsets: these expire in a group
/// without members, and are deleted with their topic.
const QUIET_GROUPS_AT_ONCE: usize = 10;
/// A group takes up to four round trips to the target. So many groups are divided among several clients.
const CLIENTS_MAX: usize = 16;
const GROUPS_PER_CLIENT_MIN: usize = 16;

/// One group of the source.
#[derive(Clone, PartialEq, Eq)]
struct Translated {
    /// By the target's partitions: the source's offset, and the commit for the target.
    offsets: BTreeMap<Name, (i64, Committed)>,
    /// The configs of a share group. `None` for other groups.
    share_configs: Option<Result<Configs, Error>>,
}

impl Translated {
    /// Whether the source has another offset than `before` in one of the partitions of both.
    fn has_moved(&self, before: &Self) -> bool {
        self.offsets
            .iter()
            .any(|(name, (now, _))| before.offsets.get(name).is_some_and(|it| it.0 != *now))
    }
}

impl<N: Network + Clone> Flow<N> {
    pub(crate) async fn copy_groups(&self, every: Duration) {
        let mut source = self.clients().0;
        let mut targets: Vec<_> = (0..CLIENTS_MAX).map(|_| (self.clients().1, None)).collect();
        // What the last round has copied, so that most quiet groups cost no request to the target.
        let mut copied: BTreeMap<String, Translated> = BTreeMap::new();
        // The groups that had members in the target.
        let mut active: BTreeMap<String, Translated> = BTreeMap::new();
        let mut turn = 0;
        self.groups_synced.set(Some(self.host.wall_clock()));
        loop {
            self.sleep(if copied.is_empty() { every.min(STOPPED_FOR) } else { every }).await;
            let translate = |name: &_, offset| self.translate(name, offset);
            let (groups, mut failure) =
                self.read_groups(&mut source, |it| self.config.groups.selects(it), translate).await;
            // A group that rests in the source may have moved to the target, so only a change takes it back there.
            // In a topic that has returned, it may have stayed in the target all along.
            let returned = self.returned_topics();
            let rests = |(name, group): &(&String, &Translated)| {
                let before = copied.get(*name).or(active.get(*name));
                let may_have_stayed =
                    group.offsets.keys().any(|(topic, _)| returned.contains(topic));
                before == Some(*group)
                    || (may_have_stayed && !before.is_some_and(|it| group.has_moved(it)))
            };
            let resting: BTreeSet<String> =
                groups.iter().filter(rests).map(|it| it.0.clone()).collect();
            active.clear();
            let mut before = std::mem::take(&mut copied);
            turn = if turn < before.len() { turn } else { 0 };
            let due: Vec<_> =
                before.keys().skip(turn).take(QUIET_GROUPS_AT_ONCE).cloned().collect();
            before.retain(|group, _| !due.contains(group));
            turn += QUIET_GROUPS_AT_ONCE;
            let (quiet, changed): (Vec<_>, Vec<_>) =
                groups.into_iter().partition(|(group, offsets)| before.get(group) == Some(offsets));
            copied.extend(quiet);
            let shares = targets.iter_mut().zip(divided(&changed));
            let shares =
                shares.map(|(target, groups)| self.copy_some_groups(target, groups, &resting));
            for (groups, error) in join_all(shares, usize::MAX).await {
                for ((name, group), is_copied) in groups {
                    let list = if is_copied { &mut copied } else { &mut active };
                    list.insert(name.clone(), group.clone());
                }
                failure = error.or(failure);
            }
            match failure {
                Some(error) => {
                    self.warn(format_args!("the offsets of some groups are not copied: {error}"));
                }
                None => self.groups_synced.set(Some(self.host.wall_clock())),
            }
        }
    }

    /// Copies one group after the other. Returns whether the target has the offsets of each now, and the last error.
    async fn copy_some_groups<'a>(
        &self,
        (target, producer): &mut (Cluster<N>, Option<Producer>),
        groups: &'a [(String, Translated)],
        resting: &BTreeSet<String>,
    ) -> (Vec<(&'a (String, Translated), bool)>, Option<Error>) {
        let (mut copied, mut failure) = (Vec::new(), None);
        for group in groups {
            let rewinds = self.config.mode == Mode::Exact && !resting.contains(&group.0);
            match self.copy_group(target, producer, group, rewinds).await {
                Ok(is_copied) => copied.push((group, is_copied)),
                Err(error) => {
                    *producer = None;
                    if failure.insert(error).ends_connection() {
                        break;
                    }
                }
            }
        }
        (copied, failure)
    }

    /// The target's topics that were in use before their sources were promoted.
    fn returned_topics(&self) -> BTreeSet<String> {
        let state = self.state.borrow();
        let routes = state.partitions.values().map(|it| it.borrow().route.clone());
        routes.filter(|it| it.is_back).map(|it| it.target.clone()).collect()
    }

    fn translate(&self, name: &Name, offset: i64) -> Option<(Name, i64)> {
        let state = self.state.borrow();
        let partition = state.partitions.get(name)?.borrow();
        // A source that does not continue the copy may have other records at the same offsets.
        let offset = match self.config.mode {
            Mode::Exact if partition.follows() => offset.min(partition.copied?.offset),
            Mode::Copy if partition.problem.is_none() => partition.translation.translate(offset)?,
            Mode::Exact | Mode::Copy => return None,
        };
        Some((partition.target_name(), offset))
    }

    /// The wanted groups that have offsets in copied partitions, and the last error if some are missing.
    async fn read_groups(
        &self,
        source: &mut Cluster<N>,
        is_wanted: impl Fn(&str) -> bool,
        translate: impl Fn(&Name, i64) -> Option<(Name, i64)>,
    ) -> (BTreeMap<String, Translated>, Option<Error>) {
        let (mut all, mut failure) = (BTreeMap::new(), source.refresh(Some(&[])).await.err());
        for broker in source.brokers.keys().copied().collect::<Vec<_>>() {
            let groups = source.groups_of(broker).await.map_err(|error| failure = Some(error));
            let wanted = groups.into_iter().flatten().filter(|it| is_wanted(&it.name));
            for ListedGroup { name: group, is_share, .. } in wanted {
                let offsets = match requests::offsets(source, broker, &group, is_share).await {
                    Ok(offsets) => offsets,
                    Err(error) => {
                        if failure.insert(error).ends_connection() {
                            break;
                        }
                        continue;
                    }
                };
                let offsets =
                    offsets.into_iter().filter_map(|(name, Committed { offset, metadata })| {
                        let (name, translated) = translate(&name, offset)?;
                        Some((name, (offset, Committed { offset: translated, metadata })))
                    });
                let offsets: BTreeMap<_, _> = offsets.collect();
                if !offsets.is_empty() {
                    let share_configs =
                        if is_share { Some(source.group_configs(&group).await) } else { None };
                    all.insert(group, Translated { offsets, share_configs });
                }
            }
        }
        (all, failure)
    }

    /// Gives each group the source's offsets in these mirror topics, and names the groups that keep others. If some
    /// groups cannot be read, the others are copied before the error is returned. A run that `is_dry` only names them.
    /// No offset passes the `forks` of the source's partitions.
    pub(crate) async fn hand_over_groups(
        &self,
        topics: &[Surveyed],
        forks: &BTreeMap<Name, i64>,
        is_dry: bool,
        note: &dyn Fn(String),
    ) -> Result<(), Error> {
        let ((mut source, mut target), mut ends) = (self.clients(), BTreeMap::new());
        for (topic, copy) in topics.iter().filter_map(|topic| Some((topic, topic.target.as_ref()?)))
        {
            for (index, end) in target.offsets(&copy.name, &copy.indices(), LATEST).await? {
                let name = (topic.source.name.clone(), index);
                let shared = forks.get(&name).map_or(end, |fork| end.min(*fork));
                ends.insert(name, (&copy.name, shared));
            }
        }
        let translate = |name: &Name, offset: i64| {
            ends.get(name).map(|(copy, end)| (((*copy).clone(), name.1), offset.min(*end)))
        };
        let is_enabled = self.config.every.group_offsets.is_some();
        let is_copied = |group: &str| is_enabled && self.config.groups.selects(group);
        let why = if is_enabled {
            "groups and groups.exclude do not select it"
        } else {
            "sync.group.offsets.enabled is false"
        };
        for group in self.read_groups(&mut source, |it| !is_copied(it), translate).await.0.keys() {
            note(format!("the offsets of group {group} are not copied: {why}"));
        }
        let (groups, failure) = self.read_groups(&mut source, is_copied, translate).await;
        let groups = Vec::from_iter(groups);
        let shares = divided(&groups).map(|groups| async move {
            let mut target = self.clients().1;
            for group in groups {
                let commit = async |target: &mut _| {
                    commit(target, group, Commit::Final { is_dry }, note).await
                };
                if !target.retry(target.timeout, commit).await? {
                    note(format!(
                        "group {} has members in the target, and keeps its offsets there",
                        group.0
                    ));
                }
            }
            Ok(())
        });
        let committed: Result<(), Error> = join_all(shares, usize::MAX).await.into_iter().collect();
        failure.filter(|_| is_enabled).map_or(committed, Err)
    }

    /// Returns false if the group has members in the target.
    async fn copy_group(
        &self,
        target: &mut Cluster<N>,
        producer: &mut Option<Producer>,
        translated: &(String, Translated),
        rewinds: bool,
    ) -> Result<bool, Error> {
        let (config, (group, Translated { offsets, share_configs })) = (&self.config, translated);
        if config.every.checkpoints.is_some() && share_configs.is_none() {
            if producer.is_none() {
                let topic = config.policy.checkpoints(&config.source.label);
                internal_topic(target, &topic, 1, config.replication.checkpoints).await?;
                *producer = Some(Producer::new(target, &topic, Acks::All, Codec::None).await?);
            }
            let (producer, now) =
                (producer.as_mut().expect("it was just made"), self.host.wall_clock());
            let records = offsets.iter().map(|(name, (from, to))| {
                checkpoint(group, name, (*from, to.offset), &to.metadata, now)
            });
            for records in records.collect::<Vec<_>>().chunks(CHECKPOINTS_AT_ONCE) {
                producer.send(target, &BTreeMap::from([(0, records.to_vec())])).await?;
            }
        }
        if config.every.group_offsets.is_some() {
            let kind = if config.mode == Mode::Exact {
                Commit::UntilPromotion { rewinds }
            } else {
                Commit::Forward
            };
            return commit(target, translated, kind, &|why| self.warn(why)).await;
        }
        Ok(true)
    }
}

/// The groups of each client of the target.
pub(crate) fn divided<T>(groups: &[T]) -> impl Iterator<Item = &[T]> {
    groups.chunks(groups.len().div_ceil(CLIENTS_MAX).max(GROUPS_PER_CLIENT_MIN))
}

/// Which offsets of the target a commit replaces.
#[derive(Clone, Copy)]
enum Commit {
    /// The lower ones.
    Forward,
    /// Those in topics that still follow. A process may not have seen a promotion yet.
    UntilPromotion { rewinds: bool },
    /// The lower ones. A higher one is named: the group may have run only in the target.
    Final { is_dry: bool },
}

/// Returns false if the group has members in the target. `warn` gets what the group does not get.
async fn commit(
    target: &mut Cluster<impl Network>,
    (group, Translated { offsets, share_configs }): &(String, Translated),
    kind: Commit,
    warn: &dyn Fn(String),
) -> Result<bool, Error> {
    let (coordinator, is_share) = (target.coordinator(group).await?, share_configs.is_some());
    let present = match requests::offsets(target, coordinator, group, is_share).await {
        Err(error)
            if is_share
                && (matches!(error, Error::Unsupported { .. })
                    || error.is(ErrorCode::UnsupportedVersion)) =>
        {
            warn(format!("the offsets of share group {group} are not copied: {error}"));
            return Ok(true);
        }
        found => found?,
    };
    let mut wanted: GroupOffsets =
        offsets.iter().map(|(name, (_, new))| (name.clone(), new.clone())).collect();
    if matches!(kind, Commit::UntilPromotion { .. }) {
        let topics = following(target, wanted.keys().map(|name| &name.0).collect()).await?;
        wanted.retain(|name, _| topics.contains(&name.0));
    }
    if let Commit::Final { is_dry } = kind {
        let kept = wanted.iter().filter_map(|(name, new)| {
            let old = present.get(name).filter(|old| old.offset > new.offset)?;
            Some(format!("{} instead of {} in {}-{}", old.offset, new.offset, name.0, name.1))
        });
        let all = kept.collect::<Vec<_>>().join(", ");
        if !all.is_empty() {
            warn(format!("group {group} is further in the target, and keeps its offset {all}"));
        }
        if is_dry {
            return Ok(true);
        }
    }
    if let Some(configs) = share_configs.clone().filter(|_| !wanted.is_empty()) {
        let set = async { requests::set_configs(target, group, configs?).await };
        match set.await {
            Err(error) if !error.may_pass() => {
                warn(format!("the configs of share group {group} are not copied: {error}"));
            }
            set => set?,
        }
    }
    let rewinds = matches!(kind, Commit::UntilPromotion { rewinds: true });
    wanted.retain(|name, new| {
        present.get(name).is_none_or(|old| old.offset < new.offset || (rewinds && old != new))
    });
    if wanted.is_empty() {
        return Ok(true);
    }
    requests::set_offsets(target, coordinator, group, is_share, &wanted).await
}
