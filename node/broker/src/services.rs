//! Answers what a shard asks of its broker.

use crate::broker::Broker;
use crate::network::{connection, sasl};
use crate::registry;
use crate::transactions::verification;
use bytes::Bytes;
use flowstone_base::refusal::Refusal;
use flowstone_config::Validation;
use flowstone_replicas::wakes::FetchWait;
use flowstone_runtime::Boxed;
use flowstone_shard::connections::client::{Client, ConnectionState};
use flowstone_shard::connections::end::End;
use flowstone_shard::connections::frames::Frames;
use flowstone_shard::connections::open_connections::Handle;
use flowstone_shard::connections::replies::{Pending, Reply};
use flowstone_shard::services::{Findings, Services, Writer};
use flowstone_transport::Stream;
use flowstone_types::{LeaderEpoch, Offset, PartitionId};
use flowstone_wire::mirror::RegistryRequest;
use flowstone_wire::{ErrorCode, Request};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

impl Services for Broker {
    fn log_in<'a>(
        self: Rc<Self>,
        socket: &'a Stream,
        frames: &'a mut Frames,
        state: &'a mut ConnectionState,
        first: Option<Bytes>,
    ) -> Boxed<'a, Result<(), End>> {
        Box::pin(async move { Ok(sasl::log_in(&self, socket, frames, state, first).await?) })
    }

    #[allow(clippy::async_yields_async, reason = "the queue of replies awaits the second future")]
    fn answer<'a>(
        self: Rc<Self>,
        state: &'a mut ConnectionState,
        waiting: &'a Rc<FetchWait>,
        request: Request,
    ) -> Boxed<'a, Pending> {
        Box::pin(async move { connection::answer(&self, state, waiting, request).await })
    }

    fn answer_node<'a>(
        self: Rc<Self>,
        handle: &'a Handle,
        client: &'a mut Client,
        frame: Bytes,
    ) -> Boxed<'a, Result<Reply, End>> {
        Box::pin(async move { connection::answer_node(&self, handle, client, frame).await })
    }

    fn answer_registry(
        self: Rc<Self>,
        request: RegistryRequest,
        batch: Bytes,
    ) -> Boxed<'static, Result<Range<Offset>, Refusal>> {
        Box::pin(async move { registry::leader::answer(&self, request, batch).await })
    }

    fn disconnected<'a>(
        self: Rc<Self>,
        state: &'a mut ConnectionState,
        end: &'a End,
        is_lost: bool,
    ) -> Boxed<'a, ()> {
        Box::pin(async move { connection::disconnected(&self, state, end, is_lost).await })
    }

    fn validate(
        self: Rc<Self>,
        topic: Arc<str>,
        validation: Validation,
        batch: Bytes,
    ) -> Boxed<'static, Findings> {
        Box::pin(
            async move { registry::validation::validate(&self, topic, validation, batch).await },
        )
    }

    fn verify<'a>(
        self: Rc<Self>,
        writer: &'a Writer<'a>,
        epoch_min: LeaderEpoch,
        ids: Vec<PartitionId>,
    ) -> Boxed<'a, Vec<Result<(), ErrorCode>>> {
        Box::pin(async move { verification::ask(&self, writer, epoch_min, &ids).await })
    }
}
