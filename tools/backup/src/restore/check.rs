//! What a restore checks before its first change: the topics, the backup's completeness, and the groups.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_client::mirror::{MirrorState, is_from_store, marking, state_of};
use flowstone_client::{Cluster, Error, Network, NewTopic};
use flowstone_mirror::{FROM_BACKUP, RENAMED_FROM, WITH_ACLS, restore_before_return};
use flowstone_wire::{ErrorCode, hyphenated};

use super::{
    GAPS, INCOMPLETE, OFFSETS, RestoredAcls, Target, has_members, overrides_at, restored_configs,
    unmarked,
};
use crate::{CommandError, Topic, abridged};

/// What is left to do for one topic.
pub(super) struct Plan<'a> {
    pub(super) generation: u32,
    pub(super) topic: &'a Topic,
    /// Its name in the cluster.
    pub(super) name: &'a str,
    /// Its `flowstone.mirror.source`.
    pub(super) source: String,
    pub(super) stage: Stage,
    pub(super) acls: RestoredAcls,
    /// An earlier restore has ended the topic, and the backup has got more records since.
    pub(super) is_outdated: bool,
}

/// How far earlier attempts have come.
pub(super) enum Stage {
    /// The topic to create, and its differences from the source.
    Absent(NewTopic, Vec<String>),
    /// The end offset of each partition.
    Begun(BTreeMap<i32, i64>),
    /// It has its records and group offsets, and is read-only.
    Written,
    /// It is writable, or a mirror continues it.
    Done,
}

impl Plan<'_> {
    pub(super) const fn takes_records(&self) -> bool {
        matches!(self.stage, Stage::Absent(..) | Stage::Begun(_))
    }

    /// The offset that earlier attempts have reached in a partition.
    pub(super) fn written(&self, index: i32) -> i64 {
        let Stage::Begun(ends) = &self.stage else { return 0 };
        ends.get(&index).copied().unwrap_or_default()
    }
}

impl<'a, N: Network> Target<'a, N> {
    /// Returns the topics to restore, also those that an earlier attempt has begun or ended, and the topics whose names exist.
    pub(super) async fn check(
        &mut self,
        chosen: Vec<u32>,
    ) -> Result<(Vec<Plan<'a>>, Vec<&'a Topic>), CommandError> {
        let options = self.options;
        let manifest = self.manifest;
        let mut plans = Vec::new();
        let mut existing = Vec::new();
        let mut skipped: Vec<&Topic> = Vec::new();
        for generation in chosen {
            let name = options.new_name.as_ref().unwrap_or(&manifest.topics[&generation].name);
            if let Some(plan) = self.plan(generation, name).await? {
                plans.push(plan);
                continue;
            }
            existing.push(name.as_str());
            skipped.extend(Some(&manifest.topics[&generation]).filter(|it| it.name == *name));
        }
        if !existing.is_empty() {
            let names = existing.join(", ");
            if !options.skip_existing {
                return Err(CommandError::Usage(format!(
                    "each of these topics exists: {names}. Delete them first, add --skip-existing, or restore one topic under another name with --as"
                )));
            }
            self.host.warn(format!("these topics exist, and stay as they are: {names}"));
        }
        let unwritten = || plans.iter().filter(|it| it.takes_records()).map(|it| it.topic);
        let shortfalls: Vec<String> =
            unwritten().flat_map(|it| it.shortfalls(options.until)).collect();
        if !shortfalls.is_empty() && !options.allow_incomplete {
            return Err(CommandError::Failed(format!(
                "the backup is not complete: {}. Let `flowstone backup run` catch up, or add --allow-incomplete to restore the records that it has",
                abridged(&shortfalls)
            )));
        }
        let groups: BTreeSet<&String> = unwritten().flat_map(|it| it.groups.keys()).collect();
        if !options.no_groups && !groups.is_empty() {
            let active = self.retry(async |cluster| active_groups(cluster).await).await?;
            if let Some(group) = active.iter().find(|it| groups.contains(it)) {
                return Err(has_members(group));
            }
        }
        Ok((plans, skipped))
    }

    /// `None` if the cluster has another topic of this name.
    async fn plan(
        &mut self,
        generation: u32,
        name: &'a str,
    ) -> Result<Option<Plan<'a>>, CommandError> {
        let options = self.options;
        let topic = &self.manifest.topics[&generation];
        let end = options.until.map_or_default(|time| format!(":{time}"));
        let mark = if topic.shortfalls(options.until).is_empty() { "" } else { INCOMPLETE };
        let offsets = self.offsets_to_restore(generation).await;
        let id = &self.manifest.id;
        let acls = if options.no_acls || topic.lacks_acls { "" } else { WITH_ACLS };
        let renamed =
            if name == topic.name { String::new() } else { [RENAMED_FROM, &topic.name].concat() };
        let mut source =
            format!("{FROM_BACKUP}{id}:{generation}{end}{OFFSETS}{offsets}{renamed}{acls}{mark}");
        let plan = |source, stage| Plan {
            generation,
            topic,
            name,
            source,
            stage,
            acls: RestoredAcls::default(),
            is_outdated: false,
        };
        match self.new_topic(topic, name, &source).await {
            Err(error) if error.is(ErrorCode::TopicAlreadyExists) => {}
            Err(error) if error.is(ErrorCode::InvalidConfig) => {
                let advice = "the target must be Flowstone. --config KEY=VALUE changes a config that it refuses, and --config KEY= leaves it out";
                return Err(CommandError::caused(advice, error));
            }
            stage => return Ok(Some(plan(source, stage?))),
        }
        let configs = self.retry(async |cluster| cluster.topic_config(name).await).await?.own;
        let (state, marked) = state_of(&configs);
        if restore_before_return(&configs).is_some_and(|it| unmarked(&it) == unmarked(&source)) {
            return Ok(Some(plan(source, Stage::Done)));
        }
        if is_from_store(&configs) && self.has_original(topic, name).await? {
            if options.until.is_some() {
                return Err(CommandError::Usage(format!(
                    "{name} has the records of tiered storage, which --until cannot remove. Restore it under another name with --as"
                )));
            }
            return Ok(Some(plan(source, Stage::Begun(self.end_offsets(name).await?))));
        }
        if unmarked(marked) != unmarked(&source) {
            if !state.is_writable() && marked.starts_with(FROM_BACKUP) {
                return Err(CommandError::Usage(format!(
                    "{name} exists as an unfinished restore of another backup, generation or --until. Repeat that command, or delete the topic"
                )));
            }
            return Ok(None);
        }
        if marked.ends_with(GAPS) {
            if !options.skip_damaged {
                return Err(CommandError::Damaged(format!(
                    "an earlier attempt has skipped objects, so {name} has gaps. Delete it to restore it again, or add --skip-damaged"
                )));
            }
            source.push_str(GAPS);
        }
        let stage = match state {
            MirrorState::Following => Stage::Begun(self.end_offsets(name).await?),
            _ if marked.contains(INCOMPLETE) && !options.allow_incomplete => {
                return Err(CommandError::Failed(format!(
                    "{name} was restored while the backup was not complete. Delete it to restore it again, or add --allow-incomplete"
                )));
            }
            MirrorState::Promoting => Stage::Written,
            MirrorState::Promoted | MirrorState::None => Stage::Done,
        };
        let mut found = plan(source, stage);
        if !found.takes_records() {
            let recorded =
                marked.split_once(OFFSETS).and_then(|it| it.1.split(':').next()?.parse().ok());
            let restored: i64 = match recorded {
                Some(recorded) => recorded,
                None => self.end_offsets(name).await?.values().sum(), // An earlier release has restored it.
            };
            found.is_outdated = restored < offsets;
        }
        Ok(Some(found))
    }

    /// Whether the cluster's topic `name` has the id of this topic of the backup.
    pub(super) async fn has_original(&mut self, topic: &Topic, name: &str) -> Result<bool, Error> {
        let found = self.retry(async |cluster| cluster.topic_soon(name).await).await?;
        Ok(hyphenated(found.id) == topic.id)
    }

    /// The sum of the offsets at which the restored partitions end.
    async fn offsets_to_restore(&self, generation: u32) -> i64 {
        let mut sum: i64 = 0;
        for key in self.manifest.keys_of(generation) {
            let mut end = self.manifest.partition(key).end.unwrap_or_default();
            if let Some(until) = self.options.end_of(&self.manifest.topics[&generation])
                && let Some(ends) = self.archive.end_at(self.manifest, key, until).await
            {
                end = ends.start;
            }
            sum = sum.saturating_add(end);
        }
        sum
    }

    /// A topic that the cluster would create.
    async fn new_topic(&mut self, topic: &Topic, name: &str, source: &str) -> Result<Stage, Error> {
        let stated = self.options.replication_factor;
        let mut new = NewTopic {
            name: name.to_owned(),
            partitions: topic.partitions.len() as i32,
            replication_factor: stated.unwrap_or(topic.replication_factor),
            configs: marking(source),
        };
        // The controller decides: it also gives replicas to brokers that are down, which the metadata does not list.
        let defaults = loop {
            let may_lower = stated.is_none() && new.replication_factor > 1;
            match self
                .retry(async |cluster| cluster.topic_defaults(&new, &topic.configs).await)
                .await
            {
                Err(error) if may_lower && error.is(ErrorCode::InvalidReplicationFactor) => {
                    new.replication_factor -= 1;
                }
                defaults => break defaults?,
            }
        };
        let overrides = overrides_at(topic, &self.options.configs, self.options.until);
        let mut fitted =
            restored_configs(topic, &defaults, &overrides.configs, self.host.wall_clock());
        fitted.warnings.extend(overrides.warnings);
        if stated.is_none() && new.replication_factor < topic.replication_factor {
            fitted.warnings.push(format!(
                "the replication factor is {} instead of {}, because the cluster has no more brokers for replicas",
                new.replication_factor, topic.replication_factor
            ));
        }
        new.configs = fitted.configs;
        new.configs.extend(marking(source));
        self.retry(async |cluster| cluster.validate_topic(&new).await).await?;
        Ok(Stage::Absent(new, fitted.warnings))
    }
}

/// The groups with members. A coordinator takes no offsets for them.
async fn active_groups(cluster: &mut Cluster<impl Network>) -> Result<Vec<String>, Error> {
    let listed = cluster.groups().await.complete()?;
    Ok(listed.into_iter().filter(|it| it.has_members).map(|it| it.name).collect())
}
