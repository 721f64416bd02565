//! Keeps the cache's memory resident only while a flushed topic needs it.
//!
//! Topics with a weaker durability go through the kernel's page cache, which can use only memory that this process leaves free.

use crate::broker::Broker;
use crate::cluster::flushed_run::has_flushed_topics;
use flowstone_runtime::{release_free_memory, spawn};
use flowstone_types::Offset;
use std::cell::Cell;
use std::rc::Rc;

/// Without flushed topics, a shard keeps one in this many of its bytes free for reuse.
const KEPT_FREE_SHARE: u64 = 16;

/// The resident memory of one shard's cache.
#[derive(Default)]
pub struct CacheMemory {
    /// The last changes of topics and of configs that `is_needed` takes into account.
    changes: Option<[Offset; 2]>,
    is_needed: bool,
    /// Whether the memory was touched since it was last released.
    is_touched: bool,
    is_touching: Rc<Cell<bool>>,
}

impl CacheMemory {
    /// Touches the memory if it is needed and `flowstone.memory.pretouch` is set. Otherwise releases a part of it.
    pub fn follow_topics(&mut self, broker: &Broker) {
        let node = &broker.node;
        let image = broker.view.image();
        // An image without this broker lacks its topics too.
        let has_partitions =
            image.brokers.contains_key(&node.id) && node.data_shards.contains(&broker.index);
        if !has_partitions || self.is_touching.get() {
            return;
        }
        let changes = [broker.view.topics_changed_at.get(), broker.view.configs_changed_at.get()];
        if self.changes.replace(changes) != Some(changes) {
            self.is_needed = has_flushed_topics(broker, &image);
        }
        if !self.is_needed {
            self.is_touched = false;
            release_free_memory((node.memory.shard_bytes / KEPT_FREE_SHARE) as usize);
        } else if !self.is_touched && node.config.settings.memory_pretouch {
            self.is_touched = true;
            self.is_touching.set(true);
            let is_touching = Rc::clone(&self.is_touching);
            let store = broker.store.clone();
            spawn(async move {
                store.touch_memory().await;
                is_touching.set(false);
            });
        }
    }
}
