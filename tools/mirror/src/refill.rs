//! Fills a compacted original from its saved batches and from the promoted topic.
//!
//! Below the fork, each cleaner has removed other records. The saved batches lack the values that records beyond the fork have
//! replaced. The promoted topic lacks those that its own clients have replaced.
//!
//! Invariant: the original loses a value only if the promoted topic has deleted its key. So it has all its keys also if the
//! promoted topic is lost before the mirror has caught up.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flowstone_batch::{
    BatchError, Keyed, Limits, Malformed, Rewriter, Selection, each_key, records,
};
use flowstone_client::{Error, Network};

use crate::compare::Pair;
use crate::filling::Filling;
use crate::keys::{KEYS_AT_ONCE, hash_of};
use crate::lane::resume::is_same_batch;
use crate::reader::{Batch, Reader, end_of};

/// The keys of some saved batches that the promoted topic has deleted.
struct Deleted {
    hashes: BTreeSet<u64>,
    /// The log start of the promoted topic. Retention has deleted the records below it, and no client.
    start: i64,
    /// The offset after these batches.
    end: i64,
}

impl Deleted {
    /// A tombstone always stays, because an earlier value of its key may have stayed.
    fn spares(&self, record: Keyed<'_>) -> bool {
        record.is_tombstone
            || record.offset.0 < self.start
            || record.key.is_none_or(|key| !self.hashes.contains(&hash_of(key)))
    }
}

/// Gives `to` the records before `until` that either partition has. The first of `pair` is the promoted one.
pub(crate) async fn refill<N: Network + Clone>(
    pair: &mut Pair<'_, N>,
    mut to: Filling<'_, N>,
    until: i64,
) -> Result<(), Error> {
    let mut from = to.first;
    while from < until {
        let deleted = deleted_keys(pair, from, until).await?;
        let Pair(promoted, saved) = pair;
        let end = deleted.end;
        let mut theirs = next_with_records(promoted.seek(from), end).await?;
        let mut ours = saved.seek(from).next_before(end).await?;
        while ours.is_some() || theirs.is_some() {
            let own = ours.take_if(|it| !is_after(it, theirs.as_ref()));
            let other = theirs.take_if(|it| !is_after(it, own.as_ref()));
            let united = unite(own.as_ref(), other.as_ref(), |it| deleted.spares(it));
            if let Some(batch) = united.map_err(|it| saved.damaged(&it))? {
                to.push(&batch).await?;
            }
            if own.is_some() {
                ours = saved.next_before(end).await?;
            }
            if let Some((header, _)) = other {
                theirs = next_with_records(promoted, end).await?;
                // A mirror topic marks a gap with an empty batch, which may lie within a batch of the other topic.
                while ours
                    .as_ref()
                    .is_some_and(|it| it.0.count == 0 && end_of(&it.0) <= end_of(&header))
                {
                    ours = saved.next_before(end).await?;
                }
            }
        }
        from = end;
    }
    to.finish(&mut pair.1, until).await
}

/// Compares the keys of the saved batches from offset `from` on, as many as fit into the memory.
async fn deleted_keys(
    Pair(promoted, saved): &mut Pair<'_, impl Network>,
    from: i64,
    until: i64,
) -> Result<Deleted, Error> {
    let mut deleted = Deleted { hashes: BTreeSet::new(), start: 0, end: until };
    let hashes = &mut deleted.hashes;
    saved.seek(from);
    while let Some(batch) = saved.next_before(until).await? {
        saved.each_key(&batch.1, |hash, _| _ = hashes.insert(hash))?;
        if hashes.len() >= KEYS_AT_ONCE && batch.0.count > 0 {
            deleted.end = end_of(&batch.0);
            break;
        }
    }
    // An aborted record does not keep a key.
    promoted.seek_committed(0);
    while !hashes.is_empty()
        && let Some(batch) = promoted.next().await?
    {
        promoted.each_key(&batch.1, |hash, _| _ = hashes.remove(&hash))?;
    }
    deleted.start = promoted.start().await?;
    Ok(deleted)
}

async fn next_with_records(
    reader: &mut Reader<'_, impl Network>,
    end: i64,
) -> Result<Option<Batch>, Error> {
    let found = reader.find(end, |it| it.count > 0).await?;
    Ok(found.filter(|it| end_of(&it.0) <= end))
}

/// Whether a batch begins after the end of `other`.
fn is_after(batch: &Batch, other: Option<&Batch>) -> bool {
    other.is_some_and(|it| batch.0.base_offset.0 >= end_of(&it.0))
}

/// One batch with the records of `theirs`, and with those of `ours` that it `spares`. Both are what compaction has left of the
/// same batch. `None` if nothing of it is needed.
fn unite(
    ours: Option<&Batch>,
    theirs: Option<&Batch>,
    spares: impl Fn(Keyed<'_>) -> bool,
) -> Result<Option<Bytes>, BatchError> {
    let limits = Limits::default();
    let Some((header, own)) = ours.filter(|it| it.0.count > 0) else {
        return Ok(theirs.or(ours).map(|it| it.1.clone()));
    };
    let theirs = theirs.filter(|it| is_same_batch(header, &it.0));
    if header.attributes.is_control() {
        return Ok(Some(own.clone()));
    }
    let mut offsets = BTreeSet::new();
    if let Some((_, other)) = theirs {
        each_key(other, &limits, |it| _ = offsets.insert(it.offset))?;
    }
    let kept = Selection::new(own, &limits, |it| offsets.remove(&it.offset) || spares(it))?;
    let own = kept.rewrite(None, &limits)?.unwrap_or_else(|| own.clone());
    let Some((_, other)) = theirs.filter(|_| !offsets.is_empty()) else {
        // An empty batch still shows that its transaction is open at the fork.
        return Ok((!kept.is_empty() || header.attributes.is_transactional()).then_some(own));
    };
    let mut all = BTreeMap::new();
    for record in records(&own, &limits)?.chain(records(other, &limits)?) {
        let record = record?;
        record.timestamp.0.checked_sub(header.base_timestamp.0).ok_or(Malformed::Timestamp)?;
        all.insert(record.offset, record);
    }
    let mut united = Rewriter::new(header)?;
    for it in all.values() {
        united.push(it, it.key.as_deref(), it.value.as_deref(), it.headers.iter());
    }
    Ok(Some(united.finish()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_batch::{BatchBuilder, BatchHeader, Codec, crc_ok};
    use flowstone_types::{Offset, Timestamp};

    /// What compaction has left of a batch with the keys `abcd`. The record of `d` is a tombstone.
    fn thinned(keys: &str) -> Batch {
        let mut batch = BatchBuilder::new(Offset(10)).compressed(Codec::Lz4, None);
        for (time, key) in (100..).zip(["a", "b", "c", "d"]) {
            let value = (key != "d").then_some(&b"value"[..]);
            batch.push(Timestamp(time), Some(key.as_bytes()), value, &[("header", value)]);
        }
        let whole = batch.build();
        let is_left = |it: Keyed<'_>| keys.as_bytes().contains(&it.key.unwrap()[0]);
        let left = Selection::new(&whole, &Limits::default(), is_left).unwrap();
        let left = left.rewrite(None, &Limits::default()).unwrap().unwrap_or(whole);
        (BatchHeader::parse(&left).unwrap(), left)
    }

    #[test]
    fn only_the_values_of_deleted_keys_are_lost() {
        let read = |batch: &Bytes| {
            assert!(crc_ok(batch));
            records(batch, &Limits::default()).unwrap().map(Result::unwrap).collect::<Vec<_>>()
        };
        for (ours, theirs, keys, start, expected) in [
            (Some("ab"), Some("bc"), "", 0, Some("abc")),
            (Some("abc"), Some("b"), "", 0, Some("abc")),
            (Some("abc"), Some("b"), "ab", 0, Some("bc")),
            (Some("ac"), Some("b"), "c", 0, Some("ab")),
            (Some("abcd"), None, "abcd", 11, Some("ad")),
            (Some("ab"), None, "ab", 0, None),
            (Some(""), Some("c"), "", 0, Some("c")),
            (None, Some("c"), "", 0, Some("c")),
        ] {
            let hashes = keys.bytes().map(|key| hash_of(&[key])).collect();
            let deleted = Deleted { hashes, start, end: 14 };
            let [own, other, wanted] = [ours, theirs, expected].map(|it| it.map(thinned));
            let united = unite(own.as_ref(), other.as_ref(), |it| deleted.spares(it)).unwrap();
            assert_eq!(
                united.as_ref().map(read),
                wanted.as_ref().map(|it| read(&it.1)),
                "{ours:?} and {theirs:?} without {keys}"
            );
        }
    }
}
