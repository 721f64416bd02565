//! Tells partitions which records a follower has acknowledged, without reading them.
//!
//! The fetch does not wait for the partitions of other shards. A partition with news fires the
//! fetch's watch, and the next round reads it. A partition that has moved to another shard fires
//! the watch too. That read finds the acknowledgement missing, and asks for another request.

use crate::shard::Shard;
use flowstone_partition::FollowerFetch;
use flowstone_replicas::fetch::places::Places;
use flowstone_replicas::fetch::reader::Reader;
use flowstone_replicas::fetch::session::PartitionKey;
use flowstone_replicas::fetch::watch::WatchRef;
use flowstone_types::PartitionId;
use std::collections::BTreeMap;
use std::rc::Rc;

/// An acknowledgement for a partition of another shard.
type Flush = (PartitionId, FollowerFetch, WatchRef);

/// Tells the resting partitions which records the current request has acknowledged.
pub async fn tell(shard: &Shard, places: &mut Places<PartitionKey>, reader: &Reader) {
    let mut by_owner = BTreeMap::<usize, Vec<Flush>>::new();
    places.take_flushed(|id, place| {
        let fetch = reader.follower_fetch(&place.wanted).expect("only followers acknowledge");
        match shard.owners.of(id) {
            owner if owner == shard.index => tell_here(shard, id, &fetch, place.watch()),
            owner => by_owner.entry(owner).or_default().push((id, fetch, place.watch().clone())),
        }
    });
    for (owner, flushes) in by_owner {
        let tell_all = move |owner: &Rc<Shard>| {
            for (id, fetch, watch) in &flushes {
                tell_here(owner, *id, fetch, watch);
            }
        };
        Box::pin(shard.mail.send(owner, Box::new(tell_all))).await;
    }
}

fn tell_here(shard: &Shard, id: PartitionId, fetch: &FollowerFetch, watch: &WatchRef) {
    let partition = shard.replicas.find(id).filter(|_| !shard.owners.is_held(id));
    if partition.is_none_or(|partition| partition.follower_flushed(fetch)) {
        shard.replicas.work.waiting.fire(watch);
    }
}
