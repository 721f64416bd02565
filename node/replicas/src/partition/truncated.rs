//! Saves the records that a follower truncates, if they may have been acknowledged.
//!
//! The follower's leader may lack committed records after an unclean election, after a repair of
//! the metadata, or because its disk is from a snapshot. A follower cannot tell which of these was
//! intended, so it truncates in any case.

use crate::replication::work::Work;
use flowstone_runtime::sleep;
use flowstone_store::{Log, LogState, SaveNeed};
use flowstone_types::Offset;
use std::time::Duration;
use tracing::{error, warn};

/// The pause after a failed copy.
const RETRY: Duration = Duration::from_secs(5);

/// Returns once the records from `from` on may be removed. `loses_committed` says whether the
/// leader lacks committed records among them.
pub async fn save(work: &Work, log: &Log, from: Offset, loses_committed: bool) {
    let (topic, partition) = (&**log.topic(), log.id().index);
    while matches!(log.state(), LogState::Online | LogState::Full) {
        let from = from.max(log.local_start());
        let end = log.log_end();
        if from >= end {
            return;
        }
        if !work.saves_truncated.get() {
            if loses_committed {
                save_committed(log, from, end).await;
            }
            return;
        }
        match log.save_copy(from, end, SaveNeed::Required).await {
            Ok(dir) => {
                warn!(topic, partition, %from, %end, saved_in = %dir.display(), "saved records that this replica truncates after a repair of the metadata");
                return;
            }
            Err(error) => work.lines.line(|left_out| {
                warn!(topic, partition, %error, left_out, "cannot save the records that this replica must truncate. The replica waits until that works, or until the repair of the metadata is confirmed");
            }),
        }
        sleep(RETRY).await;
    }
}

async fn save_committed(log: &Log, from: Offset, end: Offset) {
    let (topic, partition) = (&**log.topic(), log.id().index);
    match log.save_copy(from, end, SaveNeed::IfRoom).await {
        Ok(dir) => {
            error!(topic, partition, %from, %end, saved_in = %dir.display(), "the leader lacks committed records, so this replica truncates them. `flowstone log dump` reads their copy");
        }
        Err(error) => {
            error!(topic, partition, %from, %end, %error, "the leader lacks committed records, so this replica truncates them. They could not be saved");
        }
    }
}
