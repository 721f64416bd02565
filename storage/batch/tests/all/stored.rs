//! Batches that Kafka stores and reads, although our check refuses them.

use std::ops::ControlFlow;

use crate::common::*;
use crate::lies::lz4_frame;
use bytes::Bytes;
use flowstone_batch::{
    BatchBuilder, Codec, Limits, Record, Rules, Selection, check, each_key, each_time, records,
};
use flowstone_types::{Offset, Timestamp};

fn read(batch: &Bytes) -> Vec<Record> {
    records(batch, &Limits::default()).unwrap().map(Result::unwrap).collect()
}

/// The offset of each record, and its time after `NOW`.
fn times(batch: &Bytes) -> Vec<(i64, i64)> {
    let mut all = Vec::new();
    let note = |offset: Offset, time: Timestamp| {
        all.push((offset.0, time.0 - NOW.0));
        ControlFlow::<()>::Continue(())
    };
    assert_eq!(each_time(batch, &Limits::default(), note), Ok(None));
    all
}

fn is_refused(batch: &Bytes) -> bool {
    check(batch.clone(), &Rules { inspect_compressed: true, ..Rules::default() }, NOW).is_err()
}

#[test]
fn records_with_wrong_deltas_get_the_offsets_of_their_order() {
    // Length, attributes, timestamp delta, offset delta, a key of one byte, a null value, no headers.
    let record = |index: u8, delta: u8| [14, 0, 2 * index, 2 * delta, 2, index, 1, 0];
    for (deltas, searched) in [([0, 0, 0], [0, 0, 0]), ([2, 1, 9], [2, 1, 2])] {
        let array = [0, 1, 2].map(|index| record(index, deltas[usize::from(index)])).concat();
        let batch = of_array(Codec::None, 3, &array);
        assert!(is_refused(&batch));
        let all = read(&batch);
        assert!(all.iter().map(|it| it.offset.0).eq(0..3));
        assert_eq!(times(&batch), [(searched[0], 0), (searched[1], 1), (searched[2], 2)]);

        let limits = Limits::default();
        let selection = Selection::new(&batch, &limits, |it| it.key != Some(&[0])).unwrap();
        assert_eq!(read(&selection.rewrite(None, &limits).unwrap().unwrap()), all[1..]);
    }
}

#[test]
fn any_negative_length_is_null() {
    let batch = of_array(Codec::None, 1, &[18, 0, 0, 0, 3, 5, 2, 2, b'h', 7]);
    assert!(is_refused(&batch));
    assert_eq!(content(&read(&batch)[0]), (NOW.0, None, None, vec![("h".to_owned(), None)]));
}

#[test]
fn faults_after_the_last_record_of_a_compressed_array_are_ignored() {
    let plain = plain(3).build();
    let with_end = |codec, end: &[u8]| seal([&compressed(3, codec)[..], end].concat());
    let mut checksum = lz4_frame(&plain[RECORDS..], |info| info.content_checksum = true);
    *checksum.last_mut().unwrap() ^= 1;
    let batches = [
        of_array(Codec::Lz4, 3, &checksum),
        with_end(Codec::Lz4, b"more"),
        with_end(Codec::Gzip, &[0; 30]),
        with_end(Codec::Snappy, &[0; 3]),
    ];
    for batch in batches {
        assert!(is_refused(&batch));
        assert_eq!(read(&batch), read(&plain));
        assert_eq!(times(&batch), [(0, 0), (1, 0), (2, 0)]);
        assert_eq!(each_key(&batch, &Limits::default(), |_| {}), Ok(()));
    }
}

#[test]
fn a_search_passes_records_that_are_longer_than_a_piece() {
    for codec in Codec::ALL {
        let mut batch = BatchBuilder::new(Offset(7)).compressed(codec, None);
        for (after, bytes) in [(3, 10), (1, 5 << 20), (2, 10)] {
            batch.push(Timestamp(NOW.0 + after), None, Some(&vec![0; bytes]), &[]);
        }
        assert_eq!(times(&batch.build()), [(7, 3), (8, 1), (9, 2)], "{codec:?}");
    }
}
