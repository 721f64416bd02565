//! Kafka's requests and responses, in the notation of `flowstone_schema`.
//!
//! `generate.py` writes `generated/` from Kafka's message definitions. [`share`], [`share_state`] and [`streams`] are written by
//! hand, because several of their messages share one struct, which Kafka defines anew for each message.

#![no_std]

extern crate alloc;

#[macro_use]
mod macros;

mod entities;
#[allow(missing_docs, reason = "the names are those of Kafka's protocol guide")]
mod generated;
pub mod share;
pub mod share_state;
pub mod streams;

pub use entities::{BrokerId, GroupId, ProducerId, TopicName, TransactionalId};
pub use generated::*;
pub use share::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, ShareAcknowledgeRequest,
    ShareAcknowledgeResponse, ShareFetchRequest, ShareFetchResponse,
};
pub use share_state::{
    DeleteShareGroupStateRequest, DeleteShareGroupStateResponse, InitializeShareGroupStateRequest,
    InitializeShareGroupStateResponse, ReadShareGroupStateRequest, ReadShareGroupStateResponse,
    ReadShareGroupStateSummaryRequest, ReadShareGroupStateSummaryResponse,
    WriteShareGroupStateRequest, WriteShareGroupStateResponse,
};
pub use streams::{
    StreamsGroupDescribeRequest, StreamsGroupDescribeResponse, StreamsGroupHeartbeatRequest,
    StreamsGroupHeartbeatResponse,
};
