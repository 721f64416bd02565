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
    let Some(path) = name.strip_prefix(BROKER) else { return Vec::new() };
    PARTS.iter().map(|part| format!("{part}{path}")).filter(|name| exists(name)).collect()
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
            ("flowstone_shard=debug", "flowstone_broker::coordinator::groups", false),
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
