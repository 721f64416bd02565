//! What the snapshot of a metadata repair tells the controller: which brokers were inspected, and that deletions wait.

use crate::error::{ApiError, ErrorKind};
use alloc::vec;
use flowstone_metadata::records::RegisterBrokerRecord;
use flowstone_metadata::{ConfigResource, Image};
use flowstone_schema::UnknownTags;
use flowstone_schema::extensions::INSPECTED_EPOCH;
use flowstone_types::Uuid;

/// The config of all brokers that a repair sets to `true`, and that `flowstone metadata confirm` removes.
pub const REPAIR_PENDING_KEY: &str = "flowstone.repair.pending";

/// The incarnation id that a repair gives to a broker whose disks it has inspected. That broker was stopped,
/// and its replicas are eligible by what their logs have, so it does not matter how its last process has ended.
pub const INSPECTED_INCARNATION: Uuid = Uuid(1);

/// Whether a repair waits for the operator's confirmation.
pub(crate) fn is_repair_pending(image: &Image) -> bool {
    let value = image.config(&ConfigResource::all_brokers(), REPAIR_PENDING_KEY);
    value.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

/// Marks the registration of a broker that was inspected after its run with this broker epoch.
pub fn mark_inspected(broker: &mut RegisterBrokerRecord, epoch: i64) {
    broker.incarnation_id = INSPECTED_INCARNATION;
    let field = epoch.to_be_bytes().to_vec().into();
    broker.unknown_tags = UnknownTags::from(vec![(INSPECTED_EPOCH, field)]);
}

/// Refuses an inspected broker whose last run is later than the inspection. The repair has not seen the records of that run.
pub(crate) fn check_inspection(
    inspected: &RegisterBrokerRecord,
    last_epoch: i64,
) -> Result<(), ApiError> {
    let field = inspected.unknown_tags.get(INSPECTED_EPOCH);
    let epoch = field.and_then(|bytes| bytes.first_chunk().copied()).map(i64::from_be_bytes);
    if epoch.is_some_and(|epoch| epoch < last_epoch) {
        let message = "The metadata was repaired with an outdated state file of this broker.";
        return Err(ApiError::new(ErrorKind::StaleBrokerEpoch, message));
    }
    Ok(())
}
