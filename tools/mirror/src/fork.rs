//! Performs the steps of a return, which `return_steps.rs` decides.

use std::collections::BTreeMap;

use bytes::Bytes;
use flowstone_client::mirror::{MirrorState, REGISTRY_OWNER, marking, state_of};
use flowstone_client::topic_configs::fit;
use flowstone_client::{Acl, Cluster, Configs, Error, IsolationLevel, Network, NewTopic, Topic};
use flowstone_plan::{Access, Rule};

use crate::compare::Pair;
use crate::deletion::{delete_topic, keep_starts, new_topic_soon};
use crate::failback::{Forks, forks};
use crate::filling::Filling;
use crate::flow::{Clients, Flow};
use crate::groups::carry_offsets;
use crate::keys::View;
use crate::lane::resume::{EARLIEST, LATEST};
use crate::mark::{Mark, Stage, base_of};
use crate::names::fork_topic;
use crate::promotion::close;
use crate::reader::{Reader, offset_of};
use crate::refill::refill;
use crate::return_steps::{Action, ForkTopic, Original, must_fill_again, new_fork, steps};
use crate::rights::unless_refused;
use crate::survey::Surveyed;
use crate::topic_configs::is_compacted;

/// With these configs, a topic takes every batch and keeps it. The marks have the original's own values meanwhile.
const KEEPING: [(&str, &str); 5] = [
    ("cleanup.policy", "delete"),
    ("max.message.bytes", "1073741824"),
    ("retention.bytes", "-1"),
    ("retention.ms", "-1"),
    ("segment.bytes", "1073741824"),
];

/// One attempt of a return.
struct Attempt<'a, N: Network> {
    flow: &'a Flow<N>,
    /// `None` if a forced promotion gives the return up. The source is then not asked.
    topic: Option<&'a Surveyed>,
    name: &'a str,
    clients: &'a mut Clients<N>,
    fork_name: String,
    /// The mark of the closed original, and of the fork topic.
    saving: Mark,
    /// The configs of both topics while records move between them.
    configs: Configs,
    /// The final end offsets of the original. Empty if an earlier attempt has promoted the fork topic.
    ends: BTreeMap<i32, i64>,
    /// The offsets that the fork topic keeps.
    kept: Forks,
    /// The topic of this name that this attempt has deleted. A broker may still list it.
    deleted: Option<Topic>,
    progress: &'a dyn Fn(usize),
}

impl<'a, N: Network + Clone> Attempt<'a, N> {
    /// `saving` is the mark of the closed original, and `configs` are its own configs.
    fn new(
        flow: &'a Flow<N>,
        clients: &'a mut Clients<N>,
        name: &'a str,
        (saving, mut configs): (Mark, Configs),
    ) -> Self {
        configs.extend(KEEPING.map(|(key, value)| (key.to_owned(), value.to_owned())));
        // Only a compacted topic may have an owner. The mark has this config until the release.
        configs.remove(REGISTRY_OWNER);
        Self {
            flow,
            topic: None,
            name,
            clients,
            fork_name: fork_topic(name),
            saving,
            configs,
            ends: BTreeMap::new(),
            kept: Forks::new(),
            deleted: None,
            progress: &drop,
        }
    }

    /// Returns the offsets that the fork topic keeps.
    async fn run(mut self, steps: Vec<Action>) -> Result<Forks, Error> {
        for action in steps {
            Box::pin(self.perform(action)).await?;
        }
        Ok(self.kept)
    }

    async fn perform(&mut self, action: Action) -> Result<(), Error> {
        let name = self.name;
        match action {
            Action::Close => self.ends = close(&mut self.clients.1, name, &self.saving).await?,
            Action::Follow => self.follow().await?,
            Action::CreateFork => {
                let new = like(self.original(), &self.fork_name, &self.configs, &self.saving);
                self.clients.1.create_topic(&new).await?;
            }
            Action::Save => self.save().await?,
            Action::DeleteOriginal => self.delete_original().await?,
            Action::Recreate => {
                let saved = self.clients.1.topic_soon(&self.fork_name).await?;
                let new = like(&saved, name, &self.configs, &self.saving.at(Stage::Filling));
                self.clients.1.create_topic(&new).await?;
            }
            Action::Fill => self.fill().await?,
            Action::PromoteFork => drop(self.clients.1.promote(&self.fork_name).await?),
            Action::TrimFork => self.trim_fork().await?,
            Action::Release => self.release().await?,
        }
        Ok(())
    }

    fn surveyed(&self) -> &'a Surveyed {
        self.topic.expect("a return is given up only after these steps")
    }

    fn original(&self) -> &Topic {
        self.surveyed().target.as_ref().expect("these steps come before its deletion")
    }

    async fn follow(&mut self) -> Result<(), Error> {
        let topic = self.surveyed();
        let original = self.clients.1.topic(self.name).await?;
        if !forks(self.clients, topic, &original, self.saving.is_unrelated).await?.is_empty() {
            return Err(Error::Invalid(new_fork(self.name)));
        }
        self.flow.sync_configs(&mut self.clients.1, topic, false).await?;
        self.clients.1.mark_mirror(self.name, &self.saving.after_return().to_string()).await
    }

    async fn save(&mut self) -> Result<(), Error> {
        let topic = self.surveyed();
        let Self { flow, clients: (_, target), fork_name, saving, ends, progress, .. } = self;
        let saved = target.topic_soon(fork_name).await?;
        let missing = fork_rules(target, &topic.name).await?.0.into_iter();
        flow.create_acls(target, missing.map(|it| Acl::on(fork_name, it)).collect()).await?;
        let mut reading = flow.clients().1;
        let mark = saving.to_string();
        for (&index, &end) in &*ends {
            let to = Filling::new(flow, target, ((fork_name, index), &mark), 0, *progress).await?;
            let mut from = Reader::new(&mut reading, &topic.name, index);
            to.copy(&mut from, View::Stored, end).await?;
        }
        let starts = target.offsets(&topic.name, &saved.indices(), EARLIEST).await?;
        keep_starts(target, fork_name, starts, ends).await?;
        carry_offsets(target, &topic.name, &saved, ends).await
    }

    /// During the copy, an operator may have opened the original or trimmed the fork topic, and an unclean election may have
    /// cut the fork topic.
    async fn delete_original(&mut self) -> Result<(), Error> {
        let original = self.original().clone();
        let Self { clients: (_, target), fork_name, name, saving, .. } = self;
        let mark = saving.to_string();
        target.forget(name);
        for index in target.topic_soon(name).await?.indices() {
            // Only a leader with the mark takes these writes. So the original is still closed, and the fork topic is its copy.
            let end = target.write_mirrored((name, index), &mark, 0, &Bytes::new()).await?;
            let saved_end =
                target.write_mirrored((fork_name, index), &mark, 0, &Bytes::new()).await?;
            let saved_start = offset_of(target, fork_name, index, EARLIEST).await?;
            let mut reader = Reader::new(target, name, index);
            let lacks_first =
                reader.start().await? < saved_start && reader.has_records(saved_start).await?;
            if saved_end < end || lacks_first {
                return Err(Error::Invalid(format!(
                    "{fork_name} lacks records of {name}-{index}, so {name} is not deleted. If that happens again, delete {fork_name}"
                )));
            }
        }
        delete_topic(target, self.deleted.insert(original)).await
    }

    /// Takes the end offsets of the fork topic for those of the original.
    async fn read_saved_ends(&mut self) -> Result<Topic, Error> {
        self.clients.1.forget(&self.fork_name);
        let saved = self.clients.1.topic_soon(&self.fork_name).await?;
        self.ends = self.clients.1.offsets(&saved.name, &saved.indices(), LATEST).await?;
        Ok(saved)
    }

    async fn fill(&mut self) -> Result<(), Error> {
        let saved = self.read_saved_ends().await?;
        let Self { flow, topic, name, clients, fork_name, saving, ends, progress, .. } = self;
        let topic = *topic;
        let name = *name;
        let starts = clients.1.offsets(fork_name, &saved.indices(), EARLIEST).await?;
        let mut forked = Forks::new();
        if let Some(topic) = topic {
            forked = forks(clients, topic, &saved, saving.is_unrelated).await?;
        }
        let (source, target) = &mut **clients;
        let mut reading = flow.clients().1;
        let created = new_topic_soon(target, name, self.deleted.as_ref()).await?;
        let mark = saving.at(Stage::Filling).to_string();
        if saving.is_given_up {
            target.mark_mirror(name, &mark).await?;
        }
        let promoted = topic.map_or_else(|| flow.name_in_source(name), |it| it.source.name.clone());
        let mut filled = BTreeMap::new();
        for (&index, &end) in &*ends {
            let until = forked.get(&index).map_or(end, |(fork, _)| *fork);
            let tokens = |from| View::Tokens(&promoted, from);
            let start = starts.get(&index).copied().unwrap_or(0);
            let to = Filling::new(flow, target, ((name, index), &mark), start, *progress).await?;
            let mut pair = Pair(
                Reader::new(source, &promoted, index),
                Reader::new(&mut reading, fork_name, index),
            );
            if let Some(topic) = topic.filter(|_| until > 0 && saving.is_compacted)
                && topic.can_refill(&mut pair, until).await?
            {
                Box::pin(refill(&mut pair, to, until)).await?;
            } else {
                let view = saving.promoted_at(index).map_or(View::Stored, tokens);
                to.copy(&mut pair.1, view, until).await?;
            }
            filled.insert(index, until);
        }
        keep_starts(target, name, starts, &filled).await?;
        carry_offsets(target, fork_name, &created, &filled).await
    }

    async fn trim_fork(&mut self) -> Result<(), Error> {
        let is_resumed = self.ends.is_empty();
        if is_resumed {
            self.read_saved_ends().await?;
        }
        let Self { clients: (_, target), name, fork_name, ends, kept, .. } = self;
        let indices: Vec<i32> = ends.keys().copied().collect();
        // The promotion has aborted the transactions that were open at the fork. The original may have committed them.
        let stable =
            target.visible_offsets(name, &indices, LATEST, IsolationLevel::ReadCommitted).await?;
        let filled = target.offsets(name, &indices, LATEST).await?;
        let mut has_any = false;
        for (((index, from), fork), end) in
            stable.iter().zip(filled.into_values()).zip(ends.values())
        {
            // The ends of a promoted fork topic include the control records of that promotion.
            let mut reader = Reader::new(target, fork_name, *index);
            if from < end && (!is_resumed || reader.seek(*from).has_records(*end).await?) {
                has_any = true;
                kept.extend((fork < *end).then_some((*index, (fork, *end))));
            }
        }
        if !has_any {
            let saved = target.topic(fork_name).await?;
            return delete_topic(target, &saved).await;
        }
        keep_starts(target, fork_name, stable, ends).await
    }

    async fn release(&mut self) -> Result<(), Error> {
        let mut mark = self.saving.after_return();
        // The mirror must not continue a topic that has its records beyond the fork again.
        mark.stage = self.topic.is_none().then_some(Stage::Closing);
        let mut set = self.saving.configs.clone().unwrap_or_else(|| {
            // The mark is that of an earlier release. No retention is guessed.
            let of_source =
                self.topic.into_iter().flat_map(|it| it.source_configs.effective.clone());
            let mut configs = self.configs.clone();
            configs.extend(of_source.filter(|it| !it.0.starts_with("retention.")));
            overridden(configs)
        });
        let delete: Vec<_> =
            KEEPING.iter().map(|it| it.0.to_owned()).filter(|key| !set.contains_key(key)).collect();
        set.extend(marking(&mark.to_string()));
        self.clients.1.alter_topic_configs(self.name, &set, &delete).await
    }
}

impl<N: Network + Clone> Flow<N> {
    /// Makes an original a mirror topic. Returns the offsets that its fork topic keeps. The target's client knows all topics.
    pub(crate) async fn perform_return(
        &self,
        clients: &mut Clients<N>,
        topic: &Surveyed,
        may_recreate: bool,
        progress: &dyn Fn(usize),
    ) -> Result<Forks, Error> {
        let fork_name = fork_topic(&topic.name);
        let (fork, of_fork) = fork_state(&mut clients.1, &fork_name).await?;
        let was_saved = Mark::was_at(&topic.target_configs.own, Stage::Saving);
        let original = match topic.target_mark.stage {
            _ if topic.target.is_none() => Original::Deleted,
            Some(Stage::Saving) => Original::Closed,
            Some(Stage::Filling) => Original::Filling,
            // The fork topic may have only a part of an original that an operator has opened again.
            None if fork == ForkTopic::Receiving && was_saved => Original::Closed,
            Some(Stage::Closing | Stage::Fenced) | None => Original::Open,
        };
        let steps = steps(&topic.name, original, fork, may_recreate).map_err(Error::Invalid)?;
        let begun = if original == Original::Filling || fork == ForkTopic::Receiving {
            // Each write must have the exact text of the mark, and an earlier release has written other fields.
            let both =
                [(&topic.name, Some(&topic.target_configs.own)), (&fork_name, of_fork.as_ref())];
            for (name, own) in both.into_iter().filter_map(|(name, own)| Some((name, own?))) {
                let text = Mark::of(own).1.to_string();
                if matches!(state_of(own), (MirrorState::Following, stored) if stored != text) {
                    clients.1.mark_mirror(name, &text).await?;
                }
            }
            let own = of_fork.unwrap_or_else(|| topic.target_configs.own.clone());
            (Mark::of(&own).1.at(Stage::Saving), own)
        } else {
            self.first_mark(&mut clients.1, topic).await?
        };
        let attempt = Attempt::new(self, clients, &topic.name, begun);
        Attempt { topic: Some(topic), progress, ..attempt }.run(steps).await
    }

    /// Before a promotion: if a return has not ended, gives the topic its records, configs and group offsets back, without the
    /// source. `own` has its configs, if it exists. Returns whether there was such a return.
    pub(crate) async fn give_up_return(
        &self,
        name: &str,
        own: Option<Configs>,
    ) -> Result<bool, Error> {
        let mut original = match own.as_ref().map(Mark::of) {
            None => Original::Deleted,
            Some((MirrorState::None, _)) => Original::Open,
            Some((_, mark)) if mark.stage == Some(Stage::Saving) => Original::Closed,
            Some((_, mark)) if mark.stage == Some(Stage::Filling) => Original::Filling,
            Some(_) => return Ok(false),
        };
        let mut clients = self.clients();
        let fork_name = fork_topic(name);
        let target = &mut clients.1;
        target.refresh(None).await?;
        let (fork, of_fork) = fork_state(target, &fork_name).await?;
        if original != Original::Filling && fork != ForkTopic::Receiving {
            return Ok(false);
        }
        if original == Original::Closed {
            // It is whole, and its fork topic has only copies.
            let saved = target.topic(&fork_name).await?;
            return delete_topic(target, &saved).await.map(|()| true);
        }
        let mut deleted = None;
        if own.as_ref().is_some_and(|it| must_fill_again(&Mark::of(it).1, fork)) {
            let half_filled = target.topic(name).await?;
            delete_topic(target, &half_filled).await?;
            original = Original::Deleted;
            deleted = Some(half_filled);
        }
        let configs = of_fork.or(own).expect("one of the topics exists");
        let saving = Mark { is_given_up: true, ..Mark::of(&configs).1.at(Stage::Saving) };
        let steps = steps(name, original, fork, false).map_err(Error::Invalid)?;
        let attempt = Attempt::new(self, &mut clients, name, (saving, configs));
        Attempt { deleted, ..attempt }.run(steps).await.map(|_| true)
    }

    /// The mark with which an original is closed, and the own configs that it will have after the return.
    async fn first_mark(
        &self,
        target: &mut Cluster<N>,
        topic: &Surveyed,
    ) -> Result<(Mark, Configs), Error> {
        let decision = self.plan_configs(target, topic, false).await?;
        let mut own = fit(&topic.target_configs.own, &topic.target_configs.effective).configs;
        own.retain(|key, _| !decision.delete.contains(key));
        own.extend(decision.set);
        let mut mark = Mark {
            configs: Some(overridden(own.clone())),
            is_compacted: is_compacted(&topic.target_configs),
            is_unrelated: topic.is_unrelated(),
            ..topic.mark_of_copy(&self.config.source.alias).at(Stage::Saving)
        };
        mark.keeps_more |= decision.keeps_more;
        if !mark.is_unrelated && (mark.keeps_more || topic.is_failed_over()) {
            mark.base_configs = Some(base_of(topic.returned_configs().clone()));
        }
        if self.has_token_keys(topic) {
            mark.offsets.clone_from(&topic.target_mark.offsets);
        }
        Ok((mark, own))
    }
}

/// The rules that a fork topic needs, so that it refuses the readers whom its original refuses, and the ALLOWs that give it
/// further readers. Both are empty if the cluster does not show its ACLs.
pub(crate) async fn fork_rules(
    target: &mut Cluster<impl Network>,
    topic: &str,
) -> Result<(Vec<Rule>, Vec<Rule>), Error> {
    let acls = unless_refused(target.acls().await)?;
    let [original, fork] = [topic, &fork_topic(topic)].map(|name| Access::of(&acls, name));
    let is_open = target.is_open_without_acls().await?;
    let mut missing = original.for_copy(&fork, is_open.unwrap_or(true));
    missing.retain(|rule| rule.allows() || rule.is_about_reading());
    let original = original.in_cluster(is_open == Some(true));
    let is_further = |it: &Rule| it.allows() && it.is_about_reading() && !original.includes(it);
    Ok((missing, fork.0.into_iter().filter(is_further).collect()))
}

/// The state of a fork topic, and its configs if it exists. `target` knows all topics.
pub(crate) async fn fork_state(
    target: &mut Cluster<impl Network>,
    name: &str,
) -> Result<(ForkTopic, Option<Configs>), Error> {
    if !target.topics().contains_key(name) {
        return Ok((ForkTopic::Absent, None));
    }
    let configs = target.topic_config(name).await?.own;
    let state = match Mark::of(&configs).0 {
        MirrorState::Following => ForkTopic::Receiving,
        MirrorState::Promoting => ForkTopic::Promoting,
        MirrorState::Promoted | MirrorState::None => ForkTopic::Kept,
    };
    Ok((state, Some(configs)))
}

/// Those of these configs that a topic does not have while records move.
fn overridden(mut configs: Configs) -> Configs {
    configs.retain(|key, _| key == REGISTRY_OWNER || KEEPING.iter().any(|it| it.0 == key));
    configs
}

fn like(topic: &Topic, name: &str, configs: &Configs, mark: &Mark) -> NewTopic {
    NewTopic {
        name: name.to_owned(),
        partitions: topic.partitions.len() as i32,
        replication_factor: topic.partitions[0].replicas.len() as i16,
        configs: configs.clone().into_iter().chain(marking(&mark.to_string())).collect(),
    }
}
