//! What an operator asks of a flow: its status, the promotion of its topics, and their return. A running mirror is not
//! needed for them, because all state is in the clusters.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use flowstone_batch::{BatchHeader, Limits, Record, records};
use flowstone_client::mirror::{MirrorState, state_of};
use flowstone_client::{Cluster, Error, Network, Topic};
use flowstone_wire::ErrorCode;

use crate::config::Mode;
use crate::flow::{Flow, RETRY_AFTER};
use crate::groups::{commit_forward, divided};
use crate::lane::resume::{EARLIEST, LATEST, batches_from};
use crate::progress::{Changes, ProgressReader};
use crate::state::Partition;
use crate::survey::{Step, Surveyed};
use crate::tasks::{join_all, race};

/// How long a status waits for the schemas of all field rules.
const SCHEMAS_WITHIN: Duration = Duration::from_secs(3);
/// How long a promotion waits for the cluster id of a source that may be lost.
const SOURCE_ID_WITHIN: Duration = Duration::from_secs(5);

/// How far one partition is copied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionStatus {
    /// Its index.
    pub index: i32,
    /// The source's start offset.
    pub start: i64,
    /// The source's end offset.
    pub end: i64,
    /// The source's offset up to which the target has the records. `None` if it has none.
    pub copied: Option<i64>,
    /// Why the mirror stops at that offset, if that is known.
    pub problem: Option<String>,
}

impl PartitionStatus {
    /// The offsets that the target lacks.
    pub fn lag(&self) -> i64 {
        (self.end - self.copied.unwrap_or(self.start)).max(0)
    }
}

impl<N: Network + Clone> Flow<N> {
    /// Tries what the mirror would do with a topic, without a change: the creation of its copy, the rights on that copy, a
    /// fetch, and its field rule.
    /// Returns the first record of a protected topic as the target would get it.
    pub async fn rehearse(
        &self,
        source: &mut Cluster<N>,
        target: &mut Cluster<N>,
        topic: &Surveyed,
    ) -> Result<Option<Record>, Error> {
        if topic.step == Step::Create {
            target.validate_topic(&self.new_topic(target, topic)).await?;
        }
        self.check_rights_on_copy(target, &topic.name).await?;
        let Topic { name, id, .. } = &topic.source;
        let starts = source.offsets(name, &topic.source.indices(), EARLIEST).await?;
        for (index, start) in starts {
            let leader = topic.source.partition(index)?.leader;
            let batch =
                batches_from(source.node(leader).await?, (name, *id, index), start, 1).await?;
            if topic.rule.is_none() {
                break;
            }
            if BatchHeader::parse(&batch).is_ok_and(|header| !header.attributes.is_control()) {
                let batch = loop {
                    match self.host.protect(name, &batch).map_err(Error::Invalid)? {
                        Some(protected) => break protected,
                        None => self.sleep(RETRY_AFTER).await,
                    }
                };
                if let Some(Ok(record)) =
                    records(&batch, &Limits::default()).ok().and_then(|mut all| all.next())
                {
                    return Ok(Some(record));
                }
            }
        }
        Ok(None)
    }

    /// The partitions of each of these topics.
    pub async fn status(
        &self,
        source: &mut Cluster<N>,
        target: &mut Cluster<N>,
        topics: &[Surveyed],
    ) -> Result<Vec<Vec<PartitionStatus>>, Error> {
        let progress = match self.config.mode {
            Mode::Exact => Changes::new(),
            Mode::Copy => match ProgressReader::default().read_to_end(target, &self.config).await {
                Err(error) if error.is(ErrorCode::UnknownTopicOrPartition) => Changes::new(),
                read => read?,
            },
        };
        let mut all = Vec::new();
        for topic in topics {
            let (name, indices) = (&topic.source.name, topic.source.indices());
            let target_ends = match (&topic.target, self.config.mode) {
                (Some(copy), Mode::Exact) => {
                    target.offsets(&copy.name, &copy.indices(), LATEST).await?
                }
                _ => BTreeMap::new(),
            };
            let starts = source.offsets(name, &indices, EARLIEST).await?;
            let ends = source.offsets(name, &indices, LATEST).await?;
            let route = topic.route();
            let partitions =
                starts.into_iter().zip(ends.into_values()).map(|((index, start), end)| {
                    let stored = progress.get(&(name.clone(), index)).and_then(Option::as_ref);
                    let own = route.as_ref().map_or(Ok(None), |it| it.own_progress(stored));
                    let (own, problem) = own.map_or_else(|why| (None, Some(why)), |it| (it, None));
                    let target_end = target_ends.get(&index).copied().filter(|end| *end > 0);
                    let copied = target_end.or(own.map(|it| it.next));
                    PartitionStatus { index, start, end, copied, problem }
                });
            all.push(partitions.collect());
        }
        Ok(all)
    }

    /// Gives a problem to each of these partitions whose next batch does not pass its field rule.
    pub async fn find_refused_batches(
        &self,
        source: &mut Cluster<N>,
        topics: &[Surveyed],
        partitions: &mut [Vec<PartitionStatus>],
    ) -> Result<(), Error> {
        let deadline = self.now().after(SCHEMAS_WITHIN);
        for (topic, partitions) in topics.iter().zip(partitions) {
            let route = topic.route().filter(|it| it.is_protected && topic.step == Step::Copy);
            let Some(route) = route else { continue };
            for status in partitions.iter_mut().filter(|it| it.problem.is_none() && it.lag() > 0) {
                let mut partition = Partition::new(Rc::clone(&route), status.index, 0);
                partition.read.offset = status.copied.unwrap_or(status.start);
                partition.batch_bytes_max = usize::MAX;
                let leader = source.node(topic.source.partition(status.index)?.leader).await?;
                status.problem = self.refusal_of_next_batch(leader, partition, deadline).await?;
            }
        }
        Ok(())
    }

    /// The chosen mirror topics of the target that this flow selects and that are still read-only. If their names do not tell
    /// their source, its cluster id does. Topics of one cluster are taken without that id if they `are_named` by the operator,
    /// or if the source is lost.
    pub async fn mirror_topics(
        &self,
        target: &mut Cluster<N>,
        is_chosen: impl Fn(&String) -> bool,
        are_named: bool,
    ) -> Result<Vec<String>, Error> {
        let (config, alias) = (&self.config, &self.config.source.label);
        target.refresh(None).await?;
        let is_selected = |name: &&String| {
            let original = config
                .policy
                .origin(name)
                .filter(|(from, _)| from == alias)
                .map(|(_, original)| original);
            // Otherwise the name was kept, or the topic is an original that has returned.
            let returned = config.policy.remote(&config.target.label, name);
            config.topics.selects(original.unwrap_or(&returned))
        };
        let names: Vec<String> = target
            .topics()
            .keys()
            .filter(|it| !config.policy.is_internal(it))
            .filter(is_selected)
            .cloned()
            .collect();
        let (mut topics, mut sources) = (Vec::new(), BTreeSet::new());
        for (name, configs) in target.topic_configs(&names).await? {
            let configs = if is_chosen(&name) { configs? } else { configs.unwrap_or_default() };
            let (state, origin) = state_of(&configs.own);
            let source = origin.split('/').next().unwrap_or_default().to_owned();
            // The origin of a restored topic is a backup, and names no cluster.
            let is_of_cluster = origin.contains('/');
            match state {
                MirrorState::Following | MirrorState::Promoting => topics.push((name, source)),
                // The topics of a lost source may all be promoted, while those of another cluster still follow.
                MirrorState::Promoted if is_of_cluster && !are_named => _ = sources.insert(source),
                _ => {}
            }
        }
        // The target may also have mirror topics of other clusters.
        let is_own = |name: &str| config.policy.origin(name).is_some_and(|(from, _)| from == alias);
        let own = topics.iter().find(|(name, _)| is_own(name)).map(|(_, id)| id.clone());
        topics.retain(|(name, id)| is_own(name) || own.as_ref().is_none_or(|own| own == id));
        topics.retain(|(name, _)| is_chosen(name));
        sources.extend(topics.iter().map(|(_, id)| id.clone()));
        let has_one_source = sources.len() == 1;
        if own.is_none() && !topics.is_empty() && !(has_one_source && are_named) {
            match self.source_id().await {
                Some(source) => topics.retain(|(_, id)| *id == source),
                None if has_one_source => {}
                None => {
                    return Err(Error::Invalid(format!(
                        "these mirror topics come from several clusters, and {} does not tell its cluster id. Name the topics of one cluster",
                        config.source.alias
                    )));
                }
            }
        }
        Ok(topics.into_iter().map(|(name, _)| name).collect())
    }

    /// `None` if the source does not answer soon.
    async fn source_id(&self) -> Option<String> {
        let mut source = self.clients().0;
        race(async { _ = source.refresh(Some(&[])).await }, self.sleep(SOURCE_ID_WITHIN)).await;
        source.id
    }

    /// Copies the offsets of all groups in these mirror topics once. Returns the groups that have members in the target,
    /// whose offsets stay as they are. If some groups cannot be read, the others are copied before the error is returned.
    pub async fn copy_group_offsets(
        &self,
        source: &mut Cluster<N>,
        target: &mut Cluster<N>,
        topics: &[Surveyed],
    ) -> Result<Vec<String>, Error> {
        if self.config.every.group_offsets.is_none() {
            return Ok(Vec::new());
        }
        let mut ends = BTreeMap::new();
        for (topic, copy) in topics.iter().filter_map(|topic| Some((topic, topic.target.as_ref()?)))
        {
            for (index, end) in target.offsets(&copy.name, &copy.indices(), LATEST).await? {
                ends.insert((topic.source.name.clone(), index), (&copy.name, end));
            }
        }
        let translate = |name: &_, offset: i64| {
            ends.get(name).map(|(copy, end)| (((*copy).clone(), name.1), offset.min(*end)))
        };
        let (groups, failure) = self.read_groups(source, translate).await;
        let groups = Vec::from_iter(groups);
        let shares = divided(&groups).map(|groups| async move {
            let (mut target, mut active) = (self.clients().1, Vec::new());
            for (group, offsets) in groups {
                let commit = async |target: &mut _| commit_forward(target, group, offsets).await;
                if !target.retry(target.timeout, commit).await? {
                    active.push(group.clone());
                }
            }
            Ok(active)
        });
        let active: Result<Vec<_>, Error> =
            join_all(shares, usize::MAX).await.into_iter().collect();
        failure.map_or(Ok(active?.concat()), Err)
    }
}
