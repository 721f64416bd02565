//! Which ids may have been given out, also where no SCHEMA record shows them. All contexts share one counter.
//!
//! Compaction removes a permanently deleted schema, so the value of a NOOP record keeps the highest id. `_schemas` may also lose
//! records, or be a copy that lacks the newest ones. Records of other topics still name those ids, so new ids then skip ahead.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::limits::NUMBER_MAX;
use crate::table::Table;

/// New ids skip at least so many. Fewer must have been given out after the highest id that is still known.
const SKIP_MIN: u64 = 1_000_000;
/// They skip up to so many more, so that two copies of one source continue at different ids.
const SKIP_SPREAD: u64 = 20_000_000;

/// Where `_schemas` comes from.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct TopicOrigin {
    /// Changes when `_schemas` is another topic, or was promoted.
    pub identity: u64,
    /// Whether the topic was mirrored or restored, or is empty although other topics may name ids.
    pub is_copy: bool,
    /// The highest id that this cluster has seen in any `_schemas`.
    pub highest_id: u32,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UsedIds {
    /// Of the topic to which this was written.
    identity: u64,
    /// Every context continues above this id, also a context that a copy has lost.
    floor: u32,
    /// By context, where they are above the floor. Only Flowstone 0.4.0 writes any, and it requires the member.
    highest_ids: BTreeMap<String, u32>,
}

impl UsedIds {
    pub fn highest(&self) -> u32 {
        self.highest_ids.values().copied().fold(self.floor, u32::max).min(NUMBER_MAX)
    }
}

impl Table {
    /// The highest id of all contexts that the records show, also of schemas that are gone.
    pub const fn highest_id(&self) -> u32 {
        self.highest_id
    }

    /// Whether the last NOOP value was written to this very topic. If so, new ids need no new NOOP record.
    pub(crate) fn knows(&self, origin: TopicOrigin) -> bool {
        self.used_ids.as_ref().is_some_and(|used| used.identity == origin.identity)
    }

    /// The highest id that may have been given out.
    pub(crate) fn highest_used_id(&self, origin: TopicOrigin) -> u32 {
        let is_original = self.knows(origin) || (self.used_ids.is_none() && !origin.is_copy);
        if is_original && self.highest_id >= origin.highest_id {
            return self.highest_id;
        }
        let highest = self.highest_id.max(origin.highest_id);
        let spread = (origin.identity.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) % SKIP_SPREAD;
        (u64::from(highest) + SKIP_MIN + spread).min(NUMBER_MAX.into()) as u32
    }

    pub(crate) fn used_ids_now(&self, origin: TopicOrigin) -> UsedIds {
        let floor = self.highest_used_id(origin);
        UsedIds { identity: origin.identity, floor, highest_ids: BTreeMap::new() }
    }
}
