//! Reads the file that says which credentials are tried, and what should happen.

use flowstone_config::properties;
use flowstone_types::{AclOperation, AclResource};
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

/// Allows listeners without encryption.
const PLAINTEXT: &str = "plaintext.listeners";

/// What is tried.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    /// The credentials, by name.
    pub credentials: Vec<Credential>,
    /// Whether listeners without encryption are no finding.
    pub allows_plaintext: bool,
}

/// A credential.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Credential {
    /// Its name in the file.
    pub name: String,
    /// A file with client properties.
    pub config: PathBuf,
    /// Whether brokers should accept it.
    pub is_accepted: bool,
    /// The addresses to connect to, if not those of the brokers.
    pub servers: Option<String>,
    /// What its client should be allowed to do, or not.
    pub asks: Vec<Ask>,
}

/// An operation on a resource.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ask {
    /// The operation.
    pub operation: AclOperation,
    /// The type of the resource.
    pub resource: AclResource,
    /// Its name. Empty for the cluster.
    pub name: String,
    /// Whether it should be allowed.
    pub is_allowed: bool,
}

impl fmt::Display for Ask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { operation, resource, name, .. } = self;
        write!(f, "{operation:?} {}", format!("{resource:?}").to_lowercase())?;
        if name.is_empty() { Ok(()) } else { write!(f, " {name}") }
    }
}

impl Plan {
    /// Reads a file in `dir`. Errors name the line.
    pub fn read(bytes: &[u8], dir: &Path) -> Result<Self, String> {
        let properties = properties::parse(&properties::decode(bytes));
        let mut plan = Self::default();
        let mut credentials: BTreeMap<String, BTreeMap<String, (usize, String)>> = BTreeMap::new();
        for property in properties.map_err(|error| error.to_string())? {
            let key = property.key.trim();
            let line = property.line;
            let value = property.value.trim().to_owned();
            if key == PLAINTEXT {
                plan.allows_plaintext = choose(&value, ["allowed", "refused"])
                    .ok_or_else(|| format!("line {line}: {PLAINTEXT} is allowed or refused"))?;
                continue;
            }
            let known = ["config", "login", "servers", "allowed", "denied"];
            let split = key
                .rsplit_once('.')
                .filter(|(name, last)| !name.is_empty() && known.contains(last));
            let Some((name, last)) = split else {
                return Err(format!(
                    "line {line}: {key} is unknown; use NAME.config, NAME.login, NAME.servers, NAME.allowed, NAME.denied or {PLAINTEXT}"
                ));
            };
            let keys = credentials.entry(name.to_owned()).or_default();
            if keys.insert(last.to_owned(), (line, value)).is_some() {
                return Err(format!("line {line}: {key} is there twice"));
            }
        }
        let all = credentials.into_iter().map(|(name, keys)| Credential::new(name, &keys, dir));
        plan.credentials = all.collect::<Result<_, _>>()?;
        if plan.credentials.is_empty() {
            return Err(
                "there is no credential; it begins with NAME.config=client.properties".to_owned()
            );
        }
        Ok(plan)
    }
}

/// Whether it is the first of two words. `None` if it is neither.
fn choose(value: &str, [yes, no]: [&str; 2]) -> Option<bool> {
    let is = |word: &str| value.eq_ignore_ascii_case(word);
    (is(yes) || is(no)).then(|| is(yes))
}

impl Credential {
    fn new(
        name: String,
        keys: &BTreeMap<String, (usize, String)>,
        dir: &Path,
    ) -> Result<Self, String> {
        let config = keys.get("config").filter(|(_, file)| !file.is_empty());
        let (_, config) = config.ok_or_else(|| format!("{name}.config is missing"))?;
        let is_accepted = match keys.get("login") {
            None => true,
            Some((line, value)) => choose(value, ["accepted", "refused"])
                .ok_or_else(|| format!("line {line}: {name}.login is accepted or refused"))?,
        };
        let mut asks = Vec::new();
        for (key, is_allowed) in [("allowed", true), ("denied", false)] {
            let Some((line, list)) = keys.get(key) else { continue };
            if !is_accepted {
                return Err(format!("line {line}: {name} should be refused, so it can do nothing"));
            }
            for item in list.split(',').map(str::trim).filter(|item| !item.is_empty()) {
                let ask = Ask::new(item, is_allowed).ok_or_else(|| {
                    format!("line {line}: {item:?} is no operation; write it as Write topic orders, Read group billing or Alter cluster")
                })?;
                asks.push(ask);
            }
        }
        let servers = keys.get("servers").map(|(_, servers)| servers.clone());
        let servers = servers.filter(|servers| !servers.is_empty());
        Ok(Self { name, config: dir.join(config), is_accepted, servers, asks })
    }
}

impl Ask {
    fn new(text: &str, is_allowed: bool) -> Option<Self> {
        let mut words = text.split_whitespace();
        let operation = words.next()?;
        let resource = words.next()?;
        let name = words.next().unwrap_or_default().to_owned();
        // `DESCRIBE_CONFIGS` and `DescribeConfigs` are the same.
        let is = |known: String, word: &str| known.eq_ignore_ascii_case(&word.replace('_', ""));
        let mut operations = (0..=i8::MAX).filter_map(AclOperation::from_number);
        let operation = operations.find(|known| is(format!("{known:?}"), operation))?;
        let resources = [AclResource::Topic, AclResource::Group, AclResource::Cluster];
        let resource = resources.into_iter().find(|known| is(format!("{known:?}"), resource))?;
        let is_named = (resource == AclResource::Cluster) == name.is_empty();
        let exists = resource.operations().contains(&operation);
        let is_right = is_named && exists && words.next().is_none();
        is_right.then_some(Self { operation, resource, name, is_allowed })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Plan, String> {
        Plan::read(text.as_bytes(), Path::new("/drill"))
    }

    #[test]
    fn a_file_is_read_as_people_write_it() {
        let text = "# Roles\r\nshop.config = shop.properties\r\nshop.allowed=Write topic orders,DESCRIBE_CONFIGS  Topic orders ,\r\n\
                    shop.denied=alter cluster\r\n\r\nold.config=/etc/old.properties\r\nold.login=Refused\r\nold.servers=a:1,b:1\r\n\
                    plaintext.listeners=allowed\r\n";
        let plan = read(text).unwrap();
        assert!(plan.allows_plaintext);
        let [old, shop] = &plan.credentials[..] else { panic!("{plan:?}") };
        assert_eq!((old.is_accepted, old.servers.as_deref()), (false, Some("a:1,b:1")));
        assert_eq!(old.config, Path::new("/etc/old.properties"));
        assert_eq!((shop.is_accepted, &*shop.config), (true, Path::new("/drill/shop.properties")));
        let asks = shop.asks.iter().map(|ask| (ask.to_string(), ask.is_allowed));
        let want = [
            ("Write topic orders", true),
            ("DescribeConfigs topic orders", true),
            ("Alter cluster", false),
        ];
        assert_eq!(asks.collect::<Vec<_>>(), want.map(|(text, is)| (text.to_owned(), is)));
    }

    #[test]
    fn mistakes_are_named() {
        for (text, want) in [
            ("", "there is no credential"),
            ("shop=x", "line 1: shop is unknown"),
            ("shop.password=x", "shop.password is unknown"),
            ("shop.login=accepted", "shop.config is missing"),
            ("a.config=x\na.login=yes", "line 2: a.login is accepted or refused"),
            ("a.config=x\na.config=y", "line 2: a.config is there twice"),
            ("a.config=x\na.login=refused\na.allowed=Read topic t", "line 3: a should be refused"),
            ("a.config=x\na.allowed=Reed topic t", "\"Reed topic t\" is no operation"),
            ("a.config=x\na.allowed=Read topic", "is no operation"),
            ("a.config=x\na.allowed=Write group g", "is no operation"),
            ("a.config=x\na.allowed=Alter cluster c", "is no operation"),
            ("plaintext.listeners=yes", "line 1: plaintext.listeners is allowed or refused"),
        ] {
            let refused = read(text).unwrap_err();
            assert!(refused.contains(want), "{text}: {refused}");
        }
    }
}
