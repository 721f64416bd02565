//! Matches names against the regular expression of a client, beside the shards.
//!
//! Matching takes linear time, but a large expression can need a millisecond for each byte. So the names are matched in
//! steps, and the requests take turns.

use flowstone_runtime::offload_costly;
use std::sync::Arc;

/// A step ends with the name that reaches this many bytes.
const STEP_BYTES: usize = 2 << 10;

/// The items whose names match, in their order.
pub(super) async fn matching<T: Send + 'static>(
    items: impl IntoIterator<Item = T>,
    name: fn(&T) -> &str,
    is_match: impl Fn(&str) -> bool + Send + Sync + 'static,
) -> Vec<T> {
    let mut items = items.into_iter().peekable();
    let mut matching = Vec::new();
    let is_match = Arc::new(is_match);
    while items.peek().is_some() {
        let mut some = Vec::new();
        let mut bytes = 0;
        let is_match = Arc::clone(&is_match);
        while let Some(item) = items.next_if(|_| bytes < STEP_BYTES) {
            bytes += name(&item).len();
            some.push(item);
        }
        let step = offload_costly(move || {
            some.retain(|item| is_match(name(item)));
            some
        });
        matching.extend(step.await);
    }
    matching
}
