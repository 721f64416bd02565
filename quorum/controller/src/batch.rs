//! The records of an atomic decision must fit into one batch of the metadata log. A larger request is refused.

use crate::error::{ApiError, ErrorKind};
use alloc::format;
use alloc::vec::Vec;
use flowstone_metadata::log::{BATCH_BYTES_MAX, BATCH_RECORDS_MAX, batch_len};
use flowstone_metadata::{Image, MetadataRecord};

/// Whether `partitions` more records fit into one batch with `records` others. This is checked before anything
/// is allocated, because a short request can ask for 2^31 partitions.
pub(crate) fn check_room(records: usize, partitions: usize) -> Result<(), ApiError> {
    let with_topic = records.saturating_add(partitions).saturating_add(1);
    check_fits(with_topic)
}

pub(crate) fn check_fits(records: usize) -> Result<(), ApiError> {
    if records > BATCH_RECORDS_MAX {
        let message = format!(
            "The request is too large: it takes more than {BATCH_RECORDS_MAX} metadata records at once."
        );
        return Err(ApiError::new(ErrorKind::PolicyViolation, message));
    }
    Ok(())
}

/// Whether the records can take effect together: they must fit into one batch. A record that cannot be encoded is
/// refused when it is written.
pub(crate) fn check_batch(image: &Image, records: &[MetadataRecord]) -> Result<(), ApiError> {
    check_fits(records.len())?;
    if batch_len(records, image.metadata_version()).is_ok_and(|len| len > BATCH_BYTES_MAX) {
        let message = format!(
            "The request is too large: it takes more than {BATCH_BYTES_MAX} bytes of metadata records at once."
        );
        return Err(ApiError::new(ErrorKind::PolicyViolation, message));
    }
    Ok(())
}

/// Drops the records, and gives `too_large` to each part of the request that has no error of its own.
pub(crate) fn refuse_all<'a, T: 'a>(
    records: &mut Vec<MetadataRecord>,
    answers: impl IntoIterator<Item = &'a mut Result<T, ApiError>>,
    too_large: &ApiError,
) {
    records.clear();
    for answer in answers.into_iter().filter(|answer| answer.is_ok()) {
        *answer = Err(too_large.clone());
    }
}
