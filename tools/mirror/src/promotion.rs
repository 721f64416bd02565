//! The promotion of mirror topics: the evidence that they are complete, the fence of their sources, and their record.
//!
//! Invariants:
//!
//! - A topic's end offsets are in its mark before anything else is appended, so a second attempt records the same.
//! - A promotion sets no config with which a topic keeps fewer records.
//! - A promotion leaves an odd number of control records, also if its requests were repeated. `verify` counts them to find
//!   the cluster in which a record was written.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use flowstone_client::mirror::{MirrorState, state_of};
use flowstone_client::{Cluster, Configs, Error, Network, Topic, check};
use flowstone_plan::Difference;
use flowstone_types::Instant;
use flowstone_wire::ErrorCode;

use crate::acl_steps::ClusterAcls;
use crate::acls::read_acls;
use crate::flow::{Flow, RETRY_AFTER};
use crate::lane::resume::LATEST;
use crate::mark::{Mark, Stage, base_of};
use crate::names::fork_topic;
use crate::operations::PartitionStatus;
use crate::reader::{Reader, offset_of};
use crate::survey::{Step, Surveyed};

/// The promotion of some topics of one flow.
pub struct Promotion<'a, N> {
    flow: &'a Flow<N>,
    /// The topics, as the target names them.
    names: Vec<String>,
    /// Those whose sources are known.
    topics: Vec<Surveyed>,
    /// The sources that this promotion has made read-only, by the target's names, with their configs before that.
    fenced: BTreeMap<String, (String, Configs)>,
    /// The offsets at which the topics were promoted.
    promoted: BTreeMap<String, BTreeMap<i32, i64>>,
    /// The sources stay in use, so the topics need only the records that the sources have at the start.
    pub is_drill: bool,
    /// Whether [`Self::catch_up`] has found no fork.
    is_compared: bool,
    /// Tells the operator.
    note: &'a dyn Fn(String),
}

/// A partition of a promoted topic.
#[derive(Debug)]
pub struct Promoted {
    /// The topic in the target.
    pub topic: String,
    /// The partition.
    pub index: i32,
    /// The offset at which the source's records end. `None` if the target lacks the partition.
    pub at: Option<i64>,
    /// The source's end offset, if the source answers.
    pub source_end: Option<i64>,
    /// The offsets of the source that the target lacks, or at which it has other records.
    pub missing: Option<i64>,
}

impl<'a, N: Network + Clone> Promotion<'a, N> {
    /// Nothing is changed yet.
    pub fn new(flow: &'a Flow<N>, names: Vec<String>, note: &'a dyn Fn(String)) -> Self {
        Self {
            flow,
            names,
            topics: Vec::new(),
            fenced: BTreeMap::new(),
            promoted: BTreeMap::new(),
            is_drill: false,
            is_compared: false,
            note,
        }
    }

    /// Finds the sources of the topics. Returns the other selected topics.
    pub async fn survey(&mut self) -> Result<Vec<Surveyed>, Error> {
        let (mut source, mut target) = self.flow.clients();
        let mut all = self.flow.survey(&mut source, &mut target).await?;
        let is_wanted = |it: &mut Surveyed| {
            self.names.contains(&it.name)
                && matches!(it.step, Step::Copy | Step::Promoted)
                && it.target_mark.origin == it.identity
        };
        self.topics = all.extract_if(.., is_wanted).collect();
        Ok(all)
    }

    /// Waits until the topics have all partitions and records of their sources, and compares their last batches.
    pub async fn catch_up(&mut self, deadline: Instant) -> Result<(), Error> {
        let flow = self.flow;
        let mut has_told = false;
        let (mut source, mut target) = flow.clients();
        let mut first_ends = BTreeMap::new();
        loop {
            let others = self.survey().await?;
            if let Some(name) =
                self.names.iter().find(|name| self.topics.iter().all(|it| it.name != **name))
            {
                return Err(
                    match others.into_iter().find(|it| it.name == *name).map(|it| it.step) {
                        Some(Step::Refused(why)) => Error::Invalid(why),
                        Some(Step::Unknown(error)) => error,
                        Some(Step::Return) => Error::Invalid(format!(
                            "{name} has not returned. Run `flowstone mirror return` first"
                        )),
                        _ => Error::Invalid(format!(
                            "the source does not have the original of {name}"
                        )),
                    },
                );
            }
            for topic in &self.topics {
                source.forget(&topic.source.name);
                target.forget(&topic.name);
            }
            let mut partitions = flow.status(&mut source, &mut target, &self.topics).await?;
            for (topic, all) in self.topics.iter().zip(&mut partitions).filter(|_| self.is_drill) {
                for it in all {
                    it.end = *first_ends.entry((topic.name.clone(), it.index)).or_insert(it.end);
                }
            }
            let lag: i64 = partitions.iter().flatten().map(PartitionStatus::lag).sum();
            let is_late = flow.now() >= deadline;
            if lag == 0 || is_late {
                flow.find_differences(&self.topics, &mut partitions, true).await?;
            }
            for (topic, partitions) in self.topics.iter().zip(&partitions) {
                if let Some((index, from)) =
                    partitions.iter().find_map(|it| Some((it.index, it.differs_from?)))
                {
                    return Err(Error::Invalid(topic.difference(index, from)));
                }
            }
            let lack = match self.topics.iter().find(|it| it.lacks_partitions()) {
                Some(grown) => format!("the new partitions of {}", grown.name),
                None if lag > 0 => format!("{lag} offsets"),
                None => {
                    self.is_compared = true;
                    return Ok(());
                }
            };
            if is_late {
                return Err(Error::Invalid(format!(
                    "the target lacks {lack}. Stop the source's producers, and let the mirror run"
                )));
            }
            if !std::mem::replace(&mut has_told, true) {
                (self.note)(format!("waiting for {lack}"));
            }
            flow.sleep(RETRY_AFTER).await;
        }
    }

    /// What the clients of the surveyed topics will find different in the target.
    pub async fn plan(&self) -> Result<Vec<Difference>, Error> {
        self.flow.differences(&mut self.flow.clients(), &Vec::from_iter(&self.topics)).await
    }

    /// Names an open transaction of a source. Its producer may still commit it, while the promotion aborts it in the copy.
    pub async fn open_transaction(&self) -> Result<Option<String>, Error> {
        let mut source = self.flow.clients().0;
        for topic in self.topics.iter().filter(|it| it.takes_producers()) {
            if let Some(why) = open_transaction(&mut source, &topic.source).await? {
                return Ok(Some(why));
            }
        }
        Ok(None)
    }

    /// Waits for the end of open transactions, makes the sources read-only where that is possible, and waits for the records
    /// that they have taken until then.
    pub async fn fence(&mut self, deadline: Instant) -> Result<(), Error> {
        let mut has_waited = false;
        while let Some(why) = self.open_transaction().await? {
            if self.flow.now() >= deadline {
                return Err(Error::Invalid(why));
            }
            if !std::mem::replace(&mut has_waited, true) {
                (self.note)(format!("waiting: {why}"));
            }
            self.flow.sleep(RETRY_AFTER).await;
        }
        let (mut source, mut target) = self.flow.clients();
        target.refresh(Some(&[])).await?;
        for topic in &self.topics {
            let name = &topic.source.name;
            let (state, mark) = Mark::of(&topic.source_configs.own);
            let is_due = state.is_writable() || mark.stage == Some(Stage::Fenced);
            let Some(copy) = topic.target.as_ref().filter(|_| is_due) else { continue };
            let stays_writable = |why: &str| {
                (self.note)(format!(
                    "{name} in {} stays writable: {why}",
                    self.flow.config.source.alias
                ));
            };
            if !topic.source_configs.effective.contains_key(MirrorState::KEY) {
                stays_writable(
                    "only Flowstone has read-only topics. Stop its producers, or remove their ACLs for Write",
                );
                continue;
            }
            let mark = Mark {
                origin: format!("{}/{}", target.id.as_deref().unwrap_or_default(), copy.id),
                // Release 0.1.0 has not counted its promotions, and the state no longer shows them.
                promotion: mark.promotion.max(topic.is_back.into()),
                is_original: mark.is_original || !topic.is_target_original(),
                ..mark.at(Stage::Fenced)
            };
            self.fenced
                .insert(topic.name.clone(), (name.clone(), topic.source_configs.own.clone()));
            // An operator can make a topic writable from this state.
            let read_only = mark.with_state(MirrorState::Promoting);
            match source.alter_topic_configs(name, &read_only, &[]).await {
                Err(error) if !error.may_pass() => {
                    self.fenced.remove(&topic.name);
                    stays_writable(&error.to_string());
                    continue;
                }
                altered => altered?,
            }
            (self.note)(format!(
                "{name} in {} is read-only now. To call off an interrupted promotion, set flowstone.mirror.state=promoted on it",
                self.flow.config.source.alias
            ));
            match close(&mut source, name, &mark).await {
                // Without Write, the check after the promotion finds a record that was under way.
                Err(error) if error.is(ErrorCode::TopicAuthorizationFailed) => {}
                closed => drop(closed?),
            }
            source.alter_topic_configs(name, &read_only, &[]).await?;
            if let Some(why) = open_transaction(&mut source, &topic.source).await? {
                return Err(Error::Invalid(why));
            }
        }
        if self.fenced.is_empty() && !has_waited { Ok(()) } else { self.catch_up(deadline).await }
    }

    /// After a failure: makes the sources writable again whose copies are untouched.
    pub async fn unfence(&mut self) {
        let (mut source, mut target) = self.flow.clients();
        for (copy, (name, before)) in std::mem::take(&mut self.fenced) {
            // Another command may have promoted the copy.
            let read = async |target: &mut Cluster<N>| target.topic_config(&copy).await;
            if !target.retry(target.timeout, read).await.is_ok_and(|it| Mark::follows(&it.own)) {
                (self.note)(format!(
                    "{name} in {} stays read-only, because its copy may be promoted. If it is not, set flowstone.mirror.state=promoted on {name} to call off the promotion",
                    self.flow.config.source.alias
                ));
                continue;
            }
            let (state, mark) = Mark::of(&before);
            let restore = async |source: &mut Cluster<N>| {
                let through =
                    [(MirrorState::KEY.to_owned(), MirrorState::Promoting.name().to_owned())];
                source.alter_topic_configs(&name, &through.into(), &[]).await?;
                let (set, delete): (Configs, Configs) = mark
                    .with_state(state)
                    .into_iter()
                    .partition(|(key, _)| before.contains_key(key));
                source
                    .alter_topic_configs(&name, &set, &delete.into_keys().collect::<Vec<_>>())
                    .await
            };
            let is_restored = source.retry(source.timeout, restore).await.is_ok();
            let outcome = if is_restored && state.is_writable() {
                "is writable again"
            } else {
                "stays read-only. Run the command again"
            };
            (self.note)(format!("{name} in {} {outcome}", self.flow.config.source.alias));
        }
    }

    /// Copies the groups, the configs and the ACLs once more. Names the groups and the configs that stay different.
    pub async fn hand_over(&self) -> Result<(), Error> {
        let flow = self.flow;
        let mut clients = self.flow.clients();
        let mut compared = Vec::new();
        if !self.is_compared {
            compared = flow.status(&mut clients.0, &mut clients.1, &self.topics).await?;
            flow.find_differences(&self.topics, &mut compared, true).await?;
        }
        flow.hand_over_groups(&self.topics, &compared, false, self.note).await?;
        for topic in &self.topics {
            let differences = match flow.sync_configs(&mut clients.1, topic, false).await {
                Err(error) if !error.may_pass() => vec![error.to_string()],
                synced => synced?,
            };
            for difference in differences {
                (self.note)(format!("{}: {difference}", topic.name));
            }
        }
        let topics = self.topics.iter().filter_map(Surveyed::copying).collect();
        if let Err(error) = Box::pin(flow.change_acls(&mut clients, topics, true)).await {
            (self.note)(format!("the ACLs are not copied: {error}"));
        }
        Ok(())
    }

    /// Names what [`Self::hand_over`] would change, and what would stay different.
    pub async fn rehearse(&self) -> Result<(), Error> {
        let flow = self.flow;
        let mut clients = self.flow.clients();
        flow.hand_over_groups(&self.topics, &[], true, self.note).await?;
        for topic in &self.topics {
            let decision = flow.plan_configs(&mut clients.1, topic, false).await?;
            for line in [decision.changes, decision.differences].concat() {
                (self.note)(format!("{}: {line}", topic.name));
            }
        }
        let notes = flow.acl_notes(&mut clients, &Vec::from_iter(&self.topics)).await;
        notes.into_iter().for_each(self.note);
        Ok(())
    }

    /// Promotes one topic after the other. An error names the topic that has failed.
    pub async fn promote(&mut self) -> Result<(), (String, Error)> {
        let mut target = self.flow.clients().1;
        let acls = target.retry(target.timeout, async |target| read_acls(target).await).await.ok();
        for name in &self.names {
            let promoted = self.promote_one(&mut target, name, acls.as_ref()).await;
            let is_untouched =
                promoted.as_ref().is_err_and(|it| it.is(ErrorCode::TopicAuthorizationFailed));
            if !is_untouched {
                self.fenced.remove(name);
            }
            self.promoted.insert(name.clone(), promoted.map_err(|error| (name.clone(), error))?);
        }
        Ok(())
    }

    async fn promote_one(
        &self,
        target: &mut Cluster<N>,
        name: &str,
        acls: Option<&ClusterAcls>,
    ) -> Result<BTreeMap<i32, i64>, Error> {
        let flow = self.flow;
        let topic = self.topics.iter().find(|it| it.name == name);
        let configs = Box::pin(self.whole_topic(target, name)).await?;
        let (state, mut mark) = Mark::of(&configs);
        if state.is_writable() {
            return Err(Error::Invalid(format!("{name} is not a read-only mirror topic")));
        }
        assert_ne!(mark.stage, Some(Stage::Filling), "the topic has all its records");
        if state == MirrorState::Following || mark.stage.is_some() {
            // The other topic was promoted after this one was fenced.
            mark.promotion += u32::from(mark.stage == Some(Stage::Fenced));
            mark = mark.after_return();
            let ends = close(target, name, &mark.at(Stage::Closing)).await?;
            target
                .transactions_to_abort(name)
                .await
                .unwrap_or_default()
                .into_iter()
                .for_each(self.note);
            let has_rule = flow.host.rule_for(&flow.name_in_source(name), false) != Ok(None);
            mark = Mark {
                stage: None,
                promotion: mark.promotion.max(topic.map_or(0, |it| it.source_mark.promotion)) + 1,
                alias: flow.config.source.alias.clone(),
                offsets: ends.into_values().map(|end| (end, end)).collect(),
                base_configs: Some(base_of(configs)),
                promoted_acls: acls.and_then(|it| it.digests(name)),
                keeps_more: false,
                backup: String::new(),
                is_original: mark.is_original || topic.is_some_and(Surveyed::is_failed_over),
                is_drill: self.is_drill,
                is_protected: mark.is_protected
                    || !mark.rule.is_empty()
                    || topic.map_or(has_rule, Surveyed::is_protected),
                ..mark
            };
            target.alter_topic_configs(name, &mark.with_state(MirrorState::Promoting), &[]).await?;
        }
        let mut ends = target.forget_source(name).await?;
        let nexts = target.offsets(name, &ends.keys().copied().collect::<Vec<_>>(), LATEST).await?;
        for ((recorded, end), (index, next)) in
            mark.offsets.iter_mut().zip(ends.values_mut()).zip(nexts)
        {
            (*end, recorded.1) =
                (recorded.0, Box::pin(make_odd(target, (name, index), recorded.0..next)).await?);
        }
        target.alter_topic_configs(name, &mark.with_state(MirrorState::Promoted), &[]).await?;
        // The next command must find the promotion.
        let deadline = self.flow.now().after(target.timeout);
        while self.flow.now() < deadline
            && target.topic_config(name).await.is_ok_and(|it| !state_of(&it.own).0.is_writable())
        {
            self.flow.sleep(flowstone_client::RETRY_EVERY).await;
        }
        Ok(ends)
    }

    /// The own configs of a topic, once no return has a part of it elsewhere.
    async fn whole_topic(&self, target: &mut Cluster<N>, name: &str) -> Result<Configs, Error> {
        let own = target.topic_config(name).await.map(|it| it.own);
        let is_deleted = own.as_ref().is_err_and(|it| it.is(ErrorCode::UnknownTopicOrPartition));
        if (own.is_err() && !is_deleted)
            || !self.flow.give_up_return(name, own.clone().ok()).await?
        {
            return own;
        }
        target.forget(name);
        (self.note)(format!(
            "the return of {name} had not ended, and is given up. If {} still exists, it has records that {name} lacks",
            fork_topic(name)
        ));
        let read = async |target: &mut Cluster<N>| {
            let found = target.topic_config(name).await?.own;
            let is_behind = Mark::of(&found).1.stage == Some(Stage::Filling);
            let code = if is_behind { ErrorCode::UnknownTopicOrPartition } else { ErrorCode::None };
            check(|| format!("topic {name}"), code as i16, None).map(|()| found)
        };
        target.retry(target.timeout, read).await
    }

    /// The partitions of the promoted topics. The sources are asked again: one that is not fenced may have grown.
    pub async fn result(&self) -> Vec<Promoted> {
        let (mut source, mut target) = self.flow.clients();
        let compared = async {
            let mut all = self.flow.status(&mut source, &mut target, &self.topics).await?;
            for (topic, partitions) in self.topics.iter().zip(&mut all) {
                for it in partitions {
                    it.copied = self
                        .promoted
                        .get(&topic.name)
                        .and_then(|ends| ends.get(&it.index).copied().filter(|end| *end > 0));
                }
            }
            self.flow.find_differences(&self.topics, &mut all, true).await.map(|()| all)
        };
        let compared =
            compared.await.inspect_err(|error| (self.note)(error.to_string())).unwrap_or_default();
        let mut rows = Vec::new();
        for (name, ends) in &self.promoted {
            let of_source = self.topics.iter().zip(&compared).find(|(it, _)| it.name == *name);
            let of_source = of_source.map_or(&[][..], |(_, partitions)| partitions);
            rows.extend((0..ends.len().max(of_source.len())).map(|index| {
                Promoted {
                    topic: name.clone(),
                    index: index as i32,
                    at: ends.get(&(index as i32)).copied(),
                    source_end: of_source.get(index).map(|it| it.end),
                    missing: (!of_source.is_empty())
                        .then(|| of_source.get(index).map_or(0, PartitionStatus::lag)),
                }
            }));
        }
        rows
    }
}

/// Adds a control record to the `offsets` of a promotion that has an even number of them. Returns the offset after them.
async fn make_odd(
    cluster: &mut Cluster<impl Network>,
    (topic, index): (&str, i32),
    mut offsets: Range<i64>,
) -> Result<i64, Error> {
    while offsets.end - offsets.start > 1 {
        let found =
            Reader::new(cluster, topic, index).seek(offsets.start).promotions(offsets.end).await?;
        if found.is_empty() || found.len() % 2 == 1 {
            break;
        }
        cluster.write_promotion((topic, index)).await?;
        offsets.end = offset_of(cluster, topic, index, LATEST).await?;
    }
    Ok(offsets.end)
}

/// Gives a topic a mark that no producer and no mirror has. Returns its final end offsets.
pub(crate) async fn close(
    cluster: &mut Cluster<impl Network>,
    topic: &str,
    mark: &Mark,
) -> Result<BTreeMap<i32, i64>, Error> {
    let mark = mark.to_string();
    let mut ends = BTreeMap::new();
    cluster.mark_mirror(topic, &mark).await?;
    cluster.forget(topic);
    for index in cluster.topic_soon(topic).await?.indices() {
        // Only a leader with the mark takes this write. The response waits until all earlier records are committed.
        ends.insert(index, cluster.write_mirrored((topic, index), &mark, 0, &Bytes::new()).await?);
    }
    Ok(ends)
}

/// Names an open transaction. A read-only topic takes no markers, so its commit would be acknowledged and have no effect.
pub(crate) async fn open_transaction(
    cluster: &mut Cluster<impl Network>,
    topic: &Topic,
) -> Result<Option<String>, Error> {
    let name = &topic.name;
    Ok(cluster.open_transactions(topic).await?.pop_first().map(|(index, offset)| format!(
        "{name}-{index} has an open transaction from offset {offset} on. Stop its producer, and wait for transaction.timeout.ms or run `flowstone transactions abort`"
    )))
}
