//! Authorization: Kafka's own answers, and a model.

mod kafka;
mod model;
