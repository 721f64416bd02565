//! Evaluates Rego policies in this process.
//!
//! An [`Evaluator`] has a thread of its own, so a slow policy delays no shard and no TLS handshake. The thread also reads the
//! files again when they change.

mod builtins;
mod evaluator;
mod files;
mod json;
mod patterns;
mod policy;
mod sprintf;

pub use evaluator::Evaluator;
pub use policy::PolicyError;
