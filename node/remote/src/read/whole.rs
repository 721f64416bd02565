//! The broker's own reads of remote segments: to compare their ends with the local log, and to put them back on the disk.

use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use flowstone_base::budget::Budget;
use flowstone_log::TransactionIndex;
use flowstone_log::windows::headers;
use flowstone_segments::Part;
use flowstone_store::{Download, ReadError};
use flowstone_tiering::{Admission, RemoteSegment, Verdict, contradict};
use flowstone_types::Offset;

use super::ConsumerId;
use super::source::{Content, Item, Source};
use crate::log::Term;
use crate::{RemoteError, RemoteLog};

impl RemoteLog {
    /// Reads the last batch that the segment has in common with the log, from both tiers. A segment that fails gets its verdict.
    pub(crate) async fn compare_last_batch(
        self: &Rc<Self>,
        segment: RemoteSegment,
    ) -> Result<(), RemoteError> {
        let last = segment.end.plus(-1);
        let compare = async |parts: Vec<Bytes>, _| {
            if !self.contradicts(&parts, last).await? {
                return Ok(Some(()));
            }
            self.catalogue.borrow_mut().judge(segment.segment_id(), Verdict::Different);
            self.change(Admission::suspect);
            let key = self.key(&segment, Part::Log);
            let why = "has other records than the log has at the same offsets";
            Err(RemoteError::Unusable(format!("the object {key} {why}")))
        };
        // A log with other records may end inside of that batch, which is no damage.
        let mut source = Source::open(self, segment).await?;
        source.segment.end = source.manifest.metadata.end;
        let share = &self.tier.reads.consumer(ConsumerId::Broker).memory;
        source.scan(last..source.segment.end, share, compare).await.map(drop)
    }

    /// Writes all records of a download to its temporary files.
    pub(crate) async fn download_all(
        self: &Rc<Self>,
        term: Term,
        download: &mut Download,
    ) -> Result<(), RemoteError> {
        let Range { start: mut from, end } = download.offsets;
        let share = &self.tier.reads.consumer(ConsumerId::Broker).memory;
        while from < end {
            let source = Source::open(self, Box::pin(self.segment_at(from)).await?).await?;
            let offsets = from..source.segment.end.min(end);
            let append = async |parts: Vec<Bytes>, _| {
                download.append(&*self.log_in(term)?, from, parts).await?;
                Ok(None::<()>)
            };
            source.scan(offsets.clone(), share, append).await?;
            let aborted = source.aborted_at(&offsets, share).await?;
            download.end_segment(&*self.log_in(term)?, aborted).await?;
            from = offsets.end;
        }
        Ok(())
    }

    /// Whether the local log has another batch at this offset than the first of these.
    async fn contradicts(&self, parts: &[Bytes], at: Offset) -> Result<bool, RemoteError> {
        let Some((_, remote)) = headers(parts).next() else { return Ok(false) };
        let log = self.log()?;
        match log.read(at.max(log.local_start()), log.log_end(), 1, true).await {
            Ok(local) => Ok(headers(&local.parts).any(|(_, own)| contradict(&remote, &own))),
            // A damaged local batch says nothing against the copy.
            Err(ReadError::Corrupt { .. } | ReadError::OldFormat { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

impl Source {
    /// The aborted transactions whose markers have these offsets.
    async fn aborted_at(
        &self,
        offsets: &Range<Offset>,
        share: &Rc<Budget>,
    ) -> Result<TransactionIndex, RemoteError> {
        let select = |content: &Content| {
            let Content::Aborted(index) = content else { return None };
            let mut selected = TransactionIndex::new();
            for aborted in index.entries().iter().filter(|it| offsets.contains(&it.last)) {
                selected.push(*aborted);
            }
            Some(selected)
        };
        self.with_index(Item::Aborted, share, select).await
    }
}
