//! Gives a store to this cluster: from another cluster, or from the original whose disks this cluster has started from.
//!
//! Invariants: nothing changes while a process of another cluster writes the fence. The metadata on copied disks is outdated,
//! so their brokers get the store only after it is corrected.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::bail;
use flowstone_segments::{TopicDescription, names};
use flowstone_tiering::FenceObject;
use flowstone_wire::tiered::TieredStatus;

use super::POLL_INTERVAL;
use super::leader::{find_broker, tiered_topics};
use super::store::Store;
use crate::client::{Cluster, block_on};
use crate::commands::configs;
use crate::doctor::ask_nodes;
use crate::failure::Failure;

/// The keys that limit what a topic keeps in both tiers.
pub const RETENTION: [&str; 2] = ["retention.bytes", "retention.ms"];
pub const UNLIMITED: &str = "-1";

/// A broker that has just started waits for another copy of its cluster. Its calls take some time too.
const HOLDS_WITHIN: Duration =
    FenceObject::ANSWER_TIME_MAX.saturating_mul(2).saturating_add(Duration::from_secs(10));

/// The key and the content of the fence, and of the objects that brokers of Flowstone 0.3.0 keep.
type Claims = BTreeMap<String, Option<FenceObject>>;

/// Fails if a broker of another cluster runs, even one with this cluster's id. Without a fence, only the
/// operator can tell that the owner of the store `is_stopped`.
pub async fn require_no_other_user(
    store: &Store,
    cluster: &mut Cluster,
    is_stopped: bool,
) -> anyhow::Result<()> {
    let before = foreign_claims(store, cluster).await?;
    let longest = FenceObject::ANSWER_TIME_MAX;
    let times = before.values().map(|it| it.as_ref().map_or(longest, FenceObject::answer_time));
    let Some(answer_time) = times.max() else {
        if let Some(owner) = store.other_owner().filter(|_| !is_stopped) {
            bail!(
                "{} does not show whether the cluster {owner} still runs, as with Flowstone 0.2.0. Stop it, and add --owner-is-stopped",
                store.name
            );
        }
        return Ok(());
    };
    let seconds = answer_time.as_secs() + 1;
    eprintln!("flowstone: waiting {seconds} s for a sign that another cluster still runs.");
    flowstone_runtime::sleep(answer_time).await;
    let after = foreign_claims(store, cluster).await?;
    let token = |claim: &Option<FenceObject>| claim.as_ref().map(|it| it.token);
    if after.iter().any(|(key, it)| before.get(key).map(token) != Some(token(it))) {
        bail!(
            "another cluster still uses {}. Stop that cluster, or give this one a copy of the store",
            store.name
        );
    }
    Ok(())
}

/// Whether a broker lacks the store, and not only because it has just started.
pub fn is_shut_out(cluster: &mut Cluster) -> Result<bool, Failure> {
    // Brokers claim a store only once their cluster has had a tiered topic.
    let may_claim = !tiered_topics(cluster, &[])?.is_empty();
    let deadline = Instant::now() + HOLDS_WITHIN;
    loop {
        let is_lacking = broker_without_store(cluster, Duration::ZERO)?.is_some();
        let is_out = |it: TieredStatus| it.lacks_store() && it.is_shut_out;
        if find_broker(cluster, Duration::ZERO, |it| it.is_some_and(is_out))?.is_some() {
            return Ok(true);
        }
        if !is_lacking || !may_claim {
            return Ok(false);
        }
        if Instant::now() >= deadline {
            return Ok(true);
        }
        sleep(POLL_INTERVAL);
    }
}

/// The limits of a topic's retention that its description in the store lacks. They may be outdated, and delete records.
pub fn outdated_retention(
    cluster: &mut Cluster,
    stored: &TopicDescription,
) -> Result<BTreeMap<String, String>, Failure> {
    let found = configs::of_topics(cluster, std::slice::from_ref(&stored.name), &RETENTION)?;
    let limits = found.into_values().flatten();
    let is_outdated = |(key, value): &(String, String)| {
        value.trim() != UNLIMITED && stored.configs.get(key) != Some(value)
    };
    Ok(limits.filter(is_outdated).collect())
}

/// Makes these limits of a topic unlimited, and prints the former values.
pub fn lift_retention(
    cluster: &mut Cluster,
    topic: &str,
    limits: &BTreeMap<String, String>,
) -> anyhow::Result<()> {
    let unlimited = limits.keys().map(|key| (key.clone(), UNLIMITED.to_owned()));
    // Without uploads, the local retention must be the total one.
    let is_copy_disabled = tiered_topics(cluster, &[])?
        .iter()
        .any(|it| it.layout.name == topic && it.is_copy_disabled);
    let local = RETENTION.map(|key| (format!("local.{key}"), "-2".to_owned()));
    let lifted = unlimited.chain(local.into_iter().filter(|_| is_copy_disabled));
    block_on(cluster.alter_topic_configs(topic, &lifted.collect(), &[]))?;
    tell_retention(topic, limits);
    Ok(())
}

/// Says that a topic's retention is unlimited, and which retention its `former` configs had.
pub fn tell_retention(topic: &str, former: &BTreeMap<String, String>) {
    let earlier = RETENTION.iter().filter_map(|key| Some(format!(" {key}={}", former.get(*key)?)));
    let earlier = Some(earlier.collect::<String>()).filter(|it| !it.is_empty());
    let earlier = earlier.map_or_default(|it| format!(" It had{it}."));
    eprintln!("flowstone: {topic} keeps all records until you set its retention.{earlier}");
}

/// Returns once all brokers hold the store. Call it after [`require_no_other_user`].
pub async fn let_brokers_claim(store: &Store, cluster: &mut Cluster) -> anyhow::Result<()> {
    if broker_without_store(cluster, Duration::ZERO)?.is_some() {
        let keys: Vec<String> = foreign_claims(store, cluster).await?.into_keys().collect();
        Box::pin(store.objects.delete(&keys)).await?;
    }
    if let Some(id) = broker_without_store(cluster, cluster.timeout + HOLDS_WITHIN)? {
        bail!("broker {id} cannot take over {}. `flowstone tiered status` shows why", store.name);
    }
    Ok(())
}

/// The objects that no running broker of this cluster has written.
async fn foreign_claims(store: &Store, cluster: &mut Cluster) -> anyhow::Result<Claims> {
    let mut claims = Claims::new();
    for object in store.objects.list_all(names::BROKERS).await? {
        if let Some(content) = store.objects.get_if_present(&object.key).await? {
            claims.insert(object.key, FenceObject::decode(&content));
        }
    }
    cluster.refresh(Some(&[]))?;
    let running: Vec<i32> = cluster.brokers.keys().copied().collect();
    let nodes = ask_nodes(cluster, &running);
    let own: Vec<_> = running.iter().filter_map(|id| Some(nodes.get(id)?.incarnation)).collect();
    claims.retain(|_, claim| claim.as_ref().is_none_or(|it| !own.contains(&it.writer)));
    Ok(claims)
}

fn broker_without_store(cluster: &mut Cluster, wait: Duration) -> Result<Option<i32>, Failure> {
    find_broker(cluster, wait, |status| status.is_some_and(|it| it.lacks_store()))
}
