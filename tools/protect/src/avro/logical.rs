//! The text of Avro's logical types. A value that is outside its logical type has none, and is shown as its plain type.

use serde_json::Value;

use super::input::Input;
use crate::json_text::{NANOS_PER_SECOND, date_time};
use flowstone_formats::framing::uuid;

/// The conversion of a decimal takes quadratic time. This is enough for 1,200 digits.
const DECIMAL_BYTES_MAX: usize = 512;
/// A decimal with a larger scale is written with an exponent.
const SCALE_MAX: i64 = 1_200;
const NANOS_PER_DAY: i128 = 86_400 * NANOS_PER_SECOND;

/// A time has the nanoseconds of its unit.
#[derive(Clone, Copy, Debug)]
pub(super) enum Logical {
    Date,
    Time(i128),
    Timestamp(i128),
    LocalTimestamp(i128),
    Decimal { scale: i64 },
    BigDecimal,
    Uuid,
}

impl Logical {
    pub(super) fn of(json: &Value) -> Option<Self> {
        let name = json["logicalType"].as_str()?;
        Some(match name {
            "date" => Self::Date,
            "decimal" => Self::Decimal { scale: scale(&json["scale"])? },
            "big-decimal" => Self::BigDecimal,
            "uuid" => Self::Uuid,
            _ => {
                let (kind, unit) = name.rsplit_once('-')?;
                let nanos = match unit {
                    "millis" => 1_000_000,
                    "micros" => 1_000,
                    "nanos" => 1,
                    _ => return None,
                };
                match kind {
                    "time" => Self::Time(nanos),
                    "timestamp" => Self::Timestamp(nanos),
                    "local-timestamp" => Self::LocalTimestamp(nanos),
                    _ => return None,
                }
            }
        })
    }

    pub(super) fn text_of_integer(self, value: i64) -> Option<String> {
        let at = |unit: i128| date_time(i128::from(value) * unit);
        match self {
            Self::Date => Some(at(NANOS_PER_DAY)?.split_once('T')?.0.to_owned()),
            Self::Time(unit) => Some(at(unit)?.strip_prefix("1970-01-01T")?.to_owned()),
            Self::Timestamp(unit) => Some(at(unit)? + "Z"),
            Self::LocalTimestamp(unit) => at(unit),
            Self::Decimal { .. } | Self::BigDecimal | Self::Uuid => None,
        }
    }

    pub(super) fn text_of_bytes(self, bytes: &[u8]) -> Option<String> {
        match self {
            Self::Decimal { scale } => decimal(bytes, scale),
            Self::BigDecimal => {
                let mut input = Input { rest: bytes };
                decimal(input.bytes().ok()?, input.long().ok()?)
            }
            Self::Uuid => Some(uuid(u128::from_be_bytes(bytes.try_into().ok()?))),
            Self::Date | Self::Time(_) | Self::Timestamp(_) | Self::LocalTimestamp(_) => None,
        }
    }
}

/// Some schemas have the number in quotes. Any other scale makes the logical type invalid.
fn scale(json: &Value) -> Option<i64> {
    match json {
        Value::Null => Some(0),
        Value::String(text) => text.parse().ok(),
        number => number.as_i64(),
    }
}

/// `unscaled` is big-endian, in two's complement.
fn decimal(unscaled: &[u8], scale: i64) -> Option<String> {
    if unscaled.len() > DECIMAL_BYTES_MAX {
        return None;
    }
    let is_negative = unscaled.first().is_some_and(|byte| *byte >= 0x80);
    // The lowest digit is first.
    let mut digits = vec![0_u8];
    let mut multiply_and_add = |factor: u32, mut carry: u32| {
        for digit in &mut digits {
            carry += u32::from(*digit) * factor;
            *digit = (carry % 10) as u8;
            carry /= 10;
        }
        while carry > 0 {
            digits.push((carry % 10) as u8);
            carry /= 10;
        }
    };
    for byte in unscaled {
        multiply_and_add(256, u32::from(if is_negative { !byte } else { *byte }));
    }
    multiply_and_add(1, is_negative.into());
    let digits: String = digits.iter().rev().map(|digit| char::from(b'0' + digit)).collect();
    let sign = if is_negative { "-" } else { "" };
    Some(match scale {
        0 => format!("{sign}{digits}"),
        1..=SCALE_MAX => {
            let padded = format!("{digits:0>width$}", width = scale as usize + 1);
            let (whole, fraction) = padded.split_at(padded.len() - scale as usize);
            format!("{sign}{whole}.{fraction}")
        }
        _ => format!("{sign}{digits}E{}", -i128::from(scale)),
    })
}
