//! `ssl.principal.mapping.rules`: makes a short principal from the subject of a certificate (KIP-371).
//!
//! Rules are tried in order: `RULE:pattern/replacement/`, with `L` or `U` behind it for lower or upper case, or
//! `DEFAULT`, which takes the subject as it is.

use crate::certificates::name::printable;
use crate::java_regex::{Pattern, Piece, TooManySteps};
use thiserror::Error;

/// The rules of a listener.
#[derive(Clone, Debug)]
pub struct PrincipalRules(Vec<Rule>);

#[derive(Clone, Debug)]
enum Rule {
    Default,
    Replace { pattern: Box<Pattern>, replacement: Vec<Piece>, case: Case },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Case {
    Keep,
    Lower,
    Upper,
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
         group of the pattern, or its name in braces; write \\$ for a dollar sign"
    )]
    Replacement(String),
}

/// No rule applies to the subject, so the client has no principal.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error(
    "no rule of ssl.principal.mapping.rules applies to {}; add a rule, or DEFAULT as the last one", printable(.0)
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
        // A rule that cannot be evaluated must not leave the subject to the next one.
        let principal = self.0.iter().find_map(|rule| rule.apply(subject).transpose());
        principal.and_then(Result::ok).ok_or_else(|| NoRuleApplies(subject.to_owned()))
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
        let pattern = Pattern::new(pattern)
            .map_err(|why| InvalidRules::Pattern { pattern: pattern.to_owned(), why })?;
        let invalid = || InvalidRules::Replacement(replacement.to_owned());
        let replacement = pattern.pieces(replacement).ok_or_else(invalid)?;
        Ok(Self::Replace { pattern: Box::new(pattern), replacement, case })
    }

    fn apply(&self, subject: &str) -> Result<Option<String>, TooManySteps> {
        let Self::Replace { pattern, replacement, case } = self else {
            return Ok(Some(subject.to_owned()));
        };
        if !pattern.matches(subject)? {
            return Ok(None);
        }
        Ok(Some(case.apply(pattern.replace(subject, replacement, true)?)))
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
    fn patterns_have_the_syntax_of_java() {
        for rule in [
            r"RULE:^CN=(.*?)(?=,|$).*/$1/",
            r"RULE:^CN=(\p{L}+),.*$/$1/",
            r"RULE:^CN=(\p{IsLl}+),.*$/$1/",
            r"RULE:^CN=(\p{Lower}+),\P{Digit}*$/$1/",
            r"RULE:^CN=(?<name>[^,]+),.*$/${name}/",
            r"RULE:^.*?(?<=CN=)([a-z&&[^x]]++).*/$1/",
            r"RULE:^CN=(a(p)\2),\QOU=Data\E.*/$1/",
            r"RULE:(?i)^cn=([^],]+),\h*ou.*/$1/",
        ] {
            assert_eq!(apply(rule, "CN=app,OU=Data,O=Field").as_deref(), Some("app"), "{rule}");
        }
        assert_eq!(apply(r"RULE:CN=(\p{Alpha}+)/$1/", "CN=\u{e9}"), None);
        assert_eq!(apply(r"RULE:(?s)CN=(.*)/$1/", "CN=a\rb").as_deref(), Some("a\rb"));
    }

    #[test]
    fn a_rule_with_too_many_steps_refuses_the_client() {
        let subject = format!("CN={}", "a".repeat(40));
        assert_eq!(apply(r"RULE:CN=(?:(a)|\1|a)*\1b/x/,DEFAULT", &subject), None);
    }

    #[test]
    fn a_subject_cannot_start_a_line_of_the_log() {
        let why = PrincipalRules::parse("").unwrap().apply("CN=a\nERROR b").unwrap_err();
        assert!(why.to_string().contains(r"applies to CN=a\nERROR b;"), "{why}");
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
        assert!(refused("RULE:a(/b/").contains("parenthesis"), "{}", refused("RULE:a(/b/"));
        assert!(refused("RULE:(?<a>b)/${c}/").contains("a group is missing"));
        assert!(matches!(PrincipalRules::parse("RULE:a/$1/"), Err(InvalidRules::Replacement(_))));
    }
}
