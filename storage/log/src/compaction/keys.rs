//! The last offset of each key in the dirty part of a log.
//!
//! A key is known by 96 bits of its SipHash. The secret of the hash is new in each pass, so no
//! producer can make two keys collide. In a pass over ten million keys, the probability of an
//! accidental collision is 10^-15.

use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use core::hint::black_box;
use flowstone_batch::{BatchError, Limits, each_key};
use flowstone_types::Offset;
use siphasher::sip128::SipHasher13;

/// Three words of the hash, then the offset minus [`KeyMap::before`]. A free slot has offset 0.
type Slot = [u32; 4];

/// The slots of this many keys are loaded from memory together. Loading them one at a time takes
/// two thirds of a pass.
const KEYS_AT_ONCE: usize = 64;

/// The hash of a key, and the first slot in which the key may be.
#[derive(Clone, Copy)]
pub(super) struct Key {
    hash: [u32; 3],
    first_slot: u32,
}

/// A record, with the hash of its key.
#[derive(Clone, Copy)]
pub(super) struct Hashed {
    pub offset: Offset,
    pub key: Option<Key>,
    pub is_tombstone: bool,
}

/// A hash table of fixed size, with linear probing.
pub struct KeyMap {
    hasher: SipHasher13,
    slots: Vec<Slot>,
    len: usize,
    len_max: usize,
    /// The offset before the first record in the map. Slots store their offsets relative to it.
    before: Offset,
}

impl KeyMap {
    /// Bytes of a slot.
    pub const SLOT_BYTES: usize = size_of::<Slot>();

    /// A map for up to `keys_max` keys, limited to `load_factor` of `bytes_max`. The map always has
    /// room for one key.
    pub fn new(keys_max: u64, bytes_max: usize, load_factor: f64, secret: [u8; 16]) -> Self {
        let slots_max = (bytes_max / Self::SLOT_BYTES).clamp(2, u32::MAX as usize);
        let len_max = ((slots_max as f64 * load_factor) as usize).clamp(1, slots_max - 1);
        let len_max = len_max.min(keys_max.max(1) as usize);
        Self {
            hasher: SipHasher13::new_with_key(&secret),
            slots: vec![[0; 4]; slots_max.min(2 * len_max)],
            len: 0,
            len_max,
            before: Offset::ZERO,
        }
    }

    /// Calls `visit` with each record of a whole batch, in order.
    pub(super) fn each_record(
        &mut self,
        batch: &Bytes,
        mut visit: impl FnMut(&mut Self, Hashed),
    ) -> Result<(), BatchError> {
        let mut visit_all = |map: &mut Self, waiting: &mut Vec<Hashed>| {
            let keys = waiting.iter().filter_map(|record| record.key);
            black_box(keys.fold(0, |any, key| any | map.slots[key.first_slot as usize][3]));
            waiting.drain(..).for_each(|record| visit(map, record));
        };
        let mut waiting = Vec::with_capacity(KEYS_AT_ONCE);
        each_key(batch, &Limits::default(), |record| {
            let key = record.key.map(|key| self.key(key));
            waiting.push(Hashed { offset: record.offset, key, is_tombstone: record.is_tombstone });
            if waiting.len() == KEYS_AT_ONCE {
                visit_all(self, &mut waiting);
            }
        })?;
        visit_all(self, &mut waiting);
        Ok(())
    }

    /// Notes the last offset of a key. Offsets must grow from call to call. Returns `false` if the map has no room for it.
    #[must_use]
    pub(super) fn put(&mut self, key: Key, offset: Offset) -> bool {
        if self.len == 0 {
            self.before = offset.plus(-1);
        }
        let Ok(relative) = u32::try_from(offset.0 - self.before.0) else { return false };
        let at = self.find(key);
        let [a, b, c] = key.hash;
        let known = self.slots[at][3];
        assert!(relative > known, "offsets grow");
        if known == 0 {
            if self.len == self.len_max {
                return false;
            }
            self.len += 1;
        }
        self.slots[at] = [a, b, c, relative];
        true
    }

    /// The last offset of a key.
    pub(super) fn get(&self, key: Key) -> Option<Offset> {
        if self.len == 0 {
            return None;
        }
        let relative = self.slots[self.find(key)][3];
        (relative > 0).then(|| self.before.plus(i64::from(relative)))
    }

    /// The number of keys.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether the map has no key.
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    fn key(&self, key: &[u8]) -> Key {
        let hash = self.hasher.hash(key);
        Key {
            hash: [hash.h1 as u32, (hash.h1 >> 32) as u32, hash.h2 as u32],
            first_slot: (((hash.h2 >> 32) * self.slots.len() as u64) >> 32) as u32,
        }
    }

    /// The key's slot, or the free slot that the key would get. One slot is always free.
    fn find(&self, key: Key) -> usize {
        let mut at = key.first_slot as usize;
        let [a, b, c] = key.hash;
        loop {
            let slot = &self.slots[at];
            if slot[3] == 0 || (slot[0] == a && slot[1] == b && slot[2] == c) {
                return at;
            }
            at = if at + 1 == self.slots.len() { 0 } else { at + 1 };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_map_takes_only_the_keys_that_it_has() {
        let mut map = KeyMap::new(u64::MAX, 1_600, 0.9, [7; 16]);
        let taken =
            (0..100_u8).take_while(|key| map.put(map.key(&[*key]), Offset(i64::from(*key))));
        assert_eq!(taken.count(), 90);
        assert!(map.put(map.key(&[3]), Offset(500)));
        let found = [0, 3, 89, 90].map(|key| map.get(map.key(&[key])).map(|offset| offset.0));
        assert_eq!(found, [Some(0), Some(500), Some(89), None]);
    }

    #[test]
    fn the_smallest_map_takes_one_key_at_any_offset() {
        let mut map = KeyMap::new(0, 0, 0.0, [7; 16]);
        let first = Offset(1 << 40);
        assert!(map.put(map.key(b""), first));
        assert!(!map.put(map.key(b"other"), first.plus(1)));
        assert!(!map.put(map.key(b""), first.plus(1 << 32)), "too far from the first offset");
        assert_eq!(map.get(map.key(b"")), Some(first));
    }
}
