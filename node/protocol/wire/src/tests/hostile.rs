//! What a peer may send at worst: every API in every version, with every count made false.
//!
//! An allocator that counts shows that decoding takes no more memory than a small multiple of what arrived.

use bytes::Bytes;
use flowstone_held::{Counting, most_held};

use super::{Version, random};

/// Most bytes that decoding may hold for each byte of a frame. The worst is an array of the smallest elements.
const HELD_PER_BYTE: usize = 128;
/// What any frame may cost besides.
const HELD_ALWAYS: usize = 4096;
/// Longer frames repeat the same fields.
const OFFSETS_MAX: usize = 101;
/// Counts and lengths that are negative, or far larger than a frame.
const LIES: [&[u8]; 10] = [
    b"\x7f\xff\xff\xff",
    b"\x80\x00\x00\x00",
    b"\xff\xff\xff\xfe",
    b"\x00\xff\xff\xff",
    b"\xff\xff\xff\xff\x0f",
    b"\xff\xff\xff\xff\x07",
    b"\x80\x80\x80\x80\x08",
    b"\xff\xff\x7f",
    b"\x7f\xff",
    b"\x00",
];

#[test]
fn lies_at_every_offset_cost_nothing() {
    lie(Version::requests().chain(Version::requests()), usize::MAX);
}

#[test]
fn false_counts_in_responses_cost_nothing() {
    lie(Version::responses(), OFFSETS_MAX);
}

fn lie(versions: impl Iterator<Item = Version>, offsets_max: usize) {
    let mut random = random();
    for version in versions {
        let frame = version.frame(&mut random);
        for offset in 4..=frame.len().min(offsets_max) {
            let before = &frame[..offset];
            check_bounded(&version, &[before]);
            for lie in LIES {
                let after = frame.get(offset + lie.len()..).unwrap_or_default();
                check_bounded(&version, &[before, lie]);
                check_bounded(&version, &[before, lie, after]);
            }
        }
    }
}

#[test]
fn noise_costs_nothing() {
    let mut random = random();
    for version in Version::requests() {
        for _ in 0..50 {
            let mut frame = version.frame(&mut random);
            for _ in 0..=random.below(6) {
                let at = 8 + random.below(frame.len() - 8 + 1);
                match random.below(3) {
                    0 => frame.insert(at, random.bits() as u8),
                    1 if at < frame.len() => frame[at] = random.bits() as u8,
                    _ => frame.truncate(at.max(9)),
                }
            }
            check_bounded(&version, &[&frame]);
        }
    }
}

#[test]
fn many_small_elements_cost_a_bounded_multiple() {
    crowd(Version::requests());
}

#[test]
fn many_small_elements_in_responses_cost_a_bounded_multiple() {
    crowd(Version::responses());
}

/// Puts a true count at each offset, and the smallest elements after it. In flexible versions, ones are empty strings, empty
/// arrays and one tagged field, and a zero ends a struct without tagged fields.
fn crowd(versions: impl Iterator<Item = Version>) {
    let mut random = random();
    for version in versions {
        let frame = version.frame(&mut random);
        let (count, empty) =
            if version.is_flexible { (&[0xf5, 0x03][..], 1) } else { (&[0, 0, 0x01, 0xf4][..], 0) };
        for (bytes, last) in (1..=4).flat_map(|bytes| [(bytes, 0), (bytes + 3, empty)]) {
            let elements = [vec![empty; bytes - 1], vec![last]].concat().repeat(500);
            for offset in version.header.len()..frame.len().min(OFFSETS_MAX) {
                check_bounded(&version, &[&frame[..offset], count, &elements]);
            }
        }
    }
}

/// Decodes a frame, and compares the memory that this took with the bytes that arrived.
fn check_bounded(version: &Version, parts: &[&[u8]]) {
    let Version { api, number, decodes, .. } = version;
    let frame = Bytes::from(parts.concat());
    let held = most_held(|| _ = decodes(*number, frame.clone()));
    let allowed = HELD_PER_BYTE * frame.len() + HELD_ALWAYS;
    assert!(held <= allowed, "{api:?} {number}: {held} bytes for {}: {frame:?}", frame.len());
}

#[global_allocator]
static COUNTING: Counting = Counting;
