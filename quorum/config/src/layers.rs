//! The layers from which a value can come, the strongest first (KIP-226).

use alloc::borrow::ToOwned;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::fmt;

use crate::jaas_file::JaasFile;
use crate::keys::{Key, server_key};

/// The configs that are set for a topic, broker or group.
pub type Overrides = BTreeMap<String, String>;

/// The source of a value. The number is that of `DescribeConfigs`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(i8)]
pub enum Source {
    /// Set for the topic.
    Topic = 1,
    /// Set dynamically for this broker.
    DynamicBroker = 2,
    /// Set dynamically for all brokers.
    DynamicDefaultBroker = 3,
    /// The configuration file or the command line.
    StaticBroker = 4,
    /// The default in the table.
    Default = 5,
    /// Set for the subscription to client metrics.
    ClientMetrics = 7,
    /// Set for the group.
    Group = 8,
}

/// The layers of server keys. Values may be secret, so they are not shown.
#[derive(Clone, PartialEq, Eq, Default)]
pub(crate) struct Layers {
    pub fixed: Overrides,
    /// Keys in `fixed` whose values are kept outside the configuration. They are never shown.
    pub hidden: BTreeSet<String>,
    pub dynamic_default: Overrides,
    pub dynamic_broker: Overrides,
    /// It counts where no key has a JAAS line.
    pub jaas_file: JaasFile,
    /// Whether a listener may lack its JAAS line, because no node starts with this configuration.
    pub jaas_is_optional: bool,
}

impl fmt::Debug for Layers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = [&self.dynamic_broker, &self.dynamic_default, &self.fixed];
        f.debug_set().entries(all.into_iter().flat_map(Overrides::keys)).finish()
    }
}

impl Layers {
    /// The dynamic configs of all brokers, or of this one.
    pub fn dynamic(&mut self, of_all: bool) -> &mut Overrides {
        if of_all { &mut self.dynamic_default } else { &mut self.dynamic_broker }
    }

    /// The value of a server key. `None` is Kafka's null.
    pub fn effective(&self, name: &str) -> Option<&str> {
        let set = [&self.dynamic_broker, &self.dynamic_default, &self.fixed];
        let set = set.into_iter().find_map(|layer| layer.get(name)).map(String::as_str);
        set.or_else(|| server_key(name)?.default.text())
    }

    /// The default of a topic or group key, in its own unit. It is the first of its synonyms that is not null;
    /// hours and minutes are converted to milliseconds. Without one, it is the key's own default.
    pub fn inherited(&self, key: &'static Key) -> Option<String> {
        let from_server = key.synonyms.iter().find_map(|synonym| {
            let text = self.effective(synonym)?.trim();
            let ms_each: i64 = match synonym.rsplit('.').next() {
                Some("hours") => 3_600_000,
                Some("minutes") => 60_000,
                _ => return Some(text.to_owned()),
            };
            let count: i64 = text.parse().expect("hours and minutes are checked to be numbers");
            Some((count * ms_each).to_string()) // At most 2^31 hours, which fits.
        });
        let text = from_server.or_else(|| key.default.text().map(str::to_owned))?;
        // As in LogRetentionTimeMillis, any negative time means forever.
        let forever = key.name == "retention.ms" && text.starts_with('-');
        Some(if forever { "-1".to_owned() } else { text })
    }

    /// All layers with a value for `names`, the strongest first: name, value, source. `names` has a key and its
    /// replacements, the strongest first.
    pub fn all<'a>(&'a self, names: &'a [&'static str]) -> Vec<(&'static str, &'a str, Source)> {
        let mut found = Vec::new();
        for (layer, source) in [
            (&self.dynamic_broker, Source::DynamicBroker),
            (&self.dynamic_default, Source::DynamicDefaultBroker),
            (&self.fixed, Source::StaticBroker),
        ] {
            let set = names.iter().filter_map(|name| Some((*name, layer.get(*name)?, source)));
            found.extend(set.map(|(name, text, source)| (name, text.as_str(), source)));
        }
        let defaults =
            names.iter().filter_map(|name| Some((*name, server_key(name)?.default.text()?)));
        found.extend(defaults.map(|(name, text)| (name, text, Source::Default)));
        found
    }
}
