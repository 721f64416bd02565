//! Who decides: an OPA server, or Rego files in this process.

use crate::tls::load::read_file;
use anyhow::{Context, anyhow};
use flowstone_config::Config;
use flowstone_links::http::Url;
use flowstone_rego::Evaluator;
use flowstone_runtime::{offload, wall_clock};
use flowstone_tls::{ClientTls, Settings, cas_of_host};
use std::time::Duration;

/// The password of a truststore, if none is set. It is Java's, and that of opa-kafka-plugin.
const TRUSTSTORE_PASSWORD: &str = "changeit";

/// Who decides. All shards share it.
#[derive(Clone)]
pub enum Source {
    /// An OPA server.
    Server(Url, Option<ClientTls>),
    /// Rego files.
    Files(Evaluator),
}

/// The time for one decision.
pub fn time_max(config: &Config) -> Duration {
    Duration::from_millis(config.settings.opa_timeout_ms.unsigned_abs().into())
}

impl Source {
    /// Reads the files that the configuration names. `None` if no policy decides. A server is not asked yet: it may start later.
    pub async fn load(config: &Config) -> anyhow::Result<Option<Self>> {
        if !config.settings.has_policy() {
            return Ok(None);
        }
        let config = config.clone();
        offload(move || Self::read(&config)).await
    }

    /// The same outside a shard.
    pub(crate) fn read(config: &Config) -> anyhow::Result<Option<Self>> {
        let read = config.settings.has_policy().then(|| Self::of(config)).transpose();
        read.map_err(|why| anyhow!(config.without_secrets(format!("{why:#}"))))
    }

    fn of(config: &Config) -> anyhow::Result<Self> {
        let settings = &config.settings;
        let Some(url) = &settings.opa_url else {
            let path = settings.opa_policy_path.as_deref().unwrap_or_default().into();
            let started =
                Evaluator::start(path, settings.opa_policy_rule.clone(), time_max(config));
            return started.map(Self::Files).context("flowstone.opa.policy.path");
        };
        let url: Url = url.parse().context("opa.authorizer.url")?;
        let tls = url.is_https().then(|| tls(config)).transpose()?;
        Ok(Self::Server(url, tls))
    }
}

/// Trusts `opa.authorizer.truststore.path`, or else the CAs of this host.
fn tls(config: &Config) -> anyhow::Result<ClientTls> {
    let settings = &config.settings;
    let password = config.server_text("opa.authorizer.truststore.password");
    let value = |key: &str| match key {
        "ssl.truststore.location" => settings.opa_truststore_path.clone(),
        "ssl.truststore.password" => Some(password.unwrap_or(TRUSTSTORE_PASSWORD).to_owned()),
        _ => None,
    };
    let settings =
        Settings { value: &value, read: &read_file, revocation_lists: &[], clock: wall_clock };
    ClientTls::new(&settings, &cas_of_host(read_file).unwrap_or_default()).map_err(|why| {
        let why = why.to_string().replace("ssl.truststore.location", "ssl.truststore.path");
        anyhow!(why.replace("ssl.truststore.", "opa.authorizer.truststore."))
    })
}
