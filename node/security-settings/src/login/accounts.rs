//! Whom this node logs in as at other nodes.

use super::settings::with_settings;
use anyhow::{Context, bail};
use flowstone_config::{Config, JAAS, SaslMechanism, mechanism_key};
use flowstone_links::http::Url;
use flowstone_tls::credentials::Credentials;
use flowstone_tls::jaas;
use flowstone_tls::oauth::Source;

/// Whom this node logs in as at other nodes. `None` if their listener has no SASL.
#[derive(Clone, Debug)]
pub struct Accounts {
    /// At other brokers. An error says why that is impossible: a broker that is alone needs no account.
    pub to_brokers: Option<Result<Credentials, String>>,
    /// At controllers.
    pub to_controllers: Option<Credentials>,
}

const BROKERS_MECHANISM: &str = "sasl.mechanism.inter.broker.protocol";

impl Accounts {
    /// The accounts in the JAAS lines of both listeners.
    pub fn new(config: &Config) -> anyhow::Result<Self> {
        let account = |listener: &str, key: &str| -> anyhow::Result<_> {
            let known = config.protocols.iter().find(|(name, _)| name == listener);
            if !known.is_some_and(|(_, protocol)| protocol.has_sasl()) {
                return Ok(None);
            }
            let name = config.listener_text(listener, key).unwrap_or_default();
            let mechanism = SaslMechanism::named(name).with_context(|| {
                format!("listener {listener}: nodes cannot authenticate with {name:?}: set {key}")
            })?;
            let jaas_key = || mechanism_key(listener, mechanism, JAAS);
            let Some(line) = config.mechanism_text(listener, mechanism, JAAS) else {
                let why = format!(
                    "{} is missing: this node needs it to authenticate to other nodes; set it, or set flowstone.jaas.file",
                    jaas_key()
                );
                return Ok(Some(Err(why)));
            };
            let module = jaas::parse(line).with_context(jaas_key)?;
            let account = with_settings(config, listener, mechanism, |settings, cas| {
                Credentials::new(name, &module, settings, cas)
            });
            if let Ok(Credentials::Token(client)) = &account
                && let Source::Endpoint(request) = &client.source
            {
                request.url.parse::<Url>().context("sasl.oauthbearer.token.endpoint.url")?;
            }
            Ok(Some(account.map_err(|error| format!("{}: {error}", jaas_key()))))
        };
        let to_brokers = if config.calls_brokers() {
            account(&config.inter_broker_listener, BROKERS_MECHANISM)?
        } else {
            None
        };
        // Its replicas would never be in sync, and `acks=all` would be acknowledged with one copy.
        if let Some(Err(why)) = &to_brokers
            && needs_account_for_brokers(config)
        {
            bail!("this broker cannot authenticate to other brokers: {why}");
        }
        let of_controllers = config.controller_listener_name();
        let to_controllers = account(&of_controllers, "sasl.mechanism.controller.protocol")?;
        let to_controllers = to_controllers.transpose().map_err(anyhow::Error::msg)?;
        Ok(Self { to_brokers, to_controllers })
    }
}

/// Whether a broker must not start without credentials for other brokers. As in Kafka, the only broker of a cluster may have a
/// JAAS line that is for its clients alone. Its replication factors show that it expects no others.
fn needs_account_for_brokers(config: &Config) -> bool {
    let listener = &config.inter_broker_listener;
    let settings = &config.settings;
    let mechanism =
        config.listener_text(listener, BROKERS_MECHANISM).and_then(SaslMechanism::named);
    let has_line = mechanism.is_some_and(|it| config.mechanism_text(listener, it, JAAS).is_some());
    let replicates =
        settings.default_replication_factor > 1 || settings.offsets_topic_replication_factor > 1;
    config.has_peer_brokers() && (replicates || !has_line)
}
