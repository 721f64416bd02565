//! Metadata records, images and deltas, beside what Apache Kafka writes.

mod apache;
mod delta;
mod image;
mod levels;
mod random;
mod records;
