//! The file of `format --scram-users`. Java reads nearly any line as a property, so each line must plainly be `USER=PASSWORD`.
//!
//! The JAAS lines of a node read the same file through a config provider. So a password is never repaired here: the node
//! would log in with another one. No error shows text of the file.

use std::collections::BTreeSet;

use flowstone_config::properties::{self, Property};

/// Straight and typographic quotes.
const QUOTES: [char; 8] =
    ['"', '\'', '`', '\u{2018}', '\u{2019}', '\u{201c}', '\u{201d}', '\u{201e}'];
/// What begins a comment in other formats.
const COMMENT_STARTS: [&str; 3] = ["#", "//", ";"];

/// Each user with the text of its password.
pub fn parse(file: &[u8]) -> Result<Vec<Property>, String> {
    let text = properties::decode(file);
    let lines = properties::natural_lines(&text);
    let users = properties::parse(&text).map_err(|why| why.to_string())?;
    let mut names = BTreeSet::new();
    for user in &users {
        let number = user.line;
        check(lines[number - 1], user).map_err(|why| format!("line {number} {why}"))?;
        if !names.insert(&user.key) {
            return Err(format!("line {number} repeats a user"));
        }
    }
    if users.is_empty() {
        return Err("it has no user; write a line USER=PASSWORD for each".to_owned());
    }
    Ok(users)
}

/// The error continues a sentence about the `line`, which Java reads as this property.
fn check(line: &str, Property { key: user, value, .. }: &Property) -> Result<(), &'static str> {
    let line = line.trim_start();
    let is_heading = ["user", "username"].contains(&&*user.to_lowercase())
        && value.eq_ignore_ascii_case("password");
    if has_single_backslash(line) {
        return Err(r"has a single backslash; write \\ for a backslash");
    }
    if properties::separator(line) != Some('=') || is_heading {
        return Err(
            "is not a user with a password; write USER=PASSWORD, or begin a comment with #",
        );
    }
    if user.is_empty() || value.is_empty() {
        return Err("has no password or no user; write USER=PASSWORD");
    }
    if line.starts_with(QUOTES) || is_quoted(line, value) {
        return Err("has quotes, which would become a part of the login; remove them");
    }
    if COMMENT_STARTS.iter().any(|start| line.starts_with(start)) {
        return Err("looks like a comment; begin a comment with #");
    }
    let mut later_words = value.split_whitespace().skip(1);
    if later_words
        .any(|word| COMMENT_STARTS.iter().any(|it| word.starts_with(it) && has_word(line, it)))
    {
        return Err(
            "has a comment, which would become a part of the password; give it a line of its own",
        );
    }
    if value.ends_with(char::is_whitespace) {
        return Err("ends with a blank; remove it");
    }
    Ok(())
}

/// In a properties file, `pa\ss` is `pass`, and `a\tb` has a tab. Nobody means that in a name or a password.
fn has_single_backslash(line: &str) -> bool {
    let singles = line.replace(r"\\", "");
    let mut escaped = singles.split('\\').skip(1);
    escaped.any(|rest| !rest.starts_with(['u', '=', ':', '#', '!', ' ']))
}

/// A quote that is written as `\u0022` is meant.
fn is_quoted(line: &str, password: &str) -> bool {
    password.starts_with(QUOTES) && line.contains(QUOTES)
}

/// Whether a word of the line has this start without an escape.
fn has_word(line: &str, start: &str) -> bool {
    line.split_whitespace().any(|word| word.starts_with(start))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<String, String> {
        let users = parse(text.as_bytes())?;
        Ok(Vec::from_iter(users.iter().map(|it| format!("{}/{}", it.key, it.value))).join(" "))
    }

    #[test]
    fn plain_lines_are_read_as_editors_save_them() {
        for (text, users) in [
            ("\u{feff}# Users \r\n\r\n  a = one\r\nb=two\r\n \r\n", "a/one b/two"),
            ("a=one\rb=two", "a/one b/two"),
            ("a@b.c=#1;2//3\"=", "a@b.c/#1;2//3\"="),
            ("a=two words", "a/two words"),
            (r"a\:b=\u0022c \#d", "a:b/\"c #d"),
        ] {
            assert_eq!(read(text).as_deref(), Ok(users));
        }
    }

    #[test]
    fn a_line_that_is_not_plainly_a_login_is_refused() {
        for (line, cause) in [
            ("Kafka hunter2", "is not a user"),
            ("[users]", "is not a user"),
            ("shop: hunter2", "is not a user"),
            ("User:shop=hunter2", "is not a user"),
            ("export shop=hunter2", "is not a user"),
            ("USER=PASSWORD", "is not a user"),
            ("shop=\"hunter2\"", "has quotes"),
            ("shop='hunter2';", "has quotes"),
            ("shop=\u{201c}hunter2\u{201d}", "has quotes"),
            ("\"shop\"=hunter2", "has quotes"),
            ("shop=hunter2 # the shop", "has a comment"),
            ("shop=hunter2\t// the shop", "has a comment"),
            (";shop=hunter2", "looks like a comment"),
            ("shop=hunter2\\", "has a single backslash"),
            ("shop=hunter2\u{a0}", "ends with a blank"),
        ] {
            let why = read(&format!("admin=one\r\n\r\n{line}\r\n")).unwrap_err();
            assert!(why.starts_with(&format!("line 3 {cause}")), "{line}: {why}");
            assert!(!why.contains("hunter"), "{why}");
        }
    }
}
