//! The lists of a mirror's file: names and Java's regular expressions, separated by commas.

use flowstone_tls::java_regex::Pattern;
use regex::Regex;

/// The entries of a list. MirrorMaker 2 joins all parts with `|`, so a comma within brackets is a `|` too.
pub fn entries(list: &str) -> Vec<String> {
    let mut all = Vec::<String>::new();
    let mut open = 0_usize;
    for part in list.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        match all.last_mut().filter(|_| open > 0) {
            Some(last) => last.extend(["|", part]),
            None => all.push(part.to_owned()),
        }
        let mut rest = part.chars();
        while let Some(character) = rest.next() {
            match character {
                '\\' => _ = rest.next(),
                '(' | '[' => open += 1,
                ')' | ']' => open = open.saturating_sub(1),
                _ => {}
            }
        }
    }
    all
}

/// Whether the text has only characters that a topic's name may have.
pub fn is_name(text: &str) -> bool {
    text.bytes().all(|it| it.is_ascii_alphanumeric() || b"._-".contains(&it))
}

/// Refuses an entry that needs a character which no name of a topic or of a config has.
pub fn check_entry(entry: &str) -> Result<(), String> {
    // A list in brackets is a class, and matches one character.
    let class = entry.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
    let impossible = class.filter(|it| !it.contains(']')).map(|_| "[");
    impossible.or_else(|| impossible_part(entry)).map_or(Ok(()), |part| {
        let part: String = part.chars().flat_map(char::escape_default).collect();
        Err(format!(
            "`{entry}` matches no name, because of `{part}`. Separate names with commas, without quotes or brackets, and put a comment on a line of its own"
        ))
    })
}

fn impossible_part(pattern: &str) -> Option<&str> {
    let mut rest = pattern;
    let mut previous = "|";
    while let Some(first) = rest.chars().next() {
        let through = |end: &str| rest.find(end).map_or(rest.len(), |at| at + end.len());
        let second = rest.chars().nth(1).unwrap_or(' ');
        let (length, is_possible) = match (first, second) {
            ('\\', 'Q') => (through(r"\E"), is_name(rest[2..].split(r"\E").next()?)),
            ('\\', 'p' | 'P' | 'x' | 'b') if rest[2..].starts_with('{') => (through("}"), true),
            ('\\', 'k') => (through(">"), true),
            ('\\', _) => {
                let is_class = second.is_ascii_alphanumeric() && !"aefhnrstvR".contains(second);
                (rest.len().min(1 + second.len_utf8()), is_class || "._-<>".contains(second))
            }
            ('[', _) => {
                let mut open = 0;
                let is_end = |it| {
                    open += i32::from(it == '[') - i32::from(it == ']');
                    open == 0
                };
                (rest.find(is_end)? + 1, true)
            }
            ('(', '?') => {
                let head = &rest[..=rest.find([':', '=', '!', '>', ')'])?];
                if head.contains('x') && !head.contains('<') {
                    return None; // This flag allows blanks and comments.
                }
                (head.len(), true)
            }
            ('{', _) => {
                let count = rest[1..through("}")].strip_suffix('}');
                (through("}"), count.is_some_and(|it| it.parse::<u32>().is_ok()))
            }
            ('^', _) => (1, previous.starts_with(['|', '(', ')', '*', '?'])),
            ('$', _) => (1, rest.len() == 1 || "|).".contains(second)),
            _ => (first.len_utf8(), first.is_ascii_alphanumeric() || "._-()|*+?".contains(first)),
        };
        (previous, rest) = rest.split_at(length);
        if !is_possible && !rest.starts_with(['?', '*']) {
            return Some(previous);
        }
    }
    None
}

/// One entry of a rule's `topics`, or of `protect.unchanged`.
#[derive(Clone)]
pub(crate) struct Entry {
    pub text: String,
    pub exactly: Matcher,
    pub in_any_case: Matcher,
}

/// Matches whole names.
#[derive(Clone)]
pub(crate) enum Matcher {
    /// The syntax that Java shares with `regex`, and what released versions took beyond it, such as `\<`.
    Linear(Regex),
    /// Look-around, back references and quotations.
    Backtracking(Box<Pattern>),
}

impl Entry {
    pub(crate) fn parse_list(list: &str) -> Result<Vec<Self>, String> {
        let entry = |text: String| {
            check_entry(&text)?;
            let exactly = Matcher::new(&text, "")?;
            let in_any_case = Matcher::new(&text, "(?i)")?;
            Ok(Self { text, exactly, in_any_case })
        };
        entries(list).into_iter().map(entry).collect()
    }
}

impl Matcher {
    fn new(text: &str, flags: &str) -> Result<Self, String> {
        if let Ok(regex) = Regex::new(text).and(Regex::new(&format!("{flags}^(?:{text})$"))) {
            return Ok(Self::Linear(regex));
        }
        let pattern = Pattern::new(&[flags, text].concat());
        let pattern =
            pattern.map_err(|why| format!("`{text}` is not a regular expression: {why}"))?;
        Ok(Self::Backtracking(Box::new(pattern)))
    }

    /// `None` if the search has reached its limit of steps.
    pub(crate) fn matches(&self, name: &str) -> Option<bool> {
        match self {
            Self::Linear(regex) => Some(regex.is_match(name)),
            Self::Backtracking(pattern) => pattern.matches(name).ok(),
        }
    }
}
