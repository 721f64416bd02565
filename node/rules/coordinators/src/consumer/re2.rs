//! Rewrites what RE2 accepts and the regex crate refuses or reads differently.

use alloc::format;
use alloc::string::String;
use regex_syntax::hir::{Class, HirKind};

/// The letters that begin a class after a backslash.
const CLASS_ESCAPES: [char; 8] = ['d', 's', 'w', 'p', 'D', 'S', 'W', 'P'];

/// An expression of the regex crate that matches the same topic names.
pub(super) fn translated(regex: &str) -> String {
    let (mut plain, mut rest) = (String::new(), regex);
    while let Some(first) = rest.chars().next() {
        rest = &rest[first.len_utf8()..];
        match first {
            '\\' => rest = push_escape(&mut plain, rest),
            '[' => rest = push_class(&mut plain, rest),
            '{' if !is_repetition(rest) => plain.push_str(&hex(first.into())),
            _ => plain.push(first),
        }
    }
    plain
}

/// Adds the class that follows a `[`. Returns the text after it.
fn push_class<'a>(plain: &mut String, text: &'a str) -> &'a str {
    let (start, items) = text.strip_prefix('^').map_or(("[", text), |items| ("[^", items));
    plain.push_str(start);
    let mut rest = items;
    while !rest.is_empty() {
        // A `]` at the start of a class is one of its characters.
        if let Some(after) = rest.strip_prefix(']').filter(|_| rest.len() < items.len()) {
            plain.push(']');
            return after;
        }
        if let Some(len) = posix_class_len(rest) {
            plain.push_str(&rest[..len]);
            rest = &rest[len..];
            continue;
        }
        let is_class = rest.strip_prefix('\\').is_some_and(|it| it.starts_with(CLASS_ESCAPES));
        rest = push_item(plain, rest);
        // The hyphens in `[\w-.]` and `[a-]` begin no range.
        if let Some(last) = rest.strip_prefix('-').filter(|it| !is_class && !it.starts_with(']')) {
            plain.push('-');
            rest = push_item(plain, last);
        }
    }
    rest
}

/// Adds one character or escape sequence of a class. Returns the text after it.
fn push_item<'a>(plain: &mut String, text: &'a str) -> &'a str {
    let mut chars = text.chars();
    match chars.next() {
        Some('\\') => return push_escape(plain, chars.as_str()),
        // RE2 has no nested classes, and no operations on classes such as `&&` and `--`.
        Some(sign) if sign.is_ascii_punctuation() => plain.push_str(&hex(sign.into())),
        other => plain.extend(other),
    }
    chars.as_str()
}

/// Adds the escape sequence that follows a backslash. Returns the text after it.
fn push_escape<'a>(plain: &mut String, text: &'a str) -> &'a str {
    // Java's `Pattern.quote` writes this.
    if let Some(quoted) = text.strip_prefix('Q') {
        let (quoted, rest) = quoted.split_once("\\E").unwrap_or((quoted, ""));
        plain.push_str(&regex::escape(quoted));
        return rest;
    }
    let octal = text.bytes().take(3).take_while(|it| (b'0'..=b'7').contains(it)).count();
    // A single other digit would be a back reference, which neither syntax has.
    if (octal > 1 || text.starts_with('0'))
        && let Ok(code) = u32::from_str_radix(&text[..octal], 8)
    {
        plain.push_str(&hex(code));
        return &text[octal..];
    }
    let len = match text.as_bytes() {
        // The regex crate reads `\<` as the start of a word.
        [sign, ..] if sign.is_ascii_punctuation() => {
            plain.push_str(&hex((*sign).into()));
            return &text[1..];
        }
        [b'p' | b'P' | b'x', b'{', ..] => text.find('}').map_or(text.len(), |end| end + 1),
        [b'p' | b'P', letter, ..] if letter.is_ascii_alphabetic() => 2,
        [b'x', high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => 3,
        _ => text.chars().next().map_or(0, char::len_utf8),
    };
    let (escape, rest) = text.split_at(len);
    plain.push_str(&ascii_part(escape).unwrap_or_else(|| format!("\\{escape}")));
    rest
}

/// The ASCII characters of a Unicode class such as `p{L}`, as a class. Topic names have no others, and the whole class is too
/// large to be repeated.
fn ascii_part(escape: &str) -> Option<String> {
    let name = escape.strip_prefix(['p', 'P'])?;
    let name = name.strip_prefix('{').map_or(Some(name), |it| it.strip_suffix('}'))?;
    let is_negated = escape.starts_with('P') != name.starts_with('^');
    let class = regex_syntax::parse(&format!("\\p{{{}}}", name.trim_start_matches('^'))).ok()?;
    let HirKind::Class(Class::Unicode(class)) = class.kind() else { return None };
    let ranges = class.iter().take_while(|range| range.start().is_ascii()).map(|range| {
        format!("{}-{}", hex(range.start().into()), hex(u32::from(range.end()).min(0x7f)))
    });
    // A class must not be empty, and no topic name has a NUL.
    Some(format!("[{}\\x00{}]", if is_negated { "^" } else { "" }, ranges.collect::<String>()))
}

fn hex(code: u32) -> String {
    format!("\\x{{{code:x}}}")
}

/// The length of `[:alpha:]`, if the text begins with such a name.
fn posix_class_len(text: &str) -> Option<usize> {
    let after = text
        .strip_prefix("[:")?
        .trim_start_matches(|it: char| it == '^' || it.is_ascii_lowercase());
    Some(text.len() - after.strip_prefix(":]")?.len())
}

/// Whether the text after a `{` begins with `n}`, `n,}` or `n,m}`. RE2 reads any other `{` as that character.
fn is_repetition(text: &str) -> bool {
    let is_number = |digits: &str| {
        let has_leading_zero = digits.len() > 1 && digits.starts_with('0');
        !digits.is_empty() && !digits.contains(',') && !has_leading_zero
    };
    let after = text.trim_start_matches(|it: char| it.is_ascii_digit() || it == ',');
    let bounds = &text[..text.len() - after.len()];
    let (lower, upper) = bounds.split_once(',').unwrap_or((bounds, ""));
    after.starts_with('}') && is_number(lower) && (upper.is_empty() || is_number(upper))
}
