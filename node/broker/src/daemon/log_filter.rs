//! `flowstone.log.filter`: resolves its module names, and changes the filter while the node runs.

use flowstone_config::{LogFilter, LogLevel};
use std::collections::BTreeMap;
use std::sync::OnceLock;
use tracing::warn;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::{Registry, reload};

/// The crates that the filter can name. build.rs lists them.
const CRATES: &[&str] = include!(concat!(env!("OUT_DIR"), "/crates.rs"));
/// The modules of the crates that write most lines.
const MODULES: &[&str] = include!(concat!(env!("OUT_DIR"), "/modules.rs"));

const BROKER: &str = "flowstone_broker";
/// `flowstone_broker` also names these crates, and `flowstone_broker::policy` the module `policy` in any of them.
const PARTS: [&str; 5] =
    ["flowstone_base", "flowstone_replicas", "flowstone_shard", SECURITY, SECURITY_SETTINGS];
/// In the same way, the first of these also names the second.
const SECURITY: &str = "flowstone_security";
const SECURITY_SETTINGS: &str = "flowstone_security_settings";
/// Further names below `flowstone_broker`, which configurations use, and the module that each name stands for.
const ALIASES: &[(&str, &str)] = &[
    ("address_limits", "flowstone_broker::network::address_limits"),
    ("audit::topic", "flowstone_broker::daemon::audit_topic"),
    ("auto_create", "flowstone_broker::cluster::auto_create"),
    ("connection", "flowstone_broker::network::connection"),
    ("connection_watch", "flowstone_broker::network::connection_watch"),
    ("controller_requests", "flowstone_broker::cluster::controller_rpcs"),
    ("disks", "flowstone_broker::daemon::log_dirs"),
    ("forward", "flowstone_broker::cluster::forward"),
    ("group_log", "flowstone_broker::coordinator::group_log"),
    ("groups", "flowstone_broker::coordinator::groups"),
    ("groups", "flowstone_broker::coordinator::runtime"),
    ("http", "flowstone_broker::metrics::http"),
    ("image_changes", "flowstone_broker::cluster::image_changes"),
    ("joining", "flowstone_broker::cluster::membership_task"),
    ("listener", "flowstone_broker::network::listener"),
    ("notify", "flowstone_broker::daemon::systemd"),
    ("replica_dirs", "flowstone_broker::cluster::replica_dirs"),
    ("start", "flowstone_broker::daemon::start"),
    ("tls::renewal", "flowstone_broker::network::tls_renewal"),
    ("transactions::markers", "flowstone_broker::coordinator::markers"),
];
/// Further names that configurations use, and the module that has that code. The modules within it count too.
const SYNONYMS: &[(&str, &str)] = &[
    ("flowstone_shard::api", "flowstone_shard::handlers"),
    ("flowstone_shard::cluster::peers", "flowstone_broker::cluster::peers"),
    ("flowstone_shard::coordinator", "flowstone_broker::coordinator"),
    ("flowstone_shard::metrics", "flowstone_shard::counters"),
    ("flowstone_shard::network", "flowstone_shard::connections"),
    ("flowstone_shard::share", "flowstone_broker::share"),
    ("flowstone_shard::transactions", "flowstone_broker::transactions"),
];

/// Changes the filter of this process. The simulator has none.
static FILTER: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();

/// The layer that [`change`] controls. It lets nothing pass until then.
pub fn layer() -> reload::Layer<Targets, Registry> {
    let (layer, handle) = reload::Layer::new(Targets::new());
    assert!(FILTER.set(handle).is_ok(), "a process has one log");
    layer
}

/// Logs by this filter from now on. Modules come and go with releases, so an unknown name causes only a warning.
pub fn change(filter: &LogFilter) {
    let Some(handle) = FILTER.get() else { return };
    let (filter, unknown) = resolve(filter);
    handle.reload(targets(filter)).expect("the log lasts as long as the process");
    for name in unknown {
        warn!(
            "flowstone.log.filter: there is no module {name}, so its level has no effect; there are flowstone_broker, \
             flowstone_store, flowstone_runtime, and those within them, such as flowstone_store::journal"
        );
    }
}

fn targets(filter: LogFilter) -> Targets {
    let level = |level| match level {
        LogLevel::Off => LevelFilter::OFF,
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    };
    let modules = filter.modules.into_iter().map(|(module, own)| (module, level(own)));
    Targets::new().with_default(level(filter.level)).with_targets(modules)
}

/// Returns the filter with the modules that its names stand for, and the names that stand for no module.
fn resolve(filter: &LogFilter) -> (LogFilter, Vec<String>) {
    let mut named: Vec<_> = filter.modules.iter().collect();
    // The longest name decides, as it does in tracing.
    named.sort_by_key(|(name, _)| name.len());
    let mut levels = BTreeMap::<String, LogLevel>::new();
    let mut unknown = Vec::new();
    for (name, level) in &named {
        let others = other_modules(name);
        if others.is_empty() && !exists(name) {
            unknown.push(name.clone());
        }
        levels.extend(others.into_iter().map(|module| (module, *level)));
    }
    levels.extend(named.into_iter().filter(|(name, _)| exists(name)).cloned());
    (LogFilter { level: filter.level, modules: levels.into_iter().collect() }, unknown)
}

fn exists(name: &str) -> bool {
    let of_crate = name.split("::").next().unwrap_or(name);
    let lists_modules = MODULES.contains(&of_crate);
    CRATES.contains(&of_crate) && (!lists_modules || MODULES.contains(&name))
}

/// The modules that `name` stands for, besides a module of that name.
fn other_modules(name: &str) -> Vec<String> {
    if let Some(path) = name.strip_prefix(SECURITY) {
        return Some(format!("{SECURITY_SETTINGS}{path}"))
            .filter(|name| exists(name))
            .into_iter()
            .collect();
    }
    let Some(path) = name.strip_prefix(BROKER) else { return synonyms(name).collect() };
    let in_parts = PARTS.iter().map(|part| format!("{part}{path}")).filter(|name| exists(name));
    // tracing takes a name as a prefix of the text, so `connection` also names `connection_watch`.
    let is_named =
        |alias: &str| path.strip_prefix("::").is_some_and(|path| alias.starts_with(path));
    let aliased = ALIASES.iter().filter(|(alias, _)| is_named(alias));
    let in_shard = format!("flowstone_shard{path}");
    let renamed = synonyms(&in_shard).filter(|_| !path.is_empty());
    in_parts.chain(renamed).chain(aliased.map(|(_, module)| (*module).to_owned())).collect()
}

/// The modules of [`SYNONYMS`] that `name` stands for.
fn synonyms(name: &str) -> impl Iterator<Item = String> {
    SYNONYMS.iter().filter_map(move |(synonym, module)| match name.strip_prefix(synonym) {
        Some(path) => Some(format!("{module}{path}")).filter(|module| exists(module)),
        None => synonym.starts_with(name).then(|| (*module).to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_config::Config;
    use tracing::Level;

    /// Whether `module` writes debug lines with this filter.
    fn debugs(filter: &str, module: &str) -> bool {
        let set = [("flowstone.log.filter".to_owned(), filter.to_owned())];
        let config = Config::dev("data", 9092, &set).unwrap().config;
        let (filter, unknown) = resolve(&config.settings.log_filter);
        assert!(unknown.is_empty(), "{unknown:?}");
        assert!(MODULES.contains(&module), "there is no module {module}");
        targets(filter).would_enable(module, &Level::DEBUG)
    }

    #[test]
    fn every_alias_sets_the_level_of_a_module() {
        for (alias, module) in ALIASES {
            assert!(debugs(&format!("{BROKER}::{alias}=debug"), module), "{alias}");
            assert!(!debugs(&format!("debug,{BROKER}::{alias}=info"), module), "{alias}");
        }
    }

    #[test]
    fn the_brokers_name_covers_its_parts() {
        let fetcher = "flowstone_replicas::replication::fetcher";
        for (filter, module, want) in [
            ("flowstone_broker=debug", fetcher, true),
            ("flowstone_broker=debug", "flowstone_base::own_rights", true),
            ("flowstone_broker=debug", "flowstone_store::journal", false),
            ("flowstone_broker::replication=debug", fetcher, true),
            ("flowstone_broker::replication=debug", "flowstone_replicas::strays", false),
            ("flowstone_broker::permissions=debug", "flowstone_security::permissions", true),
            (
                "flowstone_security::tls::stored=debug",
                "flowstone_security_settings::tls::stored",
                true,
            ),
            ("flowstone_shard=debug", "flowstone_broker::coordinator::groups", true),
            ("flowstone_shard::coordinator::log=debug", "flowstone_broker::coordinator::log", true),
            ("flowstone_shard::network=debug", "flowstone_shard::connections::client", true),
            ("flowstone_broker::metrics=debug", "flowstone_shard::counters::symptoms", true),
            ("flowstone_shard::cluster=debug", "flowstone_broker::cluster::peers", true),
            ("flowstone_shard::cluster=debug", "flowstone_broker::cluster::forward", false),
            ("flowstone_broker::tls=debug", "flowstone_broker::network::tls_renewal", true),
            ("flowstone_broker::replication::fetcher=info,flowstone_broker=debug", fetcher, false),
            ("flowstone_broker=debug,flowstone_replicas=info", fetcher, false),
            (
                "flowstone_broker=info,flowstone_broker::daemon=debug",
                "flowstone_broker::daemon::start",
                true,
            ),
        ] {
            assert_eq!(debugs(filter, module), want, "{filter}: {module}");
        }
    }
}
