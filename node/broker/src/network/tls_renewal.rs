//! Reads keystores, truststores and revocation lists again without a restart: after SIGHUP, after a change of this broker's
//! configs, and when a file has changed. Connections that are open keep their settings.

use flowstone_base::life::Stage;
use flowstone_base::node::ListenerPlan;
use flowstone_base::refusal::Refusal;
use flowstone_config::Config;
use flowstone_runtime::{now, sleep};
use flowstone_security::tls::load::{self, Files, Loaded, days_until, load};
use flowstone_shard::shard::Shard;
use flowstone_wire::ErrorCode;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tracing::{error, info, warn};

/// How often it is checked whether somebody has asked for it.
const TURN: Duration = Duration::from_secs(1);
/// How often the files are compared with those that were read.
const LOOK: Duration = Duration::from_mins(1);
/// How often a certificate that ends soon is reported.
const WARN: Duration = Duration::from_hours(24);
/// What soon means.
const SOON_DAYS: i64 = 30;
/// Begins the keys for one listener.
const LISTENER_PREFIX: &str = "listener.name.";

/// Lets all shards use these settings for new connections.
pub async fn install(shard: &Rc<Shard>, loaded: &Loaded) {
    let loaded = loaded.clone();
    let install = move |shard: Rc<Shard>| {
        let loaded = loaded.clone();
        async move { shard.security.tls.install(loaded) }
    };
    shard.on_all(install).await;
}

/// Keeps the settings up to date until the node stops. `asked` is set by SIGHUP.
pub async fn keep(shard: Rc<Shard>, asked: Arc<AtomicBool>) {
    let mut looked = now();
    let mut warned = None;
    let mut seen = shard.security.tls.loaded.borrow().files.clone();
    while shard.life.stage() < Stage::Stopping {
        if warned.is_none_or(|at| now().since(at) >= WARN) {
            warned = Some(now());
            warn_of_ends(&shard.security.tls.loaded.borrow());
        }
        sleep(TURN).await;
        let by_signal = asked.swap(false, Ordering::Relaxed);
        // Until then, `catch_up` is responsible.
        let by_config = shard.life.stage() >= Stage::Ready && shard.security.tls.is_outdated.take();
        let is_time = now().since(looked) >= LOOK;
        if !by_signal && !by_config && !is_time {
            continue;
        }
        looked = now();
        let files = load::look(&seen).await;
        if !by_signal && !by_config && files == seen {
            continue;
        }
        seen = files; // With those that a failed listener does not come to.
        if renew(&shard, &mut seen, by_signal).await {
            warned = None;
        }
    }
}

/// Uses the stores that this broker's dynamic configs name. It comes before the first client: they may have changed while the
/// node was away.
pub async fn catch_up(shard: &Rc<Shard>) {
    if shard.security.tls.is_outdated.take() && !shard.security.tls.loaded.borrow().is_empty() {
        renew(shard, &mut Files::new(), false).await;
    }
}

/// Reads the stores, and adds their files to `seen`. Returns whether anything has changed.
async fn renew(shard: &Rc<Shard>, seen: &mut Files, by_signal: bool) -> bool {
    let config = shard.view.config();
    let mut new = load(&config).await;
    let old = shard.security.tls.loaded.borrow().clone();
    check(&config, &shard.node.listeners, &old, &mut new);
    for (listener, why) in &new.failures {
        error!(
            listener,
            "TLS: the listener's new settings cannot be used; keeping the old settings: {why}"
        );
    }
    seen.extend(new.files.clone());
    if new.is_like(&old) && new.failures == old.failures {
        if by_signal && new.failures.is_empty() {
            info!("TLS: no store has changed");
        }
        return false;
    }
    new.keep_failed(&config, &old);
    install(shard, &new).await;
    if new.failures.is_empty() {
        info!("TLS: reloaded the keystore and truststore; new connections use them");
    } else {
        let listeners: Vec<&str> = new.failures.keys().map(String::as_str).collect();
        error!(
            listeners = listeners.join(","),
            "TLS: the reload has failed for these listeners; correct their stores, or the node may not start again"
        );
    }
    true
}

/// Checks a change of this broker's configs: whether the stores that they name can be used. `after` has all its configs,
/// and `changed` the keys that change.
pub async fn check_change(
    shard: &Shard,
    after: &BTreeMap<String, String>,
    changed: &BTreeSet<String>,
) -> Result<(), Refusal> {
    if !changed.iter().any(|key| key.starts_with(LISTENER_PREFIX)) {
        return Ok(());
    }
    let references = flowstone_base::references::read(&shard.node.config, after.values()).await;
    let (config, _) = shard.node.config.with_references(references).with_dynamic(None, Some(after));
    let old = shard.security.tls.loaded.borrow().clone();
    let mut new = load(&config).await;
    check(&config, &shard.node.listeners, &old, &mut new);
    // Another listener may have failed before: its store may be gone.
    let is_meant = |listener: &String| {
        let start = format!("{LISTENER_PREFIX}{}.", listener.to_lowercase());
        changed.iter().any(|key| key.starts_with(&start))
    };
    match new.failures.into_iter().find(|(listener, _)| is_meant(listener)) {
        Some((_, why)) => Err(Refusal::new(ErrorCode::InvalidRequest, why)),
        None => Ok(()),
    }
}

/// Checks new certificates, as Kafka does: they must have the old names, and other nodes must still be able to connect. An
/// expired certificate does not replace a valid one.
fn check(config: &Config, listeners: &[ListenerPlan], old: &Loaded, new: &mut Loaded) {
    let mut failures = BTreeMap::new();
    for entrance in &new.entrances {
        let listener = &entrance.listener;
        let Some(before) = old.entrances.iter().find(|old| old.listener == *listener) else {
            continue;
        };
        let is_allowed = |key: &str| {
            config
                .listener_text(listener, key)
                .is_some_and(|text| text.eq_ignore_ascii_case("true"))
        };
        let subject = is_allowed("ssl.allow.dn.changes");
        let others = is_allowed("ssl.allow.san.changes");
        if let Err(why) = before.tls.names.check_new(&entrance.tls.names, subject, others) {
            failures.insert(listener.clone(), format!("listener {listener}: {why}"));
        }
        // If the old one has expired too, the rest of the new settings may help.
        if let Some(why) = &entrance.expired
            && days_until(before.tls.certificate_ends) >= 0
        {
            failures.insert(listener.clone(), why.clone());
        }
    }
    let host_of = |name: &str| ListenerPlan::advertised_host(listeners, name);
    let known = old.doubts(config, host_of);
    let doubts = new.doubts(config, host_of);
    failures.extend(doubts.into_iter().filter(|(listener, _)| !known.contains_key(listener)));
    new.failures.extend(failures);
}

fn warn_of_ends(loaded: &Loaded) {
    for entrance in &loaded.entrances {
        let listener = &entrance.listener;
        let days = days_until(entrance.tls.certificate_ends);
        if days < 0 {
            error!(listener, "the certificate has expired: clients refuse this node; renew it");
        } else if days < SOON_DAYS {
            warn!(listener, days, "the certificate expires soon; renew it");
        }
        match entrance.tls.list_ends.map(days_until) {
            Some(..0) => error!(
                listener,
                "a revocation list has expired: clients with certificates of its CA are refused; get the new list"
            ),
            Some(0) => warn!(listener, "a revocation list expires within a day; get the new list"),
            Some(1..) | None => {}
        }
    }
}
