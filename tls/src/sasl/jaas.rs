//! JAAS lines, the values of `sasl.jaas.config`:
//! `org.apache.kafka.common.security.plain.PlainLoginModule required username="a" password="b";`
//!
//! The words are those of Java's `StreamTokenizer`, as Kafka sets it up. Values with other characters than letters,
//! digits and `_-$.` are quoted.

use std::collections::BTreeMap;
use std::fmt;
use thiserror::Error;

/// A login module with its options.
#[derive(Clone, PartialEq, Eq)]
pub struct LoginModule {
    /// The name of its Java class.
    pub name: String,
    /// Its options. Many are secrets.
    pub options: BTreeMap<String, String>,
}

impl LoginModule {
    /// The value of an option, unless it is missing or blank.
    pub fn option(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(|value| value.trim()).filter(|value| !value.is_empty())
    }

    /// Whether an option is `true`.
    pub fn is_on(&self, name: &str) -> bool {
        self.option(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Checks that this is the module that a mechanism needs.
    pub fn must_be(&self, class: &str, mechanism: &str) -> Result<(), String> {
        let name = &self.name;
        if name == class { Ok(()) } else { Err(format!("{mechanism} needs {class}, not {name}")) }
    }
}

impl fmt::Debug for LoginModule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} with {:?}", self.name, self.options.keys())
    }
}

/// Why a line cannot be read. It contains no values, since they may be secrets.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum JaasError {
    /// The class name is missing.
    #[error("sasl.jaas.config does not start with the class name of a login module")]
    NoModule,
    /// Something follows the semicolon. Kafka accepts one login module only.
    #[error(
        "sasl.jaas.config has text behind the semicolon of {0}; it can have one login module only"
    )]
    Several(String),
    /// `required` or one of the others is missing.
    #[error("sasl.jaas.config: `required` is missing behind {0}")]
    NoFlag(String),
    /// The line was copied with the quotes of a YAML or shell file.
    #[error("sasl.jaas.config is within quotes; remove the quotes around the whole value")]
    Quoted,
    /// An option has no value, or it needs quotes. Options are counted from 1, and not named: a word that looks like the name of
    /// an option may be a part of a secret.
    #[error(
        "sasl.jaas.config: at option number {0} of {1}, a value is missing or needs quotes; write name=\"value\""
    )]
    NoValue(usize, String),
    /// The semicolon is missing.
    #[error("sasl.jaas.config: the semicolon behind the options of {0} is missing")]
    NoEnd(String),
}

/// Reads a line.
pub fn parse(line: &str) -> Result<LoginModule, JaasError> {
    let mut tokens = Tokens(line);
    let is_in_class = |c: char| c.is_ascii_alphanumeric() || "_$.".contains(c);
    let name = match tokens.next() {
        Some(Token::Word(name)) if name.chars().all(is_in_class) => name,
        _ if line.trim_start().starts_with(['"', '\'', '`', '\u{2018}', '\u{201c}']) => {
            return Err(JaasError::Quoted);
        }
        _ => return Err(JaasError::NoModule),
    };
    let flags = ["required", "requisite", "sufficient", "optional"];
    match tokens.next() {
        Some(Token::Word(flag)) if flags.contains(&flag.to_lowercase().as_str()) => {}
        _ if name.ends_with("LoginModule") => return Err(JaasError::NoFlag(name)),
        // The value may be a bare password or token.
        _ => return Err(JaasError::NoModule),
    }
    let mut options = BTreeMap::new();
    for count in 0_usize.. {
        match tokens.next() {
            Some(Token::Other(';')) => break,
            Some(Token::Word(option)) => match (tokens.next(), tokens.next()) {
                (Some(Token::Other('=')), Some(Token::Word(value))) => {
                    options.insert(option, value);
                }
                (Some(Token::Other('=')), _) => return Err(JaasError::NoValue(count + 1, name)),
                _ => return Err(JaasError::NoValue(count.max(1), name)),
            },
            Some(Token::Other(_)) if count > 0 => return Err(JaasError::NoValue(count, name)),
            Some(Token::Other(_)) | None => return Err(JaasError::NoEnd(name)),
        }
    }
    if tokens.next().is_some() {
        Err(JaasError::Several(name))
    } else {
        Ok(LoginModule { name, options })
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Token {
    Word(String),
    Other(char),
}

struct Tokens<'a>(&'a str);

impl Iterator for Tokens<'_> {
    type Item = Token;

    fn next(&mut self) -> Option<Token> {
        loop {
            self.0 = self.0.trim_start_matches(|c: char| c <= ' ');
            if let Some(comment) = self.0.strip_prefix("/*") {
                self.0 = comment.split_once("*/").map_or("", |(_, behind)| behind);
            } else if self.0.starts_with('/') {
                self.0 = self.0.split_once(['\r', '\n']).map_or("", |(_, behind)| behind);
            } else {
                break;
            }
        }
        let first = self.0.chars().next()?;
        if first == '"' || first == '\'' {
            return Some(Token::Word(self.quoted(first)));
        }
        let is_word = |c: char| c.is_ascii_alphanumeric() || "_-$.".contains(c) || c >= '\u{a0}';
        let end = self.0.find(|c| !is_word(c)).unwrap_or(self.0.len());
        let (word, behind) = self.0.split_at(end.max(if end == 0 { first.len_utf8() } else { 0 }));
        self.0 = behind;
        Some(if end == 0 { Token::Other(first) } else { Token::Word(word.to_owned()) })
    }
}

impl Tokens<'_> {
    /// Takes a string with quotes. It ends at the end of the line too. A backslash escapes as in C.
    fn quoted(&mut self, quote: char) -> String {
        let mut value = String::new();
        let mut rest = self.0[1..].chars();
        while let Some(c) = rest.clone().next() {
            if c == '\r' || c == '\n' {
                break;
            }
            rest.next();
            match c {
                _ if c == quote => break,
                '\\' => match rest.next() {
                    Some(digit @ '0'..='7') => {
                        let mut code = digit as u32 - '0' as u32;
                        let most = if digit <= '3' { 2 } else { 1 };
                        for _ in 0..most {
                            let Some(digit @ '0'..='7') = rest.clone().next() else { break };
                            code = code * 8 + (digit as u32 - '0' as u32);
                            rest.next();
                        }
                        value.extend(char::from_u32(code));
                    }
                    Some('a') => value.push('\x07'),
                    Some('b') => value.push('\x08'),
                    Some('f') => value.push('\x0c'),
                    Some('n') => value.push('\n'),
                    Some('r') => value.push('\r'),
                    Some('t') => value.push('\t'),
                    Some('v') => value.push('\x0b'),
                    Some(other) => value.push(other),
                    None => {}
                },
                _ => value.push(c),
            }
        }
        self.0 = rest.as_str();
        value
    }
}
