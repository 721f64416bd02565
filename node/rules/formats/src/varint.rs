//! The numbers of variable length that Avro and Protobuf share. Each reader takes from the front of `bytes`.

/// Reads a number of up to ten bytes.
#[inline]
pub fn unsigned(bytes: &mut &[u8]) -> Option<u64> {
    let first = *bytes.split_off_first()?;
    if first < 0x80 {
        return Some(first.into());
    }
    let mut value = u64::from(first & 0x7f);
    for shift in (1..10).map(|at| 7 * at) {
        let byte = *bytes.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Reads a number in the zigzag encoding.
#[inline]
pub fn signed(bytes: &mut &[u8]) -> Option<i64> {
    unsigned(bytes).map(unzigzag)
}

/// Undoes the zigzag encoding.
#[inline]
pub const fn unzigzag(raw: u64) -> i64 {
    (raw >> 1) as i64 ^ -((raw & 1) as i64)
}

/// Appends a number.
#[inline]
pub fn put_unsigned(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Appends a number in the zigzag encoding.
#[inline]
pub fn put_signed(out: &mut Vec<u8>, value: i64) {
    put_unsigned(out, ((value << 1) ^ (value >> 63)) as u64);
}
