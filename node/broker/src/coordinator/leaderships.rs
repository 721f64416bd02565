//! Starts and ends the coordination of groups where this shard has begun or ceased to lead a partition of
//! `__consumer_offsets`.

use crate::shard::Shard;
use flowstone_types::CONSUMER_OFFSETS;

/// Follows all leaderships that have begun or ended.
pub fn follow(shard: &Shard) {
    let (view, replicas, coordinators) = (&shard.view, &shard.replicas, &shard.coordinators);
    for id in replicas.work.take_leaderships() {
        let Some(partition) = replicas.find(id) else { continue };
        if &*partition.topic != CONSUMER_OFFSETS {
            continue;
        }
        match view.settings(id.topic) {
            Ok(settings) if partition.is_led() => {
                coordinators.take_over(partition, settings, &view.config().settings);
            }
            Ok(_) | Err(_) => coordinators.give_up(id),
        }
    }
}
