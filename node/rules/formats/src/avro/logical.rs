//! Logical types, and their values from the texts that `flowstone consume --decode` prints. No text is rounded.

use jiff::civil::{Date, DateTime, Time};

use super::put_bytes;
use crate::json_tree::Json;
use crate::varint::{put_signed, signed};

/// The conversion of a decimal takes quadratic time. A longer decimal is shown in base64.
pub const DECIMAL_BYTES_MAX: usize = 512;
/// The digits of the largest decimal of [`DECIMAL_BYTES_MAX`].
const DECIMAL_DIGITS_MAX: usize = 1_233;

/// A logical type. A time has the nanoseconds of its unit.
#[derive(Clone, Copy, Debug)]
pub enum Logical {
    /// Days since 1970.
    Date,
    /// A time of day.
    Time(i64),
    /// An instant.
    Timestamp(i64),
    /// A date and a time without a zone.
    LocalTimestamp(i64),
    /// A decimal with the scale of its schema.
    Decimal {
        /// `None` if the schema's scale is no integer. Such a decimal has no text.
        scale: Option<i64>,
        /// The most digits, if the schema has a valid number for them.
        precision: Option<u32>,
    },
    /// A decimal whose value has its scale.
    BigDecimal,
    /// A UUID.
    Uuid,
}

impl Logical {
    pub(super) fn of(json: &Json) -> Option<Self> {
        let name = json.get("logicalType")?.as_str()?;
        Some(match name {
            "date" => Self::Date,
            "decimal" => Self::Decimal {
                scale: json.get("scale").filter(|it| **it != Json::Null).map_or(Some(0), integer),
                precision: json.get("precision").and_then(integer).filter(|it| *it > 0),
            },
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

    /// Whether these bytes can be a value of the type. A decimal must be within its precision.
    pub(super) fn allows(self, mut bytes: &[u8]) -> bool {
        match self {
            Self::Decimal { precision: Some(digits), .. } => {
                let Some(limit) = 10_u128.checked_pow(digits) else { return true };
                let sign = -i128::from(bytes.first().is_some_and(|byte| *byte >= 0x80));
                let append =
                    |number: i128, byte: &u8| Some(number.checked_mul(256)? + i128::from(*byte));
                bytes.iter().try_fold(sign, append).is_some_and(|it| it.unsigned_abs() < limit)
            }
            // The length of the digits, the digits, and the scale.
            Self::BigDecimal => {
                let length = signed(&mut bytes).and_then(|it| usize::try_from(it).ok());
                length.is_some_and(|it| it < bytes.len())
            }
            _ => true,
        }
    }

    /// The `int` or `long` of a date or a time.
    pub(super) fn integer_of(self, text: &str) -> Option<i64> {
        let (nanos, unit) = match self {
            Self::Date => (nanos_of(&format!("{text}T00:00:00"))?, 86_400_000_000_000),
            Self::Time(unit) => (nanos_of(&format!("1970-01-01T{text}"))?, unit),
            Self::LocalTimestamp(unit) => (nanos_of(text)?, unit),
            Self::Timestamp(unit) => {
                let (local, zone) = text.split_at(text.rfind(['Z', '+', '-'])?);
                let offset = || nanos_of(&format!("1970-01-01T{}:00", &zone[1..]));
                let offset = match zone.as_bytes() {
                    b"Z" => 0,
                    [b'+', ..] => offset()?,
                    [b'-', ..] => -offset()?,
                    _ => return None,
                };
                (nanos_of(local)? - offset, unit)
            }
            Self::Decimal { .. } | Self::BigDecimal | Self::Uuid => return None,
        };
        let unit = i128::from(unit);
        i64::try_from(nanos / unit).ok().filter(|_| nanos % unit == 0)
    }

    /// Whether its bytes are written as a number.
    pub(super) const fn is_number(self) -> bool {
        matches!(self, Self::Decimal { scale: Some(_), .. } | Self::BigDecimal)
    }

    /// The bytes of a decimal or a UUID. A decimal is extended to the `size` of a fixed type.
    pub(super) fn bytes_of(self, text: &str, size: Option<usize>) -> Option<Vec<u8>> {
        match self {
            Self::Decimal { scale, precision } => {
                let (is_negative, digits, own_scale) = decimal(text)?;
                let digits = rescaled(&digits, scale?.checked_sub(own_scale)?)?;
                if precision.is_some_and(|precision| digits.len() > precision as usize) {
                    return None;
                }
                let bytes = twos_complement(is_negative, &digits)?;
                let size = size.filter(|size| *size <= DECIMAL_BYTES_MAX).unwrap_or(bytes.len());
                let sign = if bytes[0] < 0x80 { 0 } else { 0xff };
                Some([vec![sign; size.checked_sub(bytes.len())?], bytes].concat())
            }
            Self::BigDecimal => {
                let (is_negative, digits, scale) = decimal(text)?;
                let mut bytes = Vec::new();
                put_bytes(&mut bytes, &twos_complement(is_negative, &digits)?);
                put_signed(&mut bytes, i32::try_from(scale).ok()?.into());
                Some(bytes)
            }
            Self::Uuid => {
                let bits = u128::from_str_radix(&text.replace('-', ""), 16).ok()?;
                let is_usual = crate::framing::uuid(bits).eq_ignore_ascii_case(text);
                is_usual.then(|| bits.to_be_bytes().into())
            }
            Self::Date | Self::Time(_) | Self::Timestamp(_) | Self::LocalTimestamp(_) => None,
        }
    }
}

/// Some schemas have the number in quotes.
fn integer<T: std::str::FromStr>(json: &Json) -> Option<T> {
    let (Json::Number(digits) | Json::String(digits)) = json else { return None };
    digits.parse().ok()
}

/// The nanoseconds since 1970 of `2026-03-01T12:00:00.250`. The parsers of jiff would drop a zone and a leap second.
fn nanos_of(text: &str) -> Option<i128> {
    const FORM: &[u8] = b"0000-00-00T00:00:00.000000000";
    let has_form = matches!(text.len(), 19 | 21..=29)
        && text
            .bytes()
            .zip(FORM)
            .all(|(it, form)| it == *form || it.is_ascii_digit() && *form == b'0');
    if !has_form {
        return None;
    }
    let two = |at: usize| text[at..at + 2].parse().ok();
    let nanos = format!("{:0<9}", text.get(20..).unwrap_or_default()).parse().ok()?;
    let date = Date::new(text[..4].parse().ok()?, two(5)?, two(8)?).ok()?;
    let time = Time::new(two(11)?, two(14)?, two(17)?, nanos).ok()?;
    let epoch = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
    Some(date.to_datetime(time).duration_since(epoch).as_nanos())
}

/// The sign, the digits without leading zeros, and the scale of `-12.50` or `125E-1`.
fn decimal(text: &str) -> Option<(bool, String, i64)> {
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let (number, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = [whole, fraction].concat();
    let scale = (fraction.len() as i64).checked_sub(exponent.parse().ok()?)?;
    (!digits.is_empty() && digits.bytes().all(|it| it.is_ascii_digit()))
        .then(|| (text.starts_with('-'), digits.trim_start_matches('0').to_owned(), scale))
}

/// Appends so many zeros, or removes them.
fn rescaled(digits: &str, zeros: i64) -> Option<String> {
    if digits.is_empty() {
        return Some(String::new());
    }
    let count =
        usize::try_from(zeros.unsigned_abs()).ok().filter(|it| *it <= DECIMAL_DIGITS_MAX)?;
    let padding = "0".repeat(count);
    Some(if zeros < 0 {
        digits.strip_suffix(&padding)?.to_owned()
    } else {
        [digits, &padding].concat()
    })
}

/// The fewest bytes of a number, big-endian.
fn twos_complement(is_negative: bool, digits: &str) -> Option<Vec<u8>> {
    if digits.len() > DECIMAL_DIGITS_MAX {
        return None;
    }
    // The lowest byte is first. A digit takes less than half a byte, so the last byte has only the sign.
    let mut bytes = vec![0_u8; digits.len() / 2 + 2];
    for digit in digits.bytes().map(|it| i32::from(it - b'0')) {
        let mut carry = if is_negative { -digit } else { digit };
        for byte in &mut bytes {
            carry += i32::from(*byte) * 10;
            *byte = carry as u8;
            carry >>= 8;
        }
    }
    while let [.., 0..0x80, 0] | [.., 0x80..=0xff, 0xff] = bytes[..] {
        bytes.pop();
    }
    bytes.reverse();
    Some(bytes)
}
