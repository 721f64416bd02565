//! What a load's records hold: key, value and headers follow from the record's place, identity and time.
//!
//! Separate because who produces and who reads must agree. Invariant: a record is whole if its parts are those that its
//! value's first bytes ask for; so nothing must be remembered of a record but its identity.

use anyhow::{Context, ensure};
use flowstone_batch::{BatchBuilder, Codec, Record};
use flowstone_history::RecordId;
use flowstone_types::Timestamp;

use crate::stage::Random;

/// One record in so many has no key, and one an empty one.
const KEY_KINDS: u32 = 3;
/// The same for headers: none, one, one without a value, and two of one name.
const HEADER_KINDS: u32 = 4;

/// What every value of a partition begins with; the record's time follows.
pub(super) fn prefix(topic: &str, partition: i32) -> Vec<u8> {
    format!("{topic}/{partition}/").into_bytes()
}

/// Adds the record to a batch.
pub(super) fn push(
    batch: &mut BatchBuilder,
    prefix: &[u8],
    record: RecordId,
    time: Timestamp,
    value_bytes_max: usize,
) {
    let value =
        [prefix, format!("{}/", time.0).as_bytes(), &record.value(value_bytes_max)].concat();
    let headers = headers(record);
    let headers: Vec<_> =
        headers.iter().map(|(name, value)| (*name, value.as_deref().map(str::as_bytes))).collect();
    batch.push(time, key(record).as_deref().map(str::as_bytes), Some(&value), &headers);
}

/// The part of a record's value that says which record it is. An error where its time is not the one that was sent.
pub(super) fn identity<'a>(record: &'a Record, prefix: &[u8]) -> anyhow::Result<&'a [u8]> {
    let value = record.value.as_deref().unwrap_or_default();
    let shown = || String::from_utf8_lossy(&value[..value.len().min(40)]).into_owned();
    let sent = value.strip_prefix(prefix).and_then(|rest| {
        let end = rest.iter().position(|byte| *byte == b'/')?;
        let time = std::str::from_utf8(&rest[..end]).ok()?.parse().ok()?;
        Some((Timestamp(time), &rest[end + 1..]))
    });
    let (time, identity) = sent.with_context(|| format!("nobody sent {:?} here", shown()))?;
    let found = record.timestamp;
    ensure!(found == time, "the record's time was {} and is {}", time.0, found.0);
    Ok(identity)
}

/// An error where key or headers are not those of the record that the value says it is.
pub(super) fn check(found: &Record, record: RecordId) -> anyhow::Result<()> {
    let wanted = key(record);
    let same = found.key.as_deref() == wanted.as_deref().map(str::as_bytes);
    ensure!(same, "the key of {record} was {wanted:?} and is {:?}", found.key);
    let wanted = headers(record);
    let same = found.headers.iter().eq(wanted
        .iter()
        .map(|(name, value)| (name.as_bytes(), value.as_deref().map(str::as_bytes))));
    ensure!(same, "the headers of {record} were {wanted:?} and are {:?}", found.headers);
    Ok(())
}

/// None for half of all batches; the rest share Kafka's four codecs.
pub(super) fn codec(random: &mut Random) -> Codec {
    let codecs = [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];
    if random.one_in(2) { Codec::None } else { *random.pick(&codecs) }
}

fn key(RecordId { producer, number }: RecordId) -> Option<String> {
    match number % KEY_KINDS {
        0 => None,
        1 => Some(String::new()),
        _ => Some(format!("key {producer}/{number}")),
    }
}

fn headers(RecordId { producer, number }: RecordId) -> Vec<(&'static str, Option<String>)> {
    let value = Some(format!("{number} of {producer}"));
    match number % HEADER_KINDS {
        0 => vec![],
        1 => vec![("origin", value)],
        2 => vec![("empty", None)],
        _ => vec![("twice", value), ("twice", Some(String::new()))],
    }
}

#[cfg(test)]
mod tests {
    use flowstone_batch::{Headers, Limits, records};
    use flowstone_types::Offset;

    use super::*;

    const ID: RecordId = RecordId { producer: 3, number: 11 };

    fn sent(time: i64, prefix: &[u8]) -> Record {
        let mut batch = BatchBuilder::new(Offset::ZERO);
        push(&mut batch, prefix, ID, Timestamp(time), 50);
        let batch = batch.build();
        records(&batch, &Limits::default()).unwrap().next().unwrap().unwrap()
    }

    #[test]
    fn a_record_is_whole_or_it_shows() {
        let prefix = prefix("topic", 7);
        let record = sent(1_234, &prefix);
        assert_eq!(RecordId::of(identity(&record, &prefix).unwrap()), Some(ID));
        check(&record, ID).unwrap();

        identity(&Record { timestamp: Timestamp(1_235), ..record.clone() }, &prefix).unwrap_err();
        identity(&record, &super::prefix("topic", 8)).unwrap_err();
        check(&Record { key: None, ..record.clone() }, ID).unwrap_err();
        check(&Record { headers: Headers::default(), ..record }, ID).unwrap_err();
    }
}
