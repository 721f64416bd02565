//! A hash of a schema's names that hardly depends on its spelling, and that needs no compilation.
//!
//! Equal schemas share an id across subjects, also if one came as a Protobuf descriptor or was stored by another registry. The
//! outline finds the few schemas that are worth compiling. It never decides equality.

use flowstone_formats::Format;

pub fn outline(format: Format, text: &str) -> u32 {
    if format == Format::Protobuf {
        return declared_names(text.as_bytes());
    }
    let words = text.as_bytes().split(|byte| !is_word(*byte));
    words.filter(|word| !matches!(*word, b"" | b"type" | b"namespace")).fold(0, add)
}

/// The package, and the names of messages, enums, fields and values. Comments, options and the names of types do not count.
fn declared_names(mut rest: &[u8]) -> u32 {
    let (mut sum, mut first, mut last): (u32, &[u8], &[u8]) = (0, b"", b"");
    while let Some(&byte) = rest.first() {
        let through = |end: &[u8]| {
            let at = rest[1..].windows(end.len()).position(|it| it == end);
            at.map_or(rest.len(), |at| 1 + at + end.len())
        };
        let length = match byte {
            b'/' if rest.starts_with(b"//") => through(b"\n"),
            b'/' => through(b"*/"),
            b'[' => through(b"]"),
            b'"' | b'\'' => through(&[byte]),
            _ => rest.iter().take_while(|it| is_word(**it)).count().max(1),
        };
        let token;
        (token, rest) = rest.split_at(length);
        match (byte, first) {
            (b';' | b'{' | b'}', _) => first = b"",
            (b'=', b"option" | b"syntax") => {}
            (b'=', _) => sum = add(sum, last),
            _ if !is_word(byte) => {}
            (_, b"") => (first, last) = (token, token),
            (_, b"package" | b"message" | b"enum") => sum = add(sum, token),
            _ => last = token,
        }
    }
    sum
}

const fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

/// A sum does not depend on the order of the words.
fn add(sum: u32, word: &[u8]) -> u32 {
    let mix =
        |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x9e37_79b1).rotate_left(15);
    sum.wrapping_add(word.iter().chain(b"..").fold(0, mix))
}
