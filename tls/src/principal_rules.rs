//! `ssl.principal.mapping.rules`: makes a short principal from the subject of a certificate (KIP-371).
//!
//! Rules are tried in order: `RULE:pattern/replacement/`, with `L` or `U` behind it for lower or upper case, or
//! `DEFAULT`, which takes the subject as it is.

use regex::Regex;
use thiserror::Error;

/// The rules of a listener.
#[derive(Clone, Debug)]
pub struct PrincipalRules(Vec<Rule>);

#[derive(Clone, Debug)]
enum Rule {
    Default,
    Replace { whole: Regex, pattern: Regex, replacement: Vec<Piece>, case: Case },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Case {
    Keep,
    Lower,
    Upper,
}

/// A part of a replacement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Piece {
    Text(String),
    /// What this group of the pattern matched.
    Group(usize),
}

/// Why rules cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum InvalidRules {
    /// It is no rule.
    #[error(
        "ssl.principal.mapping.rules: `{0}` is not a rule; write DEFAULT or RULE:pattern/replacement/, with L or U \
         behind it for lower or upper case"
    )]
    NotARule(String),
    /// The pattern is not valid here.
    #[error("ssl.principal.mapping.rules: `{pattern}`: {why}")]
    Pattern {
        /// The pattern.
        pattern: String,
        /// The reason.
        why: String,
    },
    /// The replacement is not valid.
    #[error(
        "ssl.principal.mapping.rules: in the replacement `{0}`, a group is missing: behind $ comes the number of a \
         group of the pattern; write \\$ for a dollar sign"
    )]
    Replacement(String),
}

/// No rule applies to the subject, so the client has no principal.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error(
    "no rule of ssl.principal.mapping.rules applies to {0}; add a rule, or DEFAULT as the last one"
)]
pub struct NoRuleApplies(pub String);

impl Default for PrincipalRules {
    fn default() -> Self {
        Self(vec![Rule::Default])
    }
}

impl PrincipalRules {
    /// Reads the rules.
    pub fn parse(text: &str) -> Result<Self, InvalidRules> {
        let mut rules = Vec::new();
        let mut rest = text.trim_start();
        while !rest.is_empty() {
            if let Some(behind) = rest.strip_prefix(',') {
                rest = behind.trim_start();
                continue;
            }
            let not_a_rule = || InvalidRules::NotARule(rest.trim_end().to_owned());
            let (rule, behind) = if let Some(behind) = rest.strip_prefix("DEFAULT") {
                (Rule::Default, behind)
            } else {
                let fields = rest.strip_prefix("RULE:").and_then(fields).ok_or_else(not_a_rule)?;
                let (pattern, replacement, behind) = fields;
                let (case, behind) = match behind.as_bytes().first() {
                    Some(b'L') => (Case::Lower, &behind[1..]),
                    Some(b'U') => (Case::Upper, &behind[1..]),
                    _ => (Case::Keep, behind),
                };
                (Rule::replace(pattern, replacement, case)?, behind)
            };
            let behind = behind.trim_start();
            if !behind.is_empty() && !behind.starts_with(',') {
                return Err(not_a_rule());
            }
            rules.push(rule);
            rest = behind;
        }
        Ok(Self(rules))
    }

    /// The name of the principal for a certificate with this subject.
    pub fn apply(&self, subject: &str) -> Result<String, NoRuleApplies> {
        let principal = self.0.iter().find_map(|rule| rule.apply(subject));
        principal.ok_or_else(|| NoRuleApplies(subject.to_owned()))
    }
}

/// Splits `pattern/replacement/behind`. A backslash escapes the character after it.
fn fields(text: &str) -> Option<(&str, &str, &str)> {
    let (pattern, rest) = field(text)?;
    let (replacement, behind) = field(rest)?;
    Some((pattern, replacement, behind))
}

fn field(text: &str) -> Option<(&str, &str)> {
    let mut escaped = false;
    let end = text.find(|c| match c {
        _ if std::mem::take(&mut escaped) => false,
        '\\' => {
            escaped = true;
            false
        }
        c => c == '/',
    })?;
    Some((&text[..end], &text[end + 1..]))
}

impl Rule {
    fn replace(pattern: &str, replacement: &str, case: Case) -> Result<Self, InvalidRules> {
        let compile = |text: &str| {
            Regex::new(text).map_err(|error| {
                let why = error.to_string();
                let why = why.lines().last().unwrap_or_default().trim_start_matches("error: ");
                InvalidRules::Pattern { pattern: pattern.to_owned(), why: why.to_owned() }
            })
        };
        let here = translated(pattern);
        let found = compile(&here)?;
        let whole = compile(&format!("^(?:{here})$"))?;
        let invalid = || InvalidRules::Replacement(replacement.to_owned());
        let replacement = pieces(replacement, found.captures_len() - 1).ok_or_else(invalid)?;
        Ok(Self::Replace { whole, pattern: found, replacement, case })
    }

    fn apply(&self, subject: &str) -> Option<String> {
        let Self::Replace { whole, pattern, replacement, case } = self else {
            return Some(subject.to_owned());
        };
        if !whole.is_match(subject) {
            return None;
        }
        Some(case.apply(replace(subject, pattern, replacement, true)))
    }
}

impl Case {
    pub(crate) fn apply(self, name: String) -> String {
        match self {
            Self::Keep => name,
            Self::Lower => name.to_lowercase(),
            Self::Upper => name.to_uppercase(),
        }
    }
}

/// A pattern of Java in the syntax of `regex`. Java's classes have ASCII characters only, a dot matches no end of a
/// line, and a slash is escaped in a rule.
pub(crate) fn translated(pattern: &str) -> String {
    let mut translated = String::with_capacity(pattern.len());
    let mut rest = pattern.chars();
    let mut brackets = 0;
    while let Some(c) = rest.next() {
        match c {
            '[' => brackets += 1,
            ']' => brackets -= 1,
            _ => {}
        }
        if c == '.' && brackets == 0 {
            translated.push_str(r"[^\n\r\x{85}\x{2028}\x{2029}]");
            continue;
        }
        if c != '\\' {
            translated.push(c);
            continue;
        }
        match rest.next() {
            Some('d') => translated.push_str("[0-9]"),
            Some('D') => translated.push_str("[^0-9]"),
            Some('w') => translated.push_str("[0-9A-Za-z_]"),
            Some('W') => translated.push_str("[^0-9A-Za-z_]"),
            Some('s') => translated.push_str(r"[ \t\n\x0B\f\r]"),
            Some('S') => translated.push_str(r"[^ \t\n\x0B\f\r]"),
            Some('b') => translated.push_str(r"(?-u:\b)"),
            Some(c) if !c.is_ascii_alphanumeric() => {
                translated.push_str(&regex::escape(&c.to_string()));
            }
            other => translated.extend(std::iter::once('\\').chain(other)),
        }
    }
    translated
}

/// Replaces the first match, or `all` as Java's `String.replaceAll` does. Unlike `Regex::replace_all`, it also replaces an
/// empty match right behind another match.
pub(crate) fn replace(text: &str, pattern: &Regex, replacement: &[Piece], all: bool) -> String {
    let (mut result, mut copied, mut from) = (String::new(), 0, 0);
    while let Some(found) = pattern.captures_at(text, from) {
        let whole = found.get_match();
        result.push_str(&text[copied..whole.start()]);
        for piece in replacement {
            match piece {
                Piece::Text(text) => result.push_str(text),
                Piece::Group(group) => {
                    result.push_str(found.get(*group).map_or("", |group| group.as_str()));
                }
            }
        }
        copied = whole.end();
        if !all {
            break;
        }
        from = if whole.is_empty() {
            match text[copied..].chars().next() {
                Some(next) => copied + next.len_utf8(),
                None => break,
            }
        } else {
            copied
        };
    }
    result + &text[copied..]
}

/// The parts of a replacement for a pattern with this many groups. `$12` is group 1 and the digit 2 if there is no
/// group 12. A group that does not exist is text, as in Kafka, unless the pattern has no groups at all. `None` if
/// Java would fail when the rule applies.
pub(crate) fn pieces(replacement: &str, groups: usize) -> Option<Vec<Piece>> {
    let mut pieces = Vec::new();
    let mut text = String::new();
    let mut rest = replacement.chars();
    while let Some(c) = rest.next() {
        match c {
            '\\' => text.push(rest.next()?),
            '$' => {
                let first = rest.next().and_then(|digit| digit.to_digit(10))? as usize;
                if first > groups {
                    if groups == 0 {
                        return None;
                    }
                    text.extend(['$', char::from(b'0' + first as u8)]);
                    continue;
                }
                let mut group = first;
                while let Some(digit) = rest.clone().next().and_then(|digit| digit.to_digit(10))
                    && group * 10 + digit as usize <= groups
                {
                    group = group * 10 + digit as usize;
                    rest.next();
                }
                pieces.push(Piece::Text(std::mem::take(&mut text)));
                pieces.push(Piece::Group(group));
            }
            c => text.push(c),
        }
    }
    pieces.push(Piece::Text(text));
    Some(pieces)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply(rules: &str, subject: &str) -> Option<String> {
        PrincipalRules::parse(rules).unwrap().apply(subject).ok()
    }

    #[test]
    fn the_first_rule_that_matches_decides() {
        let rules = "RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/L, \
                     RULE:^CN=(.*?),OU=(.*?),O=(.*?),L=(.*?),ST=(.*?),C=(.*?)$/$1@$2/L, \
                     RULE:^cn=(.*?),ou=(.*?),dc=(.*?),dc=(.*?)$/$1@$2/U, \
                     RULE:^.*[Cc][Nn]=([a-zA-Z0-9.]*).*$/$1/U, DEFAULT";
        let check = |subject, principal: &str| {
            assert_eq!(apply(rules, subject).as_deref(), Some(principal), "{subject}");
        };
        check("CN=Anna,OU=ServiceUsers,O=Org,C=US", "anna");
        check("CN=Anna,OU=Sales,O=Org,L=Fulton,ST=MD,C=US", "anna@sales");
        check("cn=anna,ou=sales,dc=org,dc=com", "ANNA@SALES");
        check("cN=anna,OU=Sales,O=The Org", "ANNA");
        check("OU=Sales,O=The Org,C=US", "OU=Sales,O=The Org,C=US");
        assert_eq!(apply("RULE:^CN=(a+)$/$1/", "CN=b"), None);
        assert_eq!(apply("", "CN=b"), None);
    }

    #[test]
    fn commas_and_escapes_are_part_of_a_pattern() {
        let rules = r"RULE:^CN=((\\, *|\w)+)(,.*|$)/$1/,DEFAULT";
        assert_eq!(apply(rules, r"CN=Berg\, Adam,OU=X,DC=org").as_deref(), Some(r"Berg\, Adam"));
        assert_eq!(apply(r"RULE:a\/b/c\/\$1/", "a/b").as_deref(), Some("c/$1"));
        assert_eq!(
            apply(" ,, RULE:CN=([^,]+)(,.*|$)/$1/ ,,  DEFAULT , ", "CN=x,O=y").as_deref(),
            Some("x")
        );
    }

    /// As in Java: an empty match behind another one is replaced too, and a group that does not exist is text.
    #[test]
    fn replacements_are_those_of_java() {
        assert_eq!(apply("RULE:.*/x/", "CN=a").as_deref(), Some("xx"));
        assert_eq!(apply("RULE:(.*)/$1/", "CN=a").as_deref(), Some("CN=a"));
        assert_eq!(apply("RULE:CN=(.*)/$12$3/", "CN=a").as_deref(), Some("a2$3"));
        assert_eq!(apply(r"RULE:CN=(\w+)/$1/,DEFAULT", "CN=\u{e9}").as_deref(), Some("CN=\u{e9}"));
        assert_eq!(apply(r"RULE:CN=([.a]+)\<(.*)/$1/", "CN=a.<b"), Some("a.".into()));
        assert_eq!(apply("RULE:CN=(.*)/$1/", "CN=a\rb"), None);
    }

    #[test]
    fn what_is_no_rule_is_refused() {
        for rules in [
            "default",
            "DEFAUL",
            "DEFAULT/L",
            "RULE:CN=(.*?),OU=x.*/$1",
            "rule:^CN=(.*?)$/$1/",
            "RULE:^CN=(.*?)$/$1/L/U",
            "RULE:^CN=(.*?)$/L",
            "RULE:^CN=(.*?)$/$1/LU",
        ] {
            assert!(
                matches!(PrincipalRules::parse(rules), Err(InvalidRules::NotARule(_))),
                "{rules}"
            );
        }
        let refused = |rules| PrincipalRules::parse(rules).unwrap_err().to_string();
        assert!(refused("RULE:a(/b/").contains("unclosed group"), "{}", refused("RULE:a(/b/"));
        assert!(refused("RULE:a(?=b)/b/").contains("look-around"), "{}", refused("RULE:a(?=b)/b/"));
        assert!(matches!(PrincipalRules::parse("RULE:a/$1/"), Err(InvalidRules::Replacement(_))));
    }
}
