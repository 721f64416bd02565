//! The offsets of consumer groups and share groups: MirrorMaker 2's checkpoints, and commits in the target.
//!
//! An offset in the target is never ahead of the records that the group has read. In `mode = exact` it also goes back, if the group
//! has moved in the source (`agreed.rs`). `mode = copy` only moves it forward. A group that has members in the target is left
//! alone.

mod agreed;
mod of_topics;
mod requests;

pub(crate) use of_topics::{carry_offsets, groups_in, has_members};
pub(crate) use requests::{following, groups as all_groups};

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flowstone_client::{Cluster, Committed, Configs, Error, GroupOffsets, Network, Producer};
use flowstone_wire::ErrorCode;

use self::agreed::{Agreed, origins};
use crate::config::Mode;
use crate::flow::{Flow, STOPPED_FOR};
use crate::lane::resume::LATEST;
use crate::operations::PartitionStatus;
use crate::records::checkpoint;
use crate::state::Name;
use crate::survey::Surveyed;
use crate::tasks::join_all;
use crate::topics::write_internal;

/// Quiet groups that one round copies all the same. The target may have lost their offsets: these expire in a group
/// without members, and are deleted with their topic.
const QUIET_GROUPS_AT_ONCE: usize = 10;
/// A group takes up to four round trips to the target. So many groups are divided among several clients.
const CLIENTS_MAX: usize = 16;
const GROUPS_PER_CLIENT_MIN: usize = 16;
/// How often the target is asked whether it still has the groups that the source has deleted.
const FORGET_EVERY: Duration = Duration::from_mins(10);

/// One group of the source.
#[derive(Clone, PartialEq, Eq)]
struct Translated {
    /// By the target's partitions: the source's offset, and the commit for the target.
    offsets: BTreeMap<Name, (i64, Committed)>,
    /// The configs of a share group. `None` for other groups.
    share_configs: Option<Result<Configs, Error>>,
}

impl<N: Network + Clone> Flow<N> {
    pub(crate) async fn copy_groups(&self, every: Duration) {
        let mut source = self.clients().0;
        let mut targets: Vec<_> = (0..CLIENTS_MAX).map(|_| (self.clients().1, None)).collect();
        // The groups of the last round, and whether the target has their offsets. So most quiet groups cost no request there.
        let mut last: BTreeMap<String, (Translated, bool)> = BTreeMap::new();
        let mut turn = 0;
        let mut agreed = Agreed::default();
        let mut forget_at = self.now();
        let mut recorder = self.clients().1;
        let rewinds = self.config.mode == Mode::Exact && self.config.every.group_offsets.is_some();
        self.change(|state| state.groups_synced = Some(self.host.wall_clock()));
        loop {
            let has_copied = last.values().any(|(_, is_copied)| *is_copied);
            self.sleep(if has_copied { every } else { every.min(STOPPED_FOR) }).await;
            let translate = |name: &_, offset| self.translate(name, offset);
            let Found { groups, listed, mut failure } =
                read_groups(&mut source, |it| self.config.groups.selects(it), translate).await;
            let origins = origins(self.state.borrow().topics.values().map(|it| &**it));
            if rewinds && let Err(error) = Box::pin(self.read_agreed(&mut agreed, origins)).await {
                self.warn(format_args!(
                    "the offsets that were copied before are not known: {error}"
                ));
            }
            if failure.is_none() && self.now() >= forget_at {
                forget_at = self.now().after(FORGET_EVERY);
                if let Err(error) = Box::pin(agreed.forget_deleted(&listed, &mut recorder)).await {
                    self.warn(format_args!("the groups of the target are not known: {error}"));
                }
            }
            let before = std::mem::take(&mut last);
            let mut due = Vec::new();
            turn = if turn < groups.len() { turn } else { 0 };
            for (at, (name, group)) in groups.into_iter().enumerate() {
                let old = before.get(&name);
                let has_turn = (turn..turn + QUIET_GROUPS_AT_ONCE).contains(&at);
                let moved = agreed.moved(&name, &group);
                if matches!(old, Some((old, true)) if *old == group)
                    && !has_turn
                    && moved.is_empty()
                {
                    last.insert(name, (group, true));
                } else {
                    due.push((moved, (name, group)));
                }
            }
            turn += QUIET_GROUPS_AT_ONCE;
            let shares = targets.iter_mut().zip(divided(&due)).map(async |(target, groups)| {
                let mut results = Vec::new();
                for (moved, group) in groups {
                    results.push((group, self.copy_group(target, group, moved).await));
                    if matches!(results.last(), Some((_, Err(error))) if error.ends_connection()) {
                        break;
                    }
                }
                results
            });
            for ((name, group), result) in join_all(shares, usize::MAX).await.concat() {
                match result {
                    Ok(is_copied) => {
                        agreed.note(name, group);
                        last.insert(name.clone(), (group.clone(), is_copied));
                    }
                    Err(error) => failure = Some(error),
                }
            }
            if let Err(why) = Box::pin(self.store_agreed(&mut agreed, &mut recorder)).await {
                self.warn(why);
            }
            match failure {
                Some(error) => {
                    self.warn(format_args!("the offsets of some groups are not copied: {error}"));
                }
                None => self.change(|state| state.groups_synced = Some(self.host.wall_clock())),
            }
        }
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

    /// Gives each group the source's offsets in these mirror topics, and names the groups that keep others. If some
    /// groups cannot be read, the others are copied before the error is returned. A run that `is_dry` only names them.
    /// No offset passes a fork of the `compared` partitions.
    pub(crate) async fn hand_over_groups(
        &self,
        topics: &[Surveyed],
        compared: &[Vec<PartitionStatus>],
        is_dry: bool,
        note: &dyn Fn(String),
    ) -> Result<(), Error> {
        let (mut source, mut target) = self.clients();
        let mut ends = BTreeMap::new();
        for (at, topic) in topics.iter().enumerate() {
            let Some(copy) = &topic.target else { continue };
            for (index, end) in target.offsets(&copy.name, &copy.indices(), LATEST).await? {
                let fork = compared.get(at).and_then(|all| all.get(index as usize)?.differs_from);
                let shared = fork.map_or(end, |fork| end.min(fork));
                ends.insert((topic.source.name.clone(), index), (&copy.name, shared));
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
        for group in read_groups(&mut source, |it| !is_copied(it), translate).await.groups.keys() {
            note(format!("the offsets of group {group} are not copied: {why}"));
        }
        let Found { groups, failure, .. } = read_groups(&mut source, is_copied, translate).await;
        let groups = Vec::from_iter(groups);
        let mut agreed = Agreed::default();
        if !groups.is_empty()
            && let Err(error) = Box::pin(self.read_agreed(&mut agreed, origins(topics))).await
        {
            note(format!("the offsets that were copied before are not known: {error}"));
        }
        let known = &agreed;
        let shares = divided(&groups).map(|groups| async move {
            let mut target = self.clients().1;
            for group in groups {
                let moved = known.moved(&group.0, &group.1);
                let commit = async |target: &mut _| {
                    commit(target, group, (Commit::Final { is_dry }, &moved), note).await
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
        if committed.is_ok() && !is_dry {
            for (name, group) in &groups {
                agreed.note(name, group);
            }
            Box::pin(self.store_agreed(&mut agreed, &mut target)).await.unwrap_or_else(note);
        }
        failure.filter(|_| is_enabled).map_or(committed, Err)
    }

    /// Returns false if the group has members in the target.
    async fn copy_group(
        &self,
        (target, producer): &mut (Cluster<N>, Option<Producer>),
        translated: &(String, Translated),
        moved: &BTreeSet<Name>,
    ) -> Result<bool, Error> {
        let config = &self.config;
        let (group, Translated { offsets, share_configs }) = translated;
        if config.every.checkpoints.is_some() && share_configs.is_none() {
            let topic = config.policy.checkpoints(&config.source.label);
            let now = self.host.wall_clock();
            let records = offsets.iter().map(|(name, (from, to))| {
                checkpoint(group, name, (*from, to.offset), &to.metadata, now)
            });
            let topic = (&*topic, config.replication.checkpoints);
            write_internal(target, topic, producer, records.collect()).await?;
        }
        if config.every.group_offsets.is_some() {
            let kind = match config.mode {
                Mode::Exact => Commit::UntilPromotion,
                Mode::Copy => Commit::Forward,
            };
            return commit(target, translated, (kind, moved), &|why| self.warn(why)).await;
        }
        Ok(true)
    }
}

/// The wanted groups of the source.
struct Found {
    /// Those that have offsets in copied partitions.
    groups: BTreeMap<String, Translated>,
    /// The names of all that have offsets.
    listed: BTreeSet<String>,
    /// The last error, if some are missing.
    failure: Option<Error>,
}

async fn read_groups(
    source: &mut Cluster<impl Network>,
    is_wanted: impl Fn(&str) -> bool,
    translate: impl Fn(&Name, i64) -> Option<(Name, i64)>,
) -> Found {
    let (groups, failure) = requests::groups(source, is_wanted).await;
    let listed = groups.iter().filter(|it| !it.1.is_empty()).map(|it| it.0.name.clone()).collect();
    let mut all = BTreeMap::new();
    for (group, offsets) in groups {
        let offsets = offsets.into_iter().filter_map(|(name, Committed { offset, metadata })| {
            let (name, translated) = translate(&name, offset)?;
            Some((name, (offset, Committed { offset: translated, metadata })))
        });
        let offsets: BTreeMap<_, _> = offsets.collect();
        if !offsets.is_empty() {
            let share_configs =
                if group.is_share { Some(source.group_configs(&group.name).await) } else { None };
            all.insert(group.name, Translated { offsets, share_configs });
        }
    }
    Found { groups: all, listed, failure }
}

/// The groups of each client of the target.
pub(crate) fn divided<T>(groups: &[T]) -> impl Iterator<Item = &[T]> {
    groups.chunks(groups.len().div_ceil(CLIENTS_MAX).max(GROUPS_PER_CLIENT_MIN))
}

/// Who commits.
#[derive(Clone, Copy)]
enum Commit {
    /// `mode = copy`.
    Forward,
    /// `mode = exact`, in the topics that still follow. A process may not have seen a promotion yet.
    UntilPromotion,
    /// A promotion. It names each group that is further in the target.
    Final { is_dry: bool },
}

/// Returns false if the group has members in the target. It goes back only in the `moved` partitions. `warn` gets what the group
/// does not get.
async fn commit(
    target: &mut Cluster<impl Network>,
    (group, Translated { offsets, share_configs }): &(String, Translated),
    (kind, moved): (Commit, &BTreeSet<Name>),
    warn: &dyn Fn(String),
) -> Result<bool, Error> {
    let coordinator = target.coordinator(group).await?;
    let is_share = share_configs.is_some();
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
    if matches!(kind, Commit::UntilPromotion) {
        let topics = following(target, wanted.keys().map(|name| &name.0)).await?;
        wanted.retain(|name, _| topics.contains(&name.0));
    }
    if let Commit::Final { is_dry } = kind {
        let further = |goes_back: bool| {
            let all = wanted.iter().filter(|(name, _)| moved.contains(*name) == goes_back);
            let named = all.filter_map(|(name, new)| {
                let old = present.get(name).filter(|old| old.offset > new.offset)?.offset;
                let (gets, other) = if goes_back { (new.offset, old) } else { (old, new.offset) };
                Some(format!("{gets} instead of {other} in {}-{}", name.0, name.1))
            });
            Some(named.collect::<Vec<_>>().join(", ")).filter(|it| !it.is_empty())
        };
        if let Some(all) = further(false) {
            warn(format!("group {group} is further in the target, and keeps its offset {all}"));
        }
        if let Some(all) = further(true) {
            warn(format!("group {group} has moved in the source, and goes back to offset {all}"));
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
    let takes_metadata = !matches!(kind, Commit::Forward);
    wanted.retain(|name, new| {
        present.get(name).is_none_or(|old| match old.offset.cmp(&new.offset) {
            Ordering::Less => true,
            Ordering::Equal => takes_metadata && old != new,
            Ordering::Greater => moved.contains(name),
        })
    });
    if wanted.is_empty() {
        return Ok(true);
    }
    requests::set_offsets(target, coordinator, group, is_share, &wanted).await
}
