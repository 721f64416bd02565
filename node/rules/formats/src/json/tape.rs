//! A strict JSON parser whose result is two flat lists. Schemas and values both use it.
//!
//! Invariant: the members of an object have different names, and are sorted by the hash of the name and then by the name. Of members with the same name, the first has the
//! place and the last has the value, as in Java, Python and JavaScript. So a check sees the value that a consumer sees.

use std::borrow::Cow;
use std::fmt;

use super::number::Decimal;
use crate::limits::DEPTH_MAX;

/// The place of a value in its tape.
pub(crate) type Id = u32;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

#[derive(Default, Debug)]
pub(crate) struct Tape<'a> {
    text: Cow<'a, str>,
    lists: Lists,
}

#[derive(Default, Debug)]
struct Lists {
    tokens: Vec<Token>,
    children: Vec<Child>,
    /// The strings that have escapes, without them.
    unescaped: String,
}

/// The range of an array or an object is in `children`. Any other is in the text, or in `unescaped`.
#[derive(Clone, Copy, Debug)]
struct Token {
    kind: Kind,
    is_escaped: bool,
    /// A number without a fraction and an exponent.
    is_plain_integer: bool,
    start: u32,
    end: u32,
}

impl Token {
    const fn new(kind: Kind, start: usize, end: usize) -> Self {
        let (start, end) = (start as u32, end as u32);
        Self { kind, is_escaped: false, is_plain_integer: false, start, end }
    }
}

/// A member or an element. An element has no name.
#[derive(Clone, Copy, Debug)]
struct Child {
    name: Id,
    name_hash: u32,
    value: Id,
}

/// Why a text is not JSON. It quotes nothing of the text.
#[derive(Debug)]
pub(crate) struct Malformed {
    at: usize,
    /// `None` if the text has too many levels.
    expected: Option<&'static str>,
}

impl Malformed {
    /// The same for a `text` that people have written, with the line in place of the byte.
    pub(crate) fn in_lines(&self, text: &str) -> String {
        let Some(what) = self.expected else { return self.to_string() };
        let before = text.trim_start_matches('\u{feff}').bytes().take(self.at);
        format!("expected {what} in line {}", 1 + before.filter(|byte| *byte == b'\n').count())
    }
}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.expected {
            Some(what) => write!(f, "expected {what} at byte {}", self.at),
            None => write!(f, "the JSON has more than {DEPTH_MAX} levels"),
        }
    }
}

impl<'a> Tape<'a> {
    /// The whole value has the id 0.
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let text = str::from_utf8(bytes)
            .map_err(|why| Malformed { at: why.valid_up_to(), expected: Some("UTF-8") })?;
        let usual = (text.len() / 4).min(1024);
        let tokens = Vec::with_capacity(usual);
        let children = Vec::with_capacity(usual);
        let mut lists = Lists { tokens, children, unescaped: String::new() };
        Parser::parse(text, 0, &mut lists)?;
        Ok(Self { text: text.into(), lists })
    }

    /// Adds a further document. A byte order mark is skipped.
    pub(crate) fn append(&mut self, text: &str) -> Result<Id, Malformed> {
        let start = self.text.len();
        self.text.to_mut().push_str(text.trim_start_matches('\u{feff}'));
        Parser::parse(&self.text, start, &mut self.lists)
            .map_err(|why| Malformed { at: why.at - start, ..why })
    }

    pub(crate) const fn at(&self, id: Id) -> Value<'_> {
        Value { tape: self, id }
    }

    /// All values, and the names of members.
    pub(crate) fn values(&self) -> impl ExactSizeIterator<Item = Value<'_>> {
        (0..self.lists.tokens.len() as Id).map(|id| self.at(id))
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        2 * self.text.len()
            + self.lists.unescaped.capacity()
            + self.lists.tokens.capacity() * size_of::<Token>()
            + self.lists.children.capacity() * size_of::<Child>()
    }
}

impl Lists {
    /// The text of a scalar. Bytes are quicker to slice than a string.
    #[inline]
    fn bytes<'a>(&'a self, text: &'a str, id: Id) -> &'a [u8] {
        let token = self.tokens[id as usize];
        let text = if token.is_escaped { &self.unescaped } else { text };
        &text.as_bytes()[token.start as usize..token.end as usize]
    }
}

/// A value within a tape.
#[derive(Clone, Copy)]
pub(crate) struct Value<'a> {
    tape: &'a Tape<'a>,
    pub id: Id,
}

impl<'a> Value<'a> {
    /// Another value of the same tape.
    pub(crate) const fn at(self, id: Id) -> Self {
        Self { id, ..self }
    }

    pub(crate) fn kind(self) -> Kind {
        self.tape.lists.tokens[self.id as usize].kind
    }

    /// A string without its escapes, or any other scalar as it was written. An array or an object has no text.
    pub(crate) fn text(self) -> &'a str {
        let Token { kind, is_escaped, start, end, .. } = self.tape.lists.tokens[self.id as usize];
        match kind {
            Kind::Array | Kind::Object => "",
            _ if is_escaped => &self.tape.lists.unescaped[start as usize..end as usize],
            _ => &self.tape.text[start as usize..end as usize],
        }
    }

    #[inline]
    pub(super) fn bytes(self) -> &'a [u8] {
        self.tape.lists.bytes(&self.tape.text, self.id)
    }

    pub(crate) fn as_str(self) -> Option<&'a str> {
        (self.kind() == Kind::String).then(|| self.text())
    }

    pub(crate) fn as_bool(self) -> Option<bool> {
        (self.kind() == Kind::Boolean).then(|| self.text() == "true")
    }

    pub(super) fn as_number(self) -> Option<Decimal> {
        (self.kind() == Kind::Number).then(|| Decimal::of(self.text()))
    }

    pub(super) fn is_integer(self) -> bool {
        self.is_plain_integer() || self.as_number().is_some_and(|it| it.is_integer())
    }

    /// Whether it is a number without a fraction and an exponent.
    pub(super) fn is_plain_integer(self) -> bool {
        self.tape.lists.tokens[self.id as usize].is_plain_integer
    }

    fn children(self, kind: Kind) -> &'a [Child] {
        let Lists { tokens, children, .. } = &self.tape.lists;
        let token = tokens[self.id as usize];
        if token.kind == kind { &children[token.start as usize..token.end as usize] } else { &[] }
    }

    pub(crate) fn elements(self) -> impl ExactSizeIterator<Item = Self> + use<'a> {
        self.children(Kind::Array).iter().map(move |it| self.tape.at(it.value))
    }

    pub(crate) fn element(self, index: usize) -> Option<Self> {
        self.children(Kind::Array).get(index).map(|it| self.tape.at(it.value))
    }

    /// The names and the values. Their order is not that of the text, which the ids of the names have.
    pub(crate) fn members(self) -> impl ExactSizeIterator<Item = (Self, Self)> + use<'a> {
        let children = self.children(Kind::Object).iter();
        children.map(move |it| (self.tape.at(it.name), self.tape.at(it.value)))
    }

    /// The hashes of the names, in the order of [`Value::members`].
    pub(super) fn name_hashes(self) -> impl Iterator<Item = u32> + use<'a> {
        self.children(Kind::Object).iter().map(|it| it.name_hash)
    }

    /// The name, as this tape has it, and the value of a member.
    pub(crate) fn member(self, name: &str) -> Option<(Self, Self)> {
        let children = self.children(Kind::Object);
        let name = name.as_bytes();
        let name_of = |it: &Child| self.tape.at(it.name).bytes();
        let child = find_member(children, (hash_of(name), name), |it| it.name_hash, name_of)?;
        Some((self.tape.at(child.name), self.tape.at(child.value)))
    }

    pub(crate) fn get(self, name: &str) -> Option<Self> {
        self.member(name).map(|(_, value)| value)
    }

    /// What a JSON pointer names.
    pub(crate) fn pointer(self, pointer: &str) -> Option<Self> {
        let mut steps = pointer.split('/');
        steps.next().filter(|before| before.is_empty())?;
        steps.try_fold(self, |value, step| match value.kind() {
            Kind::Array => value.element(step.parse().ok()?),
            _ => value.get(&step.replace("~1", "/").replace("~0", "~")),
        })
    }

    /// The number of elements or members.
    pub(crate) fn count(self) -> usize {
        self.elements().len() + self.members().len()
    }

    /// Appends bytes that are equal exactly if two values are equal: 1.0 is 1, and the order of members does not count.
    /// Returns the steps that this took.
    pub(crate) fn write_key(self, key: &mut Vec<u8>) -> usize {
        key.push(self.kind() as u8);
        if let Some(number) = self.as_number() {
            number.write_key(key);
            return 1 + self.text().len() / 8;
        }
        key.extend(((self.text().len() + self.count()) as u32).to_le_bytes());
        key.extend_from_slice(self.text().as_bytes());
        let children = self.members().flat_map(<[Self; 2]>::from).chain(self.elements());
        let mut steps = self.steps();
        for child in children {
            steps += child.write_key(key);
        }
        steps
    }

    /// The steps of copying or comparing its text.
    pub(crate) fn steps(self) -> usize {
        let Token { start, end, .. } = self.tape.lists.tokens[self.id as usize];
        1 + (end - start) as usize / 64
    }
}

/// The most values and names that a tape of this text gets. Each but the first follows a comma, a colon or a bracket.
pub(super) fn tokens_max(text: &[u8]) -> usize {
    let mut count = 1;
    let mut at = 0;
    while let Some(byte) = text.get(at) {
        at += 1;
        count += usize::from(matches!(byte, b',' | b':' | b'[' | b'{'));
        if *byte == b'"' {
            at = plain_text_end(text, at);
            while text.get(at) == Some(&b'\\') {
                at = plain_text_end(text, text.len().min(at + 2));
            }
            at += 1;
        }
    }
    count
}

/// Searches members that are sorted by the hash of their name, and then by the name.
#[inline]
pub(super) fn find_member<'a, 'n, T>(
    members: &'a [T],
    (hash, name): (u32, &[u8]),
    hash_of: impl Fn(&T) -> u32,
    name_of: impl Fn(&'a T) -> &'n [u8],
) -> Option<&'a T> {
    let mut rest = &members[members.partition_point(|it| hash_of(it) < hash)..];
    if rest.get(1).is_some_and(|it| hash_of(it) == hash) {
        let same = &rest[..rest.partition_point(|it| hash_of(it) == hash)];
        rest = &same[same.binary_search_by(|it| name_of(it).cmp(name)).ok()?..];
    }
    rest.first().filter(|it| hash_of(it) == hash && name_of(it) == name)
}

/// Mixes the length and both ends of a name. Names with the same hash only make a search slower by a constant factor.
pub(super) fn hash_of(bytes: &[u8]) -> u32 {
    const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
    let ends = match (bytes.first_chunk(), bytes.last_chunk()) {
        (Some(first), Some(last)) => {
            u64::from_le_bytes(*first).wrapping_mul(ODD) ^ u64::from_be_bytes(*last)
        }
        _ => bytes.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)),
    };
    (ends.wrapping_add((bytes.len() as u64) << 56).wrapping_mul(ODD) >> 32) as u32
}

/// The place of the next quote, backslash or control character, or the end. It looks at eight bytes at a time.
#[inline]
fn plain_text_end(text: &[u8], mut at: usize) -> usize {
    let each = |byte: u8| u64::from_le_bytes([byte; 8]);
    // The subtraction sets the high bit of the first byte that is below the limit.
    let below = |word: u64, limit: u8| word.wrapping_sub(each(limit)) & !word & each(0x80);
    while let Some(bytes) = text[at..].first_chunk() {
        let word = u64::from_le_bytes(*bytes);
        let ends = below(word ^ each(b'"'), 1) | below(word ^ each(b'\\'), 1) | below(word, b' ');
        if ends != 0 {
            return at + ends.trailing_zeros() as usize / 8;
        }
        at += 8;
    }
    at + text[at..].iter().take_while(|byte| !matches!(byte, b'"' | b'\\' | ..b' ')).count()
}

struct Parser<'a> {
    text: &'a str,
    at: usize,
    lists: &'a mut Lists,
    /// The children of the arrays and objects that have not ended yet.
    open: Vec<Child>,
}

impl<'a> Parser<'a> {
    fn parse(text: &'a str, at: usize, lists: &'a mut Lists) -> Result<Id, Malformed> {
        let mut parser = Self { text, at, lists, open: Vec::with_capacity(64) };
        if u32::try_from(text.len()).is_err() {
            return Err(parser.expected("less than 4 GiB"));
        }
        let id = parser.value(0)?;
        if parser.after_blanks().is_some() { Err(parser.expected("the end")) } else { Ok(id) }
    }

    #[inline]
    fn value(&mut self, depth: usize) -> Result<Id, Malformed> {
        let first = self.after_blanks();
        let start = self.at;
        let (kind, word) = match first {
            Some(b'"') => return self.string(),
            Some(b'[' | b'{') if depth == DEPTH_MAX => {
                return Err(Malformed { at: start, expected: None });
            }
            Some(b'[') => return self.container(Kind::Array, b']', depth + 1),
            Some(b'{') => return self.container(Kind::Object, b'}', depth + 1),
            Some(b'-' | b'0'..=b'9') => return self.number(),
            Some(b't') => (Kind::Boolean, "true"),
            Some(b'f') => (Kind::Boolean, "false"),
            _ => (Kind::Null, "null"),
        };
        if !self.text[start..].starts_with(word) {
            return Err(self.expected("a value"));
        }
        self.at += word.len();
        Ok(self.push(Token::new(kind, start, self.at)))
    }

    fn container(&mut self, kind: Kind, end: u8, depth: usize) -> Result<Id, Malformed> {
        let id = self.push(Token::new(kind, 0, 0));
        let first = self.open.len();
        self.at += 1;
        let mut has_more = !self.consume_after_blanks(end);
        while has_more {
            let (name, name_hash) = if kind == Kind::Object { self.name()? } else { (0, 0) };
            let value = self.value(depth)?;
            self.open.push(Child { name, name_hash, value });
            has_more = self.consume_after_blanks(b',');
            if !has_more && !self.consume(end) {
                return Err(self.expected("a comma or a closing bracket"));
            }
        }
        let start = self.lists.children.len();
        if kind == Kind::Object {
            self.close_object(first);
        } else {
            self.lists.children.extend_from_slice(&self.open[first..]);
        }
        self.open.truncate(first);
        let end = self.lists.children.len();
        let token = &mut self.lists.tokens[id as usize];
        (token.start, token.end) = (start as u32, end as u32);
        Ok(id)
    }

    fn name(&mut self) -> Result<(Id, u32), Malformed> {
        if self.after_blanks() != Some(b'"') {
            return Err(self.expected("the name of a member"));
        }
        let id = self.string()?;
        let hash = hash_of(self.lists.bytes(self.text, id));
        if self.consume_after_blanks(b':') { Ok((id, hash)) } else { Err(self.expected("a colon")) }
    }

    fn close_object(&mut self, first: usize) {
        let members = &mut self.open[first..];
        members.sort_unstable_by_key(|it| it.name_hash);
        if members.is_sorted_by(|a, b| a.name_hash < b.name_hash) {
            return self.lists.children.extend_from_slice(members);
        }
        for alike in members.chunk_by_mut(|a, b| a.name_hash == b.name_hash) {
            let name = |it: &Child| self.lists.bytes(self.text, it.name);
            alike.sort_unstable_by_key(|it| (name(it), it.name));
            let equal = alike.chunk_by(|a, b| name(a) == name(b));
            let merged: Vec<_> =
                equal.map(|it| Child { value: it[it.len() - 1].value, ..it[0] }).collect();
            self.lists.children.extend(merged);
        }
    }

    fn number(&mut self) -> Result<Id, Malformed> {
        let start = self.at;
        self.consume(b'-');
        if !self.consume(b'0') {
            self.digits()?;
        }
        let integer_end = self.at;
        if self.consume(b'.') {
            self.digits()?;
        }
        if self.consume(b'e') || self.consume(b'E') {
            let _ = self.consume(b'+') || self.consume(b'-');
            self.digits()?;
        }
        let is_plain_integer = self.at == integer_end;
        Ok(self.push(Token { is_plain_integer, ..Token::new(Kind::Number, start, self.at) }))
    }

    fn digits(&mut self) -> Result<(), Malformed> {
        let rest = &self.text.as_bytes()[self.at..];
        let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        self.at += digits;
        if digits == 0 { Err(self.expected("a digit")) } else { Ok(()) }
    }

    #[inline]
    fn string(&mut self) -> Result<Id, Malformed> {
        let start = self.at + 1;
        let end = plain_text_end(self.text.as_bytes(), start);
        self.at = end;
        if !self.consume(b'"') {
            return self.string_with_escapes(start);
        }
        Ok(self.push(Token::new(Kind::String, start, end)))
    }

    /// The rest of a string whose plain text goes from `start` to here.
    #[inline(never)]
    fn string_with_escapes(&mut self, mut start: usize) -> Result<Id, Malformed> {
        let first = self.lists.unescaped.len();
        loop {
            self.lists.unescaped.push_str(&self.text[start..self.at]);
            if self.consume(b'"') {
                let token = Token::new(Kind::String, first, self.lists.unescaped.len());
                return Ok(self.push(Token { is_escaped: true, ..token }));
            }
            if !self.consume(b'\\') {
                return Err(self.expected("the end of the string"));
            }
            let character = self.escape().ok_or_else(|| self.expected("a valid escape"))?;
            self.lists.unescaped.push(character);
            start = self.at;
            self.at = plain_text_end(self.text.as_bytes(), self.at);
        }
    }

    /// What follows a backslash. Half of a surrogate pair is no character.
    fn escape(&mut self) -> Option<char> {
        if let Some(at) = br#""\/bfnrt"#.iter().position(|byte| self.consume(*byte)) {
            return Some(b"\"\\/\x08\x0c\n\r\t"[at].into());
        }
        let first = self.code_unit()?;
        char::from_u32(first.into()).or_else(|| {
            let second = self.consume(b'\\').then(|| self.code_unit())??;
            char::decode_utf16([first, second]).next()?.ok()
        })
    }

    fn code_unit(&mut self) -> Option<u16> {
        let mut digits = self.text.get(self.at..self.at + 5)?.strip_prefix('u')?.chars();
        self.at += 5;
        digits.try_fold(0, |unit, digit| Some(unit << 4 | digit.to_digit(16)? as u16))
    }

    fn push(&mut self, token: Token) -> Id {
        self.lists.tokens.push(token);
        self.lists.tokens.len() as Id - 1
    }

    fn after_blanks(&mut self) -> Option<u8> {
        loop {
            match self.text.as_bytes().get(self.at) {
                Some(b' ' | b'\t' | b'\r' | b'\n') => self.at += 1,
                next => return next.copied(),
            }
        }
    }

    /// As [`Self::consume`], but skips blanks first.
    fn consume_after_blanks(&mut self, byte: u8) -> bool {
        self.consume(byte) || self.after_blanks() == Some(byte) && self.consume(byte)
    }

    /// Moves past `byte` if it comes next. Returns whether it did.
    fn consume(&mut self, byte: u8) -> bool {
        let is_next = self.text.as_bytes().get(self.at) == Some(&byte);
        self.at += usize::from(is_next);
        is_next
    }

    const fn expected(&self, what: &'static str) -> Malformed {
        Malformed { at: self.at, expected: Some(what) }
    }
}
