//! Decisions by a policy of the Open Policy Agent, instead of ACLs.
//!
//! A decision may take long, and handlers do not wait when they ask for a permission. So the questions of a request are
//! answered before its handler runs, and its connection remembers the answers. Only that connection waits.
//!
//! | file | what it does |
//! |---|---|
//! | `decisions.rs` | asks the [`source`], with a cache and limits; says what holds when it has no answer |
//! | `input.rs` | the document that a policy sees |
//! | `remembered.rs` | the answers that a connection has |

pub mod decisions;
mod input;
pub mod remembered;

pub use flowstone_security_settings::policy::source;
