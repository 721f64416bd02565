//! Batches that come from the log of another cluster.
//!
//! Separate from `check.rs`, because a log holds more than a producer may send: markers, and batches that compaction has
//! thinned or emptied. The source has checked their records, so they are not opened here.

use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_types::{LeaderEpoch, Offset, ProducerId, Timestamp};

use crate::builder::finish;
use crate::check::{Checked, Invalid, Rejected, Rules, fits_message, fits_segment};
use crate::error::Malformed;
use crate::header::{
    Attributes, BatchHeader, HEADER_LEN, MAGIC, NO_PRODUCER_EPOCH, NO_SEQUENCE, batches, crc_of,
};

/// No source has reached this offset, and a promoted topic can never use up the offsets above it.
const OFFSET_MAX: Offset = Offset(1 << 62);

/// Checks the batches of one write to a mirror topic. Their offsets must ascend. Of `rules`, only the sizes apply.
pub fn check_mirrored(records: &Bytes, rules: &Rules) -> Result<Vec<Checked>, Rejected> {
    let mut all = Vec::new();
    let mut end = Offset::ZERO;
    for batch in batches(records) {
        let (_, header, batch) = batch?;
        let BatchHeader { base_offset, count, last_offset_delta, attributes, .. } = header;
        attributes.codec().map_err(Rejected::Codec)?;
        if base_offset < end || base_offset > OFFSET_MAX {
            return Err(Invalid::BaseOffset(base_offset).into());
        }
        if count < 0 || last_offset_delta < 0 || count - 1 > last_offset_delta {
            return Err(Invalid::from(Malformed::Count { count, last_offset_delta }).into());
        }
        if attributes.is_transactional() && !header.has_producer() {
            return Err(Invalid::NoProducer.into());
        }
        fits_message(batch.len(), rules)?;
        fits_segment(batch.len(), rules)?;
        let computed = crc_of(batch);
        if computed != header.crc {
            return Err(Rejected::Crc { stored: header.crc, computed });
        }
        end = header.last_offset().plus(1);
        let bytes = records.slice_ref(batch);
        all.push(Checked { bytes, header, log_append_time: None, converted: false });
    }
    Ok(all)
}

/// A batch without records that moves the end of a mirror topic's partition to `end`, which is above 0.
pub fn gap_batch(end: Offset, now: Timestamp) -> Bytes {
    let header = BatchHeader {
        base_offset: end.plus(-1),
        length: 0,
        leader_epoch: LeaderEpoch::NONE,
        magic: MAGIC,
        crc: 0,
        attributes: Attributes::default(),
        last_offset_delta: 0,
        base_timestamp: Timestamp::NONE,
        max_timestamp: now,
        producer_id: ProducerId::NONE,
        producer_epoch: NO_PRODUCER_EPOCH,
        base_sequence: NO_SEQUENCE,
        count: 0,
    };
    finish(header, vec![0; HEADER_LEN])
}

/// A whole batch with this header, as another transactional producer sends it. Its records are not opened.
pub fn with_producer(
    header: &BatchHeader,
    batch: &[u8],
    (producer_id, producer_epoch): (ProducerId, i16),
    base_sequence: i32,
) -> Bytes {
    let header = BatchHeader {
        base_offset: Offset::ZERO,
        leader_epoch: LeaderEpoch::NONE,
        attributes: header.attributes.transactional(),
        producer_id,
        producer_epoch,
        base_sequence,
        ..*header
    };
    finish(header, batch.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BatchBuilder, ControlType, check};

    fn batch(base: i64) -> Bytes {
        let mut batch = BatchBuilder::new(Offset(base));
        batch.push(Timestamp(1), None, Some(b"value"), &[]);
        batch.build()
    }

    fn checked(batches: &[Bytes]) -> Result<usize, Rejected> {
        check_mirrored(&batches.concat().into(), &Rules::default()).map(|all| all.len())
    }

    #[test]
    fn gaps_markers_and_empty_batches_pass() {
        let mut marker =
            BatchBuilder::new(Offset(9)).producer(ProducerId(1), 0, -1).transactional();
        marker.push_control(Timestamp(1), ControlType::Commit, &[0; 6]);
        assert_eq!(
            checked(&[batch(5), marker.build(), gap_batch(Offset(99), Timestamp(1))]),
            Ok(3)
        );
    }

    #[test]
    fn disorder_damage_and_cut_batches_do_not() {
        for offsets in [[5, 5], [5, 4], [-1, 0], [0, i64::MAX]] {
            let refused = checked(&offsets.map(batch));
            assert!(
                matches!(refused, Err(Rejected::Invalid(Invalid::BaseOffset(_)))),
                "{offsets:?}"
            );
        }
        let mut damaged = batch(0).to_vec();
        damaged[HEADER_LEN] ^= 1;
        assert!(matches!(checked(&[damaged.into()]), Err(Rejected::Crc { .. })));
        assert!(matches!(checked(&[batch(0), batch(1).slice(..65)]), Err(Rejected::Framing(_))));
    }

    #[test]
    fn a_batch_of_a_log_becomes_that_of_a_producer() {
        let stored = batch(70);
        let sent =
            with_producer(&BatchHeader::parse(&stored).unwrap(), &stored, (ProducerId(4), 2), 9);
        let sent = check(sent, &Rules::default(), Timestamp(1)).unwrap();
        assert_eq!((sent.header.producer_id, sent.header.base_sequence), (ProducerId(4), 9));
        assert_eq!(sent.bytes[HEADER_LEN..], stored[HEADER_LEN..]);
    }
}
