//! Compares the keys of a compacted partition in two clusters.
//!
//! With `key = token`, a key has two forms, and a tombstone deletes only its own form.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use bytes::Bytes;
use flowstone_batch::{Keyed, Limits, each_key};
use flowstone_client::{Error, IsolationLevel, Network};

use crate::compare::Pair;
use crate::config::Mode;
use crate::flow::{Flow, RETRY_AFTER};
use crate::reader::{Batch, Reader};

/// Keys that are compared in one pass over both partitions: about 32 MiB.
pub(crate) const KEYS_AT_ONCE: usize = 1 << 20;
/// How long a field rule waits for a schema. It is longer than the default of `schema.registry.unknown.wait.ms`.
const SCHEMA_WITHIN: Duration = Duration::from_mins(4);

/// The offset of the last value of each key, by the key's hash.
type Values = BTreeMap<u64, i64>;

/// How the records of the target count in a comparison.
#[derive(Clone, Copy)]
pub(crate) enum View<'a> {
    Stored,
    /// From this offset on, with the tokens that the rule of this topic makes of their keys.
    Tokens(&'a str, i64),
}

impl<N: Network + Clone> Flow<N> {
    /// The offset of a value in the target whose key the source has in neither form. Values that the source's retention
    /// may have deleted do not count. From offset `clear_from` on, the target has keys that will get their tokens.
    pub(crate) async fn deleted_key(
        &self,
        Pair(source, copy): &mut Pair<'_, N>,
        topic: &str,
        clear_from: Option<i64>,
    ) -> Result<Option<i64>, Error> {
        let tokens_from = |offset| View::Tokens(topic, offset);
        let view = clear_from.map_or(View::Stored, tokens_from);
        let is_exact = self.config.mode == Mode::Exact;
        if !is_exact && source.start().await? > 0 {
            return Ok(None);
        }
        let tokens = self.host.tokenises_keys(topic).then(|| tokens_from(0));
        let mut lowest = Some(0);
        while let Some(low) = lowest {
            let mut values;
            (values, lowest) =
                self.values(copy.seek_committed(source.start().await?), view, low).await?;
            // A record at the same offset is the same record, also if a field rule has changed its key.
            let mut offsets: Vec<_> =
                values.iter().filter(|_| is_exact).map(|(hash, at)| (*at, *hash)).collect();
            offsets.sort_unstable();
            // An aborted record does not keep a key, unless the copy takes aborted records for committed ones.
            source.seek(0).isolation =
                if is_exact { IsolationLevel::ReadCommitted } else { self.config.isolation };
            while !values.is_empty()
                && let Some(batch) = source.next().await?
            {
                for form in [View::Stored].into_iter().chain(tokens) {
                    source.each_key(&self.viewed(&batch, form).await?, |hash, record| {
                        values.remove(&hash);
                        if let Ok(same) = offsets.binary_search_by_key(&record.offset.0, |it| it.0)
                        {
                            values.remove(&offsets[same].1);
                        }
                    })?;
                }
            }
            // The source removes nothing from its last stable offset on.
            let removable = source.start().await?..if is_exact { source.end } else { i64::MAX };
            if let Some(offset) = values.into_values().filter(|it| removable.contains(it)).min() {
                return Ok(Some(offset));
            }
        }
        Ok(None)
    }

    /// The committed values of the keys with the lowest hashes from `low` on, and the first hash that had no room.
    async fn values(
        &self,
        reader: &mut Reader<'_, N>,
        view: View<'_>,
        low: u64,
    ) -> Result<(Values, Option<u64>), Error> {
        let mut values = Values::new();
        let mut next = None::<u64>;
        while let Some(batch) = reader.next().await? {
            reader.each_key(&self.viewed(&batch, view).await?, |hash, record| {
                if record.is_tombstone {
                    values.remove(&hash);
                } else if low <= hash && next.is_none_or(|next| hash < next) {
                    values.insert(hash, record.offset.0);
                }
                if values.len() > KEYS_AT_ONCE {
                    next = values.pop_last().map(|it| it.0);
                }
            })?;
        }
        Ok((values, next))
    }

    /// A batch in this view.
    pub(crate) async fn viewed(
        &self,
        (header, batch): &Batch,
        view: View<'_>,
    ) -> Result<Bytes, Error> {
        match view {
            View::Tokens(topic, from) if header.base_offset.0 >= from => {
                self.with_schemas(topic, || self.host.protect_keys(topic, batch)).await
            }
            View::Stored | View::Tokens(..) => Ok(batch.clone()),
        }
    }

    /// Repeats a call of a field rule while the rule waits for a schema.
    pub(crate) async fn with_schemas(
        &self,
        topic: &str,
        apply: impl Fn() -> Result<Option<Bytes>, String>,
    ) -> Result<Bytes, Error> {
        let deadline = self.now().after(SCHEMA_WITHIN);
        while self.now() < deadline {
            match apply().map_err(Error::Invalid)? {
                Some(batch) => return Ok(batch),
                None => self.sleep(RETRY_AFTER).await,
            }
        }
        Err(Error::Invalid(format!(
            "the field rule of {topic} has not got its schemas. Check the schema registry"
        )))
    }
}

impl<N: Network> Reader<'_, N> {
    /// Visits the records with a key in the batch that was read last, with the hash of that key.
    pub fn each_key(
        &self,
        batch: &Bytes,
        mut visit: impl FnMut(u64, Keyed<'_>),
    ) -> Result<(), Error> {
        let visited = each_key(batch, &Limits::default(), |record| {
            record.key.into_iter().for_each(|key| visit(hash_of(key), record));
        });
        visited.map_err(|it| self.damaged(&it))
    }
}

pub(crate) fn hash_of(key: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(key)
}
