//! The registry's tests, in one program.

mod access;
mod harness;
mod random;
mod records;
mod routes;
mod scale;
mod takeover;
mod validation;

#[global_allocator]
static ALLOCATOR: flowstone_held::Counting = flowstone_held::Counting;
