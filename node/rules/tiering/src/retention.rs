//! Total retention of the remote segments. Each offset counts once, however many segments and tiers have it.

use crate::local::LocalSegments;
use crate::reconcile::Reconciliation;
use flowstone_log::LogConfig;
use flowstone_types::{Offset, Timestamp};

/// The log start offset after total retention. From the local start on, the log's own retention decides.
///
/// Offsets without a manifest expire with the next segment, but only below `lost_end`: a listing may be late.
pub fn retained_start(
    config: &LogConfig,
    (found, local): (&Reconciliation, &LocalSegments<'_>),
    lost_end: Offset,
    now: Timestamp,
) -> Offset {
    let mut start = found.start;
    let local_start = local.segments[0].base;
    let remote_end = found.described.last().map_or(local_start, |it| it.end);
    let bytes = found.bytes() + local.bytes_from(remote_end);
    let bytes_max = u64::try_from(config.retention_bytes).ok();
    let mut excess_bytes = bytes_max.and_then(|most| bytes.checked_sub(most));
    let expired_before =
        (config.retention_ms >= 0).then(|| Timestamp(now.0.saturating_sub(config.retention_ms)));
    for segment in found.described.iter().filter(|_| config.delete) {
        excess_bytes = excess_bytes.and_then(|it| it.checked_sub(segment.bytes_from(start)));
        let is_expired = excess_bytes.is_some() || Some(segment.largest_timestamp) < expired_before;
        let is_reached = segment.base.min(local_start) <= start.max(lost_end);
        if start >= local_start || !is_expired || !is_reached {
            break;
        }
        start = segment.end.min(local_start);
    }
    start
}
