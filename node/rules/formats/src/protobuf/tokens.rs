//! The words, strings and symbols of a `.proto` file.

/// The most bytes of a file that an error repeats.
const QUOTED_BYTES_MAX: usize = 40;

pub(super) struct Tokens<'a> {
    text: &'a str,
    /// It begins with the next token.
    rest: &'a str,
}

impl<'a> Tokens<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        let mut tokens = Self { text, rest: text.trim_start_matches('\u{feff}') };
        tokens.advance(0);
        tokens
    }

    /// An error at the next token.
    pub(super) fn error<T>(&self, why: &str) -> Result<T, String> {
        let line = self.text[..self.text.len() - self.rest.len()].split('\n').count();
        Err(format!("line {line} of the .proto file {why}"))
    }

    pub(super) fn expected<T>(&self, what: &str) -> Result<T, String> {
        let token = self.peek();
        match &token[..token.floor_char_boundary(QUOTED_BYTES_MAX)] {
            "" => self.error(&format!("ends before {what}")),
            token => self.error(&format!("has `{token}` instead of {what}")),
        }
    }

    /// A word or one symbol. It is empty at the end.
    pub(super) fn peek(&self) -> &'a str {
        let word = self.rest.bytes().take_while(|it| is_of_word(*it)).count();
        &self.rest[..if word > 0 { word } else { self.rest.ceil_char_boundary(1) }]
    }

    /// Takes the next token if it is this one.
    pub(super) fn takes(&mut self, token: &str) -> bool {
        let is_next = self.rest.starts_with(token) && self.peek() == token;
        if is_next {
            self.advance(token.len());
        }
        is_next
    }

    pub(super) fn expect(&mut self, token: &str) -> Result<(), String> {
        if self.takes(token) { Ok(()) } else { self.expected(&format!("`{token}`")) }
    }

    /// A name or a number.
    pub(super) fn word(&mut self) -> Result<&'a str, String> {
        let word = self.peek();
        if !is_word(word) {
            return self.expected("a name");
        }
        self.advance(word.len());
        Ok(word)
    }

    pub(super) fn number(&mut self) -> Result<i32, String> {
        let sign = if self.takes("-") { -1 } else { 1 };
        match integer(self.peek()).and_then(|it| i32::try_from(sign * it).ok()) {
            Some(number) => self.word().map(|_| number),
            None => self.expected("a number of 32 bits"),
        }
    }

    pub(super) fn is_at_string(&self) -> bool {
        self.rest.starts_with(['"', '\''])
    }

    /// One string, or several that follow each other.
    pub(super) fn string(&mut self) -> Result<Vec<u8>, String> {
        if !self.is_at_string() {
            return self.expected("a string");
        }
        let mut bytes = Vec::new();
        while self.is_at_string() {
            let quote = self.rest.as_bytes()[0];
            let rest = &self.rest.as_bytes()[1..];
            let mut is_escaped = false;
            let end = rest.iter().position(|byte| {
                let is_end = !is_escaped && *byte == quote;
                is_escaped = !is_escaped && *byte == b'\\';
                is_end
            });
            let Some(end) = end else { return self.error("has a string without an end") };
            bytes.extend(unescape(&rest[..end]));
            self.advance(end + 2);
        }
        Ok(bytes)
    }

    /// Also skips white space and comments. A comment without an end stays, and is no valid token.
    fn advance(&mut self, bytes: usize) {
        self.rest = self.rest[bytes..].trim_start();
        loop {
            let after = match self.rest.split_at_checked(2) {
                Some(("//", comment)) => Some(comment.split_once('\n').map_or("", |it| it.1)),
                Some(("/*", comment)) => comment.split_once("*/").map(|it| it.1),
                _ => None,
            };
            let Some(after) = after else { return };
            self.rest = after.trim_start();
        }
    }
}

/// Confluent's parser also takes hyphens in names.
const fn is_of_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-' | b'+')
}

pub(super) fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(is_of_word)
}

/// A decimal, octal or hexadecimal number.
pub(super) fn integer(word: &str) -> Option<i128> {
    let (sign, digits) = word.strip_prefix('-').map_or((1, word), |digits| (-1, digits));
    let magnitude = match digits.strip_prefix('0') {
        Some(hex) if hex.starts_with(['x', 'X']) => u64::from_str_radix(&hex[1..], 16),
        Some(_) => u64::from_str_radix(digits, 8),
        None => digits.parse(),
    };
    Some(sign * i128::from(magnitude.ok()?))
}

/// The letters that follow a backslash, and the bytes that they stand for.
const ESCAPES: [&[u8]; 2] = [b"abfnrtv\\'\"", b"\x07\x08\x0c\n\r\t\x0b\\'\""];

pub(super) fn unescape(mut rest: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(rest.len());
    while let Some(&byte) = rest.split_off_first() {
        let Some(&letter) = rest.first().filter(|_| byte == b'\\') else {
            bytes.push(byte);
            continue;
        };
        let (skipped, radix, digits_max) = match letter {
            b'0'..=b'7' => (0, 8, 3),
            b'x' | b'X' => (1, 16, 2),
            b'u' => (1, 16, 4),
            b'U' => (1, 16, 8),
            _ => (1, 16, 0),
        };
        let digits = rest[skipped..].iter().take(digits_max);
        let digits = digits.map_while(|it| char::from(*it).to_digit(radix));
        let (count, code) = digits.fold((0, 0), |(count, code), it| (count + 1, code * radix + it));
        rest = &rest[skipped + count..];
        if count == 0 {
            let known = ESCAPES[0].iter().position(|it| *it == letter);
            bytes.push(known.map_or(letter, |at| ESCAPES[1][at]));
        } else if digits_max > 3 {
            let character = char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER);
            bytes.extend(character.encode_utf8(&mut [0; 4]).bytes());
        } else {
            bytes.push(code as u8);
        }
    }
    bytes
}

/// The content of a string. A descriptor has the default of `bytes` in ASCII.
pub(super) fn escape(bytes: &[u8], is_ascii: bool) -> String {
    let keeps_text = !is_ascii && str::from_utf8(bytes).is_ok();
    let mut text = Vec::with_capacity(bytes.len());
    for &byte in bytes {
        match (ESCAPES[1].iter().position(|it| *it == byte), byte) {
            (Some(at), _) => text.extend([b'\\', ESCAPES[0][at]]),
            (None, b' '..=b'~') => text.push(byte),
            (None, 0x80..) if keeps_text => text.push(byte),
            (None, _) => text.extend(format!("\\{byte:03o}").bytes()),
        }
    }
    String::from_utf8(text).expect("only ASCII was replaced in valid text")
}
