//! Applies a rule to the records of a batch.

use std::collections::BTreeSet;

use bytes::Bytes;
use flowstone_batch::{BatchHeader, Limits, Rewriter, crc_ok, records};
use flowstone_types::Offset;

use crate::fields::Fields;
use crate::value::{self, SCHEMA_HEADER};
use crate::{Cause, Keys, OUTPUT_BYTES_MAX, Refusal, Rule, Schemas};

/// A batch that may leave.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Protected {
    /// It has the offsets, the producer and the codec of the source's batch. It has no record if all were dropped.
    pub batch: Bytes,
    /// Records that `on-error = drop` has dropped.
    pub dropped: u32,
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
        let header = BatchHeader::parse(batch);
        let header = header.map_err(|why| Refusal { offset: Offset(-1), cause: why.into() })?;
        let refuse = |cause| Refusal { offset: header.base_offset, cause };
        // The new batch has a new checksum, which would hide the damage.
        if batch.len() != header.total_len() || !crc_ok(batch) {
            return Err(refuse(Cause::Checksum));
        }
        let format = self.format.ok_or(refuse(Cause::SeveralRules))?;
        if header.attributes.is_control() {
            return Ok(Protected { batch: batch.clone(), dropped: 0 });
        }
        let mut rewriter = Rewriter::new(&header).map_err(|why| refuse(why.into()))?;
        let (mut fields, mut new_value) = (Fields::new(topic, keys), Vec::new());
        let (mut dropped, mut needed) = (0, BTreeSet::new());
        for record in records(batch, &Limits::default()).map_err(|why| refuse(why.into()))? {
            let record = record.map_err(|why| refuse(why.into()))?;
            let refuse = |cause| Refusal { offset: record.offset, cause };
            new_value.clear();
            fields.leave(0); // A dropped record ends within a field.
            match value::rewrite(&record, format, &self.root, schemas, &mut fields, &mut new_value)
            {
                Ok(()) => {}
                Err(Cause::SchemasNeeded(ids)) => {
                    needed.extend(ids);
                    continue;
                }
                Err(cause) if self.drops && cause.is_fault_of_record() => {
                    dropped += 1;
                    continue;
                }
                Err(_) if !needed.is_empty() => break, // An earlier record may be refused too.
                Err(cause) => return Err(refuse(cause)),
            }
            let key = record.key.as_ref().map(|key| fields.change(self.key, key));
            let key = key.transpose().map_err(refuse)?.flatten();
            // No consumer can read the value without this header. `value::rewrite` has checked each of its bytes.
            let schema = value::schema_header(&record, format);
            let headers = record.headers.iter().filter(|(name, value)| {
                self.keeps_header(name)
                    || (*name == SCHEMA_HEADER && schema.is_some() && *value == schema)
            });
            let value = record.value.is_some().then_some(&new_value[..]);
            rewriter.push(&record, key.as_deref(), value, headers);
            if rewriter.held_bytes() > OUTPUT_BYTES_MAX {
                return Err(refuse(Cause::TooLarge));
            }
        }
        if !needed.is_empty() {
            return Err(refuse(Cause::SchemasNeeded(needed)));
        }
        Ok(Protected { batch: rewriter.finish(), dropped })
    }
}
