//! The offsets of consumer groups: MirrorMaker 2's checkpoints, and commits in the target.
//!
//! An offset in the target is never ahead of the records that the group has read, and only moves forward. A group that
//! has members in the target is left alone.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_batch::Codec;
use flowstone_client::{Acks, Cluster, Committed, Error, GroupOffsets, Network, Producer};
use flowstone_wire::ErrorCode;

use crate::config::Mode;
use crate::flow::{Flow, STOPPED_FOR};
use crate::records::checkpoint;
use crate::state::Name;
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

/// The offsets of one group, by the target's partitions: the source's offset, and the commit for the target.
pub(crate) type Translated = BTreeMap<Name, (i64, Committed)>;

impl<N: Network + Clone> Flow<N> {
    pub(crate) async fn copy_groups(&self, every: Duration) {
        let mut source = self.clients().0;
        let mut targets: Vec<_> = (0..CLIENTS_MAX).map(|_| (self.clients().1, None)).collect();
        // What the last round has copied, so that most quiet groups cost no request to the target.
        let mut copied: BTreeMap<String, Translated> = BTreeMap::new();
        let mut turn = 0;
        self.groups_synced.set(Some(self.host.wall_clock()));
        loop {
            self.sleep(if copied.is_empty() { every.min(STOPPED_FOR) } else { every }).await;
            let (groups, mut failure) =
                self.read_groups(&mut source, |name, offset| self.translate(name, offset)).await;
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
            let shares = shares.map(|(target, groups)| self.copy_some_groups(target, groups));
            for (groups, error) in join_all(shares, usize::MAX).await {
                copied.extend(groups);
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

    /// Copies one group after the other. Returns those whose offsets the target has now, and the last error.
    async fn copy_some_groups(
        &self,
        (target, producer): &mut (Cluster<N>, Option<Producer>),
        groups: &[(String, Translated)],
    ) -> (Vec<(String, Translated)>, Option<Error>) {
        let (mut copied, mut failure) = (Vec::new(), None);
        for (group, offsets) in groups {
            match self.copy_group(target, producer, group, offsets).await {
                Ok(true) => copied.push((group.clone(), offsets.clone())),
                Ok(false) => {}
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

    fn translate(&self, name: &Name, offset: i64) -> Option<(Name, i64)> {
        let state = self.state.borrow();
        let partition = state.partitions.get(name)?.borrow();
        let offset = match self.config.mode {
            Mode::Exact => offset.min(partition.copied?.offset),
            Mode::Copy => partition.translation.translate(offset)?,
        };
        Some((partition.target_name(), offset))
    }

    /// The selected groups that have offsets in copied partitions, and the last error if some are missing.
    pub(crate) async fn read_groups(
        &self,
        source: &mut Cluster<N>,
        translate: impl Fn(&Name, i64) -> Option<(Name, i64)>,
    ) -> (BTreeMap<String, Translated>, Option<Error>) {
        let (mut all, mut failure) = (BTreeMap::new(), source.refresh(Some(&[])).await.err());
        for broker in source.brokers.keys().copied().collect::<Vec<_>>() {
            let groups = source.groups_of(broker).await.map_err(|error| failure = Some(error));
            for group in
                groups.into_iter().flatten().filter(|group| self.config.groups.selects(group))
            {
                match source.group_offsets(broker, &group).await {
                    Ok(offsets) => {
                        let translated = offsets.into_iter().filter_map(
                            |(name, Committed { offset, metadata })| {
                                let (name, translated) = translate(&name, offset)?;
                                Some((name, (offset, Committed { offset: translated, metadata })))
                            },
                        );
                        all.extend(
                            Some((group, translated.collect::<Translated>()))
                                .filter(|(_, it)| !it.is_empty()),
                        );
                    }
                    // It is not a consumer group, or it was deleted.
                    Err(error) if error.is(ErrorCode::GroupIdNotFound) => {}
                    Err(error) => {
                        if failure.insert(error).ends_connection() {
                            break;
                        }
                    }
                }
            }
        }
        (all, failure)
    }

    /// Returns false if the group has members in the target.
    async fn copy_group(
        &self,
        target: &mut Cluster<N>,
        producer: &mut Option<Producer>,
        group: &str,
        offsets: &Translated,
    ) -> Result<bool, Error> {
        let config = &self.config;
        if config.every.checkpoints.is_some() {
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
            return commit_forward(target, group, offsets).await;
        }
        Ok(true)
    }
}

/// The groups of each client of the target.
pub(crate) fn divided<T>(groups: &[T]) -> impl Iterator<Item = &[T]> {
    groups.chunks(groups.len().div_ceil(CLIENTS_MAX).max(GROUPS_PER_CLIENT_MIN))
}

/// Commits the offsets that are above the target's. Returns false if the group has members in the target.
pub(crate) async fn commit_forward(
    target: &mut Cluster<impl Network>,
    group: &str,
    offsets: &Translated,
) -> Result<bool, Error> {
    let coordinator = target.coordinator(group).await?;
    let present = match target.group_offsets(coordinator, group).await {
        Err(error) if error.is(ErrorCode::GroupIdNotFound) => GroupOffsets::new(),
        found => found?,
    };
    let ahead = offsets
        .iter()
        .filter(|(name, (_, new))| present.get(*name).is_none_or(|old| old.offset < new.offset));
    let ahead: GroupOffsets = ahead.map(|(name, (_, new))| (name.clone(), new.clone())).collect();
    if ahead.is_empty() {
        return Ok(true);
    }
    match target.commit_offsets(coordinator, group, &ahead).await {
        Err(error) if error.is(ErrorCode::UnknownMemberId) => Ok(false),
        committed => committed.map(|()| true),
    }
}
