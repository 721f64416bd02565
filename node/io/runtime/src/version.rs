//! The version of this process.
//!
//! Each program sets its version here, so that neither a commit nor a new version rebuilds a library.

use std::sync::OnceLock;

static VERSION: OnceLock<&str> = OnceLock::new();

/// Sets the version. The first call counts.
pub fn set(version: &'static str) {
    VERSION.get_or_init(|| version);
}

/// The version. The simulator sets none, so its seeds play the same after a release.
pub fn current() -> &'static str {
    VERSION.get().copied().unwrap_or("unknown")
}
