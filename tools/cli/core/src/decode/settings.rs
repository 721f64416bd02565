//! How the commands and the console reach a registry. The keys are those of Confluent's deserializers.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use flowstone_config::hide;
use flowstone_http::unescaped;
use flowstone_tls::jaas;

use crate::Common;
use crate::client::{Login, Registry, read_properties};
use crate::failure::Failure;

const NO_REGISTRY: &str = "no schema registry is set. Give --schema-registry URL, schema.registry.url in --command-config, or FLOWSTONE_SCHEMA_REGISTRY";
const URL: &str = "schema.registry.url";
const USER_INFO: &str = "basic.auth.user.info";
/// The keys that say how a request is repeated, with Confluent's defaults.
const RETRIES: [(&str, u32); 3] =
    [("max.retries", 3), ("retries.wait.ms", 1_000), ("retries.max.wait.ms", 20_000)];

/// The option that names a registry.
#[derive(Args, Clone, Debug)]
pub struct RegistryOption {
    /// The URLs of a schema registry, separated by commas [default: schema.registry.url of --command-config, or FLOWSTONE_SCHEMA_REGISTRY]
    #[arg(long, value_name = "URL")]
    schema_registry: Option<String>,
}

impl RegistryOption {
    /// The keys come from the client properties, where Kafka's consumers have them too.
    pub fn settings(&self, common: &Common) -> Result<RegistrySettings, Failure> {
        let file = common.command_config.as_deref().map(read_properties);
        let (properties, secrets) = file.transpose()?.unwrap_or_default();
        let all = properties.iter().map(|it| (&*it.key, it.value.trim()));
        // The variable comes last, so that the credentials of a profile's file go only to the registry of that file.
        let variable = std::env::var("FLOWSTONE_SCHEMA_REGISTRY").unwrap_or_default();
        let variable = Some((URL, variable.trim())).filter(|(_, url)| !url.is_empty());
        let option = self.schema_registry.as_deref().map(|url| (URL, url));
        Ok(RegistrySettings::new(&variable.into_iter().chain(all).chain(option).collect(), secrets))
    }
}

/// How a registry is reached. Unlike a [`Registry`], threads can share it.
#[derive(Clone)]
pub struct RegistrySettings {
    /// The keys, without the prefix `schema.registry.`.
    keys: BTreeMap<String, String>,
    /// The values of [`RETRIES`].
    retries: [u32; 3],
    /// The values from config providers. No message may show them.
    secrets: Vec<String>,
}

impl RegistrySettings {
    /// The keys of the login and of the retries need no prefix. A key with the prefix wins.
    fn new(all: &BTreeMap<&str, &str>, secrets: Vec<String>) -> Self {
        let plain = |key: &str| all.get(key).copied().filter(|it| !it.is_empty());
        let prefixed = all
            .iter()
            .filter_map(|(key, value)| Some((key.strip_prefix("schema.registry.")?, *value)));
        let mut keys: BTreeMap<String, String> =
            prefixed.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        let retries = RETRIES.map(|(key, default)| {
            let value = keys.remove(key).or_else(|| plain(key).map(str::to_owned));
            value.and_then(|it| it.parse().ok()).unwrap_or(default)
        });
        let in_url = keys.get_mut("url").and_then(take_user_info);
        let inherits = plain("basic.auth.credentials.source") == Some("SASL_INHERIT");
        let inherited = plain("sasl.jaas.config").filter(|_| inherits).and_then(user_info_of_jaas);
        let has_prefixed_login =
            keys.contains_key(USER_INFO) || keys.contains_key("bearer.auth.token");
        if !has_prefixed_login {
            // The other keys tell the kind of login. So a source that we lack fails only if the registry asks for it.
            for key in Login::keys().filter(|key| !key.ends_with(".source")) {
                if let Some(value) = plain(key) {
                    keys.entry(key.to_owned()).or_insert_with(|| value.to_owned());
                }
            }
            keys.extend(inherited.or(in_url).map(|it| (USER_INFO.to_owned(), it)));
        }
        Self { keys, retries, secrets }
    }

    /// The client. It does not contact the registry.
    pub fn client(&self) -> Result<Registry, String> {
        let registry = Registry::new(&self.keys).map_err(|why| self.without_secrets(why))?;
        registry.ok_or_else(|| NO_REGISTRY.to_owned())
    }

    /// Whether a registry is set.
    pub fn has_url(&self) -> bool {
        self.keys.contains_key("url")
    }

    /// The text without the values from config providers.
    pub fn without_secrets(&self, text: String) -> String {
        hide(text, self.secrets.iter())
    }

    /// The pause before each repetition of a request.
    pub fn pauses(&self) -> impl Iterator<Item = Duration> + use<> {
        let [count, first, longest] = self.retries;
        let ms = move |done| first.saturating_mul(2_u32.saturating_pow(done)).min(longest);
        (0..count).map(move |done| Duration::from_millis(ms(done).into()))
    }
}

/// Removes `USER:PASSWORD@` from each URL, and returns the first one.
fn take_user_info(urls: &mut String) -> Option<String> {
    let mut first = None;
    let without = urls.split(',').map(|url| {
        let parts =
            url.split_once("://").and_then(|(scheme, rest)| Some((scheme, rest.split_once('@')?)));
        let Some((scheme, (user_info, rest))) = parts.filter(|(_, (it, _))| !it.contains('/'))
        else {
            return url.to_owned();
        };
        first.get_or_insert_with(|| String::from_utf8_lossy(&unescaped(user_info)).into_owned());
        format!("{scheme}://{rest}")
    });
    *urls = without.collect::<Vec<_>>().join(",");
    first
}

fn user_info_of_jaas(line: &str) -> Option<String> {
    let options = jaas::parse(line).ok()?.options;
    Some(format!("{}:{}", options.get("username")?, options.get("password")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(lines: &str) -> RegistrySettings {
        let all = lines.lines().map(|line| line.split_once('=').unwrap()).collect();
        RegistrySettings::new(&all, Vec::new())
    }

    #[test]
    fn each_login_of_confluents_clients_is_read() {
        let url = "schema.registry.url=http://r:8081";
        for lines in [
            format!("{url}\nbasic.auth.credentials.source=USER_INFO\nbasic.auth.user.info=a:b@c"),
            format!("{url}\nschema.registry.basic.auth.user.info=a:b@c\nbasic.auth.user.info=x:y"),
            "schema.registry.url=http://a:b%40c@r:8081\nbasic.auth.credentials.source=URL"
                .to_owned(),
            format!(
                "{url}\nbasic.auth.credentials.source=SASL_INHERIT\n\
                 sasl.jaas.config=M required username=\"a\" password=\"b@c\";"
            ),
        ] {
            let settings = settings(&lines);
            let values: Vec<_> = settings.keys.values().collect();
            assert_eq!(values, ["a:b@c", "http://r:8081"], "{lines}");
            assert!(settings.client().is_ok());
        }
        let unused =
            settings(&format!("{url}\nbasic.auth.credentials.source=URL\nbearer.auth.token="));
        assert_eq!(unused.keys.len(), 1);
    }

    #[test]
    fn the_pauses_double_up_to_their_limit() {
        let pauses = |lines| settings(lines).pauses().map(|it| it.as_millis()).collect::<Vec<_>>();
        assert_eq!(pauses(""), [1_000, 2_000, 4_000]);
        assert_eq!(
            pauses("max.retries=2\nschema.registry.retries.max.wait.ms=1500"),
            [1_000, 1_500]
        );
    }
}
