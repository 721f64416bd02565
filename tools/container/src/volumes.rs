//! Where the data is. A container formats new directories by itself, so a changed path could hide the data of earlier starts.

use flowstone_config::Config;

use crate::settings::DEFAULT;
use crate::{Files, Settings};

/// The image declares a volume here, as apache/kafka and cp-kafka do.
const LOG_DIR: &str = "/var/lib/kafka/data";
/// The log directories of the images, each with the paths at which users mount its volume.
const LOG_DIRS: [(&str, &[&str]); 4] = [
    ("/bitnami/kafka/data", &["/bitnami", "/bitnami/kafka", "/bitnami/kafka/data"]),
    ("/tmp/kraft-combined-logs", &["/tmp/kraft-combined-logs"]),
    ("/tmp/kafka-logs", &["/tmp/kafka-logs"]),
    (LOG_DIR, &[]),
];
const METADATA_LOG: &str = "__cluster_metadata-0";

/// Chooses a formatted directory, or else the one on a volume. Warns of data and volumes that the node does not use.
pub(crate) fn choose(settings: &mut Settings, files: &dyn Files, warnings: &mut Vec<String>) {
    let formatted = LOG_DIRS.iter().find(|(dir, _)| files.exists(&meta(dir)));
    let mounted = || LOG_DIRS.iter().find(|(_, paths)| paths.iter().any(|it| files.is_volume(it)));
    if settings.get("log.dir").is_none() {
        settings.fill("log.dirs", formatted.or_else(mounted).map_or(LOG_DIR, |it| it.0), DEFAULT);
    }
    let key = settings.get("log.dirs").map_or("log.dir", |_| "log.dirs");
    let used = [settings.list(key), settings.list("metadata.log.dir")].concat();
    let shown = used.join(", ");
    for (dir, paths) in LOG_DIRS {
        let is_unused =
            |path: &str| files.is_volume(path) && !used.iter().any(|it| it.starts_with(path));
        if files.exists(&meta(dir)) && used.iter().all(|it| it.trim_end_matches('/') != dir) {
            warnings.push(format!(
                "the data in {dir} is not served, because this node uses {shown}. To serve it, set KAFKA_LOG_DIRS={dir}"
            ));
        } else if let Some(volume) = paths.iter().find(|it| is_unused(it)) {
            warnings.push(format!(
                "the volume at {volume} gets no data, because this node uses {shown}. The data may be lost when the container is removed"
            ));
        }
    }
}

/// Refuses the data of a broker with ZooKeeper, and a new metadata log that would replace the cluster's topics and ACLs.
pub fn check_directories(
    config: &Config,
    host_name: &str,
    files: &dyn Files,
) -> Result<(), String> {
    let metadata_dir = &config.metadata_dir;
    let is_new = !files.exists(&meta(metadata_dir));
    let is_only_voter = (config.roles.controller && config.static_voters.len() == 1)
        || crate::is_standalone(config, host_name);
    for dir in config.all_dirs() {
        let Ok(bytes) = files.read(&meta(dir)) else { continue };
        // Kafka's move to KRaft leaves that version in the file.
        let has_moved = files.exists(&format!("{metadata_dir}/{METADATA_LOG}"));
        if !has_moved && String::from_utf8_lossy(&bytes).lines().any(|line| line == "version=0") {
            return Err(format!(
                "{dir} has the data of a broker with ZooKeeper. Migrate it to KRaft with Apache Kafka 3.9 first, or use an empty volume"
            ));
        }
        if !is_new {
            continue;
        }
        let names = files.list(dir).unwrap_or_default();
        if names.iter().any(|it| it == METADATA_LOG) {
            return Err(format!(
                "the metadata log is in {dir}, and not in {metadata_dir}. Set KAFKA_METADATA_LOG_DIR={dir}"
            ));
        }
        if is_only_voter && names.iter().any(|it| is_partition(it)) {
            return Err(format!(
                "{dir} has partitions, but {metadata_dir} has no metadata log, and there is no other controller. Mount the volume \
                 with the metadata log there, or use empty volumes for a new cluster"
            ));
        }
    }
    Ok(())
}

fn is_partition(name: &str) -> bool {
    name.rsplit_once('-').is_some_and(|(_, index)| index.parse::<u32>().is_ok())
}

fn meta(dir: &str) -> String {
    format!("{dir}/meta.properties")
}
