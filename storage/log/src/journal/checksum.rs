//! The journal's checksum, CRC-32C. A record batch already has a CRC-32C of most of its bytes, so
//! the journal does not read those bytes again.
//!
//! A CRC is the remainder of a polynomial. For bytes A and B, CRC(A B) is CRC(A) times x to the power of
//! B's bits, plus CRC(B). Polynomials are reflected here, as in the CRC: the highest bit is x⁰.
//! crc-fast has that operation too, but takes microseconds for it.

use flowstone_batch::BatchHeader;

/// A smaller batch is read again, because that is faster than reusing its checksum.
const REUSED_BYTES_MIN: usize = 640;
/// The polynomial of CRC-32C, without x³².
const POLYNOMIAL: u32 = 0x82f6_3b78;
const ONE: u32 = 1 << 31;

/// `POWERS[place][digit]` is x to the power of the bits in `digit * 256^place` bytes.
static POWERS: [[u32; 256]; 3] = {
    let mut powers = [[ONE; 256]; 3];
    let mut step = ONE >> 8;
    let mut place = 0;
    while place < powers.len() {
        let mut digit = 1;
        while digit < 256 {
            powers[place][digit] = multiply(powers[place][digit - 1], step);
            digit += 1;
        }
        step = multiply(powers[place][255], step);
        place += 1;
    }
    powers
};

/// `OVERFLOW[at][byte]` is the remainder of a product's byte `at`, which lies beyond x³¹.
static OVERFLOW: [[u32; 256]; 4] = {
    let mut overflow = [[0; 256]; 4];
    let mut entry = 0;
    while entry < 4 * 256 {
        let (at, byte) = (entry / 256, entry % 256);
        let mut remainder = (byte as u32) << (8 * at);
        let mut bit = 0;
        while bit < 32 {
            remainder = (remainder >> 1) ^ ((remainder & 1) * POLYNOMIAL);
            bit += 1;
        }
        overflow[at][byte] = remainder;
        entry += 1;
    }
    overflow
};

/// The checksum of an entry's bytes, and of heads.
pub fn checksum(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// The same as [`checksum`], for whole batches whose own checksums were verified.
pub fn checksum_of_batches(batches: &[u8]) -> u32 {
    let mut crc = 0;
    let mut counted = 0;
    let mut at = 0;
    while at < batches.len() {
        let (stored, covered) = BatchHeader::stored_crc(&batches[at..]);
        let end = at + covered.end;
        if covered.len() >= REUSED_BYTES_MIN {
            let uncounted = &batches[counted..at + covered.start];
            crc = append(crc, checksum(uncounted), uncounted.len());
            crc = append(crc, stored, covered.len());
            counted = end;
        }
        at = end;
    }
    if counted < batches.len() {
        crc = append(crc, checksum(&batches[counted..]), batches.len() - counted);
    }
    debug_assert_eq!(crc, checksum(batches), "each batch of a log has the right checksum");
    crc
}

/// The CRC of some bytes whose CRC is `first`, followed by `len` bytes whose CRC is `second`.
fn append(mut first: u32, second: u32, len: usize) -> u32 {
    assert!(len < 1 << 24, "the journal takes no such run");
    for (powers, digit) in POWERS.iter().zip(len.to_le_bytes()) {
        if first != 0 && digit != 0 {
            first = multiply(first, powers[usize::from(digit)]);
        }
    }
    first ^ second
}

/// The product of two polynomials, modulo that of the CRC.
const fn multiply(left: u32, right: u32) -> u32 {
    let product = multiply_without_carry(left as u64, right as u64) << 1;
    let [first, second, third, fourth] = (product as u32).to_le_bytes();
    (product >> 32) as u32
        ^ OVERFLOW[0][first as usize]
        ^ OVERFLOW[1][second as usize]
        ^ OVERFLOW[2][third as usize]
        ^ OVERFLOW[3][fourth as usize]
}

/// Multiplies two numbers of 32 bits as polynomials. Each integer product has only every fourth bit
/// of its factors, so its carries stay in the three bits between them.
const fn multiply_without_carry(left: u64, right: u64) -> u64 {
    const EVERY_FOURTH: u64 = 0x1111_1111_1111_1111;
    let mut product = 0;
    let mut bit = 0;
    while bit < 4 {
        let mut sum = 0;
        let mut shift = 0;
        while shift < 4 {
            sum ^= (left & (EVERY_FOURTH << shift))
                * (right & (EVERY_FOURTH << ((4 + bit - shift) % 4)));
            shift += 1;
        }
        product |= sum & (EVERY_FOURTH << bit);
        bit += 1;
    }
    product
}

#[cfg(test)]
mod tests {
    use flowstone_batch::BatchBuilder;
    use flowstone_types::{Offset, Timestamp};

    use super::*;

    fn bytes(len: usize) -> Vec<u8> {
        (0..len).map(|at| (at * 31 + at / 251 + len) as u8).collect()
    }

    #[test]
    fn a_crc_follows_from_those_of_its_two_parts() {
        for len in (0..600).chain([65_535, 65_536, 65_537, 1 << 20, (4 << 20) - 1]) {
            let all = bytes(21 + len);
            let (first, second) = all.split_at(21);
            assert_eq!(append(checksum(first), checksum(second), len), checksum(&all), "{len}");
        }
    }

    #[test]
    fn small_and_large_batches_have_the_checksum_of_their_bytes_in_any_order() {
        let batches = [0, 500, 600, 1024, 70_000].map(|len| {
            let mut batch = BatchBuilder::new(Offset(len as i64));
            batch.push(Timestamp(1), None, Some(&bytes(len)), &[]);
            batch.build()
        });
        assert_eq!(checksum_of_batches(&[]), checksum(&[]));
        for order in 0..125 {
            let run = [order % 5, order / 5 % 5, order / 25].map(|at| &batches[at][..]).concat();
            assert_eq!(checksum_of_batches(&run), checksum(&run), "{order}");
        }
    }
}
