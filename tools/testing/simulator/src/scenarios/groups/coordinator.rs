//! A client's connection to the coordinator of its group.
//!
//! A connection begins with an OffsetFetch, which a replaced coordinator does not answer. So the coordinator of a connection
//! knows all that the client was told before. That answer waits for the ISR, which can take longer than a session. Once members
//! must stay in their group, a DescribeGroups takes its place.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use flowstone_runtime::{deadline, now};
use flowstone_wire::client::Request;
use flowstone_wire::messages::{DescribeGroupsRequest, GroupId};
use flowstone_wire::{ErrorCode, string};

use super::ledger::Ledger;
use super::{Partition, Run, SESSION};
use crate::client::{Client, offset_fetch_request};
use crate::workload::code;

/// The error of a request that may or may not have been carried out.
pub const LOST: ErrorCode = ErrorCode::NetworkException;
/// A JoinGroup may wait for the rebalance timeout.
const TIME_LIMIT: Duration = SESSION.saturating_add(Duration::from_millis(500));
/// So short that a member mostly finds a new coordinator before its session ends.
const FIND_LIMIT: Duration = Duration::from_millis(200);

pub struct Coordinator {
    run: Rc<Run>,
    group: &'static str,
    client: Option<Client>,
    /// The run's moves of the coordinator when the connection began.
    moves: u32,
    /// The connections that have ended.
    pub ended: u32,
    /// Whether a request has timed out. It may arrive at any later time, with what the member had then.
    pub has_late_request: bool,
}

impl Coordinator {
    pub fn new(run: &Rc<Run>, group: &'static str) -> Self {
        let run = Rc::clone(run);
        Self { run, group, client: None, moves: 0, ended: 0, has_late_request: false }
    }

    /// Whether the last request was answered.
    pub const fn is_connected(&self) -> bool {
        self.client.is_some()
    }

    /// Whether another broker has been the coordinator since the connection began.
    /// The connection outlasts that if its broker is the coordinator again before the next request.
    pub fn was_replaced(&self) -> bool {
        self.moves != self.run.moves.get()
    }

    /// Sends the request once. All errors that a client retries are [`LOST`].
    pub async fn ask<R: Request>(
        &mut self,
        version: i16,
        request: &R,
        code_of: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, ErrorCode> {
        let mut client = match self.client.take() {
            Some(client) => client,
            None => self.find().await.ok_or(LOST)?,
        };
        let sent = now();
        let response = client.ask(version, request).await.map_err(|_| LOST);
        self.has_late_request |= now().since(sent) >= TIME_LIMIT;
        let code = response.as_ref().map_or(LOST, |it| code(code_of(it)));
        if code.is_retriable() && code != ErrorCode::UnknownTopicOrPartition {
            self.ended += 1;
            return Err(LOST);
        }
        self.client = Some(client);
        if code == ErrorCode::None { response } else { Err(code) }
    }

    /// The coordinator must have the last acknowledged commit of the partition, or a later one.
    pub async fn check_offset(
        &mut self,
        ledger: &RefCell<Ledger>,
        partition: Partition,
    ) -> Result<(), ErrorCode> {
        let floor = ledger.borrow_mut().commits(partition).floor();
        let request = offset_fetch_request(self.group, partition.0, partition.1);
        let response = self.ask(7, &request, |it| match it.error_code {
            0 => it.topics[0].partitions[0].error_code,
            code => code,
        });
        let offset = response.await?.topics[0].partitions[0].committed_offset;
        let checked = ledger.borrow_mut().commits(partition).is(floor, offset);
        checked.unwrap_or_else(|violation| panic!("{}, {partition:?}: {violation}", self.group));
        Ok(())
    }

    async fn find(&mut self) -> Option<Client> {
        let addresses = &self.run.addresses;
        let first = self.run.coordinator.get();
        for at in (first..first + addresses.len()).map(|at| at % addresses.len()) {
            let confirmed = async {
                let mut client = Client::connect(addresses[at], TIME_LIMIT).await.ok()?;
                let code = if self.run.is_over.get() {
                    let ids = vec![GroupId(string(self.group))];
                    let request = DescribeGroupsRequest::default().with_groups(ids);
                    client.ask(5, &request).await.ok()?.groups[0].error_code
                } else {
                    let request = offset_fetch_request(self.group, "", 0);
                    client.ask(7, &request.with_topics(Some(Vec::new()))).await.ok()?.error_code
                };
                (code == 0).then_some(client)
            };
            if let Some(Some(client)) = deadline(now().after(FIND_LIMIT), confirmed).await {
                let has_moved = self.run.coordinator.replace(at) != at;
                self.moves = self.run.moves.get() + u32::from(has_moved);
                self.run.moves.set(self.moves);
                return Some(client);
            }
        }
        None
    }
}
