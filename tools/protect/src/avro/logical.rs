//! The text of Avro's logical types. A value that is outside its logical type has none, and is shown as its plain type.

use flowstone_formats::avro::{DECIMAL_BYTES_MAX, Logical};
use flowstone_formats::framing::uuid;
use flowstone_formats::varint::signed;

use crate::json_text::date_time;

/// A decimal with a larger scale is written with an exponent.
const SCALE_MAX: i64 = 1_200;
const NANOS_PER_DAY: i64 = 86_400_000_000_000;

pub(super) fn text_of_integer(logical: Logical, value: i64) -> Option<String> {
    let at = |unit: i64| date_time(i128::from(value) * i128::from(unit));
    match logical {
        Logical::Date => Some(at(NANOS_PER_DAY)?.split_once('T')?.0.to_owned()),
        Logical::Time(unit) => Some(at(unit)?.strip_prefix("1970-01-01T")?.to_owned()),
        Logical::Timestamp(unit) => Some(at(unit)? + "Z"),
        Logical::LocalTimestamp(unit) => at(unit),
        Logical::Decimal { .. } | Logical::BigDecimal | Logical::Uuid => None,
    }
}

pub(super) fn text_of_bytes(logical: Logical, bytes: &[u8]) -> Option<String> {
    match logical {
        Logical::Decimal { scale, .. } => decimal(bytes, scale?),
        Logical::BigDecimal => {
            let mut rest = bytes;
            let length = usize::try_from(signed(&mut rest)?).ok()?;
            let unscaled = rest.split_off(..length)?;
            decimal(unscaled, signed(&mut rest)?)
        }
        Logical::Uuid => Some(uuid(u128::from_be_bytes(bytes.try_into().ok()?))),
        Logical::Date | Logical::Time(_) | Logical::Timestamp(_) | Logical::LocalTimestamp(_) => {
            None
        }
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
