//! `flowstone consume --decode`: the lines of decoded records.

use std::time::Duration;

use anyhow::bail;
use flowstone_batch::Record;
use flowstone_protect::{Part, Shown};
use flowstone_tls::hex;
use serde_json::json;

use super::{Format, in_words};
use crate::decode::{Decoded, Decoder, Form, RegistrySettings, readable};
use crate::failure::Failure;
use crate::output::inert;
use crate::record_json;

/// The most failures, and the most warnings, that are told on standard error.
const WARNINGS_MAX: u64 = 10;

pub struct Decoding<'a> {
    decoder: Decoder,
    topic: &'a str,
    /// Whether the offsets of printed records are committed.
    commits: bool,
    warnings: u64,
}

impl<'a> Decoding<'a> {
    pub fn new(settings: RegistrySettings, topic: &'a str, commits: bool) -> Result<Self, Failure> {
        settings.client().map_err(|why| Failure::Usage(format!("--decode: {why}")))?;
        Ok(Self {
            decoder: Decoder::new(settings, topic, Duration::MAX),
            topic,
            commits,
            warnings: 0,
        })
    }

    /// What is printed for a record. No character of it acts on a terminal. `None` if the command must stop before the record: the
    /// registry has failed, and the group would never get the record again.
    pub fn line(
        &mut self,
        format: Format,
        key_separator: Option<&str>,
        partition: i32,
        record: &Record,
    ) -> Option<String> {
        let prints_key = format != Format::Value || key_separator.is_some();
        let key = prints_key.then(|| self.json(partition, record, Part::Key)).flatten();
        let value = self.json(partition, record, Part::Value);
        if self.commits && self.decoder.has_registry_failed {
            return None;
        }
        let json = |shown: Option<Shown>| shown.map(|it| it.json);
        Some(match format {
            Format::Full => in_words(partition, record, [key, value].map(json)),
            Format::Value => {
                let plain = |part: Part| {
                    part.of(record)
                        .map_or("null".to_owned(), |it| Form::of(it, &Decoded::Plain).into_text())
                };
                let key = key_separator
                    .map(|separator| json(key).unwrap_or_else(|| plain(Part::Key)) + separator);
                key.unwrap_or_default() + &json(value).unwrap_or_else(|| plain(Part::Value))
            }
            Format::Json => {
                let mut line = record_json::write(self.topic, partition, record);
                let fields = line.as_object_mut().expect("a record is an object");
                // A `Value` would sort the fields of a decoded record, and round its numbers.
                let mut decoded = Vec::new();
                for (name, shown) in [("key", key), ("value", value)] {
                    let Some(Shown { json, types, .. }) = shown else {
                        continue;
                    };
                    if !types.is_empty() {
                        fields.insert(format!("{name}_type"), types.join(", ").into());
                    }
                    fields.remove(name);
                    fields.remove(&format!("{name}_base64"));
                    decoded.push(format!(",\"{name}\":{json}"));
                }
                let line = readable(&line.to_string());
                format!("{}{}}}", &line[..line.len() - 1], decoded.concat())
            }
        })
    }

    /// The JSON of a key or a value that should have a schema. A failure is JSON too, so that a reader such as jq goes on.
    fn json(&mut self, partition: i32, record: &Record, part: Part) -> Option<Shown> {
        let topic = self.topic;
        let offset = record.offset;
        let tell = |what: &str, why: &str| {
            let name = if part == Part::Key { "key" } else { "value" };
            eprintln!(
                "flowstone: {topic}-{partition}, offset {offset}: the {name} {what}: {}",
                inert(why)
            );
        };
        match self.decoder.part(record, part) {
            Decoded::Plain => None,
            Decoded::Json(shown) => {
                if let Some(warning) =
                    shown.warning.as_ref().filter(|_| self.warnings < WARNINGS_MAX)
                {
                    self.warnings += 1;
                    tell("differs from its JSON", warning);
                }
                Some(Shown { json: readable(&shown.json), ..shown })
            }
            Decoded::Failed(why) => {
                if self.decoder.failures <= WARNINGS_MAX {
                    tell("is not decoded", &why);
                }
                let failure = json!({ "error": why, "hex": part.of(record).map(hex) });
                Some(Shown { json: readable(&failure.to_string()), ..Shown::default() })
            }
        }
    }

    /// Fails if the registry has failed. A damaged record is no failure of the command.
    pub fn finish(&self) -> anyhow::Result<()> {
        let Decoder { failures, has_registry_failed, .. } = self.decoder;
        if has_registry_failed && self.commits {
            bail!(
                "the schema registry has failed. The group goes on with the record that was not decoded"
            );
        }
        if has_registry_failed {
            bail!(
                "the schema registry has failed. Keys and values that were printed in hexadecimal: {failures}"
            );
        }
        if failures > WARNINGS_MAX {
            eprintln!("flowstone: {failures} keys and values were printed in hexadecimal");
        }
        Ok(())
    }
}
