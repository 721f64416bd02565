//! The syntax and the meaning of patterns.

use flowstone_formats::{Format, Payload, Schema};
use serde_json::json;

use super::rows;

pub fn pattern(text: &str) -> Schema {
    Schema::compile(Format::Json, &json!({ "pattern": text }).to_string(), &[]).unwrap()
}

pub fn finds(pattern: &Schema, text: &str) -> bool {
    let checked =
        pattern.validate(Payload { indexes: &[], bytes: json!(text).to_string().as_bytes() });
    assert!(
        checked.as_ref().err().is_none_or(|it| it.cause.ends_with("keyword pattern")),
        "{checked:?}"
    );
    checked.is_ok()
}

/// A pattern, a text that it finds, and one that it does not.
const PATTERNS: &str = r"
b+c | abbcd | ac
^\d\w\S$ | 1_é | ٣_é
^[\w-.]+@[^\W_]{2,}$ | a-b.c@de | a@d_
^[[\]{}&&~~]+$ | [&]~ | a
^a{,2}}$ | a{,2}} | aa
^[^]$|[] | x | xx
^.\u00e9\ud83d\ude00\u{1F600}\x41\/$ | 😀é😀😀A/ | é😀😀A/
^(?=.*\d)(?!.*x).{3}$ | a1b | x1b
(?<=^a+)b(?<!aab) | ab | aab
^(a|b)(?<second>c+)\1\k<second>$ | bccbcc | bccacc
^(?:ab){2,3}?$ | ababab | ab
^(a*)*(|b)+$ | aab | ba
^(?:(?:a|aa)+b?){3}$ | aaa | aa
^(?:(?:aa|a)+){3}$ | aaa | aa
^(?:(?=(?:a|b)+c).)+c$ | abc | abd
^(a|ab)(?:b|c)+\1$ | abcab | abcb
\bcat\B | a cats | a cat
^\p{Lu}\P{L}[\p{Nd}x]\p{Alpha}$ | É-٣a | É-٣é
(?i)^ab(?-i:c)[^d]$ | ABce | ABcD
\A\Qa.\E+\z | a.. | ab
^a++b|^c++c|^(?>d|de)$ | aab | de
";

#[test]
fn patterns_mean_what_users_expect() {
    for [text, found, other] in rows(PATTERNS) {
        let pattern = pattern(text);
        assert!(finds(&pattern, found) && !finds(&pattern, other), "{text}");
    }
    assert!(!finds(&pattern("^a$"), "a\n") && !finds(&pattern("a.b"), "a\nb"));
    assert!(finds(&pattern("(?m)^a$"), "b\na\n") && finds(&pattern("(?s)a.b"), "a\nb"));
}

#[test]
fn a_broken_pattern_is_not_registered() {
    let deep = "(".repeat(1000);
    for text in r"( ) [a *a a** a{2,1} [b-a] \ \y \2(a) \k<x> \p{Nothing} (?x)a \u12"
        .split(' ')
        .chain([&*deep])
    {
        assert!(pattern(text).check_new().is_err(), "{text}");
    }
}
