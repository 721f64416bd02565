//! Gives a store to this cluster: from another cluster, or from the original whose disks this cluster has started from.
//!
//! Invariants: nothing changes while a process of another cluster writes its object. The metadata on copied disks is outdated,
//! so their brokers get the store only after it is corrected.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::bail;
use flowstone_objects::ObjectError;
use flowstone_segments::names;
use flowstone_tiering::ClaimObject;
use flowstone_wire::tiered::TieredStatus;

use super::POLL_INTERVAL;
use super::leader::{COPY_DISABLED, tiered_topics};
use super::store::Store;
use crate::client::{Cluster, block_on};
use crate::commands::configs;
use crate::doctor::ask_nodes;
use crate::failure::Failure;
use crate::survey;

/// The keys that limit what a topic keeps in both tiers.
pub const RETENTION: [&str; 2] = ["retention.bytes", "retention.ms"];
pub const UNLIMITED: &str = "-1";

/// A broker notices that its object has changed, and then waits for another copy of itself. Its calls take some time too.
const HOLDS_WITHIN: Duration =
    ClaimObject::ANSWER_TIME_MAX.saturating_mul(2).saturating_add(Duration::from_secs(4));

/// The key and the content of each broker's object.
type Claims = BTreeMap<String, Option<ClaimObject>>;

/// Fails if a broker of another cluster runs, even one with this cluster's id. Without objects of its brokers, only the
/// operator can tell that the owner of the store `is_stopped`.
pub async fn require_no_other_user(
    store: &Store,
    cluster: &mut Cluster,
    is_stopped: bool,
) -> anyhow::Result<()> {
    let before = foreign_claims(store, cluster).await?;
    let longest = ClaimObject::ANSWER_TIME_MAX;
    let times = before.values().map(|it| it.map_or(longest, |it| it.answer_time()));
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
    if let Some((key, _)) = after.iter().find(|(key, it)| before.get(*key) != Some(*it)) {
        bail!(
            "broker {} of another cluster still uses {}. Stop that cluster, or give this one a copy of the store",
            key.trim_start_matches(names::BROKERS),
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
        let without = brokers_without_store(cluster)?;
        if without.values().any(|it| it.is_shut_out) {
            return Ok(true);
        }
        if without.is_empty() || !may_claim {
            return Ok(false);
        }
        if Instant::now() >= deadline {
            return Ok(true);
        }
        sleep(POLL_INTERVAL);
    }
}

/// Makes the retention of these topics unlimited, and prints the former values.
pub fn lift_retention(cluster: &mut Cluster, topics: &[String]) -> anyhow::Result<()> {
    let keys = [RETENTION[0], RETENTION[1], COPY_DISABLED];
    for (name, mut limits) in configs::of_topics(cluster, topics, &keys)? {
        let is_copy_disabled =
            limits.get(COPY_DISABLED).is_some_and(|it| it.trim().eq_ignore_ascii_case("true"));
        limits.retain(|key, value| RETENTION.contains(&key.as_str()) && value.trim() != UNLIMITED);
        if !limits.is_empty() {
            let mut lifted: BTreeMap<_, _> =
                limits.keys().map(|key| (key.clone(), UNLIMITED.to_owned())).collect();
            // Without uploads, the local retention must be the total one.
            let local = RETENTION.map(|key| (format!("local.{key}"), "-2".to_owned()));
            lifted.extend(local.into_iter().filter(|_| is_copy_disabled));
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

/// Returns once all brokers hold the store. Call it after [`require_no_other_user`].
pub async fn let_brokers_claim(store: &Store, cluster: &mut Cluster) -> anyhow::Result<()> {
    if !brokers_without_store(cluster)?.is_empty() {
        let keys: Vec<String> = foreign_claims(store, cluster).await?.into_keys().collect();
        Box::pin(store.objects.delete(&keys)).await?;
    }
    let deadline = Instant::now() + cluster.timeout + HOLDS_WITHIN;
    while let Some(id) = brokers_without_store(cluster)?.into_keys().next() {
        if Instant::now() >= deadline {
            bail!(
                "broker {id} cannot take over {}. `flowstone tiered status` shows why",
                store.name
            );
        }
        sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// The objects that no running broker of this cluster has written.
async fn foreign_claims(store: &Store, cluster: &mut Cluster) -> anyhow::Result<Claims> {
    let mut claims = Claims::new();
    for object in Box::pin(store.objects.list_all(names::BROKERS, None)).await? {
        match Box::pin(store.objects.get(&object.key, None)).await {
            Err(ObjectError::NotFound(_)) => {}
            content => _ = claims.insert(object.key, ClaimObject::decode(&content?)),
        }
    }
    cluster.refresh(Some(&[]))?;
    let running: Vec<i32> = cluster.brokers.keys().copied().collect();
    let nodes = ask_nodes(cluster, &running);
    let own: Vec<_> = running.iter().filter_map(|id| Some(nodes.get(id)?.incarnation)).collect();
    claims.retain(|_, claim| claim.is_none_or(|it| !own.contains(&it.incarnation)));
    Ok(claims)
}

fn brokers_without_store(cluster: &mut Cluster) -> Result<BTreeMap<i32, TieredStatus>, Failure> {
    let mut all = BTreeMap::new();
    for id in cluster.brokers.keys().copied().collect::<Vec<_>>() {
        let status = survey::tiered(cluster, id)?;
        let status = status.filter(TieredStatus::lacks_store);
        all.extend(status.map(|it| (id, it)));
    }
    Ok(all)
}
