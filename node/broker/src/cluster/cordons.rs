//! Applies `cordoned.log.dirs`, at the start and when the dynamic config changes.

use flowstone_config::Config;
use flowstone_store::LogDir;
use tracing::info;

/// Cordons the directories that `config` names, and no others.
pub fn apply(dirs: &[LogDir], config: &Config) {
    for dir in dirs {
        let is_cordoned = config.is_cordoned(&dir.path().to_string_lossy());
        if is_cordoned != dir.is_cordoned() {
            let how = if is_cordoned { "is cordoned" } else { "is no longer cordoned" };
            info!(dir = %dir.path().display(), "a log directory {how}");
            dir.cordon(is_cordoned);
        }
    }
}
