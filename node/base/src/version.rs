//! The version of this process.
//!
//! The version of a build between releases names its commit. The program sets it here, so that a commit rebuilds no library.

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
