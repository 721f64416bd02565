//! Checks the counts and lengths in the body of a request or response, before it is decoded.
//!
//! This comes before kafka-protocol's decoder, because that calls `Vec::with_capacity(n)` with an unchecked `n`
//! from the peer. Twelve bytes that claim 2^31 entries would ask for hundreds of gigabytes and abort the
//! process.
//!
//! The check allocates nothing and reads each byte at most once. After it, every count in the body matches
//! elements that really arrived. So the decoder allocates only for those.
//!
//! A shape is a text with one character for each field. `table.rs` has one for each version of a request, and
//! `client/shapes.rs` for each version of a response:
//!
//! | text | field |
//! |---|---|
//! | `1` `2` `4` `8` `u` | 1, 2, 4, 8 or 16 bytes (integers, booleans, ids) |
//! | `s` `b` | string with an `i16` length, bytes with an `i32` length; -1 is null |
//! | `S` | string or bytes with a varint length plus one; 0 is null |
//! | `B` | the same, but not a name for `REPEATED_BYTES_MAX`: a long text that no handler repeats for the elements after it |
//! | `[...]` `(...)` | array with an `i32` count; array with a varint count plus one |
//! | `?{...}` | a nullable struct: one byte, 1 if it follows |
//! | `T` | tagged fields, all of them unknown |
//! | `<0S;1u>` | tagged fields, of which tag 0 is an `S` and tag 1 a `u` |
//!
//! The tests in `hostile.rs` compare every shape with kafka-protocol's decoder.

use crate::Malformed;

/// Maximum number of array elements and tagged fields in one request. An element of three bytes may need a few
/// hundred bytes when decoded. This limits the sum for the largest requests (256 Ki elements x 400 bytes = 100
/// MiB). No client comes near it, as it sends one element for each partition.
pub const ELEMENTS_MAX: u32 = 1 << 18;

/// Maximum size of the names in one request, if each array element counts with the longest name that it stands under. Handlers copy
/// or hash a topic's name or a group's id for each partition. Names of up to 256 bytes cannot reach this limit.
pub(crate) const REPEATED_BYTES_MAX: u64 = 256 * ELEMENTS_MAX as u64;

/// How much a body may contain.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    /// Array elements and tagged fields.
    pub elements: u32,
    /// The sum over all arrays of their count times the longest string before them, in their struct or one around it.
    pub repeated_bytes: u64,
}

/// Checks `body` against `shape`. Returns the length of the body. Bytes after it are ignored, as in Kafka.
pub(crate) fn walk(shape: &'static str, body: &[u8]) -> Result<usize, Malformed> {
    walk_within(shape, body, Limits { elements: ELEMENTS_MAX, repeated_bytes: REPEATED_BYTES_MAX })
}

/// The same, with other limits than those of a request.
pub(crate) fn walk_within(
    shape: &'static str,
    body: &[u8],
    limits: Limits,
) -> Result<usize, Malformed> {
    let mut walk = Walk { rest: body, left: limits };
    walk.fields(shape.as_bytes(), 0)?;
    Ok(body.len() - walk.rest.len())
}

struct Walk<'a> {
    rest: &'a [u8],
    left: Limits,
}

impl Walk<'_> {
    /// The fields of a struct. `name_bytes` is the longest string so far in the structs around it.
    fn fields(&mut self, mut shape: &'static [u8], mut name_bytes: usize) -> Result<(), Malformed> {
        while let Some((&field, after)) = shape.split_first() {
            shape = after;
            match field {
                b'1' => self.skip(1)?,
                b'2' => self.skip(2)?,
                b'4' => self.skip(4)?,
                b'8' => self.skip(8)?,
                b'u' => self.skip(16)?,
                b's' => {
                    let length = nullable(i16::from_be_bytes(self.take()?).into())?;
                    self.skip(length)?;
                    name_bytes = name_bytes.max(length);
                }
                b'b' => {
                    let length = i32::from_be_bytes(self.take()?);
                    self.skip(nullable(length)?)?;
                }
                b'S' | b'B' => {
                    let length = self.varint()?.saturating_sub(1) as usize;
                    self.skip(length)?;
                    if field == b'S' {
                        name_bytes = name_bytes.max(length);
                    }
                }
                b'[' => {
                    let count = nullable(i32::from_be_bytes(self.take()?))?;
                    let (element, after) = group(shape);
                    shape = after;
                    self.elements(count, element, name_bytes)?;
                }
                b'(' => {
                    let count = self.varint()?.saturating_sub(1);
                    let (element, after) = group(shape);
                    shape = after;
                    self.elements(count as usize, element, name_bytes)?;
                }
                b'?' => {
                    let (inner, after) = group(&shape[1..]);
                    shape = after;
                    if self.take::<1>()? == [1] {
                        self.fields(inner, name_bytes)?;
                    }
                }
                b'T' => self.tagged(b"")?,
                b'<' => {
                    let (known, after) = group(shape);
                    shape = after;
                    self.tagged(known)?;
                }
                other => unreachable!("shape character {:?}", char::from(other)),
            }
        }
        Ok(())
    }

    /// An array under a name of `name_bytes`.
    fn elements(
        &mut self,
        count: usize,
        element: &'static [u8],
        name_bytes: usize,
    ) -> Result<(), Malformed> {
        self.count(count)?;
        let left = self.left.repeated_bytes.checked_sub(count as u64 * name_bytes as u64);
        self.left.repeated_bytes = left.ok_or(Malformed::LongNames)?;
        for _ in 0..count {
            self.fields(element, name_bytes)?;
        }
        Ok(())
    }

    /// Tagged fields (KIP-482): a count, then for each field its tag, its size and that many bytes.
    fn tagged(&mut self, known: &'static [u8]) -> Result<(), Malformed> {
        let count = self.varint()? as usize;
        self.count(count)?;
        for _ in 0..count {
            let tag = self.varint()?;
            let size = self.varint()? as usize;
            match known_tag(known, tag) {
                None => self.skip(size)?,
                Some(shape) => {
                    let before = self.rest.len();
                    self.fields(shape, 0)?;
                    if before - self.rest.len() != size {
                        return Err(Malformed::TagSize { tag });
                    }
                }
            }
        }
        Ok(())
    }

    /// Counts `count` elements against the limit. Each takes at least one of the remaining bytes.
    fn count(&mut self, count: usize) -> Result<(), Malformed> {
        if count > self.rest.len() {
            return Err(Malformed::Count { claimed: count, bytes_left: self.rest.len() });
        }
        let left = (self.left.elements as usize).checked_sub(count);
        self.left.elements = left.ok_or(Malformed::TooManyElements)? as u32;
        Ok(())
    }

    fn skip(&mut self, bytes: usize) -> Result<(), Malformed> {
        self.rest = self.rest.get(bytes..).ok_or(Malformed::Truncated)?;
        Ok(())
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (taken, rest) = self.rest.split_first_chunk().ok_or(Malformed::Truncated)?;
        self.rest = rest;
        Ok(*taken)
    }

    fn varint(&mut self) -> Result<u32, Malformed> {
        let mut value: u32 = 0;
        for place in 0..5 {
            let [byte] = self.take()?;
            if place == 4 && byte > 0x0f {
                return Err(Malformed::Varint); // More than 32 bits.
            }
            value |= u32::from(byte & 0x7f) << (7 * place);
            if byte < 0x80 {
                break;
            }
        }
        Ok(value)
    }
}

/// Converts a length or count. -1 means null, which has no bytes.
fn nullable(length: i32) -> Result<usize, Malformed> {
    match length {
        -1 => Ok(0),
        _ => usize::try_from(length).map_err(|_| Malformed::Negative { length }),
    }
}

/// Splits `shape` at the closing bracket. `shape` starts after the opening one.
pub(crate) fn group(shape: &'static [u8]) -> (&'static [u8], &'static [u8]) {
    let mut depth = 1;
    let close = shape.iter().position(|character| {
        match character {
            b'[' | b'(' | b'{' | b'<' => depth += 1,
            b']' | b')' | b'}' | b'>' => depth -= 1,
            _ => {}
        }
        depth == 0
    });
    let close = close.expect("shapes are constants; a test walks every one");
    (&shape[..close], &shape[close + 1..])
}

/// The shape of `tag` in a list such as `0S;1u`.
fn known_tag(known: &'static [u8], tag: u32) -> Option<&'static [u8]> {
    let mut fields = known.split(|character| *character == b';');
    let field = fields.find(|f| f.first().is_some_and(|t| u32::from(t - b'0') == tag))?;
    Some(&field[1..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_must_be_backed_by_bytes() {
        check("[4]", &[0, 0, 0, 1, 9, 9, 9, 9], Ok(8));
        check("[4]", &[0, 0, 0, 2, 9, 9, 9, 9], Err(Malformed::Truncated));
        check("[4]", &[0xff; 4], Ok(4));
        let huge = Malformed::Count { claimed: i32::MAX as usize, bytes_left: 1 };
        check("[4]", &[0x7f, 0xff, 0xff, 0xff, 9], Err(huge));
        check("[4]", &[0x80, 0, 0, 0], Err(Malformed::Negative { length: i32::MIN }));
        check("(S)", &[3, 2, b'a', 1], Ok(4));
        let huge = Malformed::Count { claimed: u32::MAX as usize - 1, bytes_left: 0 };
        check("(S)", &[0xff, 0xff, 0xff, 0xff, 0x0f], Err(huge));
        check("(S)", &[0xff, 0xff, 0xff, 0xff, 0x1f], Err(Malformed::Varint));
    }

    #[test]
    fn tagged_fields_are_skipped_or_walked() {
        check("T", &[1, 77, 2, 0, 0], Ok(5));
        check("T", &[1, 0x90, 0x4e, 0], Ok(4)); // Tag 10000 is somebody's own: let it pass.
        check("<0S>", &[1, 0, 2, 2, b'x'], Ok(5));
        check("<0S>", &[1, 0, 3, 2, b'x'], Err(Malformed::TagSize { tag: 0 }));
        check("<0S>", &[1, 1, 1, 7], Ok(4));
        check("?{8}", &[0xff], Ok(1));
        check("?{8}", &[1, 0], Err(Malformed::Truncated));
    }

    #[test]
    fn elements_have_a_budget() {
        let bytes = vec![0; 4 + ELEMENTS_MAX as usize + 1];
        let with_count = |count: u32| [&count.to_be_bytes()[..], &bytes[4..]].concat();
        check("[1]", &with_count(ELEMENTS_MAX), Ok(4 + ELEMENTS_MAX as usize));
        check("[1]", &with_count(ELEMENTS_MAX + 1), Err(Malformed::TooManyElements));
    }

    /// A name of `name_bytes`, and an array of `count` bytes.
    fn named(name_bytes: u16, count: u32) -> Vec<u8> {
        let (name, elements) = (vec![b'x'; name_bytes.into()], vec![0; count as usize]);
        [&name_bytes.to_be_bytes()[..], &name, &count.to_be_bytes(), &elements].concat()
    }

    #[test]
    fn a_name_counts_once_for_each_element_that_follows_it() {
        for (name_bytes, count) in [(256, ELEMENTS_MAX), (32_767, 2048)] {
            let body = named(name_bytes, count);
            check("s[1]", &body, Ok(body.len()));
        }
        check("s[1]", &named(257, ELEMENTS_MAX), Err(Malformed::LongNames));
        check("s[1]", &named(32_767, 2049), Err(Malformed::LongNames));
    }

    #[test]
    fn the_limit_of_names_is_for_the_whole_request() {
        let topic = named(32_767, 1025);
        check("[s[1]]", &[&[0, 0, 0, 1], &*topic].concat(), Ok(4 + topic.len()));
        check("[s[1]]", &[&[0, 0, 0, 2], &*topic, &topic].concat(), Err(Malformed::LongNames));
    }

    /// As in OffsetCommit: the group id, the member id, a topic and its partitions.
    #[test]
    fn the_longest_name_around_an_array_counts() {
        let body =
            |count| [&named(32_767, 0)[..2 + 32_767], &named(0, 1)[..6], &named(1, count)].concat();
        check("ss[s[1]]", &body(2047), Ok(body(2047).len()));
        check("ss[s[1]]", &body(2048), Err(Malformed::LongNames));
    }

    #[test]
    fn a_name_does_not_count_for_the_next_element() {
        let body = [&[0, 0, 0, 2], &*named(32_767, 1), &named(1, 10_000)].concat();
        check("[s[1]]", &body, Ok(body.len()));
    }

    fn check(shape: &'static str, body: &[u8], want: Result<usize, Malformed>) {
        assert_eq!((shape, walk(shape, body)), (shape, want));
    }
}
