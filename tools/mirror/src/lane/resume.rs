//! Where a partition continues: at the target's end offset in `mode = exact`, and at its progress in `mode = copy`.
//!
//! The source must still have that offset, and the same records before it. Otherwise the partition stops.

use flowstone_batch::BatchHeader;
use flowstone_client::{Connection, Error, IsolationLevel, Network, batch_identity};
use flowstone_wire::Uuid;
use flowstone_wire::messages::FetchRequest;
use flowstone_wire::messages::fetch_request::FetchPartition;

use super::Key;
use super::fetch::fetch_request;
use crate::compare::Pair;
use crate::config::Mode;
use crate::flow::Flow;
use crate::groups::following;
use crate::names::is_purged;
use crate::reader::Reader;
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
        let (now, is_exact) = (self.now(), self.config.mode == Mode::Exact);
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
        let (copied, starts, ends) = (&copied, &starts, &ends);
        let found = due.iter().enumerate().map(|(at, (shared, _))| async move {
            let range = (starts[at].clone()?, ends[at].clone()?);
            let end = Position::at(copied[at].clone()?);
            if is_exact {
                let (route, index) = (shared.borrow().route.clone(), shared.borrow().index);
                let passes = self.accepts_gaps
                    || is_purged(&route.source)
                    || route.next_record(index, end.offset) >= range.0;
                if passes && (1..range.0).contains(&end.offset) {
                    Box::pin(self.abort_at_gap(&route, index)).await?;
                }
                let found = target_position(self, shared, end.offset, range, source, target).await;
                // The control records of a promotion are not in the source either.
                if end.offset > range.1 || matches!(found, Err(Error::Invalid(_))) {
                    let (mut target, name) = (self.clients().1, &route.target);
                    if Box::pin(following(&mut target, [name].into())).await?.is_empty() {
                        return Err(Error::Invalid(format!("{name} is promoted in the target")));
                    }
                }
                Ok((range, found?))
            } else {
                Box::pin(self.check_last_batch(shared, range, source)).await?;
                Ok::<_, Error>((range, end))
            }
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

    /// `mode = copy`: fails if the source has another batch than the one that was copied last.
    async fn check_last_batch(
        &self,
        shared: &Shared,
        (start, end): Range,
        source: &Connection<N::Socket>,
    ) -> Result<(), Error> {
        let (route, name) = (shared.borrow().route.clone(), shared.borrow().name());
        let stored = route.own_progress(self.state.borrow().transaction.progress.get(&name));
        let acked = shared.borrow().producing.as_ref().map(|it| it.acked);
        if let Some(Position { offset, batch: Some(copied), .. }) =
            acked.or(stored.ok().flatten().map(|it| it.position()))
            && (start + 1..=end).contains(&offset)
            && let Some(found) =
                source.batch_at((&name.0, route.source_id, name.1), offset - 1).await?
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
        (partition.copied, partition.sent_end) = (Some(position), position.offset);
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
        if partition.producing.is_none() {
            let stored = self.state.borrow().transaction.progress.get(&partition.name()).cloned();
            let progress = partition.route.own_progress(stored.as_ref()).map_err(Error::Invalid)?;
            if stored.is_some() && progress.is_none() && end_of_copy > 0 {
                self.log(format_args!(
                    "warning: {}-{} in the target was created again or restored, and has records. It gets all records of the source again, which may double them",
                    partition.route.target, partition.index
                ));
            }
            // An original has the records from before the promotion.
            let promotion = partition.route.promotion.get(partition.index as usize).copied();
            let start = Position::at(promotion.map_or(range.0, |it| it.1));
            let copied = progress.as_ref().map_or(start, Progress::position);
            // MirrorMaker 2's progress names neither the topics' ids nor the target's offset. The first commit adds them.
            let is_own = progress.as_ref().is_some_and(|it| it.topic_ids.is_some());
            let target_end =
                progress.as_ref().map_or(-1, |it| if is_own { it.target_end } else { end_of_copy });
            let mut runs = Translation::default();
            if target_end >= 0 {
                let translation = if is_own { &mut partition.translation } else { &mut runs };
                translation.push(Run { source: copied.offset, target: target_end, count: 0 });
            } else {
                // Nothing is copied yet, so a group before the first record begins with that record.
                let shared = promotion.map_or(0, |it| it.0);
                runs.push(Run { source: 0, target: 0, count: shared.min(end_of_copy) });
                runs.push(Run { source: shared, target: end_of_copy, count: 0 });
            }
            let acked = if progress.is_none() && self.config.starts_at_end {
                let (topic, index, end) = (&partition.route.source, partition.index, range.1);
                self.log(format_args!("{topic}-{index} begins at its end, offset {end}, because auto.offset.reset = latest"));
                Position::at(range.1)
            } else {
                copied
            };
            // Without stored progress, the first commit stores the starting position.
            partition.copied = is_own.then_some(copied);
            partition.producing = Some(Producing {
                sequence: 0,
                acked,
                acked_sequence: 0,
                target_end,
                is_refused: false,
                runs,
            });
            self.agree_with_progress(partition)?;
        }
        partition.read =
            self.first_read(partition, partition.producing.as_ref().map(|it| it.acked), range)?;
        let producing = partition.producing.as_mut().expect("it was just made");
        (producing.sequence, producing.is_refused) = (producing.acked_sequence, false);
        self.change(|state| state.transaction.has_work |= partition.settle());
        Ok(())
    }

    /// The position of the next fetch. `copied` is `None` if the target has nothing of this partition.
    fn first_read(
        &self,
        partition: &Partition,
        copied: Option<Position>,
        (start, end): Range,
    ) -> Result<Position, Error> {
        match copied {
            Some(Position { offset, .. }) if offset > end => {
                return Err(Error::Invalid(lost(end, offset)));
            }
            Some(copied) if copied.offset >= start => return Ok(copied),
            Some(it) if partition.route.next_record(partition.index, it.offset) >= start => {}
            Some(_) if is_purged(&partition.route.source) => {}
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
                self.log(format_args!(
                    "warning: {}-{} continues with a gap: {gap}",
                    partition.route.source, partition.index
                ));
            }
            None if start > 0 => self.log(format_args!(
                "{}-{} begins at offset {start}: the source has deleted the earlier records",
                partition.route.source, partition.index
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

/// The position of a mirror topic's partition that ends at `end`, after a comparison of its last batch with the source's.
async fn target_position<N: Network + Clone>(
    flow: &Flow<N>,
    shared: &Shared,
    end: i64,
    range: Range,
    source: &Connection<N::Socket>,
    target: &Connection<N::Socket>,
) -> Result<Position, Error> {
    let (route, index, copied) = {
        let partition = shared.borrow();
        (partition.route.clone(), partition.index, partition.copied)
    };
    let mut position = copied.filter(|it| it.offset == end).unwrap_or(Position::at(end));
    if range.0 < end && end <= range.1 {
        let original = source.batch_at((&route.source, route.source_id, index), end - 1).await?;
        let copy = target.batch_at((&route.target, route.target_id, index), end - 1).await?;
        let is_same = |(a, b): (BatchHeader, BatchHeader)| {
            is_same_batch(&a, &b) && (route.may_differ || a.crc == b.crc)
        };
        if !original.zip(copy).is_some_and(is_same) {
            let (mut source, mut target) = flow.clients();
            let mut pair = Pair(
                Reader::new(&mut source, &route.source, index),
                Reader::new(&mut target, &route.target, index),
            );
            if let Some(from) = Box::pin(pair.first_difference(end, route.may_differ)).await? {
                return Err(Error::Invalid(lost(from, end)));
            }
        }
        position.epoch =
            original.filter(|_| position.epoch < 0).map_or(position.epoch, |it| it.leader_epoch.0);
    }
    Ok(position)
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

/// The request for about so many bytes of one partition.
pub(crate) fn fetch_of(
    version: i16,
    (topic, id, index): (&str, Uuid, i32),
    offset: i64,
    bytes: i32,
    isolation: IsolationLevel,
) -> FetchRequest {
    let wanted = FetchPartition::default()
        .with_partition(index)
        .with_fetch_offset(offset)
        .with_partition_max_bytes(bytes);
    fetch_request([(Key::new(version, topic, id, index), wanted)])
        .with_max_bytes(bytes)
        .with_isolation_level(isolation as i8)
}
