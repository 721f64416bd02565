//! The regular expression of a subscription. Its syntax is that of RE2, and it matches whole names.

use crate::error::{Error, Failure};
use alloc::format;
use alloc::string::{String, ToString};
use flowstone_re2::{Alphabet, translate};
use regex::bytes::{Regex, RegexBuilder};

/// Maximum memory for a compiled expression, and for its cache. A list of a thousand topics needs less.
pub const PATTERN_BYTES_MAX: usize = 2 << 20;

/// Maximum length of an expression that both ignores case and needs Unicode. Folding the case of one class such as
/// `[a-\x{10FFFF}]` takes milliseconds.
const FOLDED_BYTES_MAX: usize = 58;

/// A compiled regular expression. Matching takes linear time.
#[derive(Debug)]
pub struct Pattern(Regex);

impl Pattern {
    /// Compiles `regex`. That may take a tenth of a second, so no shard may do it.
    pub fn new(regex: &str) -> Result<Self, Failure> {
        let invalid = |error: String| {
            let reason = error.rsplit("error: ").next().unwrap_or_default().trim_end_matches('.');
            let message = format!(
                "SubscribedTopicRegex `{regex}` is not a valid regular expression: {reason}."
            );
            Failure::new(Error::InvalidRegularExpression, message)
        };
        let plain =
            translate(regex, Alphabet::Ascii).map_err(|error| invalid(error.to_string()))?;
        let may_use_unicode = regex.len() <= FOLDED_BYTES_MAX || !has_flag(&plain, 'i');
        let compile = |text: &str| compile(text, may_use_unicode);
        // Alone first: `a)|(b` is valid only between parentheses.
        let compiled = compile(&plain).and_then(|_| compile(&format!("^(?:{plain})$")));
        compiled.map(Self).map_err(|error| invalid(error.to_string()))
    }

    /// Whether the whole name of `topic` matches.
    pub fn matches(&self, topic: &str) -> bool {
        self.0.is_match(topic.as_bytes())
    }
}

/// Topic names are ASCII, and `\w` is far smaller without Unicode. Only a class with other characters needs Unicode.
fn compile(regex: &str, may_use_unicode: bool) -> Result<Regex, regex::Error> {
    let build = |unicode| {
        let mut builder = RegexBuilder::new(regex);
        builder
            .unicode(unicode)
            .size_limit(PATTERN_BYTES_MAX)
            .dfa_size_limit(PATTERN_BYTES_MAX)
            .build()
    };
    build(false).or_else(|error| if may_use_unicode { build(true) } else { Err(error) })
}

/// Whether a group such as `(?i)` or `(?s-i:a)` names `flag`.
fn has_flag(regex: &str, flag: char) -> bool {
    regex.split("(?").skip(1).any(|rest| {
        rest.chars().take_while(|it| it.is_ascii_alphabetic() || *it == '-').any(|it| it == flag)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_names_match() {
        for (regex, yes, no) in [
            ("a|b.*", "b1", "a1"),
            ("(^orders-.*)|(^audit)", "orders-1", "audit-1"),
            (r"\Qa.b\E-\d+", "a.b-12", "axb-12"),
            (r"a\\Q|q", "q", "a"),
            (r"(?i)a\pL", "AX", "a1"),
            (r"a[\w-.]+", "ab-c.d", "a"),
            (r"[\d-_]+\d-a", "1_-2-a", "a2-a"),
            ("a{|b{,3}|${p}|c{2}|d{1,}", "cc", "b"),
            (r"[\p{L}\p{N}_]{1,249}", "Ab_1", "a-b"),
            (r"\p{^L}\PL[^\p{Lo}]", "1-a", "a-a"),
            ("[a-z[]+[]b][^]b]", "abc", "abb"),
            ("[[:digit:]a&&b]+", "1ab", "c"),
            (r"a\055b\x{2e}", "a-b.", "a-bc"),
            ("[a-z--_]+", "a-0", "a,"),
            (r"(?i)[\pL\pPä]+", "a-B", "a1"),
            (r"[\w--x]+", "a.x", "y{"),
            ("[]-a]+", "_a", "-"),
            (r"[0-\x41-z]+", "0-z", "b"),
            (r"\(?u|[(?x]", "u", "a"),
            (r"\<a\>|b", "b", "a"),
            ("a{01}|b{0,1}c", "c", "a"),
        ] {
            let pattern = Pattern::new(regex).unwrap();
            assert!(pattern.matches(yes) && !pattern.matches(no), "{regex}");
        }
        assert!(Pattern::new(r"\w{200}").unwrap().matches(&"x".repeat(200)));
    }

    #[test]
    fn expressions_that_may_fold_many_unicode_classes_are_refused() {
        let classes = r"[A-Z\x{100}]".repeat(11);
        assert!(Pattern::new(&classes).unwrap().matches("ABCDEFGHIJK"));
        for flags in ["(?i)", "(?iu)", "(?x)( ?i)", r"(?\Q\Ei)"] {
            let failure = Pattern::new(&format!("{flags}{classes}")).unwrap_err();
            assert_eq!(failure.error, Error::InvalidRegularExpression, "{flags}");
        }
        assert!(Pattern::new(&format!("(?i){}", "a".repeat(99))).unwrap().matches(&"A".repeat(99)));
    }

    #[test]
    fn invalid_and_huge_expressions_are_refused() {
        for regex in ["[", "a)|(b", "(?=a)a", "a\\", r"(a)\1", r"\p{L", "((a{100}){100}){100}"] {
            assert_eq!(
                Pattern::new(regex).unwrap_err().error,
                Error::InvalidRegularExpression,
                "{regex}"
            );
        }
    }
}
