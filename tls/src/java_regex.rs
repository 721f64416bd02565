//! Java's regular expressions and replacements, for certificate subjects, Kerberos names, and the filters of a mirror.

use fancy_regex::{Regex, RegexBuilder};

/// Backtracking steps of one search: a few milliseconds. Only look-around and back references need any.
const STEPS_MAX: usize = 100_000;
/// Java's dot matches none of its line terminators.
const DOT: &str = r"[^\n\r\x{85}\x{2028}\x{2029}]";
/// The names of `\p{...}` that mean ASCII characters in Java.
const POSIX_CLASSES: [&str; 13] = [
    "Lower", "Upper", "ASCII", "Alpha", "Digit", "Alnum", "Punct", "Graph", "Print", "Blank",
    "Cntrl", "XDigit", "Space",
];

/// A compiled pattern.
#[derive(Clone, Debug)]
pub struct Pattern {
    anywhere: Regex,
    whole: Regex,
}

/// A part of a replacement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Piece {
    /// Text that is copied.
    Text(String),
    /// What this group of the pattern matched.
    Group(usize),
}

/// A search has reached its limit of backtracking steps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TooManySteps;

impl Pattern {
    /// The error says what is wrong with the pattern.
    pub fn new(pattern: &str) -> Result<Self, String> {
        let compile = |text: &str| {
            RegexBuilder::new(text).backtrack_limit(STEPS_MAX).build().map_err(
                |error| match error {
                    // The position is in the translated pattern, which the operator does not see.
                    fancy_regex::Error::ParseError(_, why) => why.to_string(),
                    other => format!("this syntax is not supported ({other})"),
                },
            )
        };
        let translated = translated(pattern);
        Ok(Self {
            anywhere: compile(&translated)?,
            whole: compile(&format!(r"\A(?:{translated})\z"))?,
        })
    }

    /// Whether the pattern matches the whole text.
    pub fn matches(&self, text: &str) -> Result<bool, TooManySteps> {
        self.whole.is_match(text).map_err(|_| TooManySteps)
    }

    /// Replaces the first match, or `all` as Java's `String.replaceAll` does: also an empty match right behind another
    /// match.
    pub fn replace(
        &self,
        text: &str,
        replacement: &[Piece],
        all: bool,
    ) -> Result<String, TooManySteps> {
        let mut result = String::new();
        let mut copied = 0;
        let mut from = 0;
        while let Some(found) =
            self.anywhere.captures_from_pos(text, from).map_err(|_| TooManySteps)?
        {
            let whole = found.get(0).expect("group 0 is the match").range();
            result.push_str(&text[copied..whole.start]);
            result.extend(replacement.iter().map(|piece| match piece {
                Piece::Text(text) => text,
                Piece::Group(group) => found.get(*group).map_or("", |group| group.as_str()),
            }));
            copied = whole.end;
            from = match text[copied..].chars().next() {
                _ if !all => break,
                _ if !whole.is_empty() => copied,
                Some(next) => copied + next.len_utf8(),
                None => break,
            };
        }
        Ok(result + &text[copied..])
    }

    /// The parts of a replacement. `$12` is group 1 and the digit 2 if there is no group 12. A number without a group is
    /// text, as in Kafka, unless the pattern has no groups at all. `None` if Java would fail when the rule applies.
    pub fn pieces(&self, replacement: &str) -> Option<Vec<Piece>> {
        let groups = self.anywhere.captures_len() - 1;
        let mut pieces = Vec::new();
        let mut text = String::new();
        let mut rest = replacement.chars();
        while let Some(c) = rest.next() {
            if c != '$' {
                text.push(if c == '\\' { rest.next()? } else { c });
                continue;
            }
            let first = rest.next()?;
            let mut group;
            if first == '{' {
                let (name, behind) = rest.as_str().split_once('}')?;
                group = self.anywhere.capture_names().position(|it| it == Some(name))?;
                rest = behind.chars();
            } else {
                group = first.to_digit(10).filter(|digit| *digit == 0 || groups > 0)? as usize;
                if group > groups {
                    text.extend(['$', first]);
                    continue;
                }
                while let Some(digit) = rest.clone().next().and_then(|digit| digit.to_digit(10))
                    && group * 10 + digit as usize <= groups
                {
                    group = group * 10 + digit as usize;
                    rest.next();
                }
            }
            pieces.extend([Piece::Text(std::mem::take(&mut text)), Piece::Group(group)]);
        }
        pieces.push(Piece::Text(text));
        Some(pieces)
    }
}

/// A pattern of Java in the syntax of `fancy_regex`. Java's classes have ASCII characters only.
fn translated(pattern: &str) -> String {
    let mut translated = String::with_capacity(pattern.len());
    let mut rest = pattern;
    let mut brackets = 0_usize;
    let mut dot = DOT;
    while let Some(c) = take_char(&mut rest) {
        match c {
            '\\' => translated += &escape(&mut rest),
            '.' if brackets == 0 => translated += dot,
            '[' => {
                brackets += 1;
                translated.push(c);
                // A bracket at the start of a class is a member of it.
                for (start, same) in [("^", "^"), ("]", r"\]")] {
                    if let Some(behind) = rest.strip_prefix(start) {
                        translated += same;
                        rest = behind;
                    }
                }
            }
            '~' => translated += &literal(c), // Two of them are an operator in a class of `regex`.
            _ => {
                brackets = brackets.saturating_sub(usize::from(c == ']'));
                if c == '(' && rest.strip_prefix('?').is_some_and(sets_dot_all) {
                    dot = "."; // From here on, the flag decides.
                }
                translated.push(c);
            }
        }
    }
    translated
}

fn sets_dot_all(flags: &str) -> bool {
    flags.chars().take_while(char::is_ascii_alphabetic).any(|flag| flag == 's')
}

/// Translates what follows a backslash.
fn escape(rest: &mut &str) -> String {
    let Some(c) = take_char(rest) else { return "\\".to_owned() };
    let class = c.to_ascii_lowercase();
    let negation = if c.is_ascii_uppercase() { "^" } else { "" };
    match class {
        'd' => format!("[{negation}0-9]"),
        'w' => format!("[{negation}0-9A-Za-z_]"),
        's' => format!(r"[{negation} \t\n\x0B\f\r]"),
        'h' => format!(r"[{negation}\t\p{{Zs}}\x{{180e}}]"),
        'v' => format!(r"[{negation}\n\x0B\f\r\x{{85}}\x{{2028}}\x{{2029}}]"),
        'p' if let Some((name, behind)) =
            rest.strip_prefix('{').and_then(|it| it.split_once('}')) =>
        {
            *rest = behind;
            if POSIX_CLASSES.contains(&name) {
                format!("[[:{negation}{}:]]", name.to_ascii_lowercase())
            } else {
                format!(r"\{c}{{{}}}", name.strip_prefix("Is").unwrap_or(name))
            }
        }
        _ if c == 'Q' => {
            let (quoted, behind) = rest.split_once(r"\E").unwrap_or((rest, ""));
            *rest = behind;
            quoted.chars().map(literal).collect()
        }
        _ if c.is_ascii_alphanumeric() => format!(r"\{c}"),
        _ => literal(c),
    }
}

fn literal(c: char) -> String {
    format!(r"\x{{{:x}}}", u32::from(c))
}

fn take_char(rest: &mut &str) -> Option<char> {
    let mut chars = rest.chars();
    let first = chars.next();
    *rest = chars.as_str();
    first
}
