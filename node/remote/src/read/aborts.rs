//! Finds the aborted transactions among remote records.
//!
//! An abort is indexed in the segment of its marker, which may be much later, or local. The search ends at the first index entry
//! or producer snapshot which shows that all transactions of the records have ended.

use std::ops::Range;
use std::rc::Rc;

use flowstone_base::budget::Budget;
use flowstone_log::AbortedTransaction;
use flowstone_types::Offset;

use super::source::{Content, Item, Source};
use crate::RemoteError;

/// The aborted transactions that reach into some remote records.
#[derive(Clone, Default)]
pub struct Aborts {
    /// Those whose markers are only in the store.
    pub remote: Vec<AbortedTransaction>,
    /// The local start offset at the time of the search, if markers from there on may abort more of the records.
    pub local_from: Option<Offset>,
}

/// `source` has the first of the `records`.
pub(super) async fn find(
    mut source: Source,
    records: Range<Offset>,
    share: &Rc<Budget>,
) -> Result<Aborts, RemoteError> {
    let log = Rc::clone(&source.log);
    let mut remote = Vec::new();
    let mut at = records.start;
    loop {
        let local_start = log.log()?.local_start();
        if at >= local_start {
            return Ok(Aborts { remote, local_from: Some(at) });
        }
        if at >= source.segment.end {
            source = Source::open(&log, Box::pin(log.segment_at(at)).await?).await?;
        }
        // Segments overlap, and the end of one may belong to a lost history.
        let markers = at..source.segment.end.min(local_start);
        let mut is_complete = |content: &Content| match content {
            Content::Aborted(index) => {
                Some(index.collect_marked(&markers, records.end, &mut remote))
            }
            Content::DecidedBelow(decided) => Some(*decided >= records.end),
            _ => None,
        };
        let has_its_end = markers.end == source.manifest.metadata.end;
        for (item, counts) in
            [(Item::Aborted, source.segment.has_aborted), (Item::Producers, has_its_end)]
        {
            if counts && source.with_index(item, share, &mut is_complete).await? {
                return Ok(Aborts { remote, local_from: None });
            }
        }
        at = markers.end;
    }
}
