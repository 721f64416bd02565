//! Translates a regular expression from the syntax of RE2 into that of the crate `regex`.
//!
//! Kafka reads subscriptions and the pattern of ListTransactions as RE2 does, and so does OPA. The crate `regex` refuses some of
//! these expressions, and reads others differently.

#![no_std]

extern crate alloc;

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::{String, ToString};
use regex_syntax::hir::{Class, HirKind};

/// RE2's limit for a count of repetitions.
const REPEATS_MAX: u32 = 1000;

/// The characters of the texts that are matched.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Alphabet {
    /// ASCII without NUL, as in topic names. A Unicode class is reduced to its ASCII characters,
    /// because the whole class is too large to be repeated.
    Ascii,
    /// All characters.
    Unicode,
}

/// Why RE2 refuses an expression. The crate `regex` finds the other errors.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SyntaxError {
    /// As in `a**`.
    #[error("a repetition follows another one")]
    NestedRepetition,
    /// As in `a{1001}`.
    #[error("a count is above {REPEATS_MAX}")]
    CountTooLarge,
    /// As in `(?x)` and `(?=a)`.
    #[error("a group has an unknown flag")]
    UnknownFlag,
    /// As in `[a`.
    #[error("the pattern ends too early")]
    Incomplete,
    /// As in `\1`.
    #[error("\\{0} is not an escape")]
    UnknownEscape(char),
}

type Result<T> = core::result::Result<T, SyntaxError>;

/// The same expression in the syntax of `regex`. Fails for the syntax that only `regex` has.
pub fn translate(pattern: &str, alphabet: Alphabet) -> Result<String> {
    let mut rest = pattern;
    let mut out = String::new();
    let mut follows_repetition = false;
    while !rest.is_empty() {
        if let Some(operator) = repetition(&mut rest)? {
            if follows_repetition {
                return Err(SyntaxError::NestedRepetition);
            }
            out += operator;
            follows_repetition = true;
            continue;
        }
        follows_repetition = false;
        if eat(&mut rest, r"\Q") {
            let (quoted, behind) = rest.split_once(r"\E").unwrap_or((rest, ""));
            out.extend(quoted.chars().map(literal));
            rest = behind;
        } else if let Some((_, same)) = ANCHORS.iter().find(|(anchor, _)| eat(&mut rest, anchor)) {
            out += same;
        } else if eat(&mut rest, "(?") {
            let end = rest.find([':', ')', '>']).ok_or(SyntaxError::Incomplete)?;
            let (head, behind) = rest.split_at(end + 1);
            let is_named = head.ends_with('>');
            if !is_named && !head[..end].chars().all(|c| "imsU-".contains(c)) {
                return Err(SyntaxError::UnknownFlag);
            }
            out.extend(["(?", head]);
            rest = behind;
        } else if eat(&mut rest, "[") {
            out += &bracketed(&mut rest, alphabet)?;
        } else if let Some(class) = named_class(&mut rest, alphabet) {
            out += &class;
        } else if let Some(behind) = rest.strip_prefix(['(', ')', '|', '^', '$', '.']) {
            out += &rest[..1];
            rest = behind;
        } else {
            out += &literal(character(&mut rest)?);
        }
    }
    Ok(out)
}

const ANCHORS: [(&str, &str); 4] =
    [(r"\A", r"\A"), (r"\z", r"\z"), (r"\b", r"(?-u:\b)"), (r"\B", r"(?-u:\B)")];

/// In RE2, these classes have ASCII characters only.
const PERL_CLASSES: [(&str, &str); 6] = [
    (r"\d", "[0-9]"),
    (r"\D", "[^0-9]"),
    (r"\s", r"[\t\n\f\r\x20]"),
    (r"\S", r"[^\t\n\f\r\x20]"),
    (r"\w", "[0-9A-Za-z_]"),
    (r"\W", "[^0-9A-Za-z_]"),
];

/// Consumes a repetition operator such as `*?` or `{2,3}`. A brace that starts no count is a
/// literal.
fn repetition<'a>(rest: &mut &'a str) -> Result<Option<&'a str>> {
    let counted =
        rest.strip_prefix('{').and_then(|it| it.split_once('}')).and_then(|(inside, _)| {
            let number = |text: &str| text.parse::<u32>().ok().filter(|it| it.to_string() == text);
            let (min, max) = inside.split_once(',').unwrap_or((inside, ""));
            let largest = number(min)?.max(if max.is_empty() { 0 } else { number(max)? });
            Some((inside.len() + 2, largest))
        });
    let plain = rest.starts_with(['*', '+', '?']).then_some((1, 0));
    let Some((length, largest)) = counted.or(plain) else { return Ok(None) };
    if largest > REPEATS_MAX {
        return Err(SyntaxError::CountTooLarge);
    }
    let (operator, behind) = rest.split_at(length + usize::from(rest[length..].starts_with('?')));
    *rest = behind;
    Ok(Some(operator))
}

/// Consumes a character class after its opening bracket. RE2 has no nested classes, and no
/// operators such as `&&`.
fn bracketed(rest: &mut &str, alphabet: Alphabet) -> Result<String> {
    let mut out = String::from(if eat(rest, "^") { "[^" } else { "[" });
    let empty = out.len();
    while out.len() == empty || !eat(rest, "]") {
        if let Some((name, behind)) = rest.strip_prefix("[:").and_then(|it| it.split_once(":]")) {
            out.extend(["[:", name, ":]"]);
            *rest = behind;
        } else if let Some(class) = named_class(rest, alphabet) {
            out += &class;
        } else {
            out += &literal(character(rest)?);
            if !rest.starts_with("-]") && eat(rest, "-") {
                out.extend(["-", &literal(character(rest)?)]);
            }
        }
    }
    Ok(out + "]")
}

/// Consumes a named class such as `\d`, `\pN` or `\p{^Lu}`.
fn named_class(rest: &mut &str, alphabet: Alphabet) -> Option<String> {
    if let Some((_, same)) = PERL_CLASSES.iter().find(|(class, _)| eat(rest, class)) {
        return Some((*same).to_owned());
    }
    let behind = rest.strip_prefix(r"\p").or_else(|| rest.strip_prefix(r"\P"))?;
    let braced = behind.strip_prefix('{').and_then(|it| it.split_once('}'));
    let (name, behind) = braced.or_else(|| behind.split_at_checked(1))?;
    let negation = if rest.starts_with(r"\P") == name.starts_with('^') { "" } else { "^" };
    *rest = behind;
    let class = format!(r"\p{{{}}}", name.trim_start_matches('^'));
    let ascii = (alphabet == Alphabet::Ascii).then(|| ascii_ranges(&class)).flatten();
    Some(format!("[{negation}{}]", ascii.unwrap_or(class)))
}

/// The ASCII characters of a Unicode class. NUL is added, because a class must not be empty.
fn ascii_ranges(class: &str) -> Option<String> {
    let class = regex_syntax::parse(class).ok()?;
    let HirKind::Class(Class::Unicode(class)) = class.kind() else { return None };
    let mut ranges = literal('\0');
    for range in class.iter().take_while(|range| range.start().is_ascii()) {
        ranges.extend([&literal(range.start()), "-", &literal(range.end().min('\x7f'))]);
    }
    Some(ranges)
}

/// Consumes one character, which may be escaped.
fn character(rest: &mut &str) -> Result<char> {
    let is_escaped = eat(rest, "\\");
    let first = rest.chars().next().ok_or(SyntaxError::Incomplete)?;
    let behind = &rest[first.len_utf8()..];
    let number = |digits: &str, radix| char::from_u32(u32::from_str_radix(digits, radix).ok()?);
    let found = match first {
        _ if !is_escaped || first.is_ascii() && !first.is_ascii_alphanumeric() => {
            Some((first, behind))
        }
        'x' => {
            let braced = behind.strip_prefix('{').and_then(|it| it.split_once('}'));
            let digits = braced.or_else(|| behind.split_at_checked(2));
            digits.and_then(|(digits, behind)| Some((number(digits, 16)?, behind)))
        }
        '0'..='7' => {
            let count = rest.bytes().take(3).take_while(|it| matches!(it, b'0'..=b'7')).count();
            // A single digit other than 0 would be a back reference, which RE2 refuses.
            number(&rest[..count], 8).filter(|_| first == '0' || count > 1).zip(rest.get(count..))
        }
        _ => "afnrtv".find(first).map(|at| (char::from(b"\x07\x0c\n\r\t\x0b"[at]), behind)),
    };
    let (c, behind) = found.ok_or(SyntaxError::UnknownEscape(first))?;
    *rest = behind;
    Ok(c)
}

fn eat(rest: &mut &str, start: &str) -> bool {
    rest.strip_prefix(start).map(|behind| *rest = behind).is_some()
}

fn literal(c: char) -> String {
    format!(r"\x{{{:x}}}", u32::from(c))
}
