//! Client quotas (KIP-13, KIP-124, KIP-219, KIP-612). `node/rules/quotas` decides how long a client is throttled.
//!
//! A client that has used too much gets its response at once, with the throttle time. Then the
//! connection is not read until that time is over, so none of its requests waits in memory.

pub mod arrivals;
pub mod enforce;
pub mod limits;
pub mod throttled;
