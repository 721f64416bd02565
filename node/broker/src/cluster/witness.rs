//! A witness (`flowstone.controller.witness`) does not stay the active controller.
//!
//! It hears both rooms when the link between them is cut, so it would fence nobody, and each room would keep half of the leaders. It
//! must still be able to win an election, because it may have the longest log.

use flowstone_quorum::MetadataQuorum;
use flowstone_runtime::sleep;
use std::time::Duration;
use tracing::info;

/// How often an active witness looks for a successor.
const LOOK: Duration = Duration::from_millis(20);
/// The least time between two resignations. If no other voter can win, the witness must lead long enough to fence brokers.
const RESIGNATIONS_APART: Duration = Duration::from_secs(30);

/// Resigns whenever another voter has caught up, until the node stops.
pub async fn keep_resigning(quorum: MetadataQuorum) {
    while !quorum.is_stopping() {
        if !quorum.is_active() {
            quorum.leader_changed().await;
        } else if quorum.resign_for_successor() {
            info!(
                "this voter is a witness (flowstone.controller.witness): resigning, because another voter has caught up"
            );
            sleep(RESIGNATIONS_APART).await;
        } else {
            sleep(LOOK).await;
        }
    }
}
