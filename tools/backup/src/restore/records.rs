//! Writes the records of a topic, and checks that the cluster has them.

use std::collections::BTreeMap;
use std::mem::take;

use bytes::Bytes;
use flowstone_batch::{BatchError, gap_batch};
use flowstone_client::{Error, Network};
use flowstone_types::{Offset, Timestamp};

use super::check::Plan;
use super::{GAPS, SchemasUntil, Target, cut, without_records_before};
use crate::{CommandError, Event, PartitionKey, Unreadable};

/// Small segments are collected up to this size, because each write waits for all replicas.
const WRITE_BYTES: usize = 1 << 20;

impl<N: Network> Target<'_, N> {
    /// Returns the offset behind the restored records of each partition.
    pub(super) async fn records(
        &mut self,
        plan: &mut Plan<'_>,
    ) -> Result<BTreeMap<i32, i64>, CommandError> {
        let mut ends = BTreeMap::new();
        for key in self.manifest.keys_of(plan.generation) {
            ends.insert(key.index, self.partition(plan, key).await?);
        }
        // An unclean election may have lost records since they were acknowledged.
        let found = self.end_offsets(plan.name).await?;
        if let Some((index, end)) = ends.iter().find(|(index, end)| found.get(*index) < Some(*end))
        {
            return Err(CommandError::Failed(format!(
                "the cluster has lost records of partition {index} before offset {end}. Run the command again"
            )));
        }
        Ok(ends)
    }

    pub(super) async fn end_offsets(&mut self, name: &str) -> Result<BTreeMap<i32, i64>, Error> {
        let ends = self.retry(async |cluster| {
            let indices = cluster.topic_soon(name).await?.indices();
            cluster.offsets(name, &indices, -1).await
        });
        ends.await
    }

    async fn partition(
        &mut self,
        plan: &mut Plan<'_>,
        key: PartitionKey,
    ) -> Result<i64, CommandError> {
        let index = key.index;
        let mut end = plan.written(key.index);
        let mut batches = Vec::new();
        let start = self.options.start_of(self.manifest, key);
        let until = self.options.end_of(plan.topic);
        let mut schemas = self.options.until.filter(|_| until.is_none()).map(SchemasUntil::new);
        let unreadable = |why: BatchError| CommandError::Failed(why.to_string());
        while let Some(segment) = self.segments.read(key).await {
            let mut segment = match segment {
                Ok(segment) => segment,
                Err(unreadable) => {
                    end = self.write(plan, index, end, take(&mut batches).into()).await?;
                    self.leave_gap(plan, index, unreadable).await?;
                    continue;
                }
            };
            self.host.report(Event::Advanced(segment.entry.bytes));
            segment.batches = without_records_before(&segment, start).map_err(unreadable)?;
            if let Some(schemas) = &mut schemas {
                segment.batches = schemas.filter(&segment).map_err(unreadable)?;
            }
            let last = until.map_or(Ok(None), |until| cut(&segment, until));
            if let Some(last) = last.map_err(unreadable)? {
                self.segments.skip(key);
                batches.extend_from_slice(&last.batches);
                return Ok(self.write(plan, index, end, batches.into()).await?.min(last.end));
            }
            batches.extend_from_slice(&segment.batches);
            if batches.len() >= WRITE_BYTES {
                end = self.write(plan, index, end, take(&mut batches).into()).await?;
            }
        }
        end = self.write(plan, index, end, batches.into()).await?;
        // New records must not get offsets that the source has used.
        if let Some(last) = self.manifest.partition(key).end.filter(|last| *last > end) {
            let gap = gap_batch(Offset(last), Timestamp(self.host.wall_clock()));
            end = self.write(plan, index, end, gap).await?;
        }
        Ok(end)
    }

    /// Appends batches to a partition that has reached `end`. Returns its new end offset.
    async fn write(
        &mut self,
        plan: &Plan<'_>,
        index: i32,
        end: i64,
        batches: Bytes,
    ) -> Result<i64, Error> {
        if batches.is_empty() {
            return Ok(end);
        }
        let to = (plan.name, index);
        let source = &plan.source;
        self.retry(async |cluster| cluster.write_mirrored(to, source, end, &batches).await).await
    }

    /// Marks the topic as one with gaps, if the options allow that.
    async fn leave_gap(
        &mut self,
        plan: &mut Plan<'_>,
        index: i32,
        unreadable: Unreadable,
    ) -> Result<(), CommandError> {
        if !unreadable.error.is_damage() {
            return Err(unreadable.error.into());
        }
        let loss = unreadable.describe(plan.name, index);
        if !self.options.skip_damaged {
            return Err(CommandError::Damaged(format!(
                "{loss}. The topic stays read-only. Put the object back and run the command again, or add --skip-damaged"
            )));
        }
        self.host.warn(loss);
        if !plan.source.ends_with(GAPS) {
            plan.source.push_str(GAPS);
            self.retry(async |cluster| cluster.mark_mirror(plan.name, &plan.source).await).await?;
        }
        Ok(())
    }
}
