//! What an operator asks of a flow: its plan, its status, and its mirror topics. A running mirror is not
//! needed for them, because all state is in the clusters.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flowstone_batch::{Limits, Record, records};
use flowstone_client::mirror::{MirrorState, SCHEMAS};
use flowstone_client::{Cluster, Error, Network, TopicConfigs};
use flowstone_wire::ErrorCode;

use crate::config::Mode;
use crate::flow::{Flow, RETRY_AFTER};
use crate::groups::divided;
use crate::lane::resume::LATEST;
use crate::mark::{Mark, Stage};
use crate::names::original_of_fork;
use crate::reader::{Reader, ranges};
use crate::state::ADVICE;
use crate::survey::{Step, Surveyed, configs_of};
use crate::tasks::join_all;

/// How long a status waits for the schemas of all field rules.
const SCHEMAS_WITHIN: Duration = Duration::from_secs(3);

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
    /// The offset from which the source has other records than the mirror topic, or than the topic promoted in its place.
    pub differs_from: Option<i64>,
}

impl PartitionStatus {
    /// The offsets that the target lacks.
    pub fn lag(&self) -> i64 {
        (self.end - self.differs_from.or(self.copied).unwrap_or(self.start)).max(0)
    }
}

impl Surveyed {
    /// The offset at which the target's partition was promoted, if the source has records beyond it.
    fn fork_of(&self, index: i32, (start, end): (i64, i64)) -> Option<i64> {
        let mark = &self.target_mark;
        let is_replaced =
            self.step == Step::Promoted && mark.origin == self.identity && mark.stage.is_none();
        mark.promoted_at(index).filter(|at| is_replaced && start.max(*at) < end)
    }

    /// An error if the source has records that its promoted copy lacks.
    pub(crate) async fn check_source_is_quiet(
        &self,
        source: &mut Cluster<impl Network>,
    ) -> Result<(), Error> {
        let name = &self.source.name;
        let indices = self.source.led(&self.source.indices());
        for (index, start, end) in ranges(source, name, &indices).await? {
            if let Some(at) = self.fork_of(index, (start, end)) {
                return Err(Error::Invalid(self.difference(index, at)));
            }
        }
        Ok(())
    }

    /// Whether the source's topic is writable.
    pub(crate) fn takes_producers(&self) -> bool {
        Mark::of(&self.source_configs.own).0.is_writable()
    }

    /// The message for [`PartitionStatus::differs_from`].
    pub fn difference(&self, index: i32, from: i64) -> String {
        let source = &self.source.name;
        let copy = &self.name;
        if self.step == Step::Promoted {
            format!(
                "{source}-{index} has records from offset {from} on that the promoted topic lacks. If this is a drill, end it by deleting the promoted topic. If that topic is in use, stop the source's producers: `flowstone mirror return` then saves these records"
            )
        } else {
            format!(
                "{copy}-{index} has other records than its source from offset {from} on, as after an unclean election. {ADVICE}"
            )
        }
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
            let (new, _) = self.new_topic(target, topic).await?;
            target.validate_topic(&new).await?;
        }
        self.check_rights_on_copy(target, topic).await?;
        let name = &topic.source.name;
        for index in topic.source.indices() {
            let first = Reader::new(source, name, index).next().await?;
            if topic.rule.is_none() {
                break;
            }
            if let Some((_, batch)) = first.filter(|it| !it.0.attributes.is_control()) {
                let batch = self.with_schemas(name, || self.host.protect(name, &batch)).await?;
                if let Some(Ok(record)) =
                    records(&batch, &Limits::default()).ok().and_then(|mut all| all.next())
                {
                    return Ok(Some(record));
                }
            }
        }
        Ok(None)
    }

    /// If the target's topic was promoted, as in a drill: why it cannot stand in for the source's topic. A source that
    /// `may_stay_writable` only must have no further records. So must a source in Apache Kafka.
    pub async fn check_promoted(
        &self,
        source: &mut Cluster<N>,
        topic: &Surveyed,
        may_stay_writable: bool,
    ) -> Result<Option<String>, Error> {
        let is_promoted =
            topic.step == Step::Promoted && Mark::of(&topic.target_configs.own).0.is_writable();
        if !is_promoted {
            return Ok(None);
        }
        let name = &topic.source.name;
        let copy = &topic.name;
        let alias = &self.config.target.alias;
        let can_be_read_only = topic.source_configs.effective.contains_key(MirrorState::KEY);
        let why = match topic.check_source_is_quiet(source).await {
            Err(Error::Invalid(_)) => "has records that it lacks",
            Err(error) => return Err(error),
            Ok(()) if topic.takes_producers() && can_be_read_only && !may_stay_writable => {
                "still takes producers"
            }
            Ok(()) => return Ok(None),
        };
        Ok(Some(format!(
            "{name} is not copied: {copy} in {alias} was promoted before, and {name} in {} {why}. After a drill, delete {copy} in {alias}, and the mirror copies it again. If it is in use there, run `flowstone mirror return`",
            self.config.source.alias
        )))
    }

    /// The selected topics of the target that were promoted from this flow's source, or restored. The source is not asked.
    pub async fn promoted_topics(&self, target: &mut Cluster<N>) -> Result<Vec<String>, Error> {
        let mut all = self.marks_in(target, |_| true).await?;
        all.retain(|(_, state, mark)| {
            *state == MirrorState::Promoted
                && (mark.alias == self.config.source.alias || mark.cluster().is_none())
        });
        Ok(all.into_iter().map(|it| it.0).collect())
    }

    /// The name, the state and the mark of each wanted topic of [`Self::selected_in`], except the fork topics.
    pub(crate) async fn marks_in(
        &self,
        target: &mut Cluster<N>,
        is_wanted: impl Fn(&String) -> bool,
    ) -> Result<Vec<(String, MirrorState, Mark)>, Error> {
        target.refresh(None).await?;
        let mut names = self.selected_in(target);
        let mut all = Vec::new();
        names.retain(|name| original_of_fork(name).is_none() && is_wanted(name));
        for (name, configs) in configs_of(target, names, Some(Mark::KEYS)).await? {
            let (state, mark) = Mark::of(&configs.unwrap_or_default().own);
            all.push((name, state, mark));
        }
        Ok(all)
    }

    /// The topics of the target whose sources this flow would select, and the fork topics of such topics.
    pub(crate) fn selected_in(&self, target: &Cluster<N>) -> Vec<String> {
        let is_selected = |name: &&String| {
            let name = original_of_fork(name).unwrap_or(name);
            !self.config.policy.is_internal(name)
                && self.names_in_source(name).any(|it| self.config.topics.selects(&it))
        };
        target.topics().keys().filter(is_selected).cloned().collect()
    }

    /// The partitions of each of these topics.
    pub async fn status(
        &self,
        source: &mut Cluster<N>,
        target: &mut Cluster<N>,
        topics: &[Surveyed],
    ) -> Result<Vec<Vec<PartitionStatus>>, Error> {
        let progress = self.stored_progress(target).await?;
        let mut all = Vec::new();
        for topic in topics {
            let name = &topic.source.name;
            let indices = topic.source.indices();
            let target_ends = match (&topic.target, self.config.mode) {
                (Some(copy), Mode::Exact) => {
                    target.offsets(&copy.name, &copy.indices(), LATEST).await?
                }
                _ => BTreeMap::new(),
            };
            let partitions =
                ranges(source, name, &indices).await?.into_iter().map(|(index, start, end)| {
                    let own = topic.progress(&progress, index);
                    let (own, problem) = own.map_or_else(|why| (None, Some(why)), |it| (it, None));
                    let target_end = target_ends.get(&index).copied().filter(|end| *end > 0);
                    let shared = topic.promotion(index).filter(|_| self.config.mode == Mode::Copy);
                    let copied =
                        target_end.or(own.map(|it| it.next.offset)).or(shared.map(|it| it.1));
                    let differs_from = topic.fork_of(index, (start, end));
                    PartitionStatus { index, start, end, copied, problem, differs_from }
                });
            all.push(partitions.collect());
        }
        Ok(all)
    }

    /// Compares the last batches of these mirror topics with their sources. Topics with a field rule are read only
    /// `with_rules`, because their records would reach this host in clear.
    pub async fn find_differences(
        &self,
        topics: &[Surveyed],
        partitions: &mut [Vec<PartitionStatus>],
        with_rules: bool,
    ) -> Result<(), Error> {
        let is_compared = |it: &Surveyed| {
            let follows = !Mark::of(&it.target_configs.own).0.is_writable()
                && matches!(it.step, Step::Copy | Step::Promoted);
            follows && (with_rules || !it.is_protected())
        };
        let all = topics.iter().zip(partitions).filter(|(topic, _)| is_compared(topic));
        let all: Vec<_> =
            all.flat_map(|(topic, all)| all.iter_mut().map(move |it| (topic, it))).collect();
        let shares = divided(&all).map(|share| async move {
            let (mut source, mut target) = self.clients();
            let mut found = Vec::new();
            for (topic, it) in share {
                let mut pair = topic.pair(&mut source, &mut target, it.index);
                let end = it.end.min(it.copied.unwrap_or(0));
                found.push(pair.first_difference(end, topic.is_protected()).await?);
            }
            Ok(found)
        });
        let found: Result<Vec<_>, Error> = join_all(shares, usize::MAX).await.into_iter().collect();
        for ((_, it), from) in all.into_iter().zip(found?.concat()) {
            it.differs_from = from.or(it.differs_from);
        }
        Ok(())
    }

    /// Those of these mirror topics whose sources are deleted, each with the name that its source had.
    pub async fn without_source(&self, names: &[String]) -> Result<Vec<(String, String)>, Error> {
        let mut source = self.clients().0;
        let mut deleted = Vec::new();
        source.refresh(None).await?;
        for name in names {
            let original = self.name_in_source(name);
            // The list also lacks a topic that the mirror may not describe.
            if !self.names_in_source(name).any(|it| source.topics().contains_key(&it))
                && source
                    .topic(&original)
                    .await
                    .is_err_and(|it| it.is(ErrorCode::UnknownTopicOrPartition))
            {
                deleted.push((name.clone(), original));
            }
        }
        Ok(deleted)
    }

    /// The chosen originals in the target that are read-only, and whose promoted topic the source has deleted. Each comes
    /// with a message.
    pub async fn abandoned_originals(
        &self,
        is_chosen: impl Fn(&String) -> bool,
    ) -> Result<Vec<(String, String)>, Error> {
        let (mut source, mut target) = self.clients();
        source.refresh(None).await?;
        let mut all = self.marks_in(&mut target, is_chosen).await?;
        all.retain(|(_, _, mark)| {
            mark.stage == Some(Stage::Fenced)
                && mark.cluster() == source.id.as_deref()
                && !source.topics().values().any(|it| mark.names(it))
        });
        let aliases = (&*self.config.target.alias, &*self.config.source.alias);
        Ok(all
            .into_iter()
            .map(|(name, ..)| (name.clone(), Self::abandoned(&name, aliases)))
            .collect())
    }

    /// The source of `_schemas` may also be a renamed copy that was promoted.
    fn names_in_source(&self, name: &str) -> impl Iterator<Item = String> + use<N> {
        let renamed = self.config.policy.remote(&self.config.target.label, SCHEMAS);
        [self.name_in_source(name)].into_iter().chain((name == SCHEMAS).then_some(renamed))
    }

    pub(crate) fn name_in_source(&self, name: &str) -> String {
        let config = &self.config;
        match config.policy.origin(name) {
            _ if name == SCHEMAS => name.to_owned(),
            Some((from, original)) if from == config.source.label => original.to_owned(),
            // The name was kept, or the topic is an original that has returned.
            _ => config.policy.remote(&config.target.label, name),
        }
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
            let name = &topic.source.name;
            let is_protected = topic.rule.is_some() && topic.step == Step::Copy;
            for status in partitions.iter_mut().filter(|it| is_protected && it.problem.is_none()) {
                let next = status.copied.unwrap_or(status.start);
                let mut reader = Reader::new(source, name, status.index);
                reader.seek(next).isolation = self.config.isolation;
                if (status.start..status.end).contains(&next)
                    && let Some((_, batch)) = reader.next().await?
                {
                    while self.host.protect(name, &batch) == Ok(None) && self.now() < deadline {
                        self.sleep(RETRY_AFTER).await;
                    }
                    status.problem = self.host.protect(name, &batch).err();
                }
            }
        }
        Ok(())
    }

    /// The read-only topics that a cluster with the source's alias has written, among those that [`Self::mirror_topics`] has
    /// left out: that site has lost its data since. Also returns whether they are all that is left, and of one cluster.
    pub async fn copies_of_lost_site(
        &self,
        target: &mut Cluster<N>,
        is_left_out: impl Fn(&String) -> bool,
    ) -> Result<(Vec<String>, bool), Error> {
        let mut all = self.marks_in(target, is_left_out).await?;
        all.retain(|(_, _, mark)| mark.alias == self.config.source.alias);
        let clusters: BTreeSet<_> = all.iter().map(|(_, _, mark)| mark.cluster()).collect();
        let has_one_source = clusters.len() == 1;
        let read_only = all.into_iter().filter(|(_, state, _)| !state.is_writable());
        Ok((read_only.map(|(name, ..)| name).collect(), has_one_source))
    }

    /// The chosen mirror topics of the target that this flow selects and that are still read-only. If their names do not tell
    /// their source, its cluster id does. Topics of one cluster are taken without that id if they `are_named` by the operator,
    /// or if the source is lost. An original that an unfinished return has deleted is one of them.
    pub async fn mirror_topics(
        &self,
        target: &mut Cluster<N>,
        is_chosen: impl Fn(&String) -> bool,
        are_named: bool,
    ) -> Result<Vec<String>, Error> {
        let config = &self.config;
        let alias = &self.config.source.label;
        target.refresh(None).await?;
        let names = self.selected_in(target);
        let mut topics = Vec::new();
        let mut sources = BTreeSet::new();
        let mut all = configs_of(target, names.clone(), Some(Mark::KEYS)).await?;
        for (fork, original) in names.iter().filter_map(|it| Some((it, original_of_fork(it)?))) {
            let state = |configs: &Result<TopicConfigs, Error>| {
                configs.as_ref().ok().map(|it| Mark::of(&it.own).0)
            };
            let Some(configs) = all.remove(fork) else { continue };
            // A client may have created the original again.
            let is_deleted =
                all.get(original).is_none_or(|it| state(it) == Some(MirrorState::None));
            if is_deleted && state(&configs) == Some(MirrorState::Following) {
                all.insert(original.to_owned(), configs);
            }
        }
        for (name, configs) in all {
            let configs = if is_chosen(&name) { configs? } else { configs.unwrap_or_default() };
            let (state, mark) = Mark::of(&configs.own);
            let source = mark.cluster().unwrap_or(&mark.origin).to_owned();
            let may_be_own =
                mark.cluster().is_some() && ["", &config.source.alias].contains(&&*mark.alias);
            match state {
                MirrorState::Following | MirrorState::Promoting => topics.push((name, source)),
                // The topics of a lost source may all be promoted, while those of another cluster still follow.
                MirrorState::Promoted if may_be_own && !are_named => _ = sources.insert(source),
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
            let mut source = self.clients().0;
            drop(self.in_time(source.refresh(Some(&[]))).await);
            match source.id {
                Some(source) => {
                    for (name, id) in topics.extract_if(.., |(_, id)| *id != source) {
                        self.warn(format_args!(
                            "{name} is left out of this flow: it is a mirror topic of {id}, and {} has the cluster id {source}. If that site has lost its data, `flowstone mirror promote --force {name}` makes the topic writable",
                            config.source.alias
                        ));
                    }
                }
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
}
