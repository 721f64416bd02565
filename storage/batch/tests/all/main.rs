//! Record batches: Kafka's own, false ones, and random ones.

mod common;
mod golden;
mod lies;
mod random;
mod stored;
