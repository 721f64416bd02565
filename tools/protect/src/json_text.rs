//! The JSON text that the decoders of Avro and Protobuf write, and its limits.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::Write;

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use flowstone_formats::NULL_VALUE;
use jiff::SignedDuration;
use jiff::civil::DateTime;

use crate::{Cause, DEPTH_MAX, OUTPUT_BYTES_MAX, Shown};

/// The most bytes of JSON for each byte of a value. One byte may stand for the name of a field and a symbol of an enum.
pub(crate) const GROWTH_MAX: usize = 256;
/// The text that any value may have. A field of the type null takes no byte.
const BYTES_ALWAYS: usize = 16 << 10;
pub(crate) const NANOS_PER_SECOND: i128 = 1_000_000_000;

/// JSON without white space.
pub(crate) struct JsonText<'a> {
    bytes: Vec<u8>,
    bytes_max: usize,
    /// The innermost field that is being written. After an error, it is the field that has failed.
    pub field: Option<&'a str>,
    /// See [`Shown::types`].
    pub types: BTreeSet<&'a str>,
    warning: Option<String>,
}

impl<'a> JsonText<'a> {
    pub(crate) fn for_value(value: &[u8]) -> Self {
        let bytes_max = (BYTES_ALWAYS + GROWTH_MAX * value.len()).min(OUTPUT_BYTES_MAX);
        Self { bytes: Vec::new(), bytes_max, field: None, types: BTreeSet::new(), warning: None }
    }

    /// Whether another value may be written at this depth.
    pub(crate) const fn check(&self, depth: usize) -> Result<(), Cause> {
        if depth > DEPTH_MAX {
            return Err(Cause::TooDeep);
        }
        if self.bytes.len() > self.bytes_max {
            return Err(Cause::JsonTooLong);
        }
        Ok(())
    }

    pub(crate) const fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn since(&self, start: usize) -> &[u8] {
        &self.bytes[start..]
    }

    /// Puts the value that begins at `start` into an object that names its branch of a union.
    pub(crate) fn name_branch(&mut self, start: usize, name: &str) {
        let value = self.bytes.split_off(start);
        self.raw('{');
        self.name(&format!("@{name}"));
        self.bytes.extend(value);
        self.raw('}');
    }

    /// Appends what is JSON already.
    pub(crate) fn raw(&mut self, json: impl Display) {
        write!(self.bytes, "{json}").expect("a vector takes all");
    }

    /// Separates an item from the one before it.
    pub(crate) fn comma(&mut self) {
        if !matches!(self.bytes.last(), Some(b'[' | b'{')) {
            self.bytes.push(b',');
        }
    }

    /// Begins a member of an object.
    pub(crate) fn name(&mut self, name: &str) {
        self.comma();
        self.string(name);
        self.bytes.push(b':');
    }

    /// The same for a field of the schema. Returns the field around it.
    pub(crate) fn enter(&mut self, name: &'a str) -> Option<&'a str> {
        self.name(name);
        self.field.replace(name)
    }

    pub(crate) fn string(&mut self, text: &str) {
        serde_json::to_writer(&mut self.bytes, text).expect("a vector takes all");
    }

    pub(crate) fn base64(&mut self, bytes: &[u8]) {
        self.raw(format_args!("\"{}\"", Base64Display::new(bytes, &STANDARD)));
    }

    /// Writes the fewest digits that tell the number from others of its type. JSON has no number for the values that are not finite.
    pub(crate) fn float(&mut self, number: impl Into<f64> + std::fmt::Debug + Copy) {
        match number.into() {
            f64::INFINITY => self.string("Infinity"),
            f64::NEG_INFINITY => self.string("-Infinity"),
            wide if wide.is_nan() => self.string("NaN"),
            _ => self.raw(format_args!("{number:?}")),
        }
    }

    /// Only the first warning counts.
    pub(crate) fn warn(&mut self, warning: impl FnOnce() -> String) {
        self.warning.get_or_insert_with(warning);
    }

    pub(crate) fn finish(self) -> Shown {
        let json = String::from_utf8(self.bytes).expect("only text was written");
        Shown {
            json: if json == "null" { NULL_VALUE.to_owned() } else { json },
            types: self.types.into_iter().map(str::to_owned).collect(),
            warning: self.warning,
        }
    }
}

/// Nanoseconds since 1970 as `2026-03-01T12:00:00.250`. `None` outside the years 1 to 9999.
pub(crate) fn date_time(nanos: i128) -> Option<String> {
    let seconds = i64::try_from(nanos.div_euclid(NANOS_PER_SECOND)).ok()?;
    let epoch = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
    let at =
        epoch.checked_add(SignedDuration::from_secs(seconds)).ok().filter(|at| at.year() > 0)?;
    Some(format!("{at}{}", fraction(nanos.rem_euclid(NANOS_PER_SECOND) as u32)))
}

/// A part of a second with 0, 3, 6 or 9 digits.
pub(crate) fn fraction(nanos: u32) -> String {
    if nanos == 0 {
        String::new()
    } else {
        format!(".{nanos:09}").trim_end_matches("000").to_owned()
    }
}
