//! A JAAS file: sections such as `KafkaServer { ... };`, each with login modules in the form of `sasl.jaas.config`.

use crate::providers::Outside;
use crate::sasl::SaslMechanism;
use alloc::borrow::ToOwned;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// The key with the path of the file.
pub(crate) const JAAS_FILE: &str = "flowstone.jaas.file";
/// The Java system property with the same meaning.
const PATH_PROPERTY: &str = "java.security.auth.login.config";

/// The login modules of each section. They have secrets.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct JaasFile(BTreeMap<String, Vec<String>>);

impl JaasFile {
    /// The path that `KAFKA_OPTS` gives to Kafka's scripts.
    pub fn path_in_environment(outside: Outside) -> Option<String> {
        // A second equals sign tells Java to read no other file.
        let path = system_property(outside, PATH_PROPERTY)?;
        Some(path.trim_start_matches('=').trim_start_matches("file:").to_owned())
    }

    /// Reads a file. An error has its path, and none of its secrets.
    pub fn read(path: &str, outside: Outside) -> Result<Self, String> {
        let bytes = (outside.read)(path).map_err(|why| format!("cannot read {path}: {why}"))?;
        let text = flowstone_types::text::decode_lossy(&bytes);
        Self::parse(&text, &|name| system_property(outside, name))
            .map_err(|(line, why)| format!("{path}:{line}: {why}"))
    }

    /// The login module of a mechanism for a listener. As in Kafka, a section of the listener replaces `KafkaServer`.
    pub(crate) fn of_listener(&self, listener: &str, mechanism: SaslMechanism) -> Option<&str> {
        let own = format!("{}.KafkaServer", listener.to_lowercase());
        self.module(if self.0.contains_key(&own) { &own } else { "KafkaServer" }, mechanism)
    }

    /// The login module of a mechanism for a client.
    pub fn of_client(&self, mechanism: SaslMechanism) -> Option<&str> {
        self.module("KafkaClient", mechanism)
    }

    fn module(&self, section: &str, mechanism: SaslMechanism) -> Option<&str> {
        let is_it = |line: &&String| line.split_whitespace().next() == Some(mechanism.module());
        self.0.get(section)?.iter().find(is_it).map(String::as_str)
    }

    /// An error has its line.
    fn parse(
        text: &str,
        property: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, (usize, &'static str)> {
        const FORM: &str = "write each section as NAME { MODULE required OPTION=\"VALUE\"; };";
        const UNSET: &str = "a value has ${...}, but KAFKA_OPTS does not set that property with -D";
        let mut sections = BTreeMap::new();
        let mut section = None;
        let mut rest = text;
        let mut words = String::new();
        let line = |rest: &str| 1 + text[..text.len() - rest.len()].matches('\n').count();
        while let Some(c) = rest.chars().next() {
            let length = token_length(rest, c);
            match (c, &mut section) {
                ('/', _) => words.push(' '),
                ('"' | '\'', _) => {
                    words += &expanded(&rest[..length], property).ok_or((line(rest), UNSET))?;
                }
                ('{', None) => {
                    let name = core::mem::take(&mut words).trim().trim_matches('"').to_owned();
                    section = Some((name, Vec::new()));
                }
                (';', Some((_, modules))) => {
                    modules.push(format!("{};", core::mem::take(&mut words).trim()));
                }
                ('}' | ';', _) if words.trim().is_empty() => sections.extend(section.take()),
                ('{' | '}' | ';', _) => return Err((line(rest), FORM)),
                _ => words.push(c),
            }
            rest = &rest[length..];
        }
        let is_whole = section.is_none() && words.trim().is_empty();
        if is_whole { Ok(Self(sections)) } else { Err((line(rest), FORM)) }
    }
}

/// Bytes of the comment, the quoted text or the character `first` at the start of `text`.
fn token_length(text: &str, first: char) -> usize {
    let end = match first {
        '/' if text.starts_with("/*") => text[2..].find("*/").map(|at| at + 4),
        '/' => text.find(['\r', '\n']),
        '"' | '\'' => {
            let mut is_escaped = false;
            let ends = |c| {
                let ends = !is_escaped && (c == first || c == '\n');
                is_escaped = !is_escaped && c == '\\';
                ends
            };
            text[1..].find(ends).map(|at| at + 2)
        }
        _ => Some(first.len_utf8()),
    };
    end.unwrap_or(text.len())
}

/// Replaces each `${property}`, as Java does. `None` if one is not set: its name must not become a password.
fn expanded(mut quoted: &str, property: &dyn Fn(&str) -> Option<String>) -> Option<String> {
    let mut text = String::new();
    while let Some((before, behind)) = quoted.split_once("${")
        && let Some((name, after)) = behind.split_once('}')
    {
        text.extend([before, &property(name)?.replace('\\', "\\\\").replace('"', "\\\"")]);
        quoted = after;
    }
    Some(text + quoted)
}

/// The value of `-Dname=value` in `KAFKA_OPTS`.
fn system_property(outside: Outside, name: &str) -> Option<String> {
    let options = (outside.variable)("KAFKA_OPTS")?;
    let prefix = format!("-D{name}=");
    options.split_whitespace().rev().find_map(|it| it.strip_prefix(&prefix)).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use SaslMechanism::{Plain, ScramSha512};

    fn parse(text: &str) -> Result<JaasFile, (usize, &'static str)> {
        JaasFile::parse(text, &|name| (name == "secret").then(|| "s\"1".to_owned()))
    }

    #[test]
    fn each_mechanism_gets_its_module() {
        let plain = Plain.module();
        let scram = ScramSha512.module();
        let file = parse(&format!(
            "// The brokers; all.\nKafkaServer {{\n  {scram} required /* }} */ password=\"a;}}//\\\"\";\n  \
             {plain} required user_a=\"${{secret}}\";\n}};\napps.KafkaServer{{{plain} required;}};"
        ));
        let file = file.unwrap();
        let found = |listener, mechanism| file.of_listener(listener, mechanism).map(str::to_owned);
        let wanted = format!("{scram} required   password=\"a;}}//\\\"\";");
        assert_eq!(found("IN", ScramSha512), Some(wanted));
        assert_eq!(found("IN", Plain), Some(format!("{plain} required user_a=\"s\\\"1\";")));
        assert_eq!(found("APPS", Plain), Some(format!("{plain} required;")));
        assert_eq!((found("APPS", ScramSha512), file.of_client(Plain)), (None, None));
    }

    #[test]
    fn an_error_has_its_line() {
        for (text, line) in [
            ("A {\n a.B required\n};", 3),
            ("A {\n a.B required;", 2),
            ("a.B required;", 1),
            ("A {\n a.B required password=\"${unset}\";\n};", 2),
        ] {
            assert_eq!(parse(text).err().map(|(line, _)| line), Some(line), "{text}");
        }
    }
}
