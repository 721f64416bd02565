//! What an operator asks of a flow: its status, the promotion of its topics, and their return. A running mirror is not
//! needed for them, because all state is in the clusters.

use std::collections::BTreeMap;

use flowstone_batch::{BatchHeader, Limits, Record, records};
use flowstone_client::mirror::{MirrorState, state_of};
use flowstone_client::{Cluster, Error, Network, Topic};
use flowstone_wire::ErrorCode;

use crate::config::Mode;
use crate::flow::{Flow, RETRY_AFTER};
use crate::groups::commit_forward;
use crate::lane::resume::{EARLIEST, LATEST, batches_from};
use crate::progress::{Changes, ProgressReader};
use crate::survey::{Step, Surveyed};

/// How far one partition is copied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PartitionStatus {
    /// Its index.
    pub index: i32,
    /// The source's start offset.
    pub start: i64,
    /// The source's end offset.
    pub end: i64,
    /// The source's offset up to which the target has the records. `None` if it has none.
    pub copied: Option<i64>,
}

impl PartitionStatus {
    /// The offsets that the target lacks.
    pub fn lag(&self) -> i64 {
        (self.end - self.copied.unwrap_or(self.start)).max(0)
    }
}

impl<N: Network + Clone> Flow<N> {
    /// Tries what the mirror would do with a topic, without a change: the creation of its copy, a fetch, and its field rule.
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
            let partitions =
                starts.into_iter().zip(ends.into_values()).map(|((index, start), end)| {
                    let stored =
                        || progress.get(&(name.clone(), index))?.as_ref().map(|it| it.next);
                    let copied =
                        target_ends.get(&index).copied().filter(|end| *end > 0).or_else(stored);
                    PartitionStatus {
                        index,
                        start,
                        end,
                        copied: copied.filter(|_| topic.target.is_some()),
                    }
                });
            all.push(partitions.collect());
        }
        Ok(all)
    }

    /// The target's mirror topics that this flow selects and that are still read-only. The source is not asked.
    pub async fn mirror_topics(&self, target: &mut Cluster<N>) -> Result<Vec<String>, Error> {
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
        let mut topics = Vec::new();
        for (name, configs) in target.topic_configs(&names).await? {
            let configs = configs?;
            if let (MirrorState::Following | MirrorState::Promoting, origin) =
                state_of(&configs.own)
            {
                topics.push((name, origin.split('/').next().unwrap_or_default().to_owned()));
            }
        }
        // The target may also have mirror topics of other clusters.
        let is_own = |name: &str| config.policy.origin(name).is_some_and(|(from, _)| from == alias);
        let own = topics.iter().find(|(name, _)| is_own(name)).map(|(_, id)| id.clone());
        topics.retain(|(name, id)| is_own(name) || own.as_ref().is_none_or(|own| own == id));
        Ok(topics.into_iter().map(|(name, _)| name).collect())
    }

    /// Copies the offsets of all groups in these mirror topics once. Returns the groups that have members in the target,
    /// whose offsets stay as they are.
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
        failure.map_or(Ok(()), Err)?;
        let mut active = Vec::new();
        for (group, offsets) in groups {
            if !target
                .retry(target.timeout, async |target| {
                    commit_forward(target, &group, &offsets).await
                })
                .await?
            {
                active.push(group);
            }
        }
        Ok(active)
    }
}
