//! Where a partition continues: at the target's end offset in `mode = exact`, and at its progress in `mode = copy`.
//!
//! The source must still have that offset, and the same records before it. Otherwise the partition stops.

use flowstone_batch::BatchHeader;
use flowstone_client::{Connection, Error, IsolationLevel, Network, batch_identity};

use crate::config::Mode;
use crate::flow::Flow;
use crate::groups::following;
use crate::records::Progress;
use crate::state::{ADVICE, Name, Partition, Position, Producing, Shared};
use crate::tasks::join_all;
use crate::translation::{Run, Translation};

pub const LATEST: i64 = -1;
pub const EARLIEST: i64 = -2;
/// Partitions whose last batches are compared at once. Each response has one batch.
const COMPARED_AT_ONCE: usize = 16;

/// The start offset and the end offset of a source's partition.
type Range = (i64, i64);

impl<N: Network + Clone> Flow<N> {
    /// Resumes those of a lane's partitions whose pause is over. The error is that of a connection.
    pub(super) async fn resume(
        &self,
        partitions: &[Shared],
        source: &Connection<N::Socket>,
        target: &Connection<N::Socket>,
    ) -> Result<(), Error> {
        let now = self.now();
        let is_exact = self.config.mode == Mode::Exact;
        let is_open = || self.state.borrow().transaction.is_open();
        let due = partitions.iter().filter_map(|shared| {
            let partition = shared.borrow();
            let is_due =
                partition.resume_at? <= now && (is_exact || (partition.writes == 0 && is_open()));
            (is_due && !self.state.borrow().at_gaps.contains(&partition.name()))
                .then(|| (shared, partition.generation))
        });
        let due: Vec<_> = due.collect();
        if due.is_empty() {
            return Ok(());
        }
        let names = |name: fn(&Partition) -> Name| {
            due.iter().map(|(it, _)| name(&it.borrow())).collect::<Vec<_>>()
        };
        let all = IsolationLevel::ReadUncommitted;
        // The target comes first: its end must not be newer than the source's.
        let copied = target.offsets(&names(Partition::target_name), LATEST, all).await?;
        let starts = source.offsets(&names(Partition::name), EARLIEST, all).await?;
        let ends = source.offsets(&names(Partition::name), LATEST, all).await?;
        let copied = &copied;
        let starts = &starts;
        let ends = &ends;
        let found = due.iter().enumerate().map(|(at, (shared, _))| async move {
            let range = (starts[at].clone()?, ends[at].clone()?);
            let end = copied[at].clone()?;
            if is_exact {
                return Ok((
                    range,
                    self.target_position(shared, end, range, [source, target]).await?,
                ));
            }
            Box::pin(self.check_last_batch(shared, range, source)).await?;
            Ok::<_, Error>((range, Position::at(end)))
        });
        for ((shared, generation), found) in due.iter().zip(join_all(found, COMPARED_AT_ONCE).await)
        {
            let partition = &mut *shared.borrow_mut();
            if partition.generation != *generation || !(is_exact || is_open()) {
                continue;
            }
            let resumed = found.and_then(|(range, position)| {
                partition.source_ends_at(range.1, self.host.wall_clock().0);
                if is_exact {
                    self.resume_exact(partition, position, range)
                } else {
                    self.resume_copy(partition, position.offset, range)
                }
            });
            match resumed {
                Ok(()) => partition.resume_at = None,
                Err(error) if error.ends_connection() => return Err(error),
                Err(error) => self.fail(partition, &error),
            }
        }
        Ok(())
    }

    /// The position of a mirror topic's partition that ends at `end`, after a comparison of its last batch with the source's.
    async fn target_position(
        &self,
        shared: &Shared,
        end: i64,
        (start, source_end): Range,
        [source, target]: [&Connection<N::Socket>; 2],
    ) -> Result<Position, Error> {
        let topic = shared.borrow().topic.clone();
        let index = shared.borrow().index;
        let copied = shared.borrow().copied.filter(|it| it.offset == end);
        let name = &topic.name;
        let mut position = copied.unwrap_or(Position::at(end));
        if (1..start).contains(&end)
            && (self.accepts_gaps || topic.gap(index, end, start).is_none())
        {
            Box::pin(self.abort_at_gap(&topic, index)).await?;
        }
        let mut differs_from = (end > source_end).then_some(source_end);
        if start < end && end <= source_end {
            let original =
                source.batch_at((&topic.source.name, topic.source.id, index), end - 1).await?;
            let copy = target.batch_at((name, topic.target_id(), index), end - 1).await?;
            let is_same = |(a, b): (BatchHeader, BatchHeader)| {
                is_same_batch(&a, &b) && (topic.may_differ() || a.crc == b.crc)
            };
            if !original.zip(copy).is_some_and(is_same) {
                let (mut source, mut target) = self.clients();
                let mut pair = topic.pair(&mut source, &mut target, index);
                differs_from = Box::pin(pair.first_difference(end, topic.may_differ())).await?;
            }
            if let Some(original) = original.filter(|_| position.epoch < 0) {
                position.epoch = original.leader_epoch.0;
            }
        }
        // The control records of a promotion are not in the source either.
        if differs_from.is_some()
            && Box::pin(following(&mut self.clients().1, [name])).await?.is_empty()
        {
            return Err(Error::Invalid(format!("{name} is promoted in the target")));
        }
        match differs_from.filter(|_| end <= source_end) {
            Some(from) => Err(Error::Invalid(lost(from, end))),
            None => Ok(position),
        }
    }

    /// `mode = copy`: fails if the source has another batch than the one that was copied last.
    async fn check_last_batch(
        &self,
        shared: &Shared,
        (start, end): Range,
        source: &Connection<N::Socket>,
    ) -> Result<(), Error> {
        let topic = shared.borrow().topic.clone();
        let index = shared.borrow().index;
        let stored = topic.progress(&self.state.borrow().transaction.progress, index);
        let acked = shared.borrow().producing.as_ref().map(|it| it.acked.next);
        if let Some(Position { offset, batch: Some(copied), .. }) =
            acked.or(stored.ok().flatten().map(|it| it.next))
            && (start + 1..=end).contains(&offset)
            && let Some(found) =
                source.batch_at((&topic.source.name, topic.source.id, index), offset - 1).await?
            && batch_identity(&found).is_some_and(|it| it != copied)
        {
            return Err(Error::Invalid(format!(
                "the source has lost records that are copied, and has other records before offset {offset}. {ADVICE}"
            )));
        }
        Ok(())
    }

    fn resume_exact(
        &self,
        partition: &mut Partition,
        position: Position,
        range: Range,
    ) -> Result<(), Error> {
        partition.copied = Some(position);
        partition.sent_end = position.offset;
        let copied = Some(position).filter(|it| it.offset > 0).or(partition.began);
        partition.read = self.first_read(partition, copied, range)?;
        partition.began.get_or_insert(partition.read);
        Ok(())
    }

    fn resume_copy(
        &self,
        partition: &mut Partition,
        end_of_copy: i64,
        range: Range,
    ) -> Result<(), Error> {
        let mut producing = match partition.producing.take() {
            Some(producing) => producing,
            None => self.begin_to_produce(partition, end_of_copy, range)?,
        };
        producing.sequence = producing.acked_sequence;
        producing.is_refused = false;
        let acked = partition.producing.insert(producing).acked.next;
        partition.read = self.first_read(partition, Some(acked), range)?;
        self.change(|state| state.transaction.has_work |= partition.settle());
        Ok(())
    }

    /// A partition's first state in an epoch of the producer, from the stored progress.
    fn begin_to_produce(
        &self,
        partition: &mut Partition,
        end_of_copy: i64,
        (start, end): Range,
    ) -> Result<Producing, Error> {
        let topic = &partition.topic;
        let index = partition.index;
        let all = &self.state.borrow().transaction.progress;
        let progress = topic.progress(all, index).map_err(Error::Invalid)?;
        let rule = self.rule_after(topic, all).map_err(|why| self.disagree(why))?;
        if matches!(all.get(&partition.name()), Some(Some(_)))
            && progress.is_none()
            && end_of_copy > 0
        {
            self.log(format_args!(
                "warning: {}-{index} in the target was created again or restored, and has records. It gets all records of the source again, which may double them",
                topic.name
            ));
        }
        // An original has the records from before the promotion.
        let (shared, first) = topic.promotion(index).unwrap_or((0, start));
        let mut next = progress.as_ref().map_or(Position::at(first), |it| it.next);
        // MirrorMaker 2's progress names neither the topics' ids nor the target's offset. The first commit adds them.
        let own = progress.as_ref().filter(|it| it.topic_ids.is_some());
        let target_end =
            own.map_or(if progress.is_some() { end_of_copy } else { -1 }, |it| it.target_end);
        let mut runs = Translation::default();
        if target_end >= 0 {
            let translation = if own.is_some() { &mut partition.translation } else { &mut runs };
            translation.push(Run { source: next.offset, target: target_end, count: 0 });
        } else {
            // Nothing is copied yet, so a group before the first record begins with that record.
            runs.push(Run { source: 0, target: 0, count: shared.min(end_of_copy) });
            runs.push(Run { source: shared, target: end_of_copy, count: 0 });
        }
        if progress.is_none() && self.config.starts_at_end {
            let name = &topic.source.name;
            self.log(format_args!(
                "{name}-{index} begins at its end, offset {end}, because auto.offset.reset = latest"
            ));
            next = Position::at(end);
        }
        // Unless the stored progress is the same, the first commit stores the starting position and the fingerprint.
        partition.copied = own.filter(|it| it.rule == rule).map(|it| it.next);
        let acked = Progress { next, target_end, topic_ids: Some(topic.topic_ids()), rule };
        Ok(Producing { sequence: 0, acked, acked_sequence: 0, is_refused: false, runs })
    }

    /// The position of the next fetch. `copied` is `None` if the target has nothing of this partition.
    fn first_read(
        &self,
        partition: &Partition,
        copied: Option<Position>,
        (start, end): Range,
    ) -> Result<Position, Error> {
        let (name, index) = partition.name();
        match copied {
            Some(Position { offset, .. }) if offset > end => {
                return Err(Error::Invalid(lost(end, offset)));
            }
            Some(copied) if copied.offset >= start => return Ok(copied),
            Some(it) if partition.topic.gap(index, it.offset, start).is_none() => {}
            Some(Position { offset, .. }) => {
                let gap = format!(
                    "the source has deleted offsets {offset} to {} before they were copied",
                    start - 1
                );
                if !self.accepts_gaps {
                    return Err(Error::Invalid(format!(
                        "{gap}. `flowstone mirror run --accept-gap` continues without them"
                    )));
                }
                self.log(format_args!("warning: {name}-{index} continues with a gap: {gap}"));
            }
            None if start > 0 => self.log(format_args!(
                "{name}-{index} begins at offset {start}: the source has deleted the earlier records"
            )),
            None => {}
        }
        Ok(Position::at(start))
    }
}

/// Why a partition stops whose source has other records than the target from `from` on.
pub(super) fn lost(from: i64, copied: i64) -> String {
    let last = copied - 1;
    format!("the source has lost records that are copied, from offset {from} to {last}. {ADVICE}")
}

/// Compares what neither compaction nor a field rule changes. Both can change the first timestamp by removing records.
pub(crate) fn is_same_batch(a: &BatchHeader, b: &BatchHeader) -> bool {
    let identity = |it: &BatchHeader| {
        (it.base_offset, it.last_offset_delta, it.producer_id, it.producer_epoch, it.base_sequence)
    };
    let is_whole =
        |it: &BatchHeader| it.count - 1 == it.last_offset_delta && it.delete_horizon().is_none();
    identity(a) == identity(b)
        && (!is_whole(a) || !is_whole(b) || a.base_timestamp == b.base_timestamp)
}
