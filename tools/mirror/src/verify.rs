//! Compares a mirror topic's partition with its source, record by record.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use flowstone_batch::Record;
use flowstone_client::{Cluster, Error, Fetcher, IsolationLevel, Network};
use flowstone_protect::Comparison;

use crate::lane::resume::{EARLIEST, LATEST};
use crate::reader::{Reader, offset_of};
use crate::survey::Surveyed;
use crate::topic_configs::is_compacted;

/// The result for one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Verified {
    /// The records that both clusters have and that are equal.
    pub records: u64,
    /// The records that the target lacks because a field rule drops them.
    pub dropped: u64,
    /// The first difference.
    pub difference: Option<String>,
}

/// Compares what `read_committed` consumers get at the offsets that both partitions have. `compare` gets each record of
/// the source, with that of the target. `progress` is told the offsets that are done, and their total.
pub async fn verify<N: Network>(
    source: &mut Cluster<N>,
    target: &mut Cluster<N>,
    (topic, index): (&Surveyed, i32),
    mut compare: impl FnMut(&Record, Option<&Record>) -> Result<Comparison, Error>,
    mut progress: impl FnMut(u64, u64),
) -> Result<Verified, Error> {
    let ours = range(source, &topic.source.name, index).await?;
    let theirs = range(target, &topic.name, index).await?;
    let (start, end) = (ours.0.max(theirs.0), ours.1.min(theirs.1));
    let mut sides = [&topic.source.name, &topic.name].map(|name| Side {
        fetcher: Fetcher::new(
            name.clone(),
            BTreeMap::from([(index, start)]),
            IsolationLevel::ReadCommitted,
        ),
        records: VecDeque::new(),
    });
    // Each cluster compacts at its own time.
    let is_compacted = is_compacted(&topic.source_configs);
    let has_rule_back = !topic.source_mark.rule.is_empty();
    let promotions = if topic.returns && (topic.rule.is_some() || has_rule_back) {
        Box::pin(promotions(source, (topic, index), end)).await?
    } else {
        Vec::new()
    };
    let mut records = 0;
    let mut dropped = 0;
    let difference = loop {
        let [original, copy] = &mut sides;
        let offsets = (original.next(source, end).await?, copy.next(target, end).await?);
        let offset = offsets.0.min(offsets.1);
        if offset >= end {
            break None;
        }
        progress((offset - start) as u64, (end - start) as u64);
        let [original, copy] =
            sides.each_mut().map(|side| side.records.pop_front_if(|it| it.offset.0 == offset));
        let comparison = original.as_ref().map(|it| compare(it, copy.as_ref())).transpose()?;
        // Each promotion has moved the producers to the other cluster, and the last one to the source.
        let is_from_target = promotions.iter().filter(|at| **at > offset).count() % 2 == 1;
        match (comparison, &copy) {
            (Some(Comparison::Equal), _) => records += 1,
            (Some(Comparison::Dropped), _) => dropped += 1,
            (Some(Comparison::Different), Some(_)) if original == copy => {
                if !is_from_target {
                    break Some(format!(
                        "the record at offset {offset} has left without its field rule"
                    ));
                }
                records += 1;
            }
            // A return has given the key its token.
            (Some(Comparison::Different), Some(copy))
                if is_from_target
                    && is_compacted
                    && original.as_ref().is_some_and(|it| {
                        *it == Record { key: it.key.clone(), ..copy.clone() }
                    }) =>
            {
                records += 1;
            }
            // The rule of the opposite flow has changed or dropped the record.
            (_, Some(copy))
                if is_from_target
                    && has_rule_back
                    && original.as_ref().is_none_or(|it| it.timestamp == copy.timestamp) => {}
            (Some(Comparison::Different), Some(_)) => {
                break Some(format!("the records at offset {offset} differ"));
            }
            _ if is_compacted => {}
            (Some(Comparison::Different), None) => {
                break Some(format!("the target lacks offset {offset}"));
            }
            (None, _) => break Some(format!("the source lacks offset {offset}")),
        }
    };
    Ok(Verified { records, dropped, difference })
}

/// The offsets of the promotions in a partition of a promoted source.
async fn promotions(
    source: &mut Cluster<impl Network>,
    (topic, index): (&Surveyed, i32),
    end: i64,
) -> Result<Vec<i64>, Error> {
    let mark = &topic.source_mark;
    let last = mark.promoted_at(index);
    if !topic.is_back {
        return Ok(Vec::new()); // An operator has made it writable again.
    }
    if is_compacted(&topic.source_configs) {
        return Ok(vec![last.unwrap_or(end)]); // The control records may be removed.
    }
    let mut all =
        Reader::new(source, &topic.source.name, index).promotions(last.unwrap_or(i64::MAX)).await?;
    all.extend(last);
    Ok(all)
}

async fn range(
    cluster: &mut Cluster<impl Network>,
    topic: &str,
    index: i32,
) -> Result<(i64, i64), Error> {
    let start = offset_of(cluster, topic, index, EARLIEST).await?;
    let ends =
        cluster.visible_offsets(topic, &[index], LATEST, IsolationLevel::ReadCommitted).await?;
    Ok((start, ends[&index]))
}

struct Side {
    fetcher: Fetcher,
    records: VecDeque<Record>,
}

impl Side {
    /// The offset of the next record, or `end`.
    async fn next(&mut self, cluster: &mut Cluster<impl Network>, end: i64) -> Result<i64, Error> {
        while self.records.is_empty() && self.fetcher.positions.values().any(|next| *next < end) {
            let mut reset = None;
            let wait = Duration::from_millis(500);
            let poll = async |cluster: &mut _| {
                self.fetcher.poll(cluster, wait, |it| reset = Some(it)).await
            };
            let fetched = cluster.retry(cluster.timeout, poll).await?;
            if let Some(reset) = reset {
                let topic = &self.fetcher.topic;
                let offset = reset.from;
                return Err(Error::Invalid(format!(
                    "offset {offset} of {topic} {} during the comparison. Try again",
                    reset.why
                )));
            }
            self.records.extend(fetched.into_iter().flat_map(|it| it.records));
        }
        Ok(self.records.front().map_or(end, |record| record.offset.0))
    }
}
