//! The checksum of an entry, derived from the checksums that its batches have already.
//!
//! Both are CRC-32C, which is linear. The CRC of `a` and then `b` is that of `a`, times x to the power of the bits of `b`, plus
//! that of `b`. A `u32` is a polynomial here, with x^0 in its highest bit.

use flowstone_batch::LOG_OVERHEAD;

use super::checksum;

/// Where a batch has its CRC: behind its offset, length, leader epoch and magic byte.
const CRC_AT: usize = LOG_OVERHEAD + 4 + 1;
/// That CRC covers the rest of the batch from here on.
const COVERED_FROM: usize = CRC_AT + 4;
/// Reading a shorter batch costs less than deriving its checksum.
const DERIVED_BYTES_MIN: usize = 1024;

/// The polynomial of CRC-32C, without its x^32.
const POLYNOMIAL: u32 = 0x82f6_3b78;
const ONE: u32 = 1 << 31;
/// The factors for the four bytes of a length: `FACTORS[place][digit]` is the one for `digit << (8 * place)` bytes.
static FACTORS: [[u32; 256]; 4] = factors();
/// Each polynomial of x^24 to x^31, times x^8.
static OVERFLOWS: [u32; 256] = overflows();

/// The [`checksum`] of whole batches, whose own CRCs were checked. Of long batches, it reads only the first bytes.
pub fn checksum_of_batches(batches: &[u8]) -> u32 {
    let (mut crc, mut left) = (0, batches);
    while let Some(head) = left.first_chunk::<COVERED_FROM>() {
        let field = |at: usize| u32::from_be_bytes([0, 1, 2, 3].map(|byte| head[at + byte]));
        let len = LOG_OVERHEAD + field(LOG_OVERHEAD - 4) as usize;
        if len < DERIVED_BYTES_MIN {
            break;
        }
        crc = shifted(continued(crc, *head), len - COVERED_FROM) ^ field(CRC_AT);
        left = &left[len..];
    }
    if !left.is_empty() {
        crc = shifted(crc, left.len()) ^ checksum(left);
    }
    debug_assert_eq!(crc, checksum(batches), "only checked batches are appended");
    crc
}

/// The CRC of bytes that have the CRC `before`, followed by `head`.
fn continued(before: u32, mut head: [u8; COVERED_FROM]) -> u32 {
    for (byte, of_before) in head.iter_mut().zip(before.to_le_bytes()) {
        *byte ^= of_before;
    }
    checksum(&head)
}

/// What bytes with this CRC add to the CRC of a whole in which `len` other bytes follow them.
fn shifted(mut crc: u32, len: usize) -> u32 {
    let digits = u32::try_from(len).expect("a segment is smaller than 4 GiB").to_le_bytes();
    for (factors, digit) in FACTORS.iter().zip(digits) {
        if crc != 0 && digit != 0 {
            crc = product(crc, factors[usize::from(digit)]);
        }
    }
    crc
}

/// The product of two polynomials, modulo [`POLYNOMIAL`].
const fn product(a: u32, b: u32) -> u32 {
    let whole = carryless_product(a, b) << 1;
    let (below_x32, from_x32) = ((whole >> 32) as u32, whole as u32);
    below_x32 ^ times_x8(times_x8(times_x8(times_x8(from_x32))))
}

/// Multiplies without carries. Each integer product takes every fourth bit of both factors, so its carries stay in the bits between.
const fn carryless_product(a: u32, b: u32) -> u64 {
    const fn every_fourth(bits: u64, from: u32) -> u64 {
        bits & (0x1111_1111_1111_1111 << (from % 4))
    }
    let (mut sum, mut pair) = (0, 0);
    while pair < 16 {
        let (of_a, of_b) = (pair / 4, pair % 4);
        let with_carries = every_fourth(a as u64, of_a) * every_fourth(b as u64, of_b);
        sum ^= every_fourth(with_carries, of_a + of_b);
        pair += 1;
    }
    sum
}

const fn times_x8(a: u32) -> u32 {
    (a >> 8) ^ OVERFLOWS[a as usize & 0xff]
}

const fn overflows() -> [u32; 256] {
    let (mut all, mut byte) = ([0; 256], 0);
    while byte < 256 {
        let (mut a, mut power) = (byte as u32, 0);
        while power < 8 {
            a = (a >> 1) ^ (POLYNOMIAL * (a & 1));
            power += 1;
        }
        all[byte] = a;
        byte += 1;
    }
    all
}

const fn factors() -> [[u32; 256]; 4] {
    let mut all = [[ONE; 256]; 4];
    let mut step = ONE >> 8; // x^8, for one byte.
    let mut place = 0;
    while place < 4 {
        let mut digit = 1;
        while digit < 256 {
            all[place][digit] = product(all[place][digit - 1], step);
            digit += 1;
        }
        step = product(all[place][255], step);
        place += 1;
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;
    use flowstone_batch::{BatchBuilder, stamp};
    use flowstone_types::{LeaderEpoch, Offset, Timestamp};

    /// Stamped batches with values of these sizes.
    fn batches(sizes: &[usize]) -> Vec<u8> {
        let mut all = Vec::new();
        for (number, size) in sizes.iter().enumerate() {
            let value: Vec<u8> = (0..*size).map(|at| (at * 31 + number) as u8).collect();
            let mut batch = BatchBuilder::new(Offset(0));
            batch.push(Timestamp(7), None, Some(&value), &[]);
            let at = all.len();
            all.extend_from_slice(&batch.build());
            stamp(&mut all[at..], Offset(0x0102_0304_0500 + number as i64), LeaderEpoch(9));
        }
        all
    }

    #[test]
    fn it_equals_the_checksum_of_the_bytes() {
        let check = |sizes: &[usize]| {
            let bytes = batches(sizes);
            assert_eq!(checksum_of_batches(&bytes), checksum(&bytes), "{sizes:?}");
        };
        check(&[]);
        // Both sides of the limit, and every last byte of a length.
        for size in 900..1300 {
            check(&[size]);
            check(&[2000, size, 3000]);
        }
        check(&[10, 70_000, 10]);
        check(&[70_000, 1 << 20, 16_000, 0, 5000]);
    }

    #[test]
    fn the_factors_of_all_places_agree() {
        let by_halves = shifted(shifted(0xdead_beef, 0x0080_0000), 0x0080_0000);
        assert_eq!(shifted(0xdead_beef, 0x0100_0000), by_halves);
    }
}
