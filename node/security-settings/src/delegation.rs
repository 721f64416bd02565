//! What a node knows about delegation tokens (KIP-48) from its configuration.

use anyhow::Context;
use flowstone_config::Config;
use flowstone_controller::TokenLifetimes;
use flowstone_tls::delegation::SecretKey;
use std::time::Duration;

/// The `delegation.token.*` keys.
pub struct Delegation {
    /// Signs tokens.
    pub key: SecretKey,
    /// How long tokens live.
    pub lifetimes: TokenLifetimes,
    /// How often those that have ended are removed.
    pub sweep: Duration,
}

impl Delegation {
    /// Refuses a secret key that cannot sign.
    pub fn check(config: &Config) -> anyhow::Result<()> {
        const KEY: &str = "delegation.token.secret.key";
        let key = config.server_text(KEY).map(str::trim).filter(|key| !key.is_empty());
        key.map_or(Ok(()), |key| flowstone_tls::check_secret(key.as_bytes())).context(KEY)
    }

    /// `None` without a secret key: there are no tokens then.
    pub fn of(config: &Config) -> Option<Self> {
        let ms = |key| {
            let text = config.server_text(key);
            text.and_then(|text| text.trim().parse::<i64>().ok()).expect("it is checked")
        };
        Some(Self {
            key: SecretKey::new(config.server_text("delegation.token.secret.key")?)?,
            lifetimes: TokenLifetimes {
                max_ms: ms("delegation.token.max.lifetime.ms"),
                renew_ms: ms("delegation.token.expiry.time.ms"),
            },
            sweep: Duration::from_millis(ms("delegation.token.expiry.check.interval.ms") as u64),
        })
    }
}
