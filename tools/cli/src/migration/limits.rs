//! Kafka's limits on connections and fetch sessions. Each shard of a Flowstone follower has its own connection and its own
//! session with each leader, where a Kafka follower has `num.replica.fetchers`.

use flowstone_config::Config;

use super::effective::Effective;
use crate::finding::{Finding, State};

/// The shards that the node would have on this host.
pub fn shards(config: &Config) -> usize {
    let listed = config.settings.cpus.as_deref().and_then(|it| flowstone_host::parse_cpus(it).ok());
    let of_host = || std::thread::available_parallelism().map_or(1, usize::from);
    let cpus = listed.map_or_else(of_host, |cpus| cpus.len());
    config.settings.shards.map_or(cpus, |shards| shards as usize)
}

/// Judges the limits of this node, which the other brokers usually have too.
pub fn check(effective: &Effective, shards: usize, brokers: usize) -> Vec<Finding> {
    let limit = |key| effective.of_kafka(key).and_then(|text| text.parse::<usize>().ok());
    let of_all_followers = shards * brokers.saturating_sub(1);
    if of_all_followers == 0 {
        return Vec::new();
    }
    // An override may be for the brokers' addresses.
    let has_overrides = !effective.flowstone.connections_per_ip.is_empty();
    let per_ip = if has_overrides { State::Warning } else { State::Wrong };
    let limits = [
        ("max.connections.per.ip", shards, per_ip),
        // Followers may exceed these two. They then displace clients.
        ("max.connections", of_all_followers, State::Warning),
        ("max.incremental.fetch.session.cache.slots", of_all_followers, State::Warning),
    ];
    let judge = |(key, needed, state): (&'static str, usize, State)| {
        // Brokers have further connections, and clients need their share.
        let limit = limit(key).filter(|limit| *limit < 2 * needed)?;
        let found = format!("{key} is {limit}, and followers with {shards} shards need {needed}");
        let advice =
            format!("Raise it to {} on all brokers, or lower flowstone.shards.", 2 * needed);
        let state = if limit <= needed { state } else { State::Warning };
        Some(Finding::new("limits", state, found, &advice))
    };
    limits.into_iter().filter_map(judge).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::migration::effective::tests::effective;

    #[test]
    fn limits_are_compared_with_the_shards() {
        let states = |set: &str, shards, brokers| -> Vec<State> {
            let defaults =
                "max.connections.per.ip=2147483647 max.incremental.fetch.session.cache.slots=1000";
            let effective = effective(defaults, set, &set.replace(' ', "\n"));
            check(&effective, shards, brokers).into_iter().map(|it| it.state).collect()
        };
        let hundred = "max.connections.per.ip=100";
        let overridden = format!("{hundred} max.connections.per.ip.overrides=10.0.0.1:500");
        assert_eq!(states("", 128, 3), []);
        assert_eq!(states(hundred, 16, 3), []);
        assert_eq!(states(hundred, 128, 1), []);
        assert_eq!(states(hundred, 128, 3), [State::Wrong]);
        assert_eq!(states(&overridden, 128, 3), [State::Warning]);
        assert_eq!(states("", 128, 9), [State::Warning]);
    }
}
