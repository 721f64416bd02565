//! Gives a store to a cluster that has started from copied disks, unless its original still runs.
//!
//! Invariant: such a cluster's retention may be outdated, so it is lifted before the brokers may delete.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::bail;
use flowstone_wire::tiered::TieredStatus;

use super::leader::tiered_topics;
use super::store::Store;
use crate::client::{Cluster, block_on};
use crate::commands::configs;
use crate::failure::Failure;
use crate::survey;

/// The keys that limit what a topic keeps in both tiers.
pub const RETENTION: [&str; 2] = ["retention.bytes", "retention.ms"];
pub const UNLIMITED: &str = "-1";
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A broker's problem advises one of these if another copy of its disks has used the store.
const REMEDIES: [&str; 2] = ["flowstone tiered restore", "flowstone tiered discard"];
/// A broker reads its object every ten seconds, and then waits twice as long for another copy of itself.
const HOLDS_WITHIN: Duration = Duration::from_secs(45);

/// Returns once the brokers of the store's cluster may change the store. Call it before a command changes the store.
pub async fn take_from_original(store: &Store, cluster: &mut Cluster) -> anyhow::Result<()> {
    let topics: Vec<_> =
        tiered_topics(cluster, &[])?.into_iter().map(|it| it.layout.name).collect();
    // Brokers claim a store only once their cluster has a tiered topic.
    if !topics.is_empty() && is_shut_out(cluster)? {
        lift_retention(cluster, &topics)?;
        let_brokers_claim(store, cluster).await?;
    }
    Ok(())
}

/// Whether a broker lacks the store, and not only because it has just started.
pub fn is_shut_out(cluster: &mut Cluster) -> Result<bool, Failure> {
    let deadline = Instant::now() + HOLDS_WITHIN;
    while let Some((_, status)) = broker_without_store(cluster)? {
        if REMEDIES.iter().any(|it| status.problem.contains(it)) || Instant::now() >= deadline {
            return Ok(true);
        }
        sleep(POLL_INTERVAL);
    }
    Ok(false)
}

/// Makes the retention of these topics unlimited, and prints the former values.
pub fn lift_retention(cluster: &mut Cluster, topics: &[String]) -> anyhow::Result<()> {
    for (name, mut limits) in configs::of_topics(cluster, topics, &RETENTION)? {
        limits.retain(|key, value| RETENTION.contains(&key.as_str()) && value.trim() != UNLIMITED);
        if !limits.is_empty() {
            let lifted = limits.keys().map(|key| (key.clone(), UNLIMITED.to_owned())).collect();
            block_on(cluster.alter_topic_configs(&name, &lifted, &[]))?;
            tell_retention(&name, &limits);
        }
    }
    Ok(())
}

/// Says that a topic's retention is unlimited, and which retention its `former` configs had.
pub fn tell_retention(topic: &str, former: &BTreeMap<String, String>) {
    let earlier = RETENTION.iter().filter_map(|key| Some(format!(" {key}={}", former.get(*key)?)));
    let earlier = Some(earlier.collect::<String>()).filter(|it| !it.is_empty());
    let earlier = earlier.map(|it| format!(" It had{it}.")).unwrap_or_default();
    eprintln!("flowstone: {topic} keeps all records until you set its retention.{earlier}");
}

/// Returns once all brokers hold the store. A running original takes its objects back, and then this fails.
pub async fn let_brokers_claim(store: &Store, cluster: &mut Cluster) -> anyhow::Result<()> {
    if broker_without_store(cluster)?.is_some() {
        Box::pin(store.release_brokers()).await?;
    }
    let deadline = Instant::now() + cluster.timeout + HOLDS_WITHIN;
    while let Some((id, _)) = broker_without_store(cluster)? {
        if Instant::now() >= deadline {
            bail!(
                "broker {id} cannot take over {}: the original of this cluster may still run. `flowstone tiered status` shows why",
                store.name
            );
        }
        sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// A broker that may not change the store, although it should. Older releases do not tell.
fn broker_without_store(cluster: &mut Cluster) -> Result<Option<(i32, TieredStatus)>, Failure> {
    for id in cluster.brokers.keys().copied().collect::<Vec<_>>() {
        let status = survey::tiered(cluster, id)?;
        if let Some(it) = status.filter(|it| it.can_restore && !it.holds_store && !it.is_read_only)
        {
            return Ok(Some((id, it)));
        }
    }
    Ok(None)
}
