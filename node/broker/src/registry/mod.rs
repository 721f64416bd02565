//! The shell of the schema registry. node/rules/registry decides.
//!
//! Each broker that uses the registry follows `_schemas`, and has a table of it. A request is decided on that table. A change is
//! one batch, which the leader appends only if the log still ends where the table does. So no id names two schemas, and there is
//! no election.
//!
//! | job | modules |
//! |---|---|
//! | HTTP | `listener` accepts, `connection` reads and sends, `logins` finds the principal |
//! | one request | `calls` decides it, and appends its records |
//! | the table | `follower` keeps it current with what `log` reads |
//! | ids | `ids` keeps the highest one in the cluster's metadata |
//! | Produce | `validation` checks the records of a batch |
//! | the topic | `topic` finds its leader and its owner, and creates it; `leader` is what the leader does |

mod calls;
mod connection;
mod follower;
mod ids;
pub mod leader;
pub mod listener;
mod log;
mod logins;
pub mod state;
mod topic;
pub mod validation;

pub use follower::{caught_up, compiled, table};
pub use topic::is_reserved;
