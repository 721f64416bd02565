//! `config.providers`: values that are kept outside the configuration, such as
//! `${file:/etc/kafka/secrets.properties:password}` (KIP-297, KIP-421).
//!
//! Kafka's Java classes for files, directories and environment variables, and Strimzi's for variables, are built in. A
//! value that cannot be found is an error. Kafka uses the text `${...}` itself instead, for example as a password.

use crate::properties::{self, Property};
use crate::value::{List, Value};
use alloc::borrow::ToOwned;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cell::Cell;
use regex::Regex;

/// What the references of one configuration, or of one request, may read in all. A request can repeat a reference.
const READ_BYTES_MAX: usize = 16 << 20;
/// Each reference counts as at least this much, so there are at most 4,096.
const READ_BYTES_MIN: usize = 4096;

/// Reads what is outside the configuration.
#[derive(Clone, Copy, Debug)]
pub struct Outside {
    /// Reads a file. An error says why that is impossible.
    pub read: fn(&str) -> Result<Vec<u8>, String>,
    /// An environment variable. `None` if it is not set.
    pub variable: fn(&str) -> Option<String>,
}

/// Configurations do not differ by how they are read.
impl PartialEq for Outside {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// Values with references that were resolved in advance, or why they cannot be. A shard must not wait for a file.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct References(pub(crate) Arc<BTreeMap<String, Result<Option<String>, String>>>);

impl References {
    /// Whether a value may have references.
    pub fn are_in(text: &str) -> bool {
        text.contains("${")
    }

    /// None of these values could be resolved.
    pub fn failed(texts: &[String], why: &str) -> Self {
        Self(Arc::new(texts.iter().map(|text| (text.clone(), Err(why.to_owned()))).collect()))
    }
}

pub(crate) const PROVIDERS: &str = "config.providers";
/// Settings of providers begin with this, and with the provider's name.
pub(crate) const PROVIDER_PREFIX: &str = "config.providers.";

/// Replaces the references in the properties of a client, as Kafka's clients do. Returns the values that are meant: no message
/// may show them. An error names the key, and says what is missing.
pub fn resolve_references(
    properties: &mut [Property],
    outside: Outside,
) -> Result<Vec<String>, String> {
    if !properties.iter().any(|property| References::are_in(&property.value)) {
        return Ok(Vec::new()); // Providers that nothing needs may be unknown here.
    }
    let settings = properties.iter().map(|it| (it.key.as_str(), it.value.as_str()));
    let providers = Providers::new(&settings.collect(), Some(outside)).map_err(|(_, why)| why)?;
    let mut found = Vec::new();
    for property in properties {
        let resolved = providers.resolve(&property.value);
        if let Some(value) = resolved.map_err(|why| format!("{}: {why}", property.key))? {
            found.push(value.clone());
            property.value = value;
        }
    }
    Ok(found)
}

/// The providers that a configuration has.
#[derive(Default)]
pub(crate) struct Providers {
    outside: Option<Outside>,
    by_name: BTreeMap<String, Provider>,
    read_bytes: Cell<usize>,
    pub known: References,
}

struct Provider {
    kind: Kind,
    /// Files must be below one of these. `None` allows all.
    allowed_paths: Option<List>,
    /// Only these variables can be read. `None` allows all.
    allowed_names: Option<Regex>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    /// `${name:/path/of/a.properties:key}`
    File,
    /// `${name:/path/of/a/directory:file}`
    Directory,
    /// `${name:VARIABLE}`
    Variable,
}

impl Kind {
    /// The provider with this Java class. Without a class, a provider with one of our names is meant.
    fn of(name: &str, class: Option<&str>) -> Option<Self> {
        match (class.map(str::trim), name) {
            (Some("org.apache.kafka.common.config.provider.FileConfigProvider"), _)
            | (None, "file") => Some(Self::File),
            (Some("org.apache.kafka.common.config.provider.DirectoryConfigProvider"), _)
            | (None, "dir" | "directory") => Some(Self::Directory),
            (
                Some(
                    "org.apache.kafka.common.config.provider.EnvVarConfigProvider"
                    | "io.strimzi.kafka.EnvVarConfigProvider",
                ),
                _,
            )
            | (None, "env") => Some(Self::Variable),
            _ => None,
        }
    }
}

impl Providers {
    /// The providers in these settings. An error has the key that is wrong.
    pub fn new(
        settings: &BTreeMap<&str, &str>,
        outside: Option<Outside>,
    ) -> Result<Self, (String, String)> {
        let mut by_name = BTreeMap::new();
        let List(names) = List::of(PROVIDERS, Some(settings.get(PROVIDERS).unwrap_or(&"")));
        for name in names.into_iter().filter(|name| !name.is_empty()) {
            let setting = |what: &str| {
                let key = format!("{PROVIDER_PREFIX}{name}.{what}");
                let text = settings.get(key.as_str()).map(|text| text.trim());
                (key, text.filter(|text| !text.is_empty()))
            };
            let (key, class) = setting("class");
            let Some(kind) = Kind::of(&name, class) else {
                let text = format!(
                    "{key}: {}; there are FileConfigProvider, DirectoryConfigProvider and EnvVarConfigProvider of \
                     org.apache.kafka.common.config.provider",
                    class.map_or("is not set".to_owned(), |class| format!("{class} is not known"))
                );
                return Err((if class.is_some() { key } else { PROVIDERS.to_owned() }, text));
            };
            let (_, paths) = setting("param.allowed.paths");
            let (key, pattern) = setting("param.allowlist.pattern");
            let pattern = pattern.map(|pattern| Regex::new(&format!("^(?:{pattern})$")));
            let allowed_names = pattern.transpose().map_err(|error| {
                let text = format!("{key}: {error}");
                (key, text)
            })?;
            let allowed_paths = paths.and_then(List::parse);
            by_name.insert(name, Provider { kind, allowed_paths, allowed_names });
        }
        Ok(Self { outside, by_name, ..Self::default() })
    }

    /// Replaces each `${provider:path:key}` in a value. `None` if there is none. An error says what is missing.
    pub fn resolve(&self, text: &str) -> Result<Option<String>, String> {
        if let Some(known) = self.known.0.get(text) {
            return known.clone();
        }
        let mut resolved = String::new();
        let mut rest = text;
        let mut found = false;
        while let Some((before, behind)) = rest.split_once("${") {
            resolved.push_str(before);
            let reference = behind.split_once('}').and_then(|(inside, after)| {
                let (name, place) = inside.split_once(':')?;
                Some((self.by_name.get(name)?, place, after))
            });
            // Anything else stays as it is, as in Kafka.
            let Some((provider, place, after)) = reference else {
                resolved.push_str("${");
                rest = behind;
                continue;
            };
            resolved.push_str(&self.look_up(provider, place)?);
            rest = after;
            found = true;
        }
        resolved.push_str(rest);
        Ok(found.then_some(resolved))
    }

    fn count(&self, bytes: usize) -> Result<(), String> {
        self.read_bytes.update(|before| before.saturating_add(bytes));
        let is_within = self.read_bytes.get() <= READ_BYTES_MAX;
        is_within.then_some(()).ok_or_else(|| "the references read more than 16 MiB".to_owned())
    }

    fn look_up(&self, provider: &Provider, place: &str) -> Result<String, String> {
        let outside = self.outside.ok_or("values outside the configuration cannot be read here")?;
        self.count(READ_BYTES_MIN)?;
        let (path, key) = place.split_once(':').unwrap_or(("", place));
        if provider.kind == Kind::Variable {
            let is_allowed =
                provider.allowed_names.as_ref().is_none_or(|names| names.is_match(key));
            if !path.is_empty() || !is_allowed {
                return Err(format!("the variable {place} is not allowed by allowlist.pattern"));
            }
            let value = (outside.variable)(key);
            self.count(value.as_ref().map_or(0, String::len))?;
            return value.ok_or_else(|| format!("there is no environment variable {key}"));
        }
        let path = match provider.kind {
            Kind::Directory => format!("{}/{key}", path.trim_end_matches('/')),
            Kind::File | Kind::Variable => path.to_owned(),
        };
        let is_below = |dir: &String| {
            let dir = dir.trim_end_matches('/');
            path.strip_prefix(dir).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let is_allowed = provider.allowed_paths.as_ref().is_none_or(|List(allowed)| {
            allowed.iter().any(is_below) && !path.split('/').any(|part| part == "..")
        });
        if !is_allowed {
            return Err(format!("{path} is not below a path in allowed.paths"));
        }
        let content = (outside.read)(&path).map_err(|why| format!("cannot read {path}: {why}"))?;
        self.count(content.len())?;
        if provider.kind == Kind::Directory {
            let text = flowstone_types::text::decode(&content);
            return text.map(String::from).map_err(|why| format!("{path}: {why}"));
        }
        let properties = properties::parse(&properties::decode(&content));
        let properties = properties.map_err(|why| format!("{path}: {why}"))?;
        let value = properties.into_iter().rfind(|property| property.key == key);
        value.map(|property| property.value).ok_or_else(|| format!("{path} has no key {key}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(path: &str) -> Result<Vec<u8>, String> {
        match path {
            "/s/kafka.properties" => Ok(b"a=1\r\npass word=x\npass\\ word=s3cr\\:et\n".to_vec()),
            "/s/dir/password" => Ok(b"from-a-file\n".to_vec()),
            _ => Err("No such file or directory".to_owned()),
        }
    }

    fn providers(settings: &[(&str, &str)]) -> Result<Providers, (String, String)> {
        let variable = |name: &str| (name == "HOST").then(|| "broker-1".to_owned());
        Providers::new(&settings.iter().copied().collect(), Some(Outside { read, variable }))
    }

    #[test]
    fn values_come_from_files_directories_and_variables() {
        const CLASS: &str = "org.apache.kafka.common.config.provider.EnvVarConfigProvider";
        let all = providers(&[
            ("config.providers", "file, dir,env,strimzienv"),
            ("config.providers.strimzienv.class", CLASS),
            ("config.providers.strimzienv.param.allowlist.pattern", ".*"),
        ]);
        let all = all.unwrap_or_else(|(_, why)| panic!("{why}"));
        for (text, want) in [
            ("${file:/s/kafka.properties:pass word}", Some("s3cr:et")),
            ("${dir:/s/dir:password}", Some("from-a-file\n")),
            (
                "SSL://${env:HOST}:9092,A://${strimzienv:HOST}:1",
                Some("SSL://broker-1:9092,A://broker-1:1"),
            ),
            ("RULE:^CN=(.*?)$/$1/,${other:x}, ${env", None),
        ] {
            assert_eq!(all.resolve(text), Ok(want.map(str::to_owned)), "{text}");
        }
        for (text, why) in [
            ("${file:/s/none:a}", "cannot read /s/none: No such file"),
            ("${file:/s/kafka.properties:b}", "/s/kafka.properties has no key b"),
            ("${env:PORT}", "no environment variable PORT"),
        ] {
            let refused = all.resolve(text).unwrap_err();
            assert!(refused.contains(why), "{refused}");
        }
    }

    #[test]
    fn references_read_a_limited_amount() {
        let all = providers(&[("config.providers", "dir")]).unwrap_or_else(|_| panic!());
        let refused = all.resolve(&"${dir:/s/dir:password}".repeat(5000)).unwrap_err();
        assert!(refused.contains("more than 16 MiB"), "{refused}");
    }

    #[test]
    fn only_what_is_allowed_is_read() {
        let limited = providers(&[
            ("config.providers", "file,env"),
            ("config.providers.file.param.allowed.paths", "/s/dir,/t/"),
            ("config.providers.env.param.allowlist.pattern", "KAFKA_.*"),
        ]);
        let limited = limited.unwrap_or_else(|(_, why)| panic!("{why}"));
        for text in
            ["${file:/s/kafka.properties:a}", "${file:/s/dir/../kafka.properties:a}", "${env:HOST}"]
        {
            assert!(limited.resolve(text).unwrap_err().contains("allow"), "{text}");
        }
        let refused = providers(&[("config.providers", "vault")]).err().unwrap();
        assert_eq!(refused.0, "config.providers");
        let class = ("config.providers.file.class", "com.acme.Vault");
        let refused = providers(&[("config.providers", "file"), class]).err().unwrap();
        assert!(refused.1.contains("com.acme.Vault is not known"), "{}", refused.1);
    }
}
