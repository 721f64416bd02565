//! The return of an original that has records which its promoted copy lacks.
//!
//! A log cannot be cut at the fork. So the original is copied into a fork topic, deleted, and created again with its
//! batches before the fork. The fork topic then keeps the other records.
//!
//! Invariant: each batch is in one of the two topics at all times, and the original refuses producers until the end.
//! The marks of the two topics are the progress, so the same call continues after a failure.

use std::collections::BTreeMap;

use flowstone_batch::gap_batch;
use flowstone_client::mirror::{MirrorState, marking};
use flowstone_client::topic_configs::fit;
use flowstone_client::{Cluster, Configs, Error, IsolationLevel, Network, NewTopic, Topic, check};
use flowstone_types::Offset;
use flowstone_wire::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use flowstone_wire::messages::delete_topics_request::DeleteTopicState;
use flowstone_wire::messages::{DeleteRecordsRequest, DeleteTopicsRequest};
use flowstone_wire::topic_name;

use crate::compare::Pair;
use crate::failback::Forks;
use crate::flow::Flow;
use crate::keys::View;
use crate::lane::batches::Fetched;
use crate::lane::resume::LATEST;
use crate::mark::{Mark, Stage};
use crate::names::fork_topic;
use crate::promotion::close;
use crate::reader::{Reader, end_of};
use crate::state::Position;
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
const COPIED_BYTES_AT_ONCE: usize = 4 << 20;

/// A partition of a mirror topic that is being filled.
struct Filling<'a, N: Network> {
    cluster: &'a mut Cluster<N>,
    partition: (&'a str, i32),
    mark: String,
    view: View<'a>,
    progress: &'a dyn Fn(usize),
}

impl<N: Network + Clone> Flow<N> {
    /// Makes a forked original a mirror topic. Returns the offsets that its fork topic keeps. `target` knows all topics.
    pub(crate) async fn save_fork(
        &self,
        target: &mut Cluster<N>,
        topic: &Surveyed,
        progress: &dyn Fn(usize),
    ) -> Result<Forks, Error> {
        let (name, saved_name) = (&topic.name, fork_topic(&topic.name));
        let (mut source, mut reading) = self.clients();
        let is_overridden = |key: &str| KEEPING.iter().any(|it| it.0 == key);
        let (saved_state, saving, mut configs) = if target.topics().contains_key(&saved_name) {
            let own = target.topic_config(&saved_name).await?.own;
            let (state, mark) = Mark::of(&own);
            (Some(state), mark, own)
        } else {
            let own = fit(&topic.target_configs.own, &topic.target_configs.effective).configs;
            let overridden = own.clone().into_iter().filter(|it| is_overridden(&it.0)).collect();
            let (configs, is_compacted) = (Some(overridden), is_compacted(&topic.target_configs));
            let offsets = if self.has_token_keys(topic) {
                topic.target_mark.offsets.clone()
            } else {
                Vec::new()
            };
            (
                None,
                Mark { offsets, configs, is_compacted, ..topic.mark_of_copy().at(Stage::Saving) },
                own,
            )
        };
        configs.extend(KEEPING.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let (filling, is_filling) =
            (saving.at(Stage::Filling), topic.target_mark.stage == Some(Stage::Filling));
        // A return without a fork may have left its mark beside the topic of an earlier fork.
        if !is_filling
            && (topic.target_mark.stage != Some(Stage::Saving)
                || saved_state != Some(MirrorState::Following))
        {
            check_saved_state(topic, saved_state).map_err(Error::Invalid)?;
        }
        if let Some(original) = topic.target.as_ref().filter(|_| !is_filling) {
            let new = like(original, &saved_name, &configs, &saving);
            if saved_state.is_none() {
                target.validate_topic(&new).await?;
            }
            let ends = close(target, name, &saving).await?;
            if saved_state.is_none() {
                if topic.is_half_returned() && !self.plan_return(topic).await?.recreates() {
                    return target
                        .mark_mirror(name, &topic.mark_of_copy().to_string())
                        .await
                        .map(|()| Forks::new());
                }
                target.create_topic(&new).await?;
            }
            target.topic_soon(&saved_name).await?;
            for (index, end) in (0..).zip(ends) {
                let mut to = Filling {
                    cluster: target,
                    partition: (&saved_name, index),
                    mark: saving.to_string(),
                    view: View::Stored,
                    progress,
                };
                self.copy_all(&mut Reader::new(&mut reading, name, index), &mut to, end).await?;
            }
            delete_topic(target, original).await?;
        }
        let saved = target.topic_soon(&saved_name).await?;
        if !is_filling {
            target.create_topic(&like(&saved, name, &configs, &filling)).await?;
        }
        target.topic_soon(name).await?;
        let ends = target.offsets(&saved_name, &saved.indices(), LATEST).await?;
        if saved_state.is_none_or(|state| state == MirrorState::Following) {
            let forks = self.forks(topic, &saved).await?;
            for (&index, &end) in &ends {
                let until = forks.get(&index).map_or(end, |(fork, _)| *fork);
                let mut to = Filling {
                    cluster: target,
                    partition: (name, index),
                    mark: filling.to_string(),
                    view: saving.promoted_at(index).map_or(View::Stored, |from| {
                        View::Tokens(&*self.host, &topic.source.name, from)
                    }),
                    progress,
                };
                let mut pair = Pair(
                    Reader::new(&mut source, &topic.source.name, index),
                    Reader::new(&mut reading, &saved_name, index),
                );
                // Records beyond the fork may have replaced values of the original, and the promoted topic may have
                // deleted keys without a trace. So the promoted topic has the right records.
                if until > 0 && saving.is_compacted && topic.can_refill(&mut pair, until).await? {
                    let start = pair.0.start().await?;
                    let next =
                        pair.1.seek(start).next().await?.filter(|it| it.0.base_offset.0 < start);
                    to.copy(self, &mut pair.1, next.map_or(start, |it| end_of(&it.0)).min(until))
                        .await?;
                    self.copy_all(&mut pair.0, &mut to, until).await?;
                } else {
                    self.copy_all(&mut pair.1, &mut to, until).await?;
                }
            }
        }
        if saved_state != Some(MirrorState::Promoted) {
            target.promote(&saved_name).await?;
        }
        let filled = target.offsets(name, &saved.indices(), LATEST).await?;
        // The promotion has aborted the transactions that were open at the fork. The original may have committed them.
        let stable = target
            .visible_offsets(name, &saved.indices(), LATEST, IsolationLevel::ReadCommitted)
            .await?;
        let trim = async |target: &mut _| delete_records(target, &saved_name, &stable).await;
        target.retry(target.timeout, trim).await?;
        let mut set = saving.configs.clone().unwrap_or_else(|| {
            // The mark is that of an earlier release. No retention is guessed.
            configs.extend(
                topic
                    .source_configs
                    .effective
                    .clone()
                    .into_iter()
                    .filter(|it| !it.0.starts_with("retention.")),
            );
            configs.into_iter().filter(|it| is_overridden(&it.0)).collect()
        });
        let delete: Vec<_> =
            KEEPING.iter().map(|it| it.0.to_owned()).filter(|key| !set.contains_key(key)).collect();
        set.extend(marking(
            &Mark {
                stage: None,
                offsets: Vec::new(),
                configs: None,
                is_compacted: false,
                ..saving
            }
            .to_string(),
        ));
        target.alter_topic_configs(name, &set, &delete).await?;
        if stable == ends {
            delete_topic(target, &saved).await?;
        }
        let kept = filled.into_iter().zip(ends.into_values()).filter(|((_, fork), end)| fork < end);
        Ok(kept.map(|((index, fork), end)| (index, (fork, end))).collect())
    }

    /// Copies the batches before `until`. The partition then ends there, also if the last of these batches are removed.
    async fn copy_all(
        &self,
        from: &mut Reader<'_, N>,
        to: &mut Filling<'_, N>,
        until: i64,
    ) -> Result<(), Error> {
        let end = to.copy(self, from, until).await?;
        if end < until {
            if from.seek(end).next().await?.is_none() && from.start().await? < until {
                let (topic, index) = to.partition;
                return Err(Error::Invalid(format!(
                    "the records for {topic}-{index} end at offset {end} instead of {until}"
                )));
            }
            to.write(end, &gap_batch(Offset(until), self.host.wall_clock())).await?;
        }
        Ok(())
    }
}

impl<N: Network + Clone> Filling<'_, N> {
    /// Appends the batches that end before `until`. Returns the end offset.
    async fn copy(
        &mut self,
        flow: &Flow<N>,
        from: &mut Reader<'_, N>,
        until: i64,
    ) -> Result<i64, Error> {
        let mut end = self.write(0, &bytes::Bytes::new()).await?;
        let first = Position { offset: from.start().await?.max(end), epoch: -1 };
        let mut read = Vec::new();
        from.seek(first.offset);
        loop {
            let next = from.next().await?.filter(|it| end_of(&it.0) <= until);
            if next.is_none() || read.len() >= COPIED_BYTES_AT_ONCE {
                let fetched = Fetched {
                    records: &std::mem::take(&mut read).into(),
                    from: first,
                    protect: None,
                };
                let mut at = first;
                // After a damaged batch, only the next call has the error.
                while let (chunks, after) =
                    (Fetched { from: at, ..fetched }).exact().map_err(Error::Invalid)?
                    && let Some(chunk) = chunks.first()
                {
                    (end, at) = (self.write(end, &chunk.bytes).await?, after);
                }
            }
            let Some(batch) = next else { return Ok(end) };
            read.extend_from_slice(&flow.viewed(from, &batch, self.view).await?);
        }
    }

    async fn write(&mut self, from: i64, batches: &bytes::Bytes) -> Result<i64, Error> {
        (self.progress)(batches.len());
        self.cluster.write_mirrored(self.partition, &self.mark, from, batches).await
    }
}

/// An original that is not marked must have no fork topic. A deleted original must have an unfinished one.
fn check_saved_state(topic: &Surveyed, state: Option<MirrorState>) -> Result<(), String> {
    let (name, saved) = (&topic.name, fork_topic(&topic.name));
    match (&topic.target, state) {
        (Some(_), None) | (None, Some(MirrorState::Following)) => Ok(()),
        (Some(_), Some(MirrorState::Following)) => Err(format!(
            "a client has created {name} while its records are in {saved}. Stop the clients, delete {name}, and run the command again"
        )),
        _ => Err(format!("{saved} has the records of an earlier fork. Read them, and delete it")),
    }
}

fn like(topic: &Topic, name: &str, configs: &Configs, mark: &Mark) -> NewTopic {
    NewTopic {
        name: name.to_owned(),
        partitions: topic.partitions.len() as i32,
        replication_factor: topic.partitions[0].replicas.len() as i16,
        configs: configs.clone().into_iter().chain(marking(&mark.to_string())).collect(),
    }
}

/// By its id, so that no other topic of this name is deleted.
async fn delete_topic(cluster: &mut Cluster<impl Network>, topic: &Topic) -> Result<(), Error> {
    let wanted = DeleteTopicState::default().with_name(None).with_topic_id(topic.id);
    let request = DeleteTopicsRequest::default()
        .with_topics(vec![wanted])
        .with_timeout_ms((cluster.timeout.as_millis() / 2) as i32);
    cluster.forget(&topic.name);
    cluster.call_any(|_| request).await?.responses.iter().try_for_each(|it| {
        check(|| format!("deletion of {}", topic.name), it.error_code, it.error_message.as_deref())
    })
}

async fn delete_records(
    cluster: &mut Cluster<impl Network>,
    topic: &str,
    before: &BTreeMap<i32, i64>,
) -> Result<(), Error> {
    cluster.forget(topic);
    let layout = cluster.topic(topic).await?;
    for (leader, indices) in layout.by_leader(&layout.indices())? {
        let partitions = indices.into_iter().filter_map(|index| {
            let wanted = DeleteRecordsPartition::default().with_partition_index(index);
            Some(wanted.with_offset(*before.get(&index)?))
        });
        let wanted = DeleteRecordsTopic::default().with_name(topic_name(topic));
        let request = DeleteRecordsRequest::default()
            .with_topics(vec![wanted.with_partitions(partitions.collect())])
            .with_timeout_ms((cluster.timeout.as_millis() / 2) as i32);
        let response = cluster.call(leader, |_| request).await?;
        for it in response.topics.iter().flat_map(|it| &it.partitions) {
            check(|| format!("trim of {topic}-{}", it.partition_index), it.error_code, None)?;
        }
    }
    Ok(())
}
