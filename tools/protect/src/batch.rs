//! Applies a rule to the records of a batch.

use std::collections::BTreeSet;

use bytes::Bytes;
use flowstone_batch::{BatchHeader, Limits, Record, Rewriter, crc_ok, records};
use flowstone_types::Offset;

use crate::Part;
use crate::fields::Fields;
use crate::paths::{Action, Node};
use crate::value::{self, Encoded, Format};
use crate::{Cause, Keys, OUTPUT_BYTES_MAX, Refusal, Rule, Schemas};

/// A batch that may leave.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Protected {
    /// It has the offsets, the producer and the codec of the source's batch. It has no record if all were dropped.
    pub batch: Bytes,
    /// Records that `on-error = drop` has dropped.
    pub dropped: u32,
}

/// How a record of the target relates to its original.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Comparison {
    /// It is what the rule makes of the original.
    Equal,
    /// The target lacks it, and the rule drops it.
    Dropped,
    /// The rule has another result.
    Different,
}

/// What leaves of a record's key and value.
struct Changed {
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
}

impl Rule {
    /// Applies the rule to one whole batch of `topic`, which is the name in the source. Transaction markers pass.
    pub fn apply(
        &self,
        topic: &str,
        batch: &Bytes,
        keys: &Keys,
        schemas: &Schemas,
    ) -> Result<Protected, Refusal> {
        self.rewrite(batch, schemas, self.drops, Fields::new(topic, keys))
    }

    /// Whether the rule has `key = token`.
    pub fn tokenises_keys(&self) -> bool {
        self.key == Action::Token
    }

    /// Applies the rule only to the keys of a batch. A key that does not pass stays. **The result must not leave its site.**
    pub fn apply_to_keys(
        &self,
        topic: &str,
        batch: &Bytes,
        keys: &Keys,
        schemas: &Schemas,
    ) -> Result<Bytes, Cause> {
        let header = BatchHeader::parse(batch)?;
        if !crc_ok(batch) {
            return Err(Cause::Checksum);
        }
        if header.attributes.is_control() || header.count == 0 {
            return Ok(batch.clone());
        }
        let mut rewriter = Rewriter::new(&header)?;
        let mut fields = Fields::new(topic, keys);
        for record in records(batch, &Limits::default())? {
            let record = record?;
            let key = match self.key_of(&record, schemas, &mut fields) {
                Err(cause) if cause.is_fault_of_record() => None,
                key => key?,
            };
            let key = key.as_deref().or(record.key.as_deref());
            rewriter.push(&record, key, record.value.as_deref(), record.headers.iter());
            if rewriter.held_bytes() > OUTPUT_BYTES_MAX {
                return Err(Cause::TooLarge);
            }
        }
        Ok(rewriter.finish())
    }

    /// The first record of a batch that does not pass, also with `on-error = drop`.
    pub fn first_refusal(
        &self,
        topic: &str,
        batch: &Bytes,
        keys: &Keys,
        schemas: &Schemas,
    ) -> Option<Refusal> {
        self.rewrite(batch, schemas, false, Fields::new(topic, keys)).err()
    }

    /// Applies the rule to `original`, and compares the result with the record that the target has at its offset.
    pub fn compare(
        &self,
        topic: &str,
        (original, copy): (&Record, Option<&Record>),
        keys: &Keys,
        schemas: &Schemas,
    ) -> Result<Comparison, Cause> {
        let mut fields = Fields::new(topic, keys);
        let (Changed { key, value }, copy) =
            match (self.change(original, schemas, &mut fields), copy) {
                (Ok(changed), Some(copy)) => (changed, copy),
                (Err(cause), _) if !cause.is_fault_of_record() => return Err(cause),
                (Err(_), None) => return Ok(Comparison::Dropped),
                _ => return Ok(Comparison::Different),
            };
        let expected = Record { value: value.map(Bytes::from), ..copy.clone() };
        fields.marks_plaintext = true;
        let is_equal = (original.timestamp, key.as_deref())
            == (copy.timestamp, copy.key.as_deref())
            && self.headers_of(original).eq(copy.headers.iter())
            && (expected == *copy || {
                let opened = value::open(&expected, schemas, &mut fields)?;
                opened.is_some() && opened == value::open(copy, schemas, &mut fields)?
            });
        Ok(if is_equal { Comparison::Equal } else { Comparison::Different })
    }

    fn rewrite(
        &self,
        batch: &Bytes,
        schemas: &Schemas,
        drops: bool,
        mut fields: Fields<'_>,
    ) -> Result<Protected, Refusal> {
        let header = BatchHeader::parse(batch);
        let header = header.map_err(|why| Refusal { offset: Offset(-1), cause: why.into() })?;
        let refuse = |cause| Refusal { offset: header.base_offset, cause };
        // The new batch has a new checksum, which would hide the damage.
        if batch.len() != header.total_len() || !crc_ok(batch) {
            return Err(refuse(Cause::Checksum));
        }
        self.format.ok_or(refuse(Cause::SeveralRules))?;
        if header.attributes.is_control() {
            return Ok(Protected { batch: batch.clone(), dropped: 0 });
        }
        let mut rewriter = Rewriter::new(&header).map_err(|why| refuse(why.into()))?;
        let mut dropped = 0;
        let mut needed = BTreeSet::new();
        for record in records(batch, &Limits::default()).map_err(|why| refuse(why.into()))? {
            let record = record.map_err(|why| refuse(why.into()))?;
            let refuse = |cause| Refusal { offset: record.offset, cause };
            match self.change(&record, schemas, &mut fields) {
                Ok(Changed { key, value }) => {
                    rewriter.push(
                        &record,
                        key.as_deref(),
                        value.as_deref(),
                        self.headers_of(&record),
                    );
                }
                Err(Cause::SchemasNeeded(ids)) => needed.extend(ids),
                Err(cause) if drops && cause.is_fault_of_record() => dropped += 1,
                Err(_) if !needed.is_empty() => break, // An earlier record may be refused too.
                Err(cause) => return Err(refuse(cause)),
            }
            if rewriter.held_bytes() > OUTPUT_BYTES_MAX {
                return Err(refuse(Cause::TooLarge));
            }
        }
        if !needed.is_empty() {
            return Err(refuse(Cause::SchemasNeeded(needed)));
        }
        Ok(Protected { batch: rewriter.finish(), dropped })
    }

    fn change(
        &self,
        record: &Record,
        schemas: &Schemas,
        fields: &mut Fields<'_>,
    ) -> Result<Changed, Cause> {
        let format = self.format.ok_or(Cause::SeveralRules)?;
        fields.padding = self.padding;
        let value = value::rewrite((record, Part::Value), format, &self.root, schemas, fields)?;
        Ok(Changed { key: self.key_of(record, schemas, fields)?, value })
    }

    fn key_of(
        &self,
        record: &Record,
        schemas: &Schemas,
        fields: &mut Fields<'_>,
    ) -> Result<Option<Vec<u8>>, Cause> {
        match (self.key_format, &record.key) {
            (_, None) => Ok(None),
            (None, Some(key)) => fields.change(self.key, key),
            (Some(format), _) => {
                let root = Node::each_field(Action::Token);
                value::rewrite((record, Part::Key), format, &root, schemas, fields)
                    .map_err(Cause::in_key)
            }
        }
    }

    /// The headers that leave. No consumer can read a key or a value without the header that has its framing. That header
    /// leaves if it has nothing else.
    fn headers_of<'a>(
        &'a self,
        record: &'a Record,
    ) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> {
        let of_key: &[Format] = match self.key {
            Action::Keep => &[Format::Avro, Format::Protobuf],
            _ => self.key_format.as_slice(),
        };
        let framing = [(Part::Key, of_key), (Part::Value, self.format.as_slice())].map(|(part, formats)| {
            let is_framing = |format: &Format| {
                matches!(Encoded::of(record, part, *format), Ok(Some(it)) if it.id.is_some())
            };
            part.framing_header(record).filter(|_| formats.iter().any(is_framing))
        });
        record
            .headers
            .iter()
            .filter(move |it| self.keeps_header(it.0) || framing.contains(&Some(*it)))
    }
}
