//! The return: a topic becomes a mirror topic of the topic that was promoted in its place.
//!
//! The two topics share their records up to the offsets that the promotion has recorded, unless a comparison finds an
//! earlier difference. `fork.rs` moves the records beyond that. A topic that only has the original's name shares none.

use std::collections::BTreeMap;

use flowstone_client::{Cluster, Error, Network, Topic};
use flowstone_plan::{Difference, TopicState, differences};

use crate::compare::Pair;
use crate::flow::Flow;
use crate::fork::fork_state;
use crate::fork_access::fork_access;
use crate::gaps::lacks_offsets;
use crate::groups::{groups_in, has_members};
use crate::lane::resume::{EARLIEST, LATEST};
use crate::mark::{Mark, Stage};
use crate::names::fork_topic;
use crate::promotion::open_transaction;
use crate::reader::Reader;
use crate::return_steps::ForkTopic;
use crate::survey::{Step, Surveyed};
use crate::topic_configs::is_compacted;

/// For each partition that has forked: the offset of the fork, and the original's end offset.
pub type Forks = BTreeMap<i32, (i64, i64)>;

/// What a return would do with a topic.
#[derive(Default, Debug)]
pub struct ReturnPlan {
    /// An earlier attempt has begun to move the records into the fork topic.
    pub has_begun: bool,
    /// The records that the promoted topic lacks.
    pub forks: Forks,
    /// The topic has keys that the promoted topic has deleted. It is filled again without them.
    pub has_deleted_keys: bool,
    /// Producers have written clear keys to a copy whose keys are tokens. No later tombstone would delete them, so the topic
    /// is filled again with their tokens.
    pub has_clear_keys: bool,
    /// Records beyond the fork may have replaced values, and a field rule keeps the promoted topic from giving them back.
    pub may_lack_keys: bool,
    /// Names a key of each partition that keeps a value which the promoted topic has changed or deleted.
    pub stale_keys: Vec<String>,
    /// Why the mirror will stop partitions after the return.
    pub gaps: Vec<String>,
    /// All that the return changes, and all that the promoted topic's clients would find different.
    pub differences: Vec<Difference>,
    /// Why the topic cannot return now.
    pub obstacles: Vec<String>,
}

impl ReturnPlan {
    /// Whether the topic must be deleted and created again.
    pub fn recreates(&self) -> bool {
        self.has_begun || self.has_deleted_keys || self.has_clear_keys || !self.forks.is_empty()
    }
}

impl Surveyed {
    /// Whether `mirror return` has begun to change the target's topic, and has not ended.
    pub fn is_half_returned(&self) -> bool {
        let mark = &self.target_mark;
        (mark.origin == self.identity && matches!(mark.stage, Some(Stage::Saving | Stage::Filling)))
            || (self.step == Step::Return && self.target.is_none())
    }

    /// Whether `mirror return` has something to do. A site that was rebuilt lacks the topic.
    pub fn can_return(&self) -> bool {
        self.step == Step::Return || (self.step == Step::Create && self.returns)
    }

    /// Whether the target's topic is a mirror topic of the topic that was promoted in its place.
    pub fn has_returned(&self) -> bool {
        self.step == Step::Copy && self.returns
    }

    /// Whether the mirror has created the topic in a rebuilt site, so that it needs no return.
    pub fn is_in_rebuilt_site(&self) -> bool {
        self.has_returned() && self.is_rebuilt
    }

    /// Names an open transaction of the original in `target`, which prevents its return.
    pub async fn open_transaction(
        &self,
        target: &mut Cluster<impl Network>,
    ) -> Result<Option<String>, Error> {
        match self.target.as_ref().filter(|_| !self.is_half_returned()) {
            Some(original) => open_transaction(target, original).await,
            None => Ok(None),
        }
    }

    /// Whether the promoted topic's records below `end` can complete those of a compacted original: no rule has changed them.
    pub(crate) async fn can_refill(
        &self,
        pair: &mut Pair<'_, impl Network>,
        end: i64,
    ) -> Result<bool, Error> {
        Ok(!self.is_protected()
            && pair.are_equal(end).await?.unwrap_or(self.source_mark.promotion > 0))
    }
}

impl<N: Network + Clone> Flow<N> {
    /// Compares the target's topic with the promoted topic. Nothing is changed. If an earlier attempt has deleted the original,
    /// the plan has the warnings which that attempt has stored.
    pub async fn plan_return(&self, topic: &Surveyed) -> Result<ReturnPlan, Error> {
        let (mut source, mut target) = self.clients();
        let name = &topic.name;
        let mut fork = (ForkTopic::Absent, None);
        if topic.is_half_returned() || Mark::was_saved(&topic.target_configs.own) {
            target.refresh(None).await?;
            fork = fork_state(&mut target, &fork_topic(name)).await?;
        }
        let acls = self.both_acls(Some(topic)).await?;
        if let Err(error) = acls.both() {
            self.warn(format_args!("the ACLs cannot be compared: {error}"));
        }
        let is_whole = topic.target_mark.stage != Some(Stage::Filling);
        let Some(original) = topic.target.as_ref().filter(|_| is_whole) else {
            let Mark { gaps, stale_keys, .. } =
                Mark::of(fork.1.as_ref().unwrap_or(&topic.target_configs.own)).1;
            return Ok(ReturnPlan {
                has_begun: topic.is_half_returned(),
                stale_keys,
                gaps,
                differences: self.differences_of_access(topic, &acls, true),
                ..ReturnPlan::default()
            });
        };
        let mut plan = self.compare_records(topic, original).await?;
        plan.has_begun = fork.0 == ForkTopic::Receiving;
        if topic.is_unrelated() && original.partitions.len() > topic.source.partitions.len() {
            plan.obstacles.push(format!(
                "{name} has never had the promoted topic's records, and has more partitions. Delete it, and the mirror creates it again"
            ));
        }
        let mut groups = Vec::new();
        if plan.recreates() {
            groups = groups_in(&mut target, |it| it == name).await?;
            let active = groups.iter().filter(|it| it.listed.has_members);
            plan.obstacles.extend(active.map(|it| has_members(&it.listed.name, name)));
        }
        plan.differences = self
            .differences_in_target(&mut target, (topic, original), &plan.forks, &groups)
            .await?;
        let clusters = (&mut source, &mut target);
        let mut states = self.states_for_clients(clusters, (topic, original), &acls).await?;
        // The mirror copies the promoted topic's later records and partitions.
        let (in_use, returned) = &mut states;
        in_use.logs.retain(|index, _| returned.logs.contains_key(index));
        for (index, log) in &mut returned.logs {
            log.end = plan.forks.get(index).map_or(log.end, |(fork, _)| *fork);
            in_use.logs.entry(*index).and_modify(|it| it.end = log.end);
        }
        plan.differences.extend(self.differences_for_clients(topic, &states, &acls));
        if plan.recreates()
            && let Some(fork) = fork_access(&mut target, name).await?
        {
            let [before, after] = [fork.original, fork.after]
                .map(|access| TopicState { access, ..TopicState::default() });
            let rows = differences(&fork_topic(name), &before, &after);
            plan.differences.extend(rows.into_iter().filter(|row| row.needs_consent));
        }
        Ok(plan)
    }

    /// The part of the plan that decides whether the original is created again.
    pub(crate) async fn compare_records(
        &self,
        topic: &Surveyed,
        original: &Topic,
    ) -> Result<ReturnPlan, Error> {
        let (mut source, mut target) = self.clients();
        let (promoted, name) = (&topic.source.name, &topic.name);
        let forks = self.forks(topic, original, topic.is_unrelated()).await?;
        let mut plan = ReturnPlan { forks, ..ReturnPlan::default() };
        let starts = source.offsets(promoted, &topic.source.indices(), EARLIEST).await?;
        let ends = target.offsets(name, &original.indices(), LATEST).await?;
        for ((index, start), end) in starts.into_iter().zip(ends.into_values()) {
            let fork = plan.forks.get(&index).map(|it| it.0);
            let mut pair = Pair(
                Reader::new(&mut source, promoted, index),
                Reader::new(&mut target, name, index),
            );
            // Without numbers, only the control record tells which of two promoted topics is in use.
            if let Some(fork) = fork
                && topic.source_mark.promotion == topic.target_mark.promotion
                && !Mark::was_saved(&topic.target_configs.own)
                && is_promotion(pair.1.seek(fork)).await?
            {
                return Err(Error::Invalid(format!(
                    "{name} in {} was promoted after {promoted}. Run `return --to {}` instead",
                    self.config.target.alias, self.config.source.alias
                )));
            }
            let shared = fork.unwrap_or(end);
            let recorded = topic.source_mark.offsets.get(index as usize);
            let next = recorded.filter(|it| it.0 == shared).map_or(shared, |it| it.1);
            if shared > 0 && next < start {
                plan.gaps.push(format!(
                    "{promoted}-{index} has deleted offsets {next} to {}, which {name} lacks",
                    start - 1
                ));
            }
            if is_compacted(&topic.source_configs) && is_compacted(&topic.target_configs) {
                plan.may_lack_keys |= fork > Some(0) && topic.is_protected();
                Box::pin(self.compare_keys((topic, index), &mut pair, (shared, next), &mut plan))
                    .await?;
            }
        }
        Ok(plan)
    }

    /// Adds the keys of a compacted partition to the plan. Both topics have the offsets below `shared`, and the promoted
    /// topic's own records begin at `next`.
    async fn compare_keys(
        &self,
        (topic, index): (&Surveyed, i32),
        pair: &mut Pair<'_, N>,
        (shared, next): (i64, i64),
        plan: &mut ReturnPlan,
    ) -> Result<(), Error> {
        let (promoted, name) = (&topic.source.name, &topic.name);
        let route = topic.route().expect("the target has the topic");
        let clear_from =
            topic.target_mark.promoted_at(index).filter(|_| self.has_token_keys(topic));
        if let Some(from) = clear_from {
            plan.has_clear_keys |= has_records(pair.1.seek(from), shared).await?;
        }
        let stops = is_thinned(&mut pair.0, next).await?;
        if (stops || clear_from.is_some())
            && let Some(offset) =
                self.deleted_key(pair, (&route, index), clear_from).await?.filter(|it| *it < shared)
        {
            if topic.can_refill(pair, shared).await? {
                plan.has_deleted_keys = true;
            } else {
                let list = if stops { &mut plan.gaps } else { &mut plan.stale_keys };
                list.push(format!(
                    "{promoted}-{index} no longer has the key at offset {offset} of {name}-{index}, nor its tombstone"
                ));
            }
        }
        if self.opposite.is_none() && !topic.source_mark.rule.is_empty() {
            self.warn(format_args!(
                "{promoted} was written with a field rule that this file lacks, or whose key file cannot be read. If its keys are tokens, their changes do not reach {name}"
            ));
        }
        if let Some(offset) = self.key_changed_as_token(pair, &route, next).await? {
            plan.stale_keys.push(format!(
                "a client of {promoted}-{index} has changed or deleted the token of the key at offset {offset} of {name}-{index}. That key keeps its old value"
            ));
        }
        Ok(())
    }

    /// Whether the target's topic is a compacted copy with tokens as keys, and the source has the clear keys.
    pub(crate) fn has_token_keys(&self, topic: &Surveyed) -> bool {
        let (source, target) = (&topic.source_mark, &topic.target_mark);
        self.host.tokenises_keys(&topic.source.name)
            && is_compacted(&topic.target_configs)
            && source.rule.is_empty()
            && !(target.rule.is_empty() || target.is_original)
    }

    /// Makes the target's topic a mirror topic. It is deleted and created again only if the `plan` says so. Returns the
    /// offsets that its fork topic keeps. `progress` is told the bytes of each write.
    pub async fn give_back(
        &self,
        topic: &Surveyed,
        plan: &ReturnPlan,
        progress: &dyn Fn(usize),
    ) -> Result<Forks, Error> {
        let mut target = self.clients().1;
        if topic.target_mark.is_given_up {
            return Err(Error::Invalid(format!(
                "a forced promotion has begun to restore {} from its fork topic. Run `flowstone mirror promote --force` again",
                topic.name
            )));
        }
        if let Some(why) = topic.open_transaction(&mut target).await? {
            return Err(Error::Invalid(why));
        }
        target.refresh(None).await?;
        // The plan has counted on these ACLs, so they come before the first record.
        let takes_acls = topic.gets_acls() && self.deny_readers(&[topic]).await?;
        self.check_readers(topic, takes_acls, &plan.differences).await?;
        if topic.step == Step::Create {
            return self.create_copy(&mut target, topic).await.map(|()| Forks::new());
        }
        Box::pin(self.perform_return(target, topic, plan, progress)).await
    }

    /// The offsets that `original` in the target has, and that the promoted topic has not.
    pub(crate) async fn forks(
        &self,
        topic: &Surveyed,
        original: &Topic,
        is_unrelated: bool,
    ) -> Result<Forks, Error> {
        let (mut source, mut target) = self.clients();
        let promoted = &topic.source;
        let promoted_ends = source.offsets(&promoted.name, &promoted.indices(), LATEST).await?;
        let mut forks = Forks::new();
        for (index, end) in target.offsets(&original.name, &original.indices(), LATEST).await? {
            let recorded = topic.source_mark.promoted_at(index).unwrap_or(end);
            let limit = end.min(recorded).min(promoted_ends.get(&index).copied().unwrap_or(0));
            let mut pair = Pair(
                Reader::new(&mut source, &promoted.name, index),
                Reader::new(&mut target, &original.name, index),
            );
            let mut fork =
                pair.first_difference(limit, topic.is_protected()).await?.unwrap_or(limit);
            // Without a recorded promotion, other contents before its control record may come from a field rule.
            if fork < limit
                && topic.source_mark.promotion == 0
                && !is_promotion(pair.0.seek(fork)).await?
            {
                fork = pair.first_difference(limit, true).await?.unwrap_or(limit);
            }
            if is_unrelated && fork > 0 && pair.are_equal(fork).await? != Some(true) {
                fork = 0;
            }
            if fork < end {
                let batch = pair.1.seek(fork).next().await?.filter(|it| it.0.count > 0);
                forks.insert(index, (batch.map_or(fork, |it| fork.min(it.0.base_offset.0)), end));
            }
        }
        Ok(forks)
    }
}

/// Whether the next batches are those of a promotion: abort markers, and a control batch outside of transactions.
async fn is_promotion(reader: &mut Reader<'_, impl Network>) -> Result<bool, Error> {
    while let Some((header, _)) = reader.next().await?.filter(|it| it.0.attributes.is_control()) {
        if !header.attributes.is_transactional() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a producer's record comes before offset `end`.
pub(crate) async fn has_records(
    reader: &mut Reader<'_, impl Network>,
    end: i64,
) -> Result<bool, Error> {
    while let Some((header, _)) = reader.next().await?.filter(|it| it.0.base_offset.0 < end) {
        if header.count > 0 && !header.attributes.is_control() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether records are missing from this offset on.
async fn is_thinned(reader: &mut Reader<'_, impl Network>, mut next: i64) -> Result<bool, Error> {
    reader.seek(next);
    while let Some((header, _)) = reader.next().await? {
        if lacks_offsets(&header, &mut next) {
            return Ok(true);
        }
    }
    Ok(false)
}
