//! Copies batches, with their offsets, into a topic that a return has created. After an interruption, it continues at the
//! partition's end.

use bytes::Bytes;
use flowstone_batch::gap_batch;
use flowstone_client::{Cluster, Error, Network};
use flowstone_types::Offset;

use crate::flow::Flow;
use crate::keys::View;
use crate::lane::batches::Fetched;
use crate::reader::Reader;
use crate::state::Position;

const COPIED_BYTES_AT_ONCE: usize = 4 << 20;

/// A partition of a mirror topic that is being filled.
pub(crate) struct Filling<'a, N: Network> {
    flow: &'a Flow<N>,
    cluster: &'a mut Cluster<N>,
    partition: (&'a str, i32),
    mark: &'a str,
    progress: &'a dyn Fn(usize),
    /// The partition gets no record below this offset.
    pub first: i64,
    /// The partition's end offset.
    end: i64,
    /// Batches that are not written yet.
    waiting: Vec<u8>,
}

impl<'a, N: Network + Clone> Filling<'a, N> {
    /// `start` is the log start of the original. `progress` is told the bytes of each write.
    pub async fn new(
        flow: &'a Flow<N>,
        cluster: &'a mut Cluster<N>,
        (partition, mark): ((&'a str, i32), &'a str),
        start: i64,
        progress: &'a dyn Fn(usize),
    ) -> Result<Self, Error> {
        let end = cluster.write_mirrored(partition, mark, 0, &Bytes::new()).await?;
        let first = start.max(end);
        Ok(Self { flow, cluster, partition, mark, progress, first, end, waiting: Vec::new() })
    }

    /// Copies the batches before `until`, in this view.
    pub async fn copy(
        mut self,
        from: &mut Reader<'_, N>,
        view: View<'_>,
        until: i64,
    ) -> Result<(), Error> {
        self.first = self.first.max(from.start().await?);
        from.seek(self.first);
        while let Some(batch) = from.next_before(until).await? {
            self.push(&self.flow.viewed(&batch, view).await?).await?;
        }
        self.finish(from, until).await
    }

    /// Appends a whole batch.
    pub async fn push(&mut self, batch: &[u8]) -> Result<(), Error> {
        self.waiting.extend_from_slice(batch);
        if self.waiting.len() >= COPIED_BYTES_AT_ONCE { self.flush().await } else { Ok(()) }
    }

    /// Lets the partition end at `until`, also if compaction has removed the last batches of `from` before that offset.
    pub async fn finish(mut self, from: &mut Reader<'_, N>, until: i64) -> Result<(), Error> {
        self.flush().await?;
        let end = self.end;
        if end >= until {
            return Ok(());
        }
        if from.seek(end).next().await?.is_none() && from.start().await? < until {
            let (topic, index) = self.partition;
            return Err(Error::Invalid(format!(
                "the records for {topic}-{index} end at offset {end} instead of {until}"
            )));
        }
        self.write(&gap_batch(Offset(until), self.flow.host.wall_clock())).await
    }

    async fn flush(&mut self) -> Result<(), Error> {
        let records = &std::mem::take(&mut self.waiting).into();
        let mut from = Position::at(self.first);
        // After a damaged batch, only the next call has the error.
        while let (chunks, after) =
            (Fetched { records, from, protect: None }).exact().map_err(Error::Invalid)?
            && let Some(chunk) = chunks.first()
        {
            self.write(&chunk.bytes).await?;
            from = after;
        }
        Ok(())
    }

    async fn write(&mut self, batches: &Bytes) -> Result<(), Error> {
        (self.progress)(batches.len());
        self.end =
            self.cluster.write_mirrored(self.partition, self.mark, self.end, batches).await?;
        Ok(())
    }
}
