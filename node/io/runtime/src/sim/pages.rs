//! What the simulated kernel knows of lent pages.
//!
//! Linux never says when it is done with a page that was spliced: a proxy may keep it in a pipe for any time. So here the
//! kernel refers to a lent page until the page is discarded. To write it before that is a failure of the run.

use crate::memory::{Lent, Loan, PAGE_BYTES, simulate_cache};
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Range;

/// The memory of all simulated shards together.
const CACHE_BYTES: usize = 32 << 20;
/// Far less than a huge page, so that a short run reuses many chunks.
const CHUNK_BYTES: usize = 64 << 10;

thread_local! {
    /// The pages that the kernel refers to. `None` in a world that lends none.
    static LENT: RefCell<Option<BTreeSet<usize>>> = const { RefCell::new(None) };
}

/// From now on, this world's records are in a cache and are lent.
pub fn begin() {
    LENT.set(Some(BTreeSet::new()));
    simulate_cache(Some((CACHE_BYTES, CHUNK_BYTES)));
}

/// Ends that with the world.
pub fn end() {
    if LENT.take().is_some() {
        simulate_cache(None);
    }
}

/// Splices a part, if it can be lent. Returns what the peer will receive, which holds the loan and not the buffer.
pub fn splice(part: &Bytes) -> Option<Bytes> {
    let lent = Lent::of(part.clone())?;
    with_lent(|all| all.extend(pages(lent.as_ptr().addr(), lent.len())));
    Some(Bytes::from_owner(Unread { bytes: lent.to_vec(), _loan: lent.into_loan() }))
}

/// Notes that these addresses have new pages.
pub fn discarded(address: usize, bytes: usize) {
    with_lent(|all| {
        for page in pages(address, bytes) {
            all.remove(&page);
        }
    });
}

/// Checks that these addresses may be written.
pub fn will_write(address: usize, bytes: usize) {
    with_lent(|all| {
        let is_free = all.range(pages(address, bytes)).next().is_none();
        assert!(is_free, "a lent page is reused while the kernel may refer to it");
    });
}

fn with_lent(change: impl FnOnce(&mut BTreeSet<usize>)) {
    LENT.with_borrow_mut(|all| all.as_mut().map(change));
}

fn pages(address: usize, bytes: usize) -> Range<usize> {
    address / PAGE_BYTES..(address + bytes).div_ceil(PAGE_BYTES)
}

struct Unread {
    bytes: Vec<u8>,
    _loan: Loan,
}

impl AsRef<[u8]> for Unread {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
