//! The numbers of JSON, without rounding.

use std::cmp::Ordering;

use smallvec::SmallVec;

/// The most significant digits of a `multipleOf`. Ten times such a number fits into 128 bits.
const UNIT_DIGITS_MAX: usize = 37;
/// A larger exponent counts as this one.
const EXPONENT_MAX: i64 = i64::MAX / 4;

/// `digits` times ten to the power of `exponent`. The digits neither begin nor end with 0, so equal numbers have equal fields.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct Decimal {
    sign: i8,
    digits: SmallVec<u8, 24>,
    exponent: i64,
}

impl Decimal {
    /// `text` is a number of JSON.
    pub(super) fn of(text: &str) -> Self {
        let (sign, whole, fraction, exponent) = parts(text);
        let mut digits = SmallVec::new();
        for digit in whole.bytes().chain(fraction.bytes()) {
            if digit != b'0' || !digits.is_empty() {
                digits.push(digit - b'0');
            }
        }
        let Some(last) = digits.iter().rposition(|digit| *digit != 0) else {
            return Self::default();
        };
        let huge = if exponent.starts_with('-') { i64::MIN } else { i64::MAX };
        let exponent = exponent.parse().unwrap_or(huge).clamp(-EXPONENT_MAX, EXPONENT_MAX);
        let exponent = exponent + (digits.len() - last - 1) as i64 - fraction.len() as i64;
        digits.truncate(last + 1);
        Self { sign: if sign.is_empty() { 1 } else { -1 }, digits, exponent }
    }

    pub(super) const fn is_integer(&self) -> bool {
        self.exponent >= 0
    }

    /// An integer as a length. A negative one is 0.
    pub(super) fn as_count(&self) -> Option<usize> {
        let count = self
            .shifted(self.exponent)
            .fold(0_usize, |count, digit| count.saturating_mul(10).saturating_add(digit.into()));
        self.is_integer().then_some(if self.sign < 0 { 0 } else { count })
    }

    /// Whether [`Self::is_multiple_of`] can divide by it.
    pub(super) fn is_unit(&self) -> bool {
        (1..=UNIT_DIGITS_MAX).contains(&self.digits.len())
    }

    pub(super) fn is_multiple_of(&self, unit: &Self) -> bool {
        if self.sign == 0 || self.exponent < unit.exponent || !unit.is_unit() {
            return self.sign == 0;
        }
        let append = |number: u128, digit: u8| number * 10 + u128::from(digit);
        let divisor = unit.shifted(0).fold(0, append);
        let digits = self.shifted(self.exponent - unit.exponent);
        digits.fold(0, |rest, digit| append(rest, digit) % divisor) == 0
    }

    /// The digits and so many zeros. More than 128 zeros bring no further factor 2 or 5 that a unit could have.
    fn shifted(&self, zeros: i64) -> impl Iterator<Item = u8> {
        self.digits.iter().copied().chain(std::iter::repeat_n(0, zeros.clamp(0, 128) as usize))
    }

    pub(super) fn write_key(&self, key: &mut Vec<u8>) {
        key.extend(self.exponent.to_le_bytes());
        key.extend_from_slice(&self.digits);
        key.push(if self.sign < 0 { b'-' } else { b'+' });
    }
}

impl Ord for Decimal {
    fn cmp(&self, other: &Self) -> Ordering {
        let size = |it: &Self| it.exponent + it.digits.len() as i64;
        let by_size = size(self).cmp(&size(other)).then_with(|| self.digits.cmp(&other.digits));
        self.sign.cmp(&other.sign).then(if self.sign < 0 { by_size.reverse() } else { by_size })
    }
}

impl PartialOrd for Decimal {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A number as Java's `BigDecimal` prints it, and so as Confluent's registry stores it: `1.50` stays, and `1e3` is `1E+3`.
pub(super) fn as_in_java(text: &str) -> String {
    let (sign, whole, fraction, exponent) = parts(text);
    let Ok(exponent) = exponent.parse::<i32>() else { return text.to_owned() };
    let all = [whole, fraction].concat();
    let (sign, digits) = match all.trim_start_matches('0') {
        "" => ("", "0"),
        digits => (sign, digits),
    };
    let scale = fraction.len() as i64 - i64::from(exponent);
    let power = digits.len() as i64 - 1 - scale;
    let with_point = |digits: &str, at: usize| match digits.split_at(at) {
        (whole, "") => format!("{sign}{whole}"),
        (whole, fraction) => format!("{sign}{whole}.{fraction}"),
    };
    if scale < 0 || power < -6 {
        return format!("{}E{power:+}", with_point(digits, 1));
    }
    let padded = "0".repeat((-power).max(0) as usize) + digits;
    with_point(&padded, padded.len() - scale as usize)
}

/// A number as Karapace stores it. Any number but an integer of 64 bits becomes a double: `1.50` is `1.5`, and `1e3` is `1000.0`.
pub(super) fn as_in_karapace(text: &str) -> String {
    let is_integer = text.parse::<i64>().is_ok() || text.parse::<u64>().is_ok();
    match text.parse::<f64>() {
        Ok(double) if !is_integer && double.is_finite() => format!("{double:?}"),
        _ => text.to_owned(),
    }
}

/// The sign, the digits before and after the point, and the exponent.
fn parts(text: &str) -> (&str, &str, &str, &str) {
    let (sign, rest) = text.split_at(usize::from(text.starts_with('-')));
    let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
    let (whole, rest) = rest.split_at(digits(rest));
    let (fraction, rest) = rest.strip_prefix('.').map_or(("", rest), |it| it.split_at(digits(it)));
    (sign, whole, fraction, rest.get(1..).unwrap_or("0"))
}
