//! `flowstone tiered restore`: lets a cluster continue what the store has, after the loss or the restore of its disks.
//!
//! It copies no record. Each topic gets the id of its objects and a later leader epoch, and its leaders then continue behind the
//! store's end. Each step may be repeated.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::bail;
use clap::Args;
use flowstone_client::Configs;
use flowstone_client::mirror::{FROM_STORE, is_from_store, marking, names_cluster, state_of};
use flowstone_config::TopicTiering;
use flowstone_segments::{Part, TopicDescription, names};
use flowstone_tiering::Ahead;
use flowstone_types::{LeaderEpoch, Offset, PartitionId, Uuid};
use flowstone_wire::messages::CreateTopicsRequest;
use flowstone_wire::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use flowstone_wire::tiered::RestoreTopic;
use flowstone_wire::{ErrorCode, string, topic_name};
use serde_json::json;

use super::POLL_INTERVAL;
use super::contents::Fault;
use super::inventory::{Depth, Inventory};
use super::leader::{find_broker, tiered_topics};
use super::store::{Store, StoreOption};
use super::stored_topics::{StoredTopic, stored_topics};
use super::takeover::{self, RETENTION, UNLIMITED};
use crate::Common;
use crate::client::{Cluster, block_on};
use crate::commands::change::{Confirm, report, timeout_ms};
use crate::failure::{Failure, check};
use crate::output::Table;
use crate::survey;

const EXAMPLES: &str = "\
Examples:
  flowstone tiered restore -c server.properties --dry-run
  flowstone tiered restore -c server.properties
  flowstone tiered restore -c server.properties orders --replication-factor 2

Topics that the cluster lacks are created with their offsets and configs. A partition whose log ends before the store does
continues behind the store's end. A topic keeps all records until you set its retention, unless it has the retention that the store
has for it. The cluster then owns the store.
After a restore of the disks, the command takes all tiered topics of the store, because the cluster might delete the others.
The principal needs Alter and Describe on the cluster, and Create and AlterConfigs on the topics.";

/// How long the leaders have to read the store, in addition to `--timeout`.
const CONTINUES_WITHIN: Duration = Duration::from_mins(2);
/// A leader whose log still differs from the store after so long cannot continue by itself.
const DECIDES_WITHIN: Duration = Duration::from_secs(10);
const REMEDY: &str = "Restore the segment, or delete its objects to give its records up";

/// `flowstone tiered restore`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Restore {
    /// Only these topics. Give TOPIC=ID if the store has several of one name
    topics: Vec<String>,
    #[command(flatten)]
    store: StoreOption,
    /// The replicas of the topics that are created [default: as before, or the number of brokers if that is lower]
    #[arg(short, long, value_name = "COUNT", value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// Confirm that the store's former cluster no longer runs, if the store cannot show that
    #[arg(long)]
    owner_is_stopped: bool,
    /// Where a log has other records than the store, delete those of the log
    #[arg(long)]
    prefer_store: bool,
    /// Create the topics read-only, so that `flowstone backup restore` or `flowstone mirror return` can add their later records.
    /// The same command without this option makes them writable
    #[arg(long)]
    read_only: bool,
    #[command(flatten)]
    confirm: Confirm,
}

/// What is done for one topic.
struct Plan {
    topic: StoredTopic,
    /// The partitions that it has in the cluster. 0 if it is created.
    present: i32,
    /// Whether the cluster has it without tiered storage.
    is_off: bool,
    /// Its limits of retention that become unlimited.
    lifted: BTreeMap<String, String>,
    /// Above all epochs in the store. `None` if the topic needs no change.
    leader_epoch: Option<LeaderEpoch>,
    /// The end that each partition must reach.
    ends: BTreeMap<i32, Offset>,
    /// The partitions whose logs lose the records that the store lacks.
    replaced: Vec<i32>,
    /// The log start of each partition whose retention may be outdated.
    starts: BTreeMap<i32, Offset>,
}

impl Restore {
    pub fn run(self, common: &Common) -> anyhow::Result<()> {
        let table = self.store.open(common, async |store, it| self.restore(store, it).await)?;
        report(common, self.confirm.dry_run, &table, ("Partitions", "restored"))
    }

    async fn restore(&self, store: &mut Store, cluster: &mut Cluster) -> anyhow::Result<Table> {
        cluster.is_restoring = true;
        // Another broker would begin a restored partition at offset 0.
        if let Some(id) =
            find_broker(cluster, Duration::ZERO, |it| !it.is_some_and(|it| it.can_restore))?
        {
            bail!(
                "broker {id} has no store, or its release cannot restore topics. Configure or upgrade it"
            );
        }
        let mut table = Table::new(&["topic", "id", "partition", "action", "start", "end"]);
        let is_shut_out = store.is_adopted() && takeover::is_shut_out(cluster)?;
        let tiered: BTreeMap<Uuid, String> = tiered_topics(cluster, &[])?
            .into_iter()
            .map(|it| (it.layout.id, it.layout.name))
            .collect();
        let stored = stored_topics(store).await?;
        let is_unstored = |id: &Uuid| is_shut_out && stored.iter().all(|it| it.id != *id);
        let unstored: Vec<_> =
            tiered.iter().filter(|it| is_unstored(it.0)).map(|it| it.1).collect();
        for name in &unstored {
            eprintln!(
                "flowstone: the store has nothing of the cluster's topic {name}. If that topic was deleted after the disks were copied, delete it again."
            );
        }
        let mut plans = Vec::new();
        for topic in self.choose(stored, cluster, &tiered, is_shut_out, &store.name)? {
            let prefers_store = self.prefer_store && self.asks_for(&topic);
            let is_restored = is_shut_out || !tiered.contains_key(&topic.id);
            let mut plan =
                Plan::of(store, cluster, topic, (prefers_store, is_restored), &mut table).await?;
            plan.is_off = plan.present > 0 && !tiered.contains_key(&plan.topic.id);
            if plan.present > 0 && (is_shut_out || plan.is_off || plan.leader_epoch.is_some()) {
                plan.lifted = takeover::outdated_retention(cluster, &plan.topic.description)?;
            }
            self.ask_controller(cluster, &plan, true)?;
            plans.push(plan);
        }
        if !self.confirm.ask_after(&table.to_text(), &consequences(&plans, &store.name))? {
            return Ok(table);
        }
        Box::pin(takeover::require_no_other_user(store, cluster, self.owner_is_stopped)).await?;
        for plan in plans.iter().filter(|it| !it.lifted.is_empty()) {
            takeover::lift_retention(cluster, &plan.topic.description.name, &plan.lifted)?;
        }
        if !store.is_adopted() {
            Box::pin(store.adopt()).await?;
        }
        for plan in &plans {
            let TopicDescription { name, partitions, configs, .. } = &plan.topic.description;
            if (1..*partitions).contains(&plan.present) {
                block_on(cluster.create_partitions(name, *partitions))?;
            }
            if plan.is_off {
                let on = [(TopicTiering::KEY, "true"), ("remote.log.delete.on.disable", "false")];
                let mut configs = configs.clone();
                configs.retain(|key, _| key.starts_with("local.retention."));
                configs.extend(on.map(|(key, value)| (key.to_owned(), value.to_owned())));
                block_on(cluster.alter_topic_configs(name, &configs, &[]))?;
            }
            for key in plan.preferences() {
                Box::pin(store.objects.put(&key, Vec::new().into())).await?;
            }
            self.ask_controller(cluster, plan, false)?;
        }
        for plan in &plans {
            plan.await_leaders(cluster)?;
            Box::pin(store.objects.delete(&plan.preferences())).await?;
            plan.advise();
            let name = &plan.topic.description.name;
            let is_asked = !self.read_only && self.asks_for(&plan.topic);
            if is_asked && is_from_store(&block_on(cluster.topic_config(name))?.own) {
                block_on(cluster.promote(name))?;
                eprintln!("flowstone: {name} is writable now.");
            }
        }
        let mut holes = Vec::new();
        let planned = plans.iter().map(|it| (&it.topic.description.name, Some(&it.starts)));
        for (name, starts) in planned.chain(unstored.into_iter().map(|name| (name, None))) {
            let topic = cluster.topic_soon(name)?;
            for index in topic.indices() {
                let inventory =
                    Inventory::take(store, cluster, &topic, index, Depth::Manifests).await?;
                let start = starts.and_then(|it| it.get(&index));
                if start.is_some_and(|it| *it < inventory.log.start)
                    && inventory.has_unmarked_deleted_records()
                {
                    bail!(
                        "retention has just deleted records of {}-{index} that the store has. Run the command again",
                        topic.name
                    );
                }
                let found = inventory.reconcile();
                inventory.delete_markers(store, &found.foreign_markers).await?;
                let hole = found.hole_in(&(Offset::ZERO..inventory.local_start));
                holes.extend(
                    hole.map(|it| format!("{}-{index} from offset {}", topic.name, it.start)),
                );
            }
        }
        Box::pin(takeover::let_brokers_claim(store, cluster)).await?;
        if !holes.is_empty() {
            bail!(Failure::Damaged(format!(
                "the topics are restored, but the store lacks records of {}. `flowstone tiered verify` shows the remedy",
                holes.join(", ")
            )));
        }
        Ok(table)
    }

    /// Whether the command line has this topic, or no topic.
    fn asks_for(&self, topic: &StoredTopic) -> bool {
        self.topics.is_empty()
            || self.topics.iter().any(|it| *it == topic.description.name || *it == topic.with_id())
    }

    /// At most one topic of each name. A cluster that `is_shut_out` may have deleted a topic, or ended its tiering, before the
    /// original undid that. So it gets all tiered topics of the store.
    fn choose(
        &self,
        stored: Vec<StoredTopic>,
        cluster: &Cluster,
        tiered: &BTreeMap<Uuid, String>,
        is_shut_out: bool,
        store: &str,
    ) -> anyhow::Result<Vec<StoredTopic>> {
        let has = |word: &String| {
            stored.iter().any(|it| *word == it.description.name || *word == it.with_id())
        };
        if let Some(word) = self.topics.iter().find(|word| !has(word)) {
            bail!(Failure::Usage(format!("{store} has no topic {word}")));
        }
        let mut by_name = BTreeMap::<String, Vec<StoredTopic>>::new();
        for topic in stored {
            let name = topic.description.name.clone();
            // A topic that is deleted or no longer tiered comes back only by its id.
            let is_current = tiered.contains_key(&topic.id) || topic.description.is_tiered;
            let is_wanted = self.topics.is_empty() || self.topics.contains(&name) || is_shut_out;
            if self.topics.contains(&topic.with_id()) || (is_wanted && is_current) {
                by_name.entry(name).or_default().push(topic);
            } else if self.topics.contains(&name) {
                eprintln!(
                    "flowstone: {} was deleted, or is not tiered. It is restored only if you name it so.",
                    topic.with_id()
                );
            }
        }
        if let Some(name) =
            self.topics.iter().find(|it| !it.contains('=') && !by_name.contains_key(*it))
        {
            bail!("{store} has no tiered topic {name}");
        }
        if by_name.is_empty() && !is_shut_out {
            bail!("{store} has no tiered topic. Check the place, and that it is mounted");
        }
        let mut chosen = Vec::new();
        for (name, mut topics) in by_name {
            let is_asked = topics.iter().any(|it| self.asks_for(it));
            let words: Vec<_> = topics.iter().map(StoredTopic::with_id).collect();
            let present = cluster.topics().get(&name).map(|it| it.id);
            let own = topics.iter().position(|it| match present {
                Some(id) => it.id == id,
                None => words.len() == 1 || self.topics.contains(&it.with_id()),
            });
            match (own, present) {
                (Some(at), _) => chosen.push(topics.remove(at)),
                (None, _) if !is_asked => {}
                (None, Some(_)) => bail!(
                    "the cluster has another topic {name} than the store, and two topics cannot have one name. Name only the other topics, or restore this one in another cluster"
                ),
                (None, None) => bail!(
                    "the store has several topics {name}. Name one of them: {}",
                    words.join(" ")
                ),
            }
            for other in topics.iter().map(StoredTopic::with_id) {
                eprintln!(
                    "flowstone: {other} stays in the store, and is not restored. To restore it, name it so while the cluster has no topic {name}."
                );
            }
        }
        Ok(chosen)
    }

    fn ask_controller(
        &self,
        cluster: &mut Cluster,
        plan: &Plan,
        validate_only: bool,
    ) -> anyhow::Result<()> {
        let Some(leader_epoch) = plan.leader_epoch else { return Ok(()) };
        let TopicDescription { name, partitions, replication_factor, configs, .. } =
            &plan.topic.description;
        let configs = restored_configs(configs, self.read_only);
        let config = |(key, value): (&String, &String)| {
            CreatableTopicConfig::default().with_name(string(key)).with_value(Some(string(value)))
        };
        let as_before = (*replication_factor).min(cluster.brokers.len() as i16);
        let topic = CreatableTopic::default()
            .with_name(topic_name(name))
            .with_replication_factor(self.replication_factor.unwrap_or(if as_before > 0 {
                as_before
            } else {
                -1
            }))
            .with_configs(configs.iter().map(config).collect());
        let field = RestoreTopic {
            topic_id: plan.topic.id,
            partitions: *partitions,
            leader_epoch: leader_epoch.0,
            ..RestoreTopic::default()
        };
        let request = CreateTopicsRequest::default()
            .with_topics(vec![field.add_to(topic)])
            .with_timeout_ms(timeout_ms(cluster))
            .with_validate_only(validate_only);
        for result in cluster.call_any(|_| request)?.topics {
            let is_unknown = |code: ErrorCode| result.error_code == code as i16;
            if is_unknown(ErrorCode::InvalidPartitions)
                || (plan.present > 0 && is_unknown(ErrorCode::TopicAlreadyExists))
            {
                bail!("the active controller cannot restore topics. Upgrade all controllers");
            }
            check(
                || format!("restore of {name}"),
                result.error_code,
                result.error_message.as_deref(),
            )?;
        }
        Ok(())
    }
}

impl Plan {
    /// Reads all manifests of the topic, and adds a row for each partition that changes. The disks may be restored, with
    /// an outdated retention.
    async fn of(
        store: &Store,
        cluster: &mut Cluster,
        topic: StoredTopic,
        (prefers_store, is_restored): (bool, bool),
        table: &mut Table,
    ) -> anyhow::Result<Self> {
        let name = &topic.description.name;
        let layout = cluster.topics().get(name).cloned();
        let present = layout.as_ref().map_or(0, |it| it.partitions.len() as i32);
        let mut ends = BTreeMap::new();
        let mut highest = LeaderEpoch(0);
        let mut replaced = Vec::new();
        let mut starts = BTreeMap::new();
        for index in 0..topic.description.partitions.max(present) {
            let id = PartitionId { topic: topic.id, index };
            let inventory = match layout.as_ref().filter(|_| index < present) {
                Some(layout) => {
                    Inventory::take(store, cluster, layout, index, Depth::Manifests).await?
                }
                None => Inventory::without_log(store, name, id, Depth::Manifests).await?,
            };
            let found = inventory.reconcile();
            let has_diverged = found.has_different
                || (found.rival.is_some()
                    && (inventory.told.has_diverged || found.ahead.is_none()));
            let rival = found.rival.filter(|it| it.end > inventory.log.end);
            if has_diverged && !(prefers_store && rival.is_some()) {
                let other_choice = if rival.is_some() {
                    "--prefer-store keeps those of the store"
                } else {
                    "The log is longer, so it cannot take those of the store: `flowstone log dump` reads them"
                };
                bail!(
                    "{name}-{index} has other records than the store. `flowstone tiered discard {name}` keeps those of the log. {other_choice}"
                );
            }
            // The leader may not have compared its records yet.
            let last = if prefers_store { rival.or(found.ahead) } else { found.ahead };
            let end = last.map_or(inventory.log.end, |it| it.end);
            require_usable(&inventory, last, end)?;
            highest = highest.max(found.store_epoch.unwrap_or(highest));
            let takes_start = is_restored && last.is_some();
            if (is_restored || last.is_some()) && inventory.has_unmarked_deleted_records() {
                let fate = if takes_start {
                    "come back"
                } else {
                    "will be deleted for ever. To save them, first restore a copy of the store in a new cluster"
                };
                eprintln!(
                    "flowstone: the cluster has deleted the records of {name}-{index} below offset {}, perhaps by an outdated retention. Those in the store {fate}.",
                    inventory.log.start
                );
            }
            let deleted = found.foreign_markers.iter().map(|it| it.offset).max();
            if let Some(before) = deleted.filter(|_| index < present && last.is_none()) {
                eprintln!(
                    "flowstone: the records of {name}-{index} below offset {before} were deleted after the disks were copied, and come back. Afterwards, `flowstone topics trim {name} -p {index} --before {before}` deletes them again."
                );
            }
            starts.extend((is_restored && index < present).then_some((index, inventory.log.start)));
            if index < present && found.is_agreed() && !has_diverged {
                continue;
            }
            if index < present && prefers_store && last.is_some() {
                // The choice is for an epoch that no leader has had.
                highest = highest.max(inventory.log.epoch);
                replaced.push(index);
            }
            let start = if index < present && !takes_start {
                found.start.max(inventory.marked_start().min(end))
            } else {
                inventory.first_offset().min(end)
            };
            if index >= present && start > inventory.marked_start() {
                eprintln!(
                    "flowstone: the store has no records of {name}-{index} below offset {start}, and no marker of their deletion."
                );
            }
            let action = match (index < present, replaced.contains(&index)) {
                (false, _) => "create",
                (true, false) => "continue",
                (true, true) => "replace",
            };
            table.push([
                json!(name),
                json!(topic.id.to_string()),
                json!(index),
                json!(action),
                json!(start.0),
                json!(end.0),
            ]);
            ends.insert(index, end);
        }
        let leader_epoch = (!ends.is_empty()).then_some(LeaderEpoch(highest.0.saturating_add(1)));
        Ok(Self {
            topic,
            present,
            is_off: false,
            lifted: BTreeMap::new(),
            leader_epoch,
            ends,
            replaced,
            starts,
        })
    }

    /// The objects that let the next leaders give up their own records.
    fn preferences(&self) -> Vec<String> {
        let key = |index: &i32| {
            let id = PartitionId { topic: self.topic.id, index: *index };
            let prefix = names::partition_prefix(&self.topic.description.name, id);
            Some(names::prefer_store(&prefix, self.leader_epoch?))
        };
        self.replaced.iter().filter_map(key).collect()
    }

    /// Returns once each partition has reached the store's end, and takes records.
    fn await_leaders(&self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let name = &self.topic.description.name;
        let began = Instant::now();
        let indices: Vec<i32> = self.ends.keys().copied().collect();
        cluster.forget(name);
        cluster.topic_soon(name)?;
        loop {
            let brokers: Vec<i32> = cluster.brokers.keys().copied().collect();
            let reached = cluster.offsets(name, &indices, survey::END).unwrap_or_default();
            let led = survey::tiered_partitions(cluster, &brokers);
            let told = |index: i32| led.get(&(name.clone(), index));
            let waits = |(index, end): &(&i32, &Offset)| {
                reached.get(*index) < Some(&end.0)
                    || told(**index).is_none_or(|it| !it.conflict.is_empty())
            };
            let Some((index, end)) = self.ends.iter().find(waits) else { return Ok(()) };
            if let Some(diverged) =
                told(*index).filter(|it| it.has_diverged && !self.replaced.contains(index))
                && began.elapsed() >= DECIDES_WITHIN
            {
                bail!("{name}-{index} refuses records: {}", diverged.conflict);
            }
            if began.elapsed() >= cluster.timeout + CONTINUES_WITHIN {
                bail!(
                    "{name}-{index} has not reached offset {end} yet. `flowstone tiered status` shows why"
                );
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// Names what the store cannot tell, or what the command has left out.
    fn advise(&self) {
        let TopicDescription { name, partitions, configs, .. } = &self.topic.description;
        if self.present > 0 {
            return;
        }
        if !self.topic.is_described {
            eprintln!(
                "flowstone: the store has no description of {name}. Its configs are lost, and it may have had more than {partitions} partitions."
            );
        }
        for (key, value) in configs.iter().filter(|it| it.0.starts_with("remote.log.")) {
            eprintln!("flowstone: {name} no longer has {key}={value}. Set it with its retention.");
        }
        if !state_of(&restored_configs(configs, false)).0.is_writable() {
            eprintln!(
                "flowstone: {name} is a read-only mirror topic, as before. `flowstone mirror promote --force` makes it writable."
            );
        }
        takeover::tell_retention(name, configs);
    }
}

/// What the operator agrees to, besides the table.
fn consequences(plans: &[Plan], store: &str) -> String {
    let mut all = Vec::new();
    for plan in plans {
        let name = &plan.topic.description.name;
        all.extend(plan.is_off.then(|| format!("Tiered storage is turned on for {name}.")));
        all.extend(
            (!plan.lifted.is_empty())
                .then(|| format!("The retention of {name} becomes unlimited.")),
        );
        all.extend((!plan.replaced.is_empty()).then(|| {
            format!("The records of {name} that the store lacks will be deleted for ever.")
        }));
    }
    all.push(format!("This cluster takes over {store}. No other cluster may use it afterwards."));
    all.join(" ")
}

/// The former retention could delete the records before anybody has read them. Throttles are of the former cluster. A topic keeps
/// its place in a mirror, so that the other site still knows it.
fn restored_configs(former: &Configs, is_read_only: bool) -> Configs {
    let is_kept =
        |key: &str| !key.ends_with(".throttled.replicas") && !key.starts_with("remote.log.");
    let mut configs = former.clone();
    configs.retain(|key, _| is_kept(key));
    configs.entry("cleanup.policy".to_owned()).or_insert_with(|| "delete".to_owned());
    configs.extend(RETENTION.map(|key| (key.to_owned(), UNLIMITED.to_owned())));
    configs.insert(TopicTiering::KEY.to_owned(), "true".to_owned());
    let (state, source) = state_of(former);
    // The mark of a backup would say that the topic has all restored records.
    let is_of_mirror = names_cluster(source);
    if !is_of_mirror {
        configs.retain(|key, _| !key.starts_with("flowstone.mirror."));
    }
    if is_read_only && (state.is_writable() || !is_of_mirror) {
        configs.extend(marking(FROM_STORE));
    }
    configs
}

/// The leader needs the epochs and the producers of the `last` segment. The offsets from `end` on are used again, so no damaged
/// segment may have them. Without a manifest, an upload has not finished.
fn require_usable(inventory: &Inventory, last: Option<Ahead>, end: Offset) -> anyhow::Result<()> {
    let last = last.and_then(|it| it.segment).map(|it| it.segment_id());
    for segment in &inventory.segments {
        let reaches =
            segment.manifest.as_ref().map_or(segment.id.start.plus(1), |it| it.metadata.end);
        let why = match &segment.fault {
            _ if Some(segment.id) != last && reaches <= end => continue,
            Some(Fault::Incomplete(Part::Manifest) | Fault::Store(_)) | None => continue,
            Some(Fault::Key(why)) => why.to_string(),
            Some(Fault::Damaged(_, why)) => format!("{why}. {REMEDY}"),
            Some(Fault::Incomplete(part)) => format!("its .{} is missing. {REMEDY}", part.suffix()),
        };
        bail!(Failure::Damaged(format!("{}: {why}", inventory.name_of(segment.id))));
    }
    Ok(())
}
