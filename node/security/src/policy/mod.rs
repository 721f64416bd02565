//! Decisions by a policy of the Open Policy Agent, instead of ACLs.
//!
//! A decision may take long, and handlers do not wait when they ask for a permission. So the questions of a request are
//! answered before its handler runs, and its connection remembers the answers. Only that connection waits.
//!
//! | file | what it does |
//! |---|---|
//! | `source.rs` | who decides: an OPA server, or Rego files in this process |
//! | `decisions.rs` | asks it, with a cache and limits; says what holds when it has no answer |
//! | `input.rs` | the document that a policy sees |
//! | `remembered.rs` | the answers that a connection has |

pub mod decisions;
mod input;
pub mod remembered;
pub mod source;
