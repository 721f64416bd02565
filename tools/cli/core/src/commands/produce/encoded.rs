//! `flowstone produce --encode`: JSON becomes what Confluent's serializers write. `consume --decode` is its counterpart.

use std::collections::BTreeMap;

use clap::Args;
use flowstone_formats::Schema;
use flowstone_formats::framing::Part;
use serde_json::Deserializer;
use serde_json::value::RawValue;

use crate::Common;
use crate::client::Outgoing;
use crate::decode::RegistryOption;
use crate::failure::Failure;
use crate::output::inert;
use crate::schemas::{Subjects, Version, found};

/// The options that choose the schemas.
#[derive(Args, Debug)]
pub struct EncodeOptions {
    /// Read keys and values as JSON, and write them as Avro, Protobuf or JSON Schema, with the schemas of a registry
    #[arg(long)]
    pub encode: bool,
    #[command(flatten)]
    registry: RegistryOption,
    /// The subject of the values [default: TOPIC-value]
    #[arg(long, requires = "encode")]
    subject: Option<String>,
    /// The version of that subject [default: the latest]
    #[arg(long, value_name = "VERSION", requires = "encode")]
    subject_version: Option<u64>,
    /// The Protobuf message of the values, or the record of an Avro union [default: value_type of the line, or the first message]
    #[arg(long, value_name = "NAME", requires = "encode")]
    message: Option<String>,
    /// The subject of the keys [default: TOPIC-key, if it exists]
    #[arg(long, value_name = "SUBJECT", requires = "encode")]
    key_subject: Option<String>,
    /// The version of that subject [default: the latest]
    #[arg(long, value_name = "VERSION", requires = "encode")]
    key_version: Option<u64>,
    /// The Protobuf message of the keys, or the record of an Avro union [default: key_type of the line, or the first message]
    #[arg(long, value_name = "NAME", requires = "encode")]
    key_message: Option<String>,
    /// Store the keys as they are
    #[arg(long, requires = "encode", conflicts_with_all = ["key_subject", "key_version", "key_message"])]
    plain_keys: bool,
    /// Read Avro's own JSON encoding, as Java's tools print it, instead of the form of `consume --decode`
    #[arg(long, requires = "encode")]
    avro_json: bool,
}

/// The schemas of one run.
pub struct Encoding {
    key: Option<Encoder>,
    value: Encoder,
}

struct Encoder {
    part: Part,
    id: u32,
    schema: Schema,
    message: Option<String>,
    is_avro_json: bool,
    /// The subject and the version, for errors.
    source: String,
}

impl EncodeOptions {
    /// Fetches the schemas. `None` without `--encode`.
    pub fn fetch(
        &self,
        common: &Common,
        topic: &str,
        has_keys: bool,
    ) -> Result<Option<Encoding>, Failure> {
        if !self.encode {
            return Ok(None);
        }
        let names_key =
            self.key_subject.is_some() || self.key_version.is_some() || self.key_message.is_some();
        if names_key && !has_keys {
            return Err(Failure::Usage("the lines have no keys: add -K or -f json".to_owned()));
        }
        let subjects = Subjects::new(self.registry.settings(common)?, common.timeout)?;
        let subject = self.subject.clone().unwrap_or_else(|| format!("{topic}-value"));
        let version = subjects.version(&subject, self.subject_version)?;
        let value =
            Encoder::new(&subjects, Part::Value, &version, self.message.clone(), self.avro_json)?;
        if !has_keys || self.plain_keys {
            return Ok(Some(Encoding { key: None, value }));
        }
        let subject = self.key_subject.clone().unwrap_or_else(|| format!("{topic}-key"));
        let version = subjects.version(&subject, self.key_version);
        let version = if names_key { Some(version?) } else { found(version)? };
        if version.is_none() {
            eprintln!("Keys are stored as they are, because the subject {subject} does not exist.");
        }
        let key = version.map(|it| {
            Encoder::new(&subjects, Part::Key, &it, self.key_message.clone(), self.avro_json)
        });
        Ok(Some(Encoding { key: key.transpose()?, value }))
    }
}

impl Encoding {
    /// Encodes the key and the value of a line of text.
    pub fn text_line(&self, record: &mut Outgoing) -> Result<(), String> {
        for (encoder, field) in
            [(self.key.as_ref(), &mut record.key), (Some(&self.value), &mut record.value)]
        {
            field.take_if(|text| text.trim_ascii() == b"null");
            if let Some((encoder, text)) = encoder.zip(field.as_mut()) {
                let json = str::from_utf8(text)
                    .map_err(|_| format!("the {} is not UTF-8", encoder.part.name()))?;
                *text = encoder.encode(json, None)?;
            }
        }
        Ok(())
    }

    /// The same for the record that was read from a line of `-f json`. Bytes in base64 stay as they are.
    pub fn json_line(&self, line: &[u8], record: &mut Outgoing) -> Result<(), String> {
        // The record has a string without its quotes, which is no JSON.
        let fields: BTreeMap<String, &RawValue> =
            serde_json::from_slice(line).map_err(|why| why.to_string())?;
        for (encoder, field) in
            [(self.key.as_ref(), &mut record.key), (Some(&self.value), &mut record.value)]
        {
            let Some((encoder, bytes)) = encoder.zip(field.as_mut()) else { continue };
            let part = encoder.part.name();
            let Some(json) = fields.get(part) else { continue };
            let name = fields
                .get(&format!("{part}_type"))
                .and_then(|it| serde_json::from_str::<String>(it.get()).ok());
            // A list names the records of several unions, and does not tell which is where.
            *bytes = encoder.encode(json.get(), name.as_deref().filter(|it| !it.contains(',')))?;
            // Deserializers would prefer the former schema in this header.
            record.headers.retain(|(name, _)| name != encoder.part.header_name());
        }
        Ok(())
    }
}

impl Encoder {
    fn new(
        subjects: &Subjects,
        part: Part,
        version: &Version,
        message: Option<String>,
        is_avro_json: bool,
    ) -> Result<Self, Failure> {
        let source = format!("{} version {}", inert(&version.subject), version.number);
        let unusable = |why: String| Failure::Usage(format!("{source} cannot be used: {why}"));
        let schema = subjects.compile(version)?.map_err(unusable)?;
        let id = u32::try_from(version.id)
            .map_err(|_| unusable("its id has more than four bytes".to_owned()))?;
        eprintln!("Each {} is written with {source} (id {id}).", part.name());
        Ok(Self { part, id, schema, message, is_avro_json, source })
    }

    fn encode(&self, json: &str, name: Option<&str>) -> Result<Vec<u8>, String> {
        let part = self.part.name();
        let source = &self.source;
        let bytes = match &self.schema {
            Schema::Avro(schema) if self.is_avro_json => schema.encode_avro_json(json.trim()),
            schema => schema.encode(json.trim(), self.message.as_deref().or(name)),
        };
        let bytes =
            bytes.map_err(|why| format!("the {part} does not fit {source}: {}", inert(&why.0)))?;
        Ok([&[0][..], &self.id.to_be_bytes(), &bytes].concat())
    }
}

/// The length of the JSON object, array or string at the start of a line, or else 0. The key's separator may occur within it.
pub fn json_bytes(line: &[u8]) -> usize {
    let mut values = Deserializer::from_slice(line).into_iter::<&RawValue>();
    let first = values.next().and_then(Result::ok);
    if first.is_some_and(|it| it.get().starts_with(['{', '[', '"'])) {
        values.byte_offset()
    } else {
        0
    }
}

#[cfg(test)]
mod tests {
    use flowstone_formats::Format;

    use super::*;
    use crate::record_json;

    fn encoding() -> Encoding {
        let encoder = |part, id| {
            let schema = Schema::compile(Format::Avro, "\"string\"", &[]).unwrap();
            Encoder {
                part,
                id,
                schema,
                message: None,
                is_avro_json: false,
                source: "s version 1".to_owned(),
            }
        };
        Encoding { key: Some(encoder(Part::Key, 1)), value: encoder(Part::Value, 258) }
    }

    #[test]
    fn a_decoded_line_loses_the_header_of_its_former_schema() {
        let line = br#"{"key_base64":"/w==","value":"7","headers":[{"name":"__value_schema_id","value":"x"},{"name":"h"}]}"#;
        let mut record = record_json::read(line, 0, &mut |_| {}).unwrap().1;
        encoding().json_line(line, &mut record).unwrap();
        assert_eq!(
            (record.key, record.value),
            (Some(vec![255]), Some(b"\0\0\0\x01\x02\x027".to_vec()))
        );
        assert_eq!(record.headers, [(b"h".to_vec(), None)]);
    }

    #[test]
    fn a_key_ends_after_its_json() {
        let lines: [&[u8]; 4] = [br#"{"a":1}:{}"#, br#""a:b":1"#, b"12:{}", b"{a:{}"];
        assert_eq!(lines.map(json_bytes), [7, 5, 0, 0]);
    }
}
