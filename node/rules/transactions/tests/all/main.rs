//! The rules of the transaction coordinator.

mod epochs;
mod harness;
mod random;
mod records;
mod rules;
