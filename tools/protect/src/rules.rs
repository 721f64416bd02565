//! The keys below `A->B.protect.`, and which rule a topic has.

use std::collections::BTreeMap;
use std::fmt;

use regex::{Regex, RegexBuilder};

use crate::paths::{Action, Node, Path};
use crate::value::Format;

const KEY_FILE: &str = "key.file";
/// The keys of the schema registry's client begin so. The shell checks them.
const REGISTRY: &str = "schema.registry.";
const SETTINGS: [&str; 9] =
    ["topics", "format", "keep", "mask", "token", "encrypt", "key", "headers", "on-error"];

/// A key that is wrong or missing.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("protect.{key}: {why}")]
pub struct InvalidRules {
    /// The key, below `protect.`.
    pub key: String,
    /// What is wrong, and what to do.
    pub why: String,
}

/// The field rules of one direction of a mirror.
#[derive(Clone, Default)]
pub struct Rules {
    named: Vec<(Vec<Entry>, Rule)>,
    key_file: Option<String>,
    registry: BTreeMap<String, String>,
}

/// One entry of a rule's `topics`.
#[derive(Clone)]
struct Entry {
    text: String,
    pattern: Regex,
    in_any_case: Regex,
}

/// The keys of the registry may have a password.
impl fmt::Debug for Rules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.named.iter().map(|(_, rule)| &rule.name)).finish()
    }
}

/// What leaves of each record of some topics.
#[derive(Clone, Debug)]
pub struct Rule {
    name: String,
    /// `None` in the rule of a topic that matches several rules.
    pub(crate) format: Option<Format>,
    pub(crate) root: Node,
    /// `Omit`, `Keep` or `Token`.
    pub(crate) key: Action,
    headers: Vec<String>,
    pub(crate) drops: bool,
}

static SEVERAL_RULES: Rule = Rule {
    name: String::new(),
    format: None,
    root: Node::leaf(Action::Omit),
    key: Action::Omit,
    headers: Vec::new(),
    drops: false,
};

impl Rules {
    /// Reads the keys below `A->B.protect.`. An unknown key is an error: a misspelt `token` must not leave a field in clear.
    pub fn parse<'a>(
        pairs: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, InvalidRules> {
        let mut rules = Self::default();
        let mut settings: BTreeMap<&str, BTreeMap<&str, &str>> = BTreeMap::new();
        for (key, value) in pairs {
            let value = value.trim();
            if key == KEY_FILE {
                rules.key_file = Some(value.to_owned()).filter(|path| !path.is_empty());
            } else if let Some(key) = key.strip_prefix(REGISTRY) {
                rules.registry.insert(key.to_owned(), value.to_owned());
            } else if let Some((name, setting)) = key.rsplit_once('.')
                && SETTINGS.contains(&setting)
            {
                settings.entry(name).or_default().insert(setting, value);
            } else {
                let known = SETTINGS.join(", ");
                let why = format!("the key is unknown. A rule NAME has the keys NAME.{{{known}}}");
                return Err(InvalidRules { key: key.to_owned(), why });
            }
        }
        for (name, settings) in &settings {
            let invalid = |(key, why)| InvalidRules { key: format!("{name}.{key}"), why };
            let topics = patterns(settings.get("topics").unwrap_or(&""));
            let topics = topics.map_err(|why| invalid(("topics", why)))?;
            let rule = Rule::parse(name, settings).map_err(invalid)?;
            let has = |setting| settings.get(setting).is_some_and(|value| !value.is_empty());
            let needs_keys = has("token") || has("encrypt") || rule.key == Action::Token;
            let needs_schemas = matches!(rule.format, Some(Format::Avro | Format::Protobuf));
            let missing = if needs_keys && rules.key_file.is_none() {
                Some((KEY_FILE.to_owned(), "Create the file with `flowstone mirror keygen FILE`"))
            } else if needs_schemas && !rules.registry.contains_key("url") {
                Some((format!("{REGISTRY}url"), "Set it to the registry of the source"))
            } else {
                None
            };
            if let Some((key, advice)) = missing {
                return Err(InvalidRules {
                    key,
                    why: format!("the rule {name} needs it. {advice}"),
                });
            }
            rules.named.push((topics, rule));
        }
        Ok(rules)
    }

    /// Whether there is no rule.
    pub const fn is_empty(&self) -> bool {
        self.named.is_empty()
    }

    /// The path of the key file.
    pub fn key_file(&self) -> Option<&str> {
        self.key_file.as_deref()
    }

    /// The keys below `schema.registry.`.
    pub const fn registry(&self) -> &BTreeMap<String, String> {
        &self.registry
    }

    /// The rule of a topic of the source. A topic that matches several rules has a rule that refuses every record.
    pub fn for_topic(&self, topic: &str) -> Option<&Rule> {
        let matches = |entries: &[Entry]| entries.iter().any(|it| it.pattern.is_match(topic));
        let mut matching = self.named.iter().filter(|(entries, _)| matches(entries));
        let (_, rule) = matching.next()?;
        Some(if matching.next().is_some() { &SEVERAL_RULES } else { rule })
    }

    /// The entries of `topics` that match none of these topics. A misspelt name leaves a topic without its rule.
    pub fn unused(&self, topics: &[&str]) -> Vec<String> {
        self.described(|entry| !topics.iter().any(|topic| entry.pattern.is_match(topic))).collect()
    }

    /// An entry of `topics` that matches this topic if upper and lower case count as equal.
    pub fn in_any_case(&self, topic: &str) -> Option<String> {
        self.described(|entry| entry.in_any_case.is_match(topic)).next()
    }

    fn described(&self, is_wanted: impl Fn(&Entry) -> bool) -> impl Iterator<Item = String> {
        let all = self.named.iter().flat_map(|(all, rule)| all.iter().map(move |it| (it, rule)));
        all.filter(move |(entry, _)| is_wanted(entry))
            .map(|(entry, rule)| format!("`{}` of protect.{}.topics", entry.text, rule.name))
    }
}

/// Regular expressions for whole names, as in MirrorMaker 2's `topics`.
fn patterns(list: &str) -> Result<Vec<Entry>, String> {
    let pattern = |text: &str| {
        // The topics that it was meant for would leave in clear.
        if text.contains(|it: char| it.is_whitespace() || !it.is_ascii() || "\"';#".contains(it)) {
            return Err(format!("`{text}` cannot match a topic. Separate names with commas"));
        }
        let whole = format!("^(?:{text})$");
        let entry = Regex::new(text).and_then(|_| {
            let in_any_case = RegexBuilder::new(&whole).case_insensitive(true).build()?;
            Ok(Entry { text: text.to_owned(), pattern: Regex::new(&whole)?, in_any_case })
        });
        entry.map_err(|_| format!("`{text}` is not a regular expression"))
    };
    let patterns = entries(list).map(pattern).collect::<Result<Vec<_>, _>>()?;
    if patterns.is_empty() {
        return Err("it is missing. List the topics of the rule".to_owned());
    }
    Ok(patterns)
}

fn entries(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|entry| !entry.is_empty())
}

impl Rule {
    /// An error is a setting, and what is wrong with it.
    fn parse(name: &str, settings: &BTreeMap<&str, &str>) -> Result<Self, (&'static str, String)> {
        let wrong = |setting, why: &str| Err((setting, why.to_owned()));
        let format = match settings.get("format").copied() {
            Some("json") => Format::Json,
            Some("json-schema") => Format::JsonSchema,
            Some("avro") => Format::Avro,
            Some("protobuf") => Format::Protobuf,
            _ => return wrong("format", "set it to json, json-schema, avro or protobuf"),
        };
        let key = match settings.get("key").copied() {
            None | Some("omit") => Action::Omit,
            Some("keep") => Action::Keep,
            Some("token") => Action::Token,
            Some("encrypt" | "mask") => {
                let why = "compaction and joins need the same result for the same key, and only for it. Use token";
                return wrong("key", why);
            }
            Some(_) => return wrong("key", "set it to omit, keep or token"),
        };
        let drops = match settings.get("on-error").copied() {
            None | Some("stop") => false,
            Some("drop") => true,
            Some(_) => return wrong("on-error", "set it to stop or drop"),
        };
        if !settings.contains_key("keep") {
            return wrong("keep", "it is missing. List the fields that may leave unchanged");
        }
        let mut paths: Vec<Path> = Vec::new();
        for (setting, action) in [
            ("keep", Action::Keep),
            ("mask", Action::Mask),
            ("token", Action::Token),
            ("encrypt", Action::Encrypt),
        ] {
            let list = settings.get(setting).unwrap_or(&"");
            for path in Path::parse_list(list, action).map_err(|why| (setting, why))? {
                if paths
                    .iter()
                    .any(|other| other.names == path.names && other.action != path.action)
                {
                    return Err((setting, format!("`{}` has two actions. Remove one", path.text)));
                }
                paths.push(path);
            }
        }
        if paths.is_empty() {
            return wrong("keep", "the rule names no field. List the fields that may leave");
        }
        let Some(root) = Node::tree(&paths) else {
            return wrong("keep", "the rule has too many paths with *");
        };
        let headers = entries(settings.get("headers").unwrap_or(&"")).map(str::to_owned).collect();
        Ok(Self { name: name.to_owned(), format: Some(format), root, key, headers, drops })
    }

    /// Its name in the configuration.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether the rule can apply to its topic. The error says what to change.
    pub fn check_topic(&self, is_compacted: bool) -> Result<(), String> {
        if self.format.is_none() {
            return Err(crate::Cause::SeveralRules.to_string());
        }
        if is_compacted && self.key == Action::Omit {
            let name = &self.name;
            return Err(format!(
                "a compacted topic needs the keys of its records. Set protect.{name}.key to keep or token"
            ));
        }
        Ok(())
    }

    pub(crate) fn keeps_header(&self, name: &[u8]) -> bool {
        self.headers.iter().any(|kept| kept == "*" || kept.as_bytes() == name)
    }
}
