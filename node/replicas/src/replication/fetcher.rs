//! Fetches the records of this shard's followers from their leaders.
//!
//! A *source* is a leader together with a class of replicas, such as those that are far behind.
//! Each source has one connection and one fetch session. A replica stays in the session until it
//! has an error or another source, so a request has work only for the replicas that have changed.
//! Each request has a task, which starts the task of the next request before it waits for its
//! response.
//!
//! Invariant: before a request is sent, the replicas that no longer follow this leader in this
//! epoch have left the session. That matters because the leader counts each request as a fetch of
//! all replicas in the session.

use super::answers::take;
use super::broker_address;
use super::context::Context;
use super::follower_session::{Answer, Asking, Session};
use super::ranges;
use super::response_size::ResponseSize;
use super::work::{Class, Source};
use crate::partition::Partition;
use flowstone_base::life::Stage;
use flowstone_base::node::Node;
use flowstone_config::Settings;
use flowstone_links::{Address, CallError, Link, Links};
use flowstone_partition::{FetchError, FetchPosition};
use flowstone_runtime::local::Notify;
use flowstone_runtime::{deadline, now, spawn, turn_began, yield_now};
use flowstone_store::Log;
use flowstone_types::{Instant, LeaderEpoch, Offset, PartitionId, millis};
use flowstone_wire::ErrorCode;
use flowstone_wire::fetch::{FollowerPartition, FollowerRequest, LeaderAnswer, LeaderResponse};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use tracing::{info, warn};

/// The fetcher lets other tasks run after it has appended this many bytes.
const COPIED_AT_ONCE: usize = 1 << 20;
/// The high watermark in the request of a follower that does not report its own.
const UNTOLD: Offset = Offset(i64::MAX);
/// If a log directory finishes no write, a fetcher waits this long for it. Then the fetcher skips
/// its replicas, so that replicas in other log directories continue.
const HANGS_AFTER: Duration = Duration::from_secs(1);

/// Starts a fetcher for each source, until the node stops. `links` carry the short requests besides
/// fetches, such as those for a leader's offsets.
pub async fn run(context: Rc<Context>, links: Rc<Links>) {
    let work = &context.replicas.work;
    let mut started = BTreeSet::new();
    while context.base.life.stage() < Stage::Stopping {
        let more = work.fetches_wait.notified();
        ranges::ask(&context, &links);
        ranges::ask_peers(&context, &links);
        for (source, changed) in work.sources() {
            if started.insert(source) {
                Fetcher::start(&context, source, changed);
            }
        }
        more.await;
        // Let more replicas ask for a fetch first, so that one request serves many.
        yield_now().await;
    }
}

/// Fetches from one source.
struct Fetcher {
    context: Rc<Context>,
    source: Source,
    link: RefCell<Option<Link>>,
    session: RefCell<Session>,
    size: RefCell<ResponseSize>,
    /// Notified when a replica has changed, or a request has ended.
    changed: Rc<Notify>,
    /// The last list of changed replicas. It is kept to reuse its memory.
    spare_ids: Cell<Vec<PartitionId>>,
    /// The replicas whose replication throttle must be checked again after the next response.
    throttled: RefCell<Vec<PartitionId>>,
    /// Whether the last request failed.
    is_failing: Cell<bool>,
}

impl Fetcher {
    /// Starts a fetcher. Its tasks keep it alive until the node stops.
    fn start(context: &Rc<Context>, source: Source, changed: Rc<Notify>) {
        let fetcher = Self {
            context: Rc::clone(context),
            source,
            link: RefCell::default(),
            session: RefCell::default(),
            size: RefCell::new(ResponseSize::new(&context.responses)),
            changed,
            spare_ids: Cell::default(),
            throttled: RefCell::default(),
            is_failing: Cell::new(false),
        };
        Rc::new(fetcher).spawn_request();
    }

    fn spawn_request(self: Rc<Self>) {
        spawn(async move {
            let Some(asking) = self.next_request().await else { return };
            Rc::clone(&self).spawn_request();
            match self.call(&asking).await {
                _ if self.responses_before(&asking).is_none() => {}
                Ok(response) if response.error_code == 0 => self.handle(&asking, response).await,
                // The leader has lost the session.
                Ok(_) if asking.is_incremental() => self.session.borrow_mut().reset(),
                Ok(response) => {
                    let error = ErrorCode::from_number(response.error_code);
                    self.failed(error.map_or("an unknown error", ErrorCode::name));
                }
                Err(why) => self.failed(&why),
            }
            if self.session.borrow().counts().replicas == 0 {
                self.size.borrow_mut().release();
            }
            for id in self.throttled.take() {
                self.context.replicas.work.fetch(self.source, id);
            }
            self.changed.notify_all();
        });
    }

    /// Waits until a request is due. `None` if the node stops.
    async fn next_request(&self) -> Option<Asking> {
        while self.context.base.life.stage() < Stage::Stopping {
            let changed = self.changed.notified();
            self.update_session();
            let now = now();
            let due = self.session.borrow().due(now);
            if due <= now {
                return Some(self.session.borrow_mut().ask());
            }
            deadline(due, changed).await;
        }
        None
    }

    /// Updates the fetch session with the replicas that have changed.
    fn update_session(&self) {
        let Context { base, replicas, .. } = &*self.context;
        let mut ids = replicas.work.take_fetches(self.source, self.spare_ids.take());
        if ids.is_empty() {
            self.spare_ids.set(ids);
            return;
        }
        ids.sort_unstable();
        ids.dedup();
        // If consumers read from followers, this follower reports its high watermark, so that the
        // leader sends a newer one at once.
        let tells_high_watermark = base.view.config().settings.reads_from_near_replicas();
        for &id in &ids {
            let mut position = replicas.find(id).and_then(|it| self.position(&it));
            if !tells_high_watermark && let Some(position) = &mut position {
                position.high_watermark = UNTOLD;
            }
            self.session.borrow_mut().set(id, position);
        }
        self.spare_ids.set(ids);
        // Close the link to a leader that has failed. Otherwise, a replica that fetches from that
        // broker again would wait for a request from before the failure.
        if self.session.borrow().counts().replicas == 0
            && !base.view.image().is_active(self.source.leader)
            && let Some(link) = self.link.take()
        {
            self.session.borrow_mut().reset();
            self.size.borrow_mut().release();
            link.close("the broker is not active");
        }
    }

    /// The position from which a replica fetches. `None` if it does not fetch from this source now.
    fn position(&self, partition: &Partition) -> Option<FetchPosition> {
        let base = &self.context.base;
        let is_in_isr = || {
            let image = base.view.image();
            let told = image.topics.partition(partition.id);
            told.is_some_and(|told| told.isr.contains(&base.node.id))
        };
        let position = partition.fetch_position()?;
        if partition.source() != Some(self.source) || partition.puts_fetch_off(is_in_isr) {
            return None;
        }
        if self.hangs_at(&partition.log).is_some_and(|at| at <= now()) {
            partition.fetch_after(HANGS_AFTER);
            return None;
        }
        if partition.may_be_put_off() {
            self.throttled.borrow_mut().push(partition.id);
        }
        Some(position)
    }

    /// When this log's directory counts as hanging, so that a response stops waiting for it. `None`
    /// if the directory takes more records now. A broker's only directory never counts as hanging.
    fn hangs_at(&self, log: &Log) -> Option<Instant> {
        let has_others = self.context.base.node.dirs.len() > 1;
        log.no_room_since()
            .map(|since| if has_others { since.after(HANGS_AFTER) } else { Instant::NEVER })
    }

    /// Waits until the log's directory takes more records. This wait limits the memory of unflushed
    /// records. Returns `false` if the disk hangs.
    async fn room(&self, log: &Log) -> bool {
        while let Some(at) = self.hangs_at(log) {
            if at <= now() || deadline(at, log.room()).await == Some(false) {
                return false;
            }
        }
        true
    }

    async fn call(&self, asking: &Asking) -> Result<LeaderResponse, String> {
        let link = self.link()?;
        let config = self.context.base.view.config();
        let settings = &config.settings;
        let timeout = millis(settings.replica_socket_timeout_ms);
        let usual = millis(settings.replica_fetch_wait_ms_max);
        let lag = millis(settings.replica_lag_time_ms_max);
        // A session with many replicas may wait longer than `replica.fetch.wait.max.ms`, up to
        // `limit`. With `replica.fetch.min.bytes` above 1, that would also delay records.
        let limit = if settings.replica_fetch_bytes_min > 1 { usual } else { lag.min(timeout) / 2 };
        let wait = self.session.borrow().wait(usual, limit);
        let max_bytes =
            self.size.borrow_mut().for_request(settings.replica_fetch_response_bytes_max);
        let request = request(&self.context.base.node, settings, wait, max_bytes, asking);
        let response = link.fetch(&request, timeout).await;
        if matches!(response, Err(CallError::TimedOut { .. })) {
            self.size.borrow_mut().timed_out(max_bytes);
        }
        response.map_err(|why| why.to_string())
    }

    /// The link to the leader. A new link is made if the leader's address has changed.
    fn link(&self) -> Result<Link, String> {
        let Context { base, to_brokers, .. } = &*self.context;
        let listener = &base.view.config().inter_broker_listener;
        let image = base.view.image();
        let address = broker_address::host_and_port(&image, self.source.leader, listener);
        let (host, port) = address.ok_or_else(|| format!("it has no listener {listener}"))?;
        let mut link = self.link.borrow_mut();
        link.take_if(|link| link.address().host != host || link.address().port != port);
        let address = || Address { host: host.to_owned(), port };
        let client_id = || format!("broker-{}-fetcher-{}", base.node.id, self.source.class as u8);
        Ok(link.get_or_insert_with(|| Link::new(address(), client_id(), to_brokers)).clone())
    }

    fn responses_before(&self, asking: &Asking) -> Option<u64> {
        self.session.borrow().responses_before(asking)
    }

    /// Gives a response to its replicas, after the responses before it.
    async fn handle(&self, asking: &Asking, response: LeaderResponse) {
        loop {
            match self.responses_before(asking) {
                None => return,
                Some(0) => break,
                Some(_) => self.changed.notified().await,
            }
        }
        if self.is_failing.replace(false) {
            info!(leader = self.source.leader.0, "fetching from this broker has resumed");
        }
        let LeaderResponse { session_id, pipelining: leader, partitions, .. } = response;
        let had_records = partitions.iter().any(|(_, answer)| has_records(answer));
        if had_records && self.source.class == Class::Current {
            self.context.base.node.status.record_flow.note(turn_began());
        }
        let before = self.session.borrow().counts();
        let answers = self.session.borrow_mut().answered(asking, session_id, leader, partitions);
        let mut copied = 0;
        let mut yields_at = COPIED_AT_ONCE;
        for answer in answers {
            if copied >= yields_at {
                yields_at = copied + COPIED_AT_ONCE;
                yield_now().await;
            }
            copied += self.give(asking, answer).await;
        }
        // An empty response says nothing about the backlog if it overlapped with a response that
        // had records. So it does not change the size of the next response.
        if had_records || leader.is_none_or(|it| it.has_waited) {
            let config = self.context.base.view.config();
            self.size
                .borrow_mut()
                .answered(copied, config.settings.replica_fetch_response_bytes_max);
        }
        if self.responses_before(asking).is_some() {
            self.session.borrow_mut().handled(leader, had_records, before, now());
        }
    }

    /// Gives an answer to its replica. Returns the number of bytes of records.
    async fn give(&self, asking: &Asking, (id, answer): Answer) -> usize {
        let leave = || self.session.borrow_mut().set(id, None);
        let Some(partition) = self.context.replicas.find(id) else {
            leave();
            return 0;
        };
        let has_room = !answer.as_ref().is_some_and(has_records) || self.room(&partition.log).await;
        let Some(asked) = self.session.borrow().position(id, asking) else { return 0 };
        let mut copied = 0;
        let mut stays = false;
        match answer {
            None => partition.fetch_failed(&asked, FetchError::Other),
            Some(_) if !has_room => {
                partition.cannot_copy(&asked, "its disk does not finish earlier writes");
            }
            Some(answer) => {
                let code = answer.error_code;
                let by = self.source.leader.0;
                self.context.base.own_rights.note(
                    code,
                    format_args!("broker {by}"),
                    "ClusterAction on the cluster",
                );
                copied = answer.records.len();
                let end = take(&partition, &asked, answer);
                let position = partition.replica().fetch_position().filter(|_| code == 0);
                if let Some(position) = position.as_ref().filter(|_| copied > 0)
                    && !self.session.borrow_mut().appended(id, asking, end, position)
                {
                    self.context.replicas.work.fetch(self.source, id);
                }
                stays = position.is_some();
            }
        }
        if !stays {
            leave();
        }
        copied
    }

    /// A whole request failed. The replicas try again after `replica.fetch.backoff.ms`.
    fn failed(&self, why: &str) {
        let all = self.session.borrow_mut().remove_all();
        if !all.is_empty() && !self.is_failing.replace(true) {
            warn!(
                leader = self.source.leader.0,
                partitions = all.len(),
                "cannot fetch from this broker; will try again: {why}"
            );
        }
        for (id, position) in all {
            if let Some(partition) = self.context.replicas.find(id) {
                partition.fetch_failed(&position, FetchError::Other);
            }
        }
    }
}

fn has_records(answer: &LeaderAnswer) -> bool {
    !answer.records.is_empty()
}

fn request<'a>(
    node: &Node,
    settings: &Settings,
    wait: Duration,
    max_bytes: i32,
    asking: &'a Asking,
) -> FollowerRequest<'a> {
    let partition = |(id, position): &(PartitionId, FetchPosition)| FollowerPartition {
        id: *id,
        current_leader_epoch: position.leader_epoch,
        fetch_offset: position.offset,
        last_fetched_epoch: position.last_fetched_epoch.unwrap_or(LeaderEpoch::NONE),
        log_start: position.log_start,
        high_watermark: position.high_watermark,
    };
    FollowerRequest {
        replica: node.id,
        broker_epoch: node.broker_epoch(),
        max_wait_ms: i32::try_from(wait.as_millis()).unwrap_or(i32::MAX),
        min_bytes: settings.replica_fetch_bytes_min,
        max_bytes,
        partition_max_bytes: settings.replica_fetch_bytes_max,
        session_id: asking.id,
        session_epoch: asking.epoch,
        acknowledgement: &asking.acknowledgement,
        partitions: asking.named.iter().map(partition).collect(),
        forgotten: &asking.forgotten,
    }
}
