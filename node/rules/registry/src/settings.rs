//! Configs, compatibility levels and modes. A subject inherits them from its context, and a context from `:.__GLOBAL:`.

use serde_json::{Map, Value};

use crate::metadata::{Metadata, has_rules};
use crate::subject::{self, GLOBAL_SCOPE};
use crate::table::Table;

/// All members of a CONFIG record but its subject, also those that this registry does not use.
pub type Config = Map<String, Value>;

/// The member of a config with the compatibility level.
pub const LEVEL: &str = "compatibilityLevel";
pub const METADATA: [&str; 2] = ["defaultMetadata", "overrideMetadata"];
pub const RULE_SETS: [&str; 2] = ["defaultRuleSet", "overrideRuleSet"];
/// The members of a config that ask for features which this registry lacks.
pub const UNSUPPORTED: [&str; 8] = [
    "alias",
    "aliasForDeks",
    "compatibilityGroup",
    "compatibilityPolicy",
    "validateFields",
    "validateRules",
    RULE_SETS[0],
    RULE_SETS[1],
];

/// Whether a member of [`UNSUPPORTED`] turns its feature on.
pub fn is_turned_on(name: &str, value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => false,
        Value::String(text) if name == "compatibilityPolicy" => text != "STRICT",
        Value::String(text) => !text.is_empty(),
        Value::Object(_) => has_rules(value),
        _ => true,
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Level(pub &'static str);

impl Level {
    pub const DEFAULT: Self = Self("BACKWARD");
    pub const NAMES: [&str; 7] = [
        "NONE",
        "BACKWARD",
        "BACKWARD_TRANSITIVE",
        "FORWARD",
        "FORWARD_TRANSITIVE",
        "FULL",
        "FULL_TRANSITIVE",
    ];

    pub fn of(value: &Value) -> Option<Self> {
        let name = value.as_str()?;
        Self::NAMES.into_iter().find(|it| it.eq_ignore_ascii_case(name)).map(Self)
    }

    /// Whether the new schema must read what an earlier one wrote.
    pub fn is_backward(self) -> bool {
        self.0.starts_with("BACKWARD") || self.0.starts_with("FULL")
    }

    /// Whether an earlier schema must read what the new one writes.
    pub fn is_forward(self) -> bool {
        self.0.starts_with("FORWARD") || self.0.starts_with("FULL")
    }

    pub fn is_transitive(self) -> bool {
        self.0.ends_with("TRANSITIVE")
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    ReadWrite,
    ReadOnly,
    /// As the global mode, it wins over the mode of every subject.
    ReadOnlyOverride,
    Import,
    /// Confluent's registry forwards writes to another registry. This registry refuses them.
    Forward,
}

impl Mode {
    pub const fn name(self) -> &'static str {
        match self {
            Self::ReadWrite => "READWRITE",
            Self::ReadOnly => "READONLY",
            Self::ReadOnlyOverride => "READONLY_OVERRIDE",
            Self::Import => "IMPORT",
            Self::Forward => "FORWARD",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        [Self::ReadWrite, Self::ReadOnly, Self::ReadOnlyOverride, Self::Import, Self::Forward]
            .into_iter()
            .find(|mode| mode.name().eq_ignore_ascii_case(name))
    }
}

/// The configs that apply to a scope, the nearest first.
pub struct Configs<'a>(Vec<&'a Config>);

impl<'a> Configs<'a> {
    pub fn get(&self, name: &str) -> Option<&'a Value> {
        self.0.iter().find_map(|config| config.get(name))
    }

    pub fn level(&self) -> Level {
        self.get(LEVEL).and_then(Level::of).unwrap_or(Level::DEFAULT)
    }

    pub fn flag(&self, name: &str) -> Option<bool> {
        self.get(name)?.as_bool()
    }

    pub fn metadata(&self, name: &str) -> Option<Metadata> {
        self.get(name).map(Metadata::of)
    }

    pub fn merged(&self) -> Config {
        self.0.iter().rev().flat_map(|config| (*config).clone()).collect()
    }
}

/// A scope is a subject, `:.NAME:` for a context, or empty for the default context.
impl Table {
    pub(crate) fn configs_of(&self, scope: &str) -> Configs<'_> {
        let scopes = [scope, &context_scope(scope), GLOBAL_SCOPE];
        Configs(scopes.iter().filter_map(|it| self.configs.get(*it).map(|it| &**it)).collect())
    }

    pub(crate) fn mode_of(&self, scope: &str) -> Mode {
        let scopes = [scope, &context_scope(scope), GLOBAL_SCOPE];
        let mut modes = scopes.iter().filter_map(|it| self.modes.get(*it).copied());
        let overriding = modes.clone().find(|mode| *mode == Mode::ReadOnlyOverride);
        overriding.or_else(|| modes.next()).unwrap_or(Mode::ReadWrite)
    }
}

pub fn context_scope(subject: &str) -> String {
    subject::join(subject::context(subject), "")
}
