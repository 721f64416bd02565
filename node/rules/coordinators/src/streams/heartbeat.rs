//! StreamsGroupHeartbeat: members join, report their tasks, or leave.

use super::group::{Draft, Member};
use super::records::StreamsGroupMemberMetadataValue as Metadata;
use super::request::{StreamsBeat, StreamsHeartbeat};
use super::task::{Task, listed};
use super::topology::{Configured, StoredTopology};
use crate::consumer::{JOIN_EPOCH, metadata_hash};
use crate::error::{Error, Failure};
use crate::members::Report;
use crate::request::Text;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use flowstone_messages::streams::{
    Endpoint, KeyValue, Status, StatusCode, StreamsGroupHeartbeatResponse, Topology,
};
use flowstone_types::millis;

/// How often members report their task offsets. This is Kafka's default.
const TASK_OFFSET_INTERVAL_MS: i32 = 60_000;

impl Draft<'_> {
    /// Handles a request that [`StreamsHeartbeat::check`] has accepted.
    pub fn heartbeat(&mut self, mut heartbeat: StreamsHeartbeat) -> Result<StreamsBeat, Failure> {
        let topology = heartbeat.request.topology.take();
        let request = &heartbeat.request;
        let owned = heartbeat.owned();
        let id = Text::from(&*request.member_id);
        let instance = request.instance_id.as_deref();
        let epoch = request.member_epoch;
        let owned = owned.as_deref();
        let joins = epoch == JOIN_EPOCH;
        let mut changed = false;
        if joins {
            if self.group.members().is_empty() {
                let delay = millis(self.config.initial_rebalance_delay_ms);
                self.group.values.delayed_until = self.now.clock.after(delay);
            }
            changed = self.admit(&id, instance, false)?;
        } else {
            let statics = &self.group.statics;
            let member = (statics.identify(self.group.members(), &id, instance))
                .map_err(|error| statics.stranger(error, &request.group_id, &id, instance))?;
            if epoch > 0 {
                member.current.check_epoch(epoch, owned)?;
            }
        }
        if request.shutdown_application {
            self.group.values.shutdown_by.get_or_insert_with(|| id.clone());
        }
        if epoch < 0 {
            self.leave(&id, epoch);
            let response = StreamsGroupHeartbeatResponse {
                member_id: id.to_string(),
                member_epoch: epoch,
                ..StreamsGroupHeartbeatResponse::default()
            };
            return Ok(StreamsBeat { response, missing_topics: Vec::new() });
        }
        let before = self.member(&id).clone();
        if let Some(metadata) = updated(&before.metadata, &heartbeat, topology.as_ref()) {
            self.put(&id, Some(Member { metadata: Arc::new(metadata), ..before.clone() }));
            changed = true;
        }
        let stored = self.accept(topology)?;
        self.check_growth()?;
        let configured = self.update_group_epoch(&stored, changed)?;
        check_tasks(&configured, owned.unwrap_or_default())?;
        if let Some(offsets) = &request.task_offsets {
            self.note_task_offsets(&id, offsets, &stored);
        }
        let delay = self.update_target(&stored, &configured);
        self.reconcile(&id, Report { epoch: (!joins).then_some(epoch), owned, may_lag: false });
        self.hear_from(&id);
        let must_tell = self.must_tell(&id, &before, owned) || joins;

        let member = self.member(&id);
        let mut response = StreamsGroupHeartbeatResponse {
            member_id: id.to_string(),
            member_epoch: member.current.epoch,
            heartbeat_interval_ms: self.settings.heartbeat_interval_ms,
            task_offset_interval_ms: TASK_OFFSET_INTERVAL_MS,
            status: Some(self.statuses(member, &stored, &configured, delay)),
            endpoint_information_epoch: self.group.endpoints_epoch(),
            ..StreamsGroupHeartbeatResponse::default()
        };
        if must_tell {
            let tasks = listed(member.current.assigned.keys());
            response.active_tasks = Some(tasks.active_tasks);
            response.standby_tasks = Some(tasks.standby_tasks);
            response.warmup_tasks = Some(tasks.warmup_tasks);
        }
        if request.endpoint_information_epoch != response.endpoint_information_epoch {
            response.partitions_by_user_endpoint =
                Some(self.group.endpoints(&stored, self.cluster));
        }
        Ok(StreamsBeat { response, missing_topics: configured.missing.clone() })
    }

    /// The first member sets the group's topology. Later members must have the same, or an older epoch.
    fn accept(&mut self, topology: Option<Topology>) -> Result<Arc<StoredTopology>, Failure> {
        let values = &mut self.group.values;
        match (&values.stored, topology.map(StoredTopology::new)) {
            (None, Some(new)) => Ok(values.stored.insert(Arc::new(new)).clone()),
            (None, None) => {
                let message = "The group has no topology. The member must rejoin.";
                Err(Failure::new(Error::FencedMemberEpoch, message))
            }
            (Some(old), Some(new))
                if new.topology.epoch >= old.topology.epoch && !old.is_same(&new) =>
            {
                Err(Failure::new(Error::InvalidRequest, "Topology updates are not supported yet."))
            }
            (Some(old), _) => Ok(old.clone()),
        }
    }

    /// Raises the group epoch if the members have `changed`, or the topics, or the number of standbys.
    fn update_group_epoch(
        &mut self,
        stored: &StoredTopology,
        changed: bool,
    ) -> Result<Arc<Configured>, Failure> {
        let values = &mut self.group.values;
        let epochs = &mut self.group.epochs;
        let version = Some(self.cluster.topics_version());
        let mut hash = epochs.metadata_hash;
        if epochs.topics_version != version {
            hash = metadata_hash(stored.required.iter(), self.cluster);
            epochs.topics_version = version;
        }
        let has_new_topics = hash != epochs.metadata_hash;
        let configured = match &values.configured {
            Some(configured) if !has_new_topics => configured.clone(),
            _ => values.configured.insert(Arc::new(stored.configure(self.cluster)?)).clone(),
        };
        let validated_epoch = if configured.problem.is_none() { stored.topology.epoch } else { -1 };
        let basis = (validated_epoch, Some(self.config.standby_replicas));
        if changed || has_new_topics || basis != (values.validated_epoch, values.standby_replicas) {
            epochs.raise(hash, self.now);
            (values.validated_epoch, values.standby_replicas) = basis;
        }
        Ok(configured)
    }

    /// Computes the target assignment of the group epoch. Returns the config that delays it, if one does.
    fn update_target(
        &mut self,
        stored: &Arc<StoredTopology>,
        configured: &Arc<Configured>,
    ) -> Option<&'static str> {
        let epochs = self.group.epochs;
        if epochs.assignment == epochs.group {
            return None;
        } else if self.now.clock < self.group.values.delayed_until {
            return Some("initial rebalance delay");
        } else if epochs.was_assigned_within(self.settings.assignment_interval_ms, self.now) {
            return Some("assignment interval");
        }
        if self.is_target_due() {
            self.begin_assignment(Arc::clone(stored), Arc::clone(configured));
        }
        None
    }

    fn reconcile(&mut self, id: &Text, report: Report<'_, Task>) {
        let member = self.member(id);
        let target_epoch = self.group.epochs.assignment;
        let is_taken = |task: &Task| self.group.is_taken(task, member);
        if member.is_at_rest(report, target_epoch, is_taken) {
            return;
        }
        if let Some(next) = member.step(report, target_epoch, self.now.clock, |_| true, is_taken) {
            self.put(id, Some(next));
        }
    }

    fn statuses(
        &self,
        member: &Member,
        stored: &StoredTopology,
        configured: &Configured,
        delay: Option<&str>,
    ) -> Vec<Status> {
        let own = member.metadata.topology_epoch;
        let current = stored.topology.epoch;
        let stale = (own < current).then(|| {
            StatusCode::StaleTopology.with(format!(
                "The member's topology epoch {own} is behind the group's topology epoch {current}."
            ))
        });
        let delayed = delay.map(|config| {
            let detail = format!("Assignment delayed due to the configured {config}.");
            StatusCode::AssignmentDelayed.with(detail)
        });
        let shutdown = self.group.values.shutdown_by.as_ref().map(|id| {
            StatusCode::ShutdownApplication.with(format!(
                "Streams group member {id:.300} encountered a fatal error and requested a shutdown for the entire application."
            ))
        });
        [stale, delayed, configured.problem.clone(), shutdown].into_iter().flatten().collect()
    }
}

/// While the group has a problem, members may still have the tasks of an earlier assignment.
fn check_tasks(configured: &Configured, owned: &[Task]) -> Result<(), Failure> {
    for Task { subtopology, partition, .. } in owned.iter().filter(|_| configured.problem.is_none())
    {
        let message = match configured.tasks.get(subtopology) {
            Some(count) if (0..*count).contains(partition) => continue,
            Some(count) => format!(
                "Task {partition} for subtopology {subtopology} is invalid. Number of tasks for this subtopology: {count}"
            ),
            None => format!("Subtopology {subtopology} does not exist in the topology."),
        };
        return Err(Failure::new(Error::InvalidRequest, message));
    }
    Ok(())
}

/// The member's metadata after the request. `None` if nothing changes, as in nearly every heartbeat.
fn updated(
    old: &Metadata,
    StreamsHeartbeat { request, client_id, client_host }: &StreamsHeartbeat,
    topology: Option<&Topology>,
) -> Option<Metadata> {
    let endpoint =
        |it: &Endpoint| Endpoint { host: it.host.clone(), port: it.port, ..Endpoint::default() };
    let tags = |tags: &Vec<KeyValue>| {
        let sorted: BTreeMap<_, _> =
            tags.iter().map(|it| (it.key.clone(), it.value.clone())).collect();
        sorted
            .into_iter()
            .map(|(key, value)| KeyValue { key, value, ..KeyValue::default() })
            .collect()
    };
    let timeout_ms = Some(request.rebalance_timeout_ms).filter(|ms| *ms != -1);
    let has_no_field = timeout_ms.is_none()
        && [&request.rack_id, &request.process_id].iter().all(|it| it.is_none())
        && request.user_endpoint.is_none()
        && request.client_tags.is_none();
    if has_no_field && (&*old.client_id, &*old.client_host) == (&**client_id, &**client_host) {
        return None;
    }
    let new = Metadata {
        instance_id: request.instance_id.clone().or_else(|| old.instance_id.clone()),
        rack_id: request.rack_id.clone().or_else(|| old.rack_id.clone()),
        client_id: client_id.to_string(),
        client_host: client_host.to_string(),
        rebalance_timeout_ms: timeout_ms.unwrap_or(old.rebalance_timeout_ms),
        topology_epoch: topology.map_or(old.topology_epoch, |it| it.epoch),
        process_id: request.process_id.as_ref().unwrap_or(&old.process_id).clone(),
        user_endpoint: request.user_endpoint.as_ref().or(old.user_endpoint.as_ref()).map(endpoint),
        client_tags: tags(request.client_tags.as_ref().unwrap_or(&old.client_tags)),
        ..Metadata::default()
    };
    (new != *old).then_some(new)
}
