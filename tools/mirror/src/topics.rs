//! Follows the topics of both clusters: prepares the target's topics, and gives each partition to a lane.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_batch::{Codec, Limits, records};
use flowstone_client::mirror::marking;
use flowstone_client::{
    Acks, Cluster, Configs, Error, Network, NewTopic, Outgoing, Producer, Topic, TopicConfigs,
};
use flowstone_wire::ErrorCode;

use crate::config::Mode;
use crate::flow::{Clients, Flow, RETRY_AFTER, STOPPED_FOR};
use crate::mark::Mark;
use crate::reader::Reader;
use crate::state::{Leaders, Partition, Refusal, State};
use crate::survey::{Step, Surveyed, configs_of};
use crate::tasks::{Tasks, race};
use crate::topic_configs::{Decision, Following, Refused, decide};

/// Another process has created the topic, or its new partitions.
const DONE_BY_ANOTHER: [ErrorCode; 2] =
    [ErrorCode::TopicAlreadyExists, ErrorCode::InvalidPartitions];
/// How often the target is asked for returns between two surveys. A failback waits for that, with its clients stopped.
const RETURNS_EVERY: Duration = Duration::from_secs(5);
/// A batch of an internal topic takes no further record once it has so many bytes.
const BATCH_BYTES: usize = 128 << 10;
/// A record takes at most so many bytes besides its key and its value.
const RECORD_BYTES: usize = 32;

impl<N: Network + Clone> Flow<N> {
    /// Starts a task in `lanes` for each pair of leaders.
    pub(crate) async fn follow_topics<'a>(&'a self, lanes: &Tasks<'a>) {
        let mut clients = self.clients();
        let running: Rc<RefCell<BTreeSet<Leaders>>> = Rc::default();
        let mut first_topics: Option<BTreeSet<String>> = None;
        loop {
            self.change(|state| state.is_stale = false);
            match self.survey_for_writes(&mut clients).await {
                Ok(mut topics) => {
                    if !self.config.finds_new_topics {
                        let first = first_topics.get_or_insert_with(|| {
                            topics.iter().map(|it| it.source.name.clone()).collect()
                        });
                        topics.retain(|topic| first.contains(&topic.source.name));
                    }
                    let topics: Vec<_> = topics.into_iter().map(Rc::new).collect();
                    self.change(|state| self.assign(state, &topics, [&clients.0, &clients.1]));
                    let wanted: Vec<Leaders> = self.state.borrow().lanes.keys().copied().collect();
                    for leaders in wanted.into_iter().filter(|it| running.borrow_mut().insert(*it))
                    {
                        let running = Rc::clone(&running);
                        lanes.push(async move {
                            self.run_lane(leaders).await;
                            running.borrow_mut().remove(&leaders);
                        });
                    }
                    self.prepare_all(&mut clients, &topics).await;
                }
                Err(error) => {
                    self.warn(error);
                    self.change(|state| state.is_stale = true);
                }
            }
            self.sleep(RETRY_AFTER).await;
            self.until_survey_is_due(&mut clients.1).await;
        }
    }

    async fn until_survey_is_due(&self, target: &mut Cluster<N>) {
        let has_refused = !self.state.borrow().refused_topics.is_empty();
        let every =
            self.config.every.topics.min(if has_refused { STOPPED_FOR } else { Duration::MAX });
        let due = self.now().after(every);
        loop {
            let pause = self.sleep(due.since(self.now()).min(RETURNS_EVERY));
            race(self.until(|state| state.is_stale), pause).await;
            if self.state.borrow().is_stale || self.now() >= due || self.has_return(target).await {
                return;
            }
        }
    }

    /// Whether a topic of the target has become a mirror topic since the last survey.
    async fn has_return(&self, target: &mut Cluster<N>) -> bool {
        let awaited = self.findings.borrow().awaited.clone();
        let all = configs_of(target, awaited, Some(Mark::KEYS)).await.unwrap_or_default();
        all.values().flatten().any(|it| Mark::follows(&it.own))
    }

    async fn prepare_all(&self, clients: &mut Clients<N>, topics: &[Rc<Surveyed>]) {
        let new = topics.iter().filter(|it| it.step == Step::Create && !it.revives());
        let new: Vec<_> = new.map(Rc::as_ref).collect();
        let mut open = match Box::pin(self.close_new_copies(clients, &new)).await {
            Ok(open) => open,
            Err(error) => {
                self.warn(error);
                return self.change(|state| state.is_stale = true);
            }
        };
        let mut refused = BTreeMap::new();
        for topic in topics {
            let name = &topic.source.name;
            let prepared = match open.remove(name) {
                Some(why) => Err(Error::Invalid(why)),
                None => self.prepare(clients, topic).await,
            };
            let why = match prepared {
                Ok(()) => continue,
                Err(error)
                    if error.may_pass() || DONE_BY_ANOTHER.iter().any(|it| error.is(*it)) =>
                {
                    self.warn(&error);
                    self.change(|state| state.is_stale = true);
                    if error.ends_connection() {
                        return;
                    }
                    continue;
                }
                Err(error) => error.to_string(),
            };
            if self.state.borrow().refused_topics.get(name).is_none_or(|it| it.why != why) {
                self.log(format_args!("error: topic {name}: {why}"));
            }
            refused.insert(name.clone(), Refusal { why, awaits_return: topic.awaits_return() });
        }
        self.change(|state| state.refused_topics = refused);
    }

    /// Creates the target's topic, or gives it the source's partitions and configs.
    async fn prepare(
        &self,
        (source, target): &mut Clients<N>,
        topic: &Surveyed,
    ) -> Result<(), Error> {
        let name = &topic.name;
        let partitions = topic.source.partitions.len();
        let promoted = &topic.source.name;
        let from = &self.config.source.alias;
        let to = &self.config.target.alias;
        match &topic.step {
            Step::Create if topic.revives() => Err(Error::Invalid(format!(
                "{to} no longer has {name}. `flowstone mirror return` creates it again. If it was deleted on purpose, delete {promoted} in {from} too"
            ))),
            Step::Return => Err(Error::Invalid(format!(
                "{promoted} in {from} was promoted in place of {name} in {to}, and is not copied until `flowstone mirror return`{}",
                if topic.returns_after_drill() {
                    format!(". To end the drill in {from}, delete {promoted} there instead")
                } else {
                    String::new()
                }
            ))),
            Step::Promoted => topic.check_source_is_quiet(source).await,
            Step::Refused(why) => Err(Error::Invalid(why.clone())),
            Step::Unknown(error) => Err(error.clone()),
            Step::Create => {
                self.create_copy(target, topic).await?;
                self.change(|state| state.is_stale = true);
                Ok(())
            }
            Step::Copy => {
                if topic.lacks_partitions() {
                    target.create_partitions(name, partitions as i32).await?;
                    self.change(|state| state.is_stale = true);
                }
                let may_shorten = self.state.borrow().follows(&topic.source.name);
                let differences = self.sync_configs(target, topic, may_shorten).await?;
                let logged =
                    self.change(|it| it.differences.insert(name.clone(), differences.clone()));
                let logged = logged.unwrap_or_default();
                for new in differences.iter().filter(|it| !logged.contains(it)) {
                    self.log(format_args!("warning: {name}: {new}"));
                }
                Ok(())
            }
        }
    }

    /// What the mirror does with the configs of a topic that the target has. Only a running mirror `may_shorten` its retention.
    pub(crate) async fn plan_configs(
        &self,
        target: &mut Cluster<N>,
        topic: &Surveyed,
        may_shorten: bool,
    ) -> Result<Decision, Error> {
        let source = &topic.source_configs;
        let mut configs = topic.target_configs.clone();
        let now = [&source.own, &topic.target_configs.own];
        let following = if topic.is_unrelated() {
            Following::ALL
        } else if topic.is_against_rule() || !self.config.syncs_configs {
            Following { changed_since: Some(now), may_shorten: false }
        } else if topic.takes_only_changes() {
            let promoted = topic.source_mark.base_configs.as_ref();
            let before = promoted.map_or(now, |it| [it, topic.returned_configs()]);
            Following { changed_since: Some(before), may_shorten: false }
        } else {
            Following { changed_since: None, may_shorten }
        };
        // The target tells which further keys it takes.
        let mut wanted = source.own.clone();
        wanted.retain(|key, _| {
            following.has(key, source, &configs) && self.config.configs.selects(key)
        });
        target.add_unlisted_defaults(&topic.name, &wanted, &mut configs.effective).await?;
        let state = self.state.borrow();
        let refused =
            state.of_topic(&topic.source.name).map(|it| it.borrow().refused).reduce(|a, b| {
                Refused { bytes: a.bytes.max(b.bytes), timestamp: a.timestamp || b.timestamp }
            });
        Ok(decide(&self.config, source, &configs, following, refused.unwrap_or_default()))
    }

    /// Performs that decision. Returns a sentence for each config that stays different.
    pub(crate) async fn sync_configs(
        &self,
        target: &mut Cluster<N>,
        topic: &Surveyed,
        may_shorten: bool,
    ) -> Result<Vec<String>, Error> {
        let decision = self.plan_configs(target, topic, may_shorten).await?;
        if !decision.changes.is_empty() {
            target.alter_topic_configs(&topic.name, &decision.set, &decision.delete).await?;
            self.log(format_args!("configs of {}: {}", topic.name, decision.changes.join("; ")));
        }
        Ok(decision.differences)
    }

    /// A sentence for each config that the mirror would change in the target's topic, and for each that stays different.
    pub async fn config_notes(
        &self,
        target: &mut Cluster<N>,
        topic: &Surveyed,
    ) -> Result<Vec<String>, Error> {
        let decision = match topic.step {
            Step::Create => self.new_topic(target, topic).await?.1,
            Step::Copy | Step::Return if !topic.is_half_returned() => {
                self.plan_configs(target, topic, topic.step == Step::Copy).await?
            }
            _ => Decision::default(),
        };
        Ok([decision.changes, decision.differences].concat())
    }

    pub(crate) async fn create_copy(
        &self,
        target: &mut Cluster<N>,
        topic: &Surveyed,
    ) -> Result<(), Error> {
        let (new, decision) = self.new_topic(target, topic).await?;
        target.create_topic(&new).await?;
        let created = format!("created topic {} with {} partitions", new.name, new.partitions);
        self.log([vec![created], decision.changes].concat().join("; "));
        Ok(())
    }

    /// The topic that the target lacks.
    pub(crate) async fn new_topic(
        &self,
        target: &mut Cluster<N>,
        topic: &Surveyed,
    ) -> Result<(NewTopic, Decision), Error> {
        let mut configs = Configs::new();
        let mut replicas = 2;
        if self.config.mode == Mode::Exact {
            configs = marking(&topic.mark_of_copy(&self.config.source.alias).to_string());
            replicas = topic.source.partitions[0].replicas.len().max(replicas);
        }
        let mut new = NewTopic {
            name: topic.name.clone(),
            partitions: topic.source.partitions.len() as i32,
            replication_factor: replicas as i16,
            configs,
        };
        fit_replicas(target, &mut new, self.config.replication.topics).await?;
        let effective = match target.topic_defaults(&new, &topic.source_configs.own).await {
            // The target's policy may demand configs.
            Err(error) if error.is(ErrorCode::PolicyViolation) => Configs::new(),
            defaults => defaults?,
        };
        let defaults = TopicConfigs { effective, ..TopicConfigs::default() };
        let decision = decide(
            &self.config,
            &topic.source_configs,
            &defaults,
            Following::ALL,
            Refused::default(),
        );
        new.configs.extend(decision.set.clone());
        Ok((new, decision))
    }

    /// Replaces the topics and the partitions of the state. A partition that stays keeps its position.
    fn assign(&self, state: &mut State, topics: &[Rc<Surveyed>], clusters: [&Cluster<N>; 2]) {
        let before = take(&mut state.topics);
        let mut old = take(&mut state.partitions);
        state.lanes.clear();
        for topic in topics.iter().filter(|it| it.step == Step::Copy) {
            let name = &topic.source.name;
            let stays = before.get(name).is_some_and(|it| {
                (&it.identity, it.target_id(), it.mark_text())
                    == (&topic.identity, topic.target_id(), topic.mark_text())
            });
            let targets = topic.target.iter().flat_map(|it| &it.partitions);
            let pairs = topic.source.partitions.iter().zip(targets);
            for (source, target) in pairs.filter(|it| self.own_share().has(name, it.0.index)) {
                let key = (name.clone(), source.index);
                let shared = stays.then(|| old.remove(&key)).flatten().unwrap_or_else(|| {
                    let now_ms = self.host.wall_clock().0;
                    Rc::new(RefCell::new(Partition::new(Rc::clone(topic), source.index, now_ms)))
                });
                let mut partition = shared.borrow_mut();
                let leaders = (source.leader, target.leader);
                partition.topic = Rc::clone(topic);
                if std::mem::replace(&mut partition.leaders, leaders) != leaders {
                    partition.pause(self.now(), Duration::ZERO);
                }
                if leaders.0 >= 0 && leaders.1 >= 0 {
                    state.lanes.entry(leaders).or_default().push(Rc::clone(&shared));
                } else {
                    state.is_stale = true;
                }
                state.partitions.insert(key, Rc::clone(&shared));
                state.topics.insert(name.clone(), Rc::clone(topic));
            }
        }
        for (name, topic) in state.topics.iter().filter(|it| !before.contains_key(it.0)) {
            let rule = topic.rule.as_ref().map(|rule| format!(", with the field rule {rule}"));
            self.log(format_args!("copying {name} to {}{}", topic.name, rule.unwrap_or_default()));
        }
        for name in before.keys().filter(|it| !state.topics.contains_key(*it)) {
            self.log(format_args!("{name} is no longer copied"));
        }
        for removed in old.values() {
            let mut removed = removed.borrow_mut();
            removed.pause(self.now(), Duration::ZERO);
            // Its records in the open transaction would be committed without their progress.
            state.transaction.must_abort |= removed.producing.is_some();
        }
        state.addresses =
            clusters.map(|it| it.brokers.values().map(|it| (it.id, it.address.clone())).collect());
    }
}

/// Gives a new topic the factor that the file has `set`. Otherwise it lowers the topic's factor until the controller takes it:
/// the metadata does not list the brokers that are down.
async fn fit_replicas(
    cluster: &mut Cluster<impl Network>,
    new: &mut NewTopic,
    set: Option<i16>,
) -> Result<(), Error> {
    new.replication_factor = set.unwrap_or(new.replication_factor);
    while set.is_none() && new.replication_factor as usize > cluster.brokers.len().max(1) {
        match cluster.validate_topic(new).await {
            Err(error) if error.is(ErrorCode::InvalidReplicationFactor) => {
                new.replication_factor -= 1;
            }
            Err(error) if error.may_pass() => return Err(error),
            _ => break,
        }
    }
    Ok(())
}

/// Creates one of MirrorMaker 2's compacted topics, unless it exists. Returns its layout.
pub(crate) async fn internal_topic(
    cluster: &mut Cluster<impl Network>,
    name: &str,
    partitions: i32,
    factor: Option<i16>,
) -> Result<Topic, Error> {
    cluster.forget(name);
    match cluster.topic(name).await {
        Err(error) if error.is(ErrorCode::UnknownTopicOrPartition) => {}
        found => return found,
    }
    // The last segment is never compacted, and each start reads it.
    let configs = [("cleanup.policy", "compact"), ("segment.bytes", "16777216")];
    let configs = Configs::from(configs.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let mut new = NewTopic { name: name.to_owned(), partitions, replication_factor: 3, configs };
    fit_replicas(cluster, &mut new, factor).await?;
    match cluster.create_topic(&new).await {
        Err(error) if !error.is(ErrorCode::TopicAlreadyExists) => Err(error),
        _ => cluster.topic_soon(name).await,
    }
}

/// The latest value of each key in a compacted topic of the mirror, which has one partition. A missing topic has none.
pub(crate) async fn read_internal(
    cluster: &mut Cluster<impl Network>,
    topic: &str,
) -> Result<BTreeMap<Bytes, Bytes>, Error> {
    cluster.forget(topic);
    match cluster.topic(topic).await {
        Err(error) if error.is(ErrorCode::UnknownTopicOrPartition) => return Ok(BTreeMap::new()),
        found => found?,
    };
    let mut reader = Reader::new(cluster, topic, 0);
    let mut latest = BTreeMap::new();
    while let Some((_, batch)) = reader.next().await? {
        for record in records(&batch, &Limits::default()).map_err(|it| reader.damaged(&it))? {
            let record = record.map_err(|it| reader.damaged(&it))?;
            latest.insert(record.key, record.value);
        }
    }
    Ok(latest.into_iter().filter_map(|(key, value)| key.zip(value)).collect())
}

/// Writes to such a topic, and creates it if it is missing. The `producer` serves the next call too, unless this one fails.
pub(crate) async fn write_internal(
    cluster: &mut Cluster<impl Network>,
    (topic, factor): (&str, Option<i16>),
    producer: &mut Option<Producer>,
    records: Vec<Outgoing>,
) -> Result<(), Error> {
    let mut sending = if let Some(earlier) = producer.take() {
        earlier
    } else {
        internal_topic(cluster, topic, 1, factor).await?;
        Producer::new(cluster, topic, Acks::All, Codec::None).await?
    };
    let mut records = records.into_iter().peekable();
    while records.peek().is_some() {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(record) = records.next_if(|_| bytes < BATCH_BYTES) {
            bytes +=
                RECORD_BYTES + record.key.iter().chain(&record.value).map(Vec::len).sum::<usize>();
            batch.push(record);
        }
        sending.send(cluster, &BTreeMap::from([(0, batch)])).await?;
    }
    *producer = Some(sending);
    Ok(())
}
