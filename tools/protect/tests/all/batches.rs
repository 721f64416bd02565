use bytes::Bytes;
use flowstone_batch::{BatchBuilder, BatchHeader, Codec, ControlType, EndTxnMarker, crc_ok};
use flowstone_protect::{Cause, Keys, Protected, Refusal, Schemas};
use flowstone_types::{LeaderEpoch, Offset, ProducerId, Timestamp};

use crate::common::{TOPIC, batch_of, keys, protect, read, rule};

fn apply(settings: &str, batch: &Bytes) -> Result<Protected, Refusal> {
    rule(settings).apply(TOPIC, batch, &keys(), &Schemas::default())
}

#[test]
fn a_dropped_record_leaves_a_gap_and_the_header_stays() {
    for codec in Codec::ALL {
        let batch =
            BatchBuilder::new(Offset(100)).compressed(codec, None).leader_epoch(LeaderEpoch(3));
        let mut batch = batch.producer(ProducerId(9), 2, 50).transactional();
        for (time, value) in [(5, "broken"), (9, r#"{"a":1,"b":2}"#), (7, "{}"), (8, "broken")] {
            batch.push(Timestamp(time), None, Some(value.as_bytes()), &[]);
        }
        let batch = batch.build();
        let refusal = Refusal { offset: Offset(100), cause: Cause::Malformed("JSON") };
        assert_eq!(apply("keep=a", &batch), Err(refusal));
        let Protected { batch: new, dropped } = apply("keep=a; on-error=drop", &batch).unwrap();
        let places: Vec<_> = read(&new).iter().map(|it| (it.offset.0, it.timestamp.0)).collect();
        assert_eq!((places, dropped, crc_ok(&new)), (vec![(101, 9), (102, 7)], 2, true));
        let (old, new) = (BatchHeader::parse(&batch).unwrap(), BatchHeader::parse(&new).unwrap());
        assert_eq!(new, BatchHeader { count: 2, length: new.length, crc: new.crc, ..old });
    }
    let empty = apply("keep=a; on-error=drop", &batch_of(&[b"x", b"y"])).unwrap().batch;
    let header = BatchHeader::parse(&empty).unwrap();
    assert_eq!((header.count, header.last_offset()), (0, Offset(101)));
}

#[test]
fn keys_and_headers_leave_only_if_named_and_tombstones_pass() {
    let mut batch = BatchBuilder::new(Offset(0));
    batch.push(Timestamp(1), Some(b"42"), None, &[("trace", Some(b"1")), ("user", Some(b"2"))]);
    let batch = batch.build();
    let seen = |settings| {
        let record = read(&apply(settings, &batch).unwrap().batch).remove(0);
        assert_eq!(record.value, None);
        (record.key, record.headers.iter().map(|(name, _)| name.to_vec()).collect::<Vec<_>>())
    };
    assert_eq!(seen("keep=*"), (None, vec![]));
    assert_eq!(
        seen("keep=*; key=keep; headers=trace"),
        (Some("42".into()), vec![b"trace".to_vec()])
    );
    let (token, headers) = seen("keep=*; key=token; headers=*");
    let field = protect(&rule("keep=; token=id"), br#"{"id":42}"#, &Schemas::default()).unwrap();
    assert_eq!(field.value.unwrap(), [&br#"{"id":""#[..], &token.unwrap(), br#""}"#].concat());
    assert_eq!(headers.len(), 2);
}

#[test]
fn markers_pass_unchanged() {
    let mut marker = BatchBuilder::new(Offset(7)).producer(ProducerId(9), 2, -1).transactional();
    marker.push_control(
        Timestamp(1),
        ControlType::Commit,
        &EndTxnMarker { coordinator_epoch: 1 }.value(),
    );
    let marker = marker.build();
    assert_eq!(apply("keep=a", &marker).unwrap().batch, marker);
}

#[test]
fn damage_and_missing_keys_are_never_dropped() {
    let batch = batch_of(&[br#"{"a":"x"}"#]);
    let mut damaged = batch.to_vec();
    damaged[batch.len() - 4] = b'y';
    for bytes in [damaged, batch.repeat(2)] {
        assert_eq!(
            apply("keep=a; on-error=drop", &bytes.into()).unwrap_err().cause,
            Cause::Checksum
        );
    }
    for settings in ["keep=; token=a; on-error=drop", "keep=; encrypt=a; on-error=drop"] {
        let refused = rule(settings).apply(TOPIC, &batch, &Keys::default(), &Schemas::default());
        assert_eq!(refused.unwrap_err().cause, Cause::NoKeys);
    }
}
