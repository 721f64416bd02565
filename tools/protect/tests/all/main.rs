//! The field rules. Every secret that a test plants has the word SECRET.

mod batches;
mod common;
mod json;
mod planted;
mod schemas;
mod settings;
