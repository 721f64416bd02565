//! The return of an original that has records which its promoted copy lacks.
//!
//! A log cannot be cut at the fork. So the original is copied into a fork topic, deleted, and created again with its
//! batches before the fork. The fork topic then keeps the other records.
//!
//! Invariant: each batch is in one of the two topics at all times, and the original refuses producers until the end.
//! The marks of the two topics are the progress, so the same call continues after a failure.

use std::collections::BTreeMap;

use flowstone_batch::{BatchHeader, batches};
use flowstone_client::mirror::{MirrorState, marking, state_of};
use flowstone_client::{Cluster, Configs, Error, IsolationLevel, Network, NewTopic, Topic, check};
use flowstone_wire::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use flowstone_wire::messages::delete_topics_request::DeleteTopicState;
use flowstone_wire::messages::{DeleteRecordsRequest, DeleteTopicsRequest};
use flowstone_wire::topic_name;

use crate::flow::Flow;
use crate::lane::resume::{EARLIEST, LATEST, batches_from, is_same_batch};
use crate::names::fork_topic;
use crate::survey::Surveyed;

/// The ends of `flowstone.mirror.source` while an original is compared or copied into its fork topic, and while it is filled again.
const SAVING: &str = "/saving";
const FILLING: &str = "/filling";
/// A fork topic keeps its records until an operator deletes it.
const KEEPING: [(&str, &str); 3] =
    [("cleanup.policy", "delete"), ("retention.bytes", "-1"), ("retention.ms", "-1")];
const COPIED_BYTES_AT_ONCE: i32 = 8 << 20;
/// Batches that only one log has, and that one comparison passes over.
const UNSHARED_BATCHES_MAX: usize = 100;

/// For each partition that has forked: the offset of the fork, and the original's end offset.
pub type Forks = BTreeMap<i32, (i64, i64)>;

impl Surveyed {
    /// Whether `mirror return` has made the target's topic read-only, and has not ended.
    pub fn is_half_returned(&self) -> bool {
        let (state, origin) = state_of(&self.target_configs.own);
        let stage = origin.strip_prefix(&self.identity);
        state == MirrorState::Following && matches!(stage, Some(SAVING | FILLING))
    }

    /// Names an open transaction of the original in `target`, which prevents its return. A mirror topic takes no markers,
    /// so the commit of that transaction would be acknowledged and have no effect.
    pub async fn open_transaction(
        &self,
        target: &mut Cluster<impl Network>,
    ) -> Result<Option<String>, Error> {
        let Some(original) = self.target.as_ref().filter(|_| !self.is_half_returned()) else {
            return Ok(None);
        };
        let (name, indices) = (&original.name, original.indices());
        let ends = target.offsets(name, &indices, LATEST).await?;
        let stable = last_stable_offsets(target, name, &indices).await?;
        let open =
            stable.into_iter().zip(ends.into_values()).find(|((_, stable), end)| stable < end);
        Ok(open.map(|((index, offset), _)| format!(
            "{name}-{index} has an open transaction from offset {offset} on. Stop its producer, and wait for transaction.timeout.ms or run `flowstone transactions abort`"
        )))
    }
}

impl<N: Network + Clone> Flow<N> {
    /// The offsets that `original` in the target has, and that the promoted topic has not.
    pub async fn forks(
        &self,
        source: &mut Cluster<N>,
        target: &mut Cluster<N>,
        promoted: &Topic,
        original: &Topic,
    ) -> Result<Forks, Error> {
        let starts = target.offsets(&original.name, &original.indices(), EARLIEST).await?;
        let ends = target.offsets(&original.name, &original.indices(), LATEST).await?;
        let mut forks = Forks::new();
        for ((index, start), end) in starts.into_iter().zip(ends.into_values()) {
            if end == 0 {
                continue;
            }
            if promoted.partition(index).is_err() {
                forks.insert(index, (start, end));
                continue;
            }
            let first = source.offsets(&promoted.name, &[index], EARLIEST).await?;
            let first = first.into_values().next().unwrap_or(0).max(start);
            if start == end {
                // All records have expired. Without a fork, the promotion's control records begin here.
                let next = header_from(source, promoted, index, end).await?;
                if first == end && !next.is_some_and(|it| it.attributes.is_control()) {
                    forks.insert(index, (start, end));
                }
                continue;
            }
            // Compares the first batch from this offset on that compaction has left in both logs.
            let mut is_shared = async |mut offset| {
                for _ in 0..UNSHARED_BATCHES_MAX {
                    let ours = header_from(target, original, index, offset).await?;
                    let theirs = header_from(source, promoted, index, offset).await?;
                    let Some((ours, theirs)) = ours.zip(theirs) else { break };
                    offset = ours.base_offset.max(theirs.base_offset).0;
                    if offset <= ours.last_offset().min(theirs.last_offset()).0 {
                        return Ok::<_, Error>(is_same_batch(&ours, &theirs));
                    }
                }
                Ok(false)
            };
            if is_shared(end - 1).await? {
                continue;
            }
            // A batch that cannot be compared counts as different, so the fork may be too early, and never too late.
            let (mut shared, mut differs) = (first.min(end - 1), end - 1);
            let lowest = shared;
            while shared < differs {
                let middle = shared + (differs - shared) / 2;
                if is_shared(middle).await? {
                    shared = middle + 1;
                } else {
                    differs = middle;
                }
            }
            forks.insert(index, (if differs == lowest { start } else { differs }, end));
        }
        Ok(forks)
    }

    /// Makes an original without a fork a mirror topic. A producer may have written since the caller has looked for a
    /// fork, so the original is made read-only and compared again.
    pub async fn mark_original(
        &self,
        source: &mut Cluster<N>,
        target: &mut Cluster<N>,
        topic: &Surveyed,
    ) -> Result<(), Error> {
        let name = &topic.name;
        let original = close(target, topic, &[&topic.identity, SAVING].concat()).await?;
        if !self.forks(source, target, &topic.source, &original).await?.is_empty() {
            return Err(Error::Invalid(format!(
                "a producer has written to {name} meanwhile, so it has a fork"
            )));
        }
        target.mark_mirror(name, &topic.identity).await
    }

    /// Makes a forked original a mirror topic. Returns the offsets that its fork topic keeps. `progress` is told the
    /// bytes of each write.
    pub async fn save_fork(
        &self,
        source: &mut Cluster<N>,
        target: &mut Cluster<N>,
        topic: &Surveyed,
        progress: &dyn Fn(usize),
    ) -> Result<Forks, Error> {
        let (name, saved_name) = (&topic.name, fork_topic(&topic.name));
        let [saving, filling] = [SAVING, FILLING].map(|stage| [&topic.identity, stage].concat());
        target.refresh(None).await?;
        let saved_state = if target.topics().contains_key(&saved_name) {
            Some(state_of(&target.topic_config(&saved_name).await?.own).0)
        } else {
            None
        };
        let is_filling = state_of(&topic.target_configs.own).1 == filling;
        // `mark_original` may have left the mark beside the topic of an earlier fork.
        if !topic.is_half_returned() || (!is_filling && saved_state != Some(MirrorState::Following))
        {
            check_saved_state(topic, saved_state).map_err(Error::Invalid)?;
        }
        if let Some(original) = topic.target.as_ref().filter(|_| !is_filling) {
            let mut configs = topic.target_configs.own.clone();
            configs.extend(KEEPING.map(|(key, value)| (key.to_owned(), value.to_owned())));
            configs.extend(marking(&saving));
            let new = like(original, &saved_name, configs);
            if saved_state.is_none() {
                target.validate_topic(&new).await?;
            }
            close(target, topic, &saving).await?;
            if saved_state.is_none() {
                // `mark_original` has failed between its two marks.
                if self.forks(source, target, &topic.source, original).await?.is_empty() {
                    return target.mark_mirror(name, &topic.identity).await.map(|()| Forks::new());
                }
                target.create_topic(&new).await?;
            }
            save(target, original, (&saved_name, &saving), progress).await?;
            delete_topic(target, original).await?;
        }
        let saved = target.topic_soon(&saved_name).await?;
        if !is_filling {
            let mut configs = target.topic_config(&saved_name).await?.own;
            configs.retain(|key, _| KEEPING.iter().all(|(kept, _)| kept != key));
            configs.extend(self.wanted_configs(topic).into_iter().chain(marking(&filling)));
            target.create_topic(&like(&saved, name, configs)).await?;
        }
        target.topic_soon(name).await?;
        let ends = target.offsets(&saved_name, &saved.indices(), LATEST).await?;
        if saved_state.is_none_or(|state| state == MirrorState::Following) {
            let forks = self.forks(source, target, &topic.source, &saved).await?;
            for (index, end) in &ends {
                let until = forks.get(index).map_or(*end, |(fork, _)| *fork);
                copy(target, (&saved_name, *index, until), (name, &filling), progress).await?;
            }
        }
        if saved_state != Some(MirrorState::Promoted) {
            target.promote(&saved_name).await?;
        }
        let filled = target.offsets(name, &saved.indices(), LATEST).await?;
        // The promotion has aborted the transactions that were open at the fork. The original may have committed them.
        let stable = last_stable_offsets(target, name, &saved.indices()).await?;
        let trim = async |target: &mut _| delete_records(target, &saved_name, &stable).await;
        target.retry(target.timeout, trim).await?;
        target.mark_mirror(name, &topic.identity).await?;
        let kept = filled.into_iter().zip(ends.into_values()).filter(|((_, fork), end)| fork < end);
        Ok(kept.map(|((index, fork), end)| (index, (fork, end))).collect())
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

fn like(topic: &Topic, name: &str, configs: Configs) -> NewTopic {
    NewTopic {
        name: name.to_owned(),
        partitions: topic.partitions.len() as i32,
        replication_factor: topic.partitions[0].replicas.len() as i16,
        configs,
    }
}

/// Gives an original this mark, and waits until its end offsets are final. Returns its layout.
async fn close(
    cluster: &mut Cluster<impl Network>,
    topic: &Surveyed,
    mark: &str,
) -> Result<Topic, Error> {
    let name = &topic.name;
    if let Some(why) = topic.open_transaction(cluster).await? {
        return Err(Error::Invalid(why));
    }
    cluster.mark_mirror(name, mark).await?;
    let original = cluster.topic_soon(name).await?;
    for index in original.indices() {
        // Only a leader with the mark takes this write. The response waits until all earlier records are committed.
        cluster.write_mirrored((name, index), mark, 0, &bytes::Bytes::new()).await?;
    }
    Ok(original)
}

async fn last_stable_offsets(
    cluster: &mut Cluster<impl Network>,
    topic: &str,
    indices: &[i32],
) -> Result<BTreeMap<i32, i64>, Error> {
    cluster.visible_offsets(topic, indices, LATEST, IsolationLevel::ReadCommitted).await
}

/// Copies all batches of an original that is closed.
async fn save(
    cluster: &mut Cluster<impl Network>,
    original: &Topic,
    to: (&str, &str),
    progress: &dyn Fn(usize),
) -> Result<(), Error> {
    cluster.topic_soon(to.0).await?;
    for index in original.indices() {
        let end = cluster.offsets(&original.name, &[index], LATEST).await?.into_values().next();
        copy(cluster, (&original.name, index, end.unwrap_or(0)), to, progress).await?;
    }
    Ok(())
}

/// Copies the batches of a partition that end before `until` into a mirror topic of the same cluster, from its end on.
async fn copy(
    cluster: &mut Cluster<impl Network>,
    (from, index, until): (&str, i32, i64),
    (to, mark): (&str, &str),
    progress: &dyn Fn(usize),
) -> Result<(), Error> {
    let mut end = cluster.offsets(to, &[index], LATEST).await?.into_values().next().unwrap_or(0);
    while end < until {
        let read = cluster.retry(cluster.timeout, async |cluster| {
            let start = cluster.offsets(from, &[index], EARLIEST).await?.into_values().next();
            let (topic, offset) = (cluster.topic(from).await?, end.max(start.unwrap_or(0)));
            let read = read_from(cluster, &topic, index, offset, COPIED_BYTES_AT_ONCE).await;
            read.map(|read| (offset, read))
        });
        let (offset, read) = read.await?;
        if offset >= until {
            break;
        }
        if read.is_empty() {
            return Err(Error::Invalid(format!(
                "{from}-{index} has no batch at offset {offset}. Run the command again"
            )));
        }
        let whole = batches(&read).map_while(Result::ok);
        let wanted = whole.take_while(|(_, header, _)| header.last_offset().0 < until);
        let length = wanted.map(|(_, _, batch)| batch.len()).sum();
        if length == 0 {
            break;
        }
        end = cluster.write_mirrored((to, index), mark, end, &read.slice(..length)).await?;
        progress(length);
    }
    Ok(())
}

async fn read_from(
    cluster: &mut Cluster<impl Network>,
    topic: &Topic,
    index: i32,
    offset: i64,
    bytes: i32,
) -> Result<bytes::Bytes, Error> {
    let leader =
        topic.by_leader(&[index])?.into_keys().next().expect("one partition has one leader");
    batches_from(cluster.node(leader).await?, (&topic.name, topic.id, index), offset, bytes).await
}

/// The header of the first batch from this offset on.
async fn header_from(
    cluster: &mut Cluster<impl Network>,
    topic: &Topic,
    index: i32,
    offset: i64,
) -> Result<Option<BatchHeader>, Error> {
    Ok(BatchHeader::parse(&read_from(cluster, topic, index, offset, 1).await?).ok())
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
