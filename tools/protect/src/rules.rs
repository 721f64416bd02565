//! The keys below `A->B.protect.`, and which rule a topic has.

use std::collections::BTreeMap;
use std::fmt;

use crate::paths::{Action, Node, Path};
use crate::patterns::{Entry, Matcher};
use crate::value::Format;

const KEY_FILE: &str = "key.file";
/// The keys of the schema registry's client begin so. The shell checks them.
const REGISTRY: &str = "schema.registry.";
const SETTINGS: [&str; 12] = [
    "topics",
    "format",
    "keep",
    "mask",
    "token",
    "encrypt",
    "key",
    "key-format",
    "headers",
    "on-error",
    "padding",
    "validate",
];
/// Booleans, numbers, status words and most names then have one length.
const PADDING: usize = 64;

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
    /// The topics that may leave without a rule. `None` allows all.
    unchanged: Option<Vec<Entry>>,
    /// Only an entry with exactly this name gives this topic a rule.
    pub spared: Option<&'static str>,
    pub(crate) version: u32,
    /// The keys that decide what leaves, in one spelling.
    pub(crate) canonical: String,
    key_file: Option<String>,
    registry: BTreeMap<String, String>,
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
    pub(crate) paths: Vec<Path>,
    pub(crate) root: Node,
    /// `Omit`, `Keep` or `Token`.
    pub(crate) key: Action,
    /// `Some` if each field of the key gets a token.
    pub(crate) key_format: Option<Format>,
    pub(crate) headers: Vec<String>,
    pub(crate) padding: usize,
    pub(crate) drops: bool,
}

static SEVERAL_RULES: Rule = Rule {
    name: String::new(),
    format: None,
    paths: Vec::new(),
    root: Node::leaf(Action::Omit),
    key: Action::Omit,
    key_format: None,
    headers: Vec::new(),
    padding: 0,
    drops: false,
};

impl Rules {
    /// Reads the keys below `A->B.protect.`. An unknown key is an error: a misspelt `token` must not leave a field in clear.
    pub fn parse<'a>(
        pairs: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, InvalidRules> {
        let mut rules = Self::default();
        let mut settings: BTreeMap<&str, BTreeMap<&str, &str>> = BTreeMap::new();
        for (key, value) in BTreeMap::from_iter(pairs) {
            let value = value.trim();
            let invalid = |why| InvalidRules { key: key.to_owned(), why };
            if key != KEY_FILE && !key.starts_with(REGISTRY) {
                let mut sorted: Vec<&str> = entries(value).collect();
                sorted.sort_unstable();
                rules.canonical.extend([key, "=", &sorted.join(","), "\n"]);
            }
            if key == KEY_FILE {
                rules.key_file = Some(value.to_owned()).filter(|path| !path.is_empty());
            } else if key == "unchanged" {
                rules.unchanged = Some(Entry::parse_list(value).map_err(invalid)?);
            } else if key == "version" {
                rules.version =
                    value.parse().map_err(|_| invalid("set it to a whole number".to_owned()))?;
            } else if let Some(key) = key.strip_prefix(REGISTRY) {
                rules.registry.insert(key.to_owned(), value.to_owned());
            } else if let Some((name, setting)) = key.rsplit_once('.')
                && SETTINGS.contains(&setting)
            {
                settings.entry(name).or_default().insert(setting, value);
            } else {
                let known = SETTINGS.join(", ");
                let why = format!("the key is unknown. A rule NAME has the keys NAME.{{{known}}}");
                return Err(invalid(why));
            }
        }
        for (name, settings) in &settings {
            let invalid = |(key, why)| InvalidRules { key: format!("{name}.{key}"), why };
            let topics = Entry::parse_list(settings.get("topics").unwrap_or(&""));
            let topics = topics.map_err(|why| invalid(("topics", why)))?;
            if topics.is_empty() {
                return Err(invalid((
                    "topics",
                    "it is missing. List the topics of the rule".to_owned(),
                )));
            }
            let has_registry = rules.registry.contains_key("url");
            let rule = Rule::parse(name, settings, has_registry).map_err(invalid)?;
            let missing = if rule.needs_keys() && rules.key_file.is_none() {
                Some((KEY_FILE.to_owned(), "Create the file with `flowstone mirror keygen FILE`"))
            } else if rule.needs_schemas() && !has_registry {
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
        let is_spared = self.spared == Some(topic);
        let applies =
            |it: &Entry| if is_spared { it.text == topic } else { may_match(&it.exactly, topic) };
        let matches = |entries: &[Entry]| entries.iter().any(applies);
        let mut matching = self.named.iter().filter(|(entries, _)| matches(entries));
        let (_, rule) = matching.next()?;
        Some(if matching.next().is_some() { &SEVERAL_RULES } else { rule })
    }

    /// Whether `protect.unchanged` lets this topic leave without a rule.
    pub fn allows_unchanged(&self, topic: &str) -> bool {
        let matches = |entry: &Entry| entry.exactly.matches(topic) == Some(true);
        self.unchanged.as_ref().is_none_or(|entries| entries.iter().any(matches))
    }

    /// The entries of `topics` that match none of these topics. A misspelt name leaves a topic without its rule.
    pub fn unused(&self, topics: &[&str]) -> Vec<String> {
        self.described(|entry| !topics.iter().any(|topic| may_match(&entry.exactly, topic)))
            .collect()
    }

    /// An entry of `topics` that matches this topic if upper and lower case count as equal.
    pub fn in_any_case(&self, topic: &str) -> Option<String> {
        self.described(|entry| may_match(&entry.in_any_case, topic)).next()
    }

    fn described(&self, is_wanted: impl Fn(&Entry) -> bool) -> impl Iterator<Item = String> {
        let all = self.named.iter().flat_map(|(all, rule)| all.iter().map(move |it| (it, rule)));
        all.filter(move |(entry, _)| is_wanted(entry))
            .map(|(entry, rule)| format!("`{}` of protect.{}.topics", entry.text, rule.name))
    }
}

/// A search without a result must not leave a topic without its rule.
fn may_match(matcher: &Matcher, topic: &str) -> bool {
    matcher.matches(topic) != Some(false)
}

fn entries(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|entry| !entry.is_empty())
}

impl Rule {
    /// An error is a setting, and what is wrong with it.
    fn parse(
        name: &str,
        settings: &BTreeMap<&str, &str>,
        has_registry: bool,
    ) -> Result<Self, (&'static str, String)> {
        let wrong = |setting, why: &str| Err((setting, why.to_owned()));
        let Ok(validates) = settings.get("validate").map_or(Ok(has_registry), |it| it.parse())
        else {
            return wrong("validate", "set it to true or false");
        };
        let named = |format: &str| match format {
            "json" => Some(Format::Json),
            "json-schema" => Some(if validates { Format::JsonSchema } else { Format::FramedJson }),
            "avro" => Some(Format::Avro),
            "protobuf" => Some(Format::Protobuf),
            _ => None,
        };
        let Some(format) = settings.get("format").copied().and_then(named) else {
            return wrong("format", "set it to json, json-schema, avro or protobuf");
        };
        let Ok(padding) =
            settings.get("padding").map_or(Ok(PADDING), |it| it.parse::<u16>().map(usize::from))
        else {
            return wrong("padding", "set it to a number of bytes, from 0 to 65535");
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
        let key_format = match settings.get("key-format").copied().unwrap_or("raw") {
            "raw" => None,
            text if named(text).is_some() => named(text).filter(|_| key == Action::Token),
            _ => return wrong("key-format", "set it to raw, json, json-schema, avro or protobuf"),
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
        Ok(Self {
            name: name.to_owned(),
            format: Some(format),
            paths,
            root,
            key,
            key_format,
            headers,
            padding,
            drops,
        })
    }

    /// Its name in the configuration.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether it has `on-error = drop`.
    pub const fn drops(&self) -> bool {
        self.drops
    }

    /// Whether it keeps a field, and has a protecting path that every sample must match.
    pub fn may_expose(&self) -> bool {
        self.paths.iter().any(|path| path.action == Action::Keep)
            && self.paths.iter().any(|path| path.action != Action::Keep && !path.is_optional)
    }

    /// Whether it reads schemas from the registry.
    pub fn needs_schemas(&self) -> bool {
        let mut formats = self.format.into_iter().chain(self.key_format);
        formats.any(|format| !matches!(format, Format::Json | Format::FramedJson))
    }

    pub(crate) fn needs_keys(&self) -> bool {
        let mut actions = self.paths.iter().map(|path| path.action).chain([self.key]);
        actions.any(|action| matches!(action, Action::Token | Action::Encrypt))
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
