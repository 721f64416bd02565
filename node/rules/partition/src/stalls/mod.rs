//! What a broker does about a stall before Kafka's timeouts end it.
//!
//! Invariant: clocks decide only when a step is taken. Each step is safe at any time, and keeps the floor of the ISR
//! ([`flowstone_metadata::floor`]).
//!
//! | file | what it decides |
//! |---|---|
//! | `timing.rs` | the times that follow from `flowstone.silence.ms` |
//! | `silence.rs` | whether another broker is silent |
//! | `silent_followers.rs` | which silent followers leave the ISR |
//! | `disk.rs` | whether a disk is slow |
//! | `standing.rs` | whether this broker may have been replaced as a leader |
//! | `cut_off.rs` | when a leader sends its clients away |

mod cut_off;
mod disk;
mod silence;
mod silent_followers;
mod standing;
mod timing;

pub(crate) use cut_off::CutOff;
pub use cut_off::FetchTimeouts;
pub use disk::{DiskSample, DiskSpeed, DiskWatch, TestWrite};
pub use silence::{Hearing, Silence};
pub use standing::{Doubt, Evidence, Judgement, QuorumRole, Standing, Verdict};
pub use timing::{Check, Lateness, Timing};
