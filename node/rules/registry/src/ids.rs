//! Which ids may have been given out, also where no SCHEMA record shows them.
//!
//! Compaction removes a permanently deleted schema, and a copy of `_schemas` may lack its newest records. Records of other topics
//! still name those ids. So the value of a NOOP record keeps the highest ids.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::limits::NUMBER_MAX;
use crate::table::Table;

/// A copy skips at least so many ids. Its source must have given out fewer since the last record that was copied.
const SKIP_MIN: u64 = 1_000_000;
/// It skips up to so many more, so that two copies of one source continue at different ids.
const SKIP_SPREAD: u64 = 20_000_000;

/// Where `_schemas` comes from.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct TopicOrigin {
    /// Changes when `_schemas` is another topic, or was promoted.
    pub identity: u64,
    /// Whether the topic was mirrored or restored, or is empty although other topics may name ids.
    pub is_copy: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UsedIds {
    /// Of the topic to which this was written.
    identity: u64,
    /// Every context continues above this id, also a context that a copy has lost.
    floor: u32,
    /// By context, where they are above the floor.
    pub highest_ids: BTreeMap<String, u32>,
}

impl Table {
    /// Whether the last NOOP value was written to this very topic. If so, new ids need no new NOOP record.
    pub(crate) fn knows(&self, origin: TopicOrigin) -> bool {
        self.used_ids.as_ref().is_some_and(|used| used.identity == origin.identity)
    }

    /// The highest id of a context that may have been given out.
    pub(crate) fn highest_id(&self, context: &str, origin: TopicOrigin) -> u32 {
        self.contexts.get(context).map_or(0, |it| it.highest_id).max(self.floor(origin))
    }

    pub(crate) fn used_ids_now(&self, origin: TopicOrigin) -> UsedIds {
        let floor = self.floor(origin);
        let above = self.contexts.iter().filter(|(_, context)| context.highest_id > floor);
        let highest_ids = above.map(|(name, it)| (name.to_string(), it.highest_id)).collect();
        UsedIds { identity: origin.identity, floor, highest_ids }
    }

    fn floor(&self, origin: TopicOrigin) -> u32 {
        let recorded = self.used_ids.as_ref().map_or(0, |used| used.floor);
        if self.knows(origin) || (self.used_ids.is_none() && !origin.is_copy) {
            return recorded;
        }
        let highest = self.contexts.values().map(|it| it.highest_id).fold(recorded, u32::max);
        let spread = (origin.identity.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) % SKIP_SPREAD;
        (u64::from(highest) + SKIP_MIN + spread).min(NUMBER_MAX.into()) as u32
    }
}
