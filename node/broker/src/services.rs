//! Answers what a shard asks of its broker.

use crate::broker::Broker;
use crate::transactions::verification;
use flowstone_shard::services::{Services, Verifying, Writer};
use flowstone_types::{LeaderEpoch, PartitionId};
use std::rc::Rc;

impl Services for Broker {
    fn verify<'a>(
        self: Rc<Self>,
        writer: &'a Writer<'a>,
        epoch_min: LeaderEpoch,
        ids: Vec<PartitionId>,
    ) -> Verifying<'a> {
        Box::pin(async move { verification::ask(&self, writer, epoch_min, &ids).await })
    }
}
