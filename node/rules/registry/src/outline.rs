//! A hash of a schema's names that hardly depends on its spelling, and that needs no compilation.
//!
//! Equal schemas share an id across subjects, also if one came as a Protobuf descriptor or was stored by another registry. The
//! outline finds the few schemas that are worth compiling. It never decides equality.

use flowstone_formats::Format;

/// One spelling of a schema has these words, and another one does not.
const IMPLIED_WORDS: [u32; 2] = [hash_of(b"type"), hash_of(b"namespace")];

pub fn outline(format: Format, text: &str) -> u32 {
    if format == Format::Protobuf {
        return declared_names(text.as_bytes());
    }
    // A start does this for each schema, so it is one pass over the bytes.
    let mut sum = 0;
    let mut word = 0;
    for &byte in text.as_bytes() {
        if is_word(byte) {
            word = mix(word, byte);
        } else if word != 0 {
            sum = if IMPLIED_WORDS.contains(&word) { sum } else { add_hash(sum, word) };
            word = 0;
        }
    }
    add_hash(sum, word)
}

/// The package, and the names of messages, enums, fields and values. Comments, options and the names of types do not count.
fn declared_names(mut rest: &[u8]) -> u32 {
    let mut sum: u32 = 0;
    let mut first: &[u8] = b"";
    let mut last: &[u8] = b"";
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
            (b'=', _) => sum = add_hash(sum, hash_of(last)),
            _ if !is_word(byte) => {}
            (_, b"") => (first, last) = (token, token),
            (_, b"package" | b"message" | b"enum") => sum = add_hash(sum, hash_of(token)),
            _ => last = token,
        }
    }
    sum
}

fn is_word(byte: u8) -> bool {
    static IS_WORD: [bool; 256] = {
        let mut all = [false; 256];
        let mut byte = 0;
        while byte < 128 {
            all[byte] = (byte as u8).is_ascii_alphanumeric() || byte as u8 == b'_';
            byte += 1;
        }
        all
    };
    IS_WORD[byte as usize]
}

const fn mix(hash: u32, byte: u8) -> u32 {
    (hash ^ byte as u32).wrapping_mul(0x9e37_79b1).rotate_left(15)
}

const fn hash_of(mut word: &[u8]) -> u32 {
    let mut hash = 0;
    while let [byte, rest @ ..] = word {
        hash = mix(hash, *byte);
        word = rest;
    }
    hash
}

/// A sum does not depend on the order of the words.
const fn add_hash(sum: u32, word: u32) -> u32 {
    sum.wrapping_add(mix(mix(word, 0), 0))
}
