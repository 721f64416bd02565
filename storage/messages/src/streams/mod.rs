//! The requests and responses of streams groups (KIP-1071). The group coordinator stores parts of them in its records.

mod describe;
mod heartbeat;
mod parts;

pub use describe::*;
pub use heartbeat::*;
pub use parts::*;

flowstone_schema::answered! {
    StreamsGroupHeartbeatRequest by StreamsGroupHeartbeatResponse,
    StreamsGroupDescribeRequest by StreamsGroupDescribeResponse,
}
