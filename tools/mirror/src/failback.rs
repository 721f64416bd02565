//! The return: a topic becomes a mirror topic of the topic that was promoted in its place.
//!
//! The two topics share their records up to the offsets that the promotion has recorded, unless a comparison finds an
//! earlier difference. `fork.rs` moves the records beyond that. A topic that only has the original's name shares none.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_client::{Cluster, Error, Network, Topic};
use flowstone_protect::Fingerprint;
use flowstone_wire::ErrorCode;

use crate::compare::Pair;
use crate::flow::{Clients, Flow};
use crate::fork::{fork_rules, fork_state};
use crate::gaps::{doubtful_key, lacks_offsets};
use crate::groups::{groups_in, has_members};
use crate::lane::resume::{EARLIEST, LATEST};
use crate::mark::{Mark, Stage};
use crate::names::fork_topic;
use crate::promotion::open_transaction;
use crate::reader::{Reader, is_promotion};
use crate::return_steps::ForkTopic;
use crate::survey::{Step, Surveyed};
use crate::topic_configs::is_compacted;

/// For each partition that has forked: the offset of the fork, and the original's end offset.
pub type Forks = BTreeMap<i32, (i64, i64)>;

/// What a return would do with a topic.
#[derive(Default, Debug)]
pub struct ReturnPlan {
    /// The topic must be deleted and created again: it has a fork, or keys that no later tombstone would delete, or an earlier
    /// attempt has begun to move its records.
    pub recreates: bool,
    /// The records that the promoted topic lacks.
    pub forks: Forks,
    /// Why the mirror will stop partitions after the return.
    pub gaps: Vec<String>,
    /// What else the operator must know.
    pub notes: BTreeSet<String>,
    /// Why the topic cannot return now.
    pub obstacles: Vec<String>,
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

    /// Whether a return would replace a topic that a drill has left in use.
    pub fn returns_after_drill(&self) -> bool {
        self.source_mark.is_drill && self.awaits_return() && !self.is_half_returned()
    }

    /// Whether the target's topic is a mirror topic of the topic that was promoted in its place.
    pub fn has_returned(&self) -> bool {
        self.step == Step::Copy && self.returns
    }

    /// Names an open transaction of the original in `target`, which prevents its return. A topic that has never taken
    /// producers gets its markers from the promoted topic.
    pub async fn open_transaction(
        &self,
        target: &mut Cluster<impl Network>,
    ) -> Result<Option<String>, Error> {
        match self
            .target
            .as_ref()
            .filter(|_| !self.is_half_returned() && !self.awaits_later_records())
        {
            Some(original) => open_transaction(target, original).await,
            None => Ok(None),
        }
    }

    /// Names the offsets after the `shared` ones that a partition of the promoted topic with this start has deleted.
    fn name_gap(&self, (index, start): (i32, i64), shared: i64) -> Option<String> {
        let next = self.gap(index, shared, start).filter(|_| shared > 0)?;
        let promoted = &self.source.name;
        let name = &self.name;
        let last = start - 1;
        Some(format!("{promoted}-{index} has deleted offsets {next} to {last}, which {name} lacks"))
    }

    /// Names the offsets from `first` on that the original's producers have written, and that come back through a field rule.
    fn name_protected(&self, index: i32, first: i64) -> Option<String> {
        let last = self.source_mark.promoted_at(index)? - 1;
        let name = &self.name;
        (first <= last && self.is_against_rule()).then(|| format!(
            "{name}-{index} gets offsets {first} to {last} from a copy with a field rule, so fields may be masked, encrypted or missing"
        ))
    }

    /// Says that the keys of a compacted topic come back as the tokens of a field rule.
    pub fn name_token_keys(&self) -> Option<String> {
        let has_tokens = Fingerprint::may_have_token_keys(&self.source_mark.rule);
        let promoted = &self.source.name;
        let name = &self.name;
        (has_tokens && self.is_against_rule() && is_compacted(&self.source_configs)).then(|| format!(
            "{name} is compacted, and a field rule may have given {promoted} tokens as keys. A record that comes back with a token as its key neither replaces nor deletes the record with the real key. Write such records again with their real keys after the failback"
        ))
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
    /// Compares the target's topic with the promoted topic. Nothing is changed.
    pub async fn plan_return(
        &self,
        clients: &mut Clients<N>,
        topic: &Surveyed,
    ) -> Result<ReturnPlan, Error> {
        let name = &topic.name;
        let saved = fork_topic(&topic.name);
        let is_whole = topic.target_mark.stage != Some(Stage::Filling);
        let Some(original) = topic.target.as_ref().filter(|_| is_whole) else {
            let promoted = &topic.source.name;
            let has_begun = topic.is_half_returned();
            let starts = clients.0.offsets(promoted, &topic.source.indices(), EARLIEST).await?;
            let shared = |index| topic.source_mark.promoted_at(index).filter(|_| has_begun);
            let gaps =
                starts.into_iter().filter_map(|it| topic.name_gap(it, shared(it.0)?)).collect();
            return Ok(ReturnPlan { recreates: has_begun, gaps, ..ReturnPlan::default() });
        };
        let mut plan = self.compare_records(clients, topic, original).await?;
        let target = &mut clients.1;
        if Mark::was_at(&topic.target_configs.own, Stage::Saving) {
            target.refresh(None).await?;
            plan.recreates |= fork_state(target, &saved).await?.0 == ForkTopic::Receiving;
        }
        if topic.is_unrelated() && original.partitions.len() > topic.source.partitions.len() {
            plan.obstacles.push(format!(
                "{name} has never had the promoted topic's records, and has more partitions. Save the records that you need from it, delete it, and run the command again"
            ));
        }
        if !plan.recreates {
            return Ok(plan);
        }
        for (group, offsets) in groups_in(target, name).await? {
            let id = &group.name;
            plan.obstacles.extend(group.has_members.then(|| has_members(id, name)));
            for ((_, index), it) in &offsets {
                let fork = plan.forks.get(index).map(|it| it.0).filter(|fork| *fork < it.offset);
                plan.notes.extend(fork.map(|fork| {
                    format!("group {id} moves back from offset {} to the fork at {fork} in {name}-{index}", it.offset)
                }));
            }
        }
        for rule in fork_rules(target, name).await?.1 {
            plan.notes.insert(format!("{saved} will have the ACL {rule}, which {name} lacks"));
        }
        Ok(plan)
    }

    /// The part of the plan that decides whether the original is created again.
    async fn compare_records(
        &self,
        clients: &mut Clients<N>,
        topic: &Surveyed,
        original: &Topic,
    ) -> Result<ReturnPlan, Error> {
        let promoted = &topic.source.name;
        let name = &topic.name;
        let forks = forks(clients, topic, original, topic.is_unrelated()).await?;
        let mut plan = ReturnPlan { recreates: !forks.is_empty(), forks, ..ReturnPlan::default() };
        let (source, target) = clients;
        let starts = source.offsets(promoted, &topic.source.indices(), EARLIEST).await?;
        let ends = target.offsets(name, &original.indices(), LATEST).await?;
        for ((index, start), end) in starts.into_iter().zip(ends.into_values()) {
            let fork = plan.forks.get(&index).map(|it| it.0);
            let mut pair = topic.pair(source, target, index);
            // Without numbers, only the control record tells which of two promoted topics is in use.
            if let Some(fork) = fork
                && topic.source_mark.promotion == topic.target_mark.promotion
                && !Mark::was_at(&topic.target_configs.own, Stage::Saving)
                && is_at_promotion(pair.1.seek(fork)).await?
            {
                return Err(Error::Invalid(format!(
                    "{name} in {} was promoted after {promoted}. Run `return --to {}` instead",
                    self.config.target.alias, self.config.source.alias
                )));
            }
            let shared = fork.unwrap_or(end);
            plan.gaps.extend(topic.name_gap((index, start), shared));
            plan.notes.extend(topic.name_protected(index, shared.max(start)));
            if is_compacted(&topic.source_configs) && is_compacted(&topic.target_configs) {
                if fork > Some(0) && topic.is_protected() {
                    plan.notes.insert(format!(
                        "{name} has a field rule, so it cannot get the keys of the promoted topic. It may lack the keys that are in its fork topic"
                    ));
                }
                Box::pin(self.compare_keys((topic, index), &mut pair, shared, &mut plan)).await?;
            }
        }
        Ok(plan)
    }

    /// Adds the keys of a compacted partition to the plan. Both topics have the offsets below `shared`.
    async fn compare_keys(
        &self,
        (topic, index): (&Surveyed, i32),
        pair: &mut Pair<'_, N>,
        shared: i64,
        plan: &mut ReturnPlan,
    ) -> Result<(), Error> {
        let promoted = &topic.source.name;
        let name = &topic.name;
        let mut next = topic.source_mark.next_record(index, shared);
        let clear_from =
            topic.target_mark.promoted_at(index).filter(|_| self.has_token_keys(topic));
        if let Some(from) = clear_from
            && pair.1.seek(from).has_records(shared).await?
        {
            plan.recreates = true;
            plan.notes.insert(format!(
                "{name} has clear keys from the failover, which no tombstone of the mirror would delete. It is created again with their tokens"
            ));
        }
        let thinned = pair.0.seek(next).find(i64::MAX, |it| lacks_offsets(it, &mut next));
        let stops = thinned.await?.is_some();
        if (stops || clear_from.is_some())
            && let Some(offset) =
                self.deleted_key(pair, promoted, clear_from).await?.filter(|it| *it < shared)
        {
            if topic.can_refill(pair, shared).await? {
                plan.recreates = true;
                plan.notes.insert(format!(
                    "{name} has keys that the promoted topic has deleted. It is created again without them"
                ));
            } else if stops && !topic.is_against_rule() {
                plan.gaps.push(format!(
                    "{promoted}-{index} no longer has the key at offset {offset} of {name}-{index}, nor its tombstone"
                ));
            } else {
                plan.notes.insert(doubtful_key(name, index, offset));
            }
        }
        Ok(())
    }

    /// Whether the target's topic is a compacted copy with tokens as keys, and the source has the clear keys.
    pub(crate) fn has_token_keys(&self, topic: &Surveyed) -> bool {
        let source = &topic.source_mark;
        let target = &topic.target_mark;
        self.host.tokenises_keys(&topic.source.name)
            && is_compacted(&topic.target_configs)
            && source.rule.is_empty()
            && !(target.rule.is_empty() || topic.is_failed_over())
    }

    /// Makes the target's topic a mirror topic. It is deleted and created again only if the `plan` says so. Returns the
    /// offsets that its fork topic keeps. `progress` is told the bytes of each write.
    pub async fn give_back(
        &self,
        clients: &mut Clients<N>,
        topic: &Surveyed,
        plan: &ReturnPlan,
        progress: &dyn Fn(usize),
    ) -> Result<Forks, Error> {
        if topic.target_mark.is_given_up {
            return Err(Error::Invalid(format!(
                "a forced promotion has begun to restore {} from its fork topic. Run `flowstone mirror promote --force` again",
                topic.name
            )));
        }
        if let Some(why) = topic.open_transaction(&mut clients.1).await? {
            return Err(Error::Invalid(why));
        }
        self.prepare_acls(clients, &[topic]).await?;
        clients.1.refresh(None).await?;
        if topic.step != Step::Create {
            return Box::pin(self.perform_return(clients, topic, plan.recreates, progress)).await;
        }
        let target = &mut clients.1;
        let name = &topic.name;
        match self.create_copy(target, topic).await {
            // A running mirror creates the topic too.
            Err(error) if error.is(ErrorCode::TopicAlreadyExists) => {
                let read = async |target: &mut Cluster<N>| target.topic_config(name).await;
                let own = target.retry(target.timeout, read).await?.own;
                if Mark::of(&own).1.origin != topic.identity {
                    return Err(Error::Invalid(format!("a client has created {name} meanwhile")));
                }
            }
            created => created?,
        }
        Ok(Forks::new())
    }
}

/// The offsets that `original` in the target has, and that the promoted topic has not.
pub(crate) async fn forks(
    (source, target): &mut Clients<impl Network>,
    topic: &Surveyed,
    original: &Topic,
    is_unrelated: bool,
) -> Result<Forks, Error> {
    let promoted = &topic.source;
    let promoted_ends = source.offsets(&promoted.name, &promoted.indices(), LATEST).await?;
    let mut forks = Forks::new();
    for (index, end) in target.offsets(&original.name, &original.indices(), LATEST).await? {
        let recorded =
            if is_unrelated { 0 } else { topic.source_mark.promoted_at(index).unwrap_or(end) };
        let limit = end.min(recorded).min(promoted_ends.get(&index).copied().unwrap_or(0));
        let mut pair = Pair(
            Reader::new(source, &promoted.name, index),
            Reader::new(target, &original.name, index),
        );
        let mut fork = pair.first_difference(limit, topic.is_protected()).await?.unwrap_or(limit);
        // Without a recorded promotion, other contents before its control record may come from a field rule.
        if fork < limit
            && topic.source_mark.promotion == 0
            && !is_at_promotion(pair.0.seek(fork)).await?
        {
            fork = pair.first_difference(limit, true).await?.unwrap_or(limit);
        }
        let is_later = topic.source_mark.promotion > topic.target_mark.promotion;
        if is_later && fork + 1 == end && have_promotion_at(&mut pair, fork).await? {
            continue;
        }
        if fork < end {
            let batch = pair.1.seek(fork).next().await?.filter(|it| it.0.count > 0);
            forks.insert(index, (batch.map_or(fork, |it| fork.min(it.0.base_offset.0)), end));
        }
    }
    Ok(forks)
}

/// Whether both topics have the control record of a promotion at this offset. `flowstone tiered restore` has written that of
/// the original.
async fn have_promotion_at(pair: &mut Pair<'_, impl Network>, offset: i64) -> Result<bool, Error> {
    Ok(pair.1.seek(offset).promotions(offset + 1).await? == [offset]
        && pair.0.seek(offset).promotions(offset + 1).await? == [offset])
}

/// Whether the next batches are those of a promotion: abort markers, and a control batch outside of transactions.
async fn is_at_promotion(reader: &mut Reader<'_, impl Network>) -> Result<bool, Error> {
    let found = reader.find(i64::MAX, |it| is_promotion(it) || !it.attributes.is_control()).await?;
    Ok(found.is_some_and(|it| is_promotion(&it.0)))
}
