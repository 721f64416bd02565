//! Where values of `config.providers` are read, as by the node.

use flowstone_config::Outside;

/// Files and environment variables.
pub const OUTSIDE: Outside =
    Outside { read: flowstone_host::read_secrets, variable: |name| std::env::var(name).ok() };
