//! A node's `server.properties`, read as the node reads it.

use std::fs;
use std::path::Path;

use anyhow::Context;
use flowstone_config::{Config, Loaded, Outside, Problems};

/// Where values of `config.providers` are read: in files and environment variables.
pub const OUTSIDE: Outside =
    Outside { read: flowstone_host::read_secrets, variable: |name| std::env::var(name).ok() };

/// Reads a node's configuration; warnings go to standard error. Unlike a start, it needs no JAAS lines.
pub fn load(path: &Path) -> anyhow::Result<Config> {
    read_config(path, |file| Config::load_for_tool(file, OUTSIDE))
}

/// Reads the file, and gives it to `parse`. Warnings go to standard error.
pub fn read_config(
    path: &Path,
    parse: impl FnOnce(flowstone_config::File<'_>) -> Result<Loaded, Problems>,
) -> anyhow::Result<Config> {
    let name = path.display().to_string();
    let bytes = fs::read(path).with_context(|| name.clone())?;
    let file = flowstone_config::File { name: &name, bytes: &bytes };
    let Loaded { config, warnings } = parse(file)?;
    for warning in warnings {
        eprintln!("flowstone: {warning}");
    }
    Ok(config)
}

/// The host under which others reach a listener. For a listener on all interfaces, that is this machine's name.
pub fn advertised_host(host: Option<&str>) -> String {
    host.filter(|host| !["0.0.0.0", "::"].contains(host)).map_or_else(own_host_name, str::to_owned)
}

/// The name that a listener without a host advertises.
pub fn own_host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
