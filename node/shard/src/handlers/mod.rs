//! Produce and Fetch, and what the handlers of all APIs share.
//!
//! `serve` returns a boxed future, because an `async fn` is compiled in the crate that awaits it.

pub mod call;
pub(crate) mod dispatch;
pub mod fetch;
mod fetch_response;
pub mod produce;
mod produce_checks;
pub mod produce_errors;
mod produce_mirror;
mod produce_moved;
mod produce_paused;
pub mod produce_registry;
mod produce_room;
mod produce_tiered;
