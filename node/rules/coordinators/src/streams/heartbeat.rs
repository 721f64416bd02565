//! StreamsGroupHeartbeat: members join, report their tasks, leave, or time out.

use super::draft::Draft;
use super::group::Member;
use super::records::StreamsGroupMemberMetadataValue as Metadata;
use super::request::{StreamsBeat, StreamsHeartbeat};
use super::sticky::{TaskHolder, TaskSet, assign_tasks};
use super::task::{Role, Task, listed};
use super::topology::{Configured, Stored};
use crate::config::{GROUP_BYTES_MAX, members_max, millis};
use crate::consumer::{JOIN_EPOCH, LEAVE_EPOCH, STATIC_LEAVE_EPOCH, metadata_hash};
use crate::error::{Error, Failure, group_full, group_too_large};
use crate::members::{self, Report};
use crate::request::Text;
use crate::tallies::unreleased_instance;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use flowstone_messages::streams::{
    Endpoint, KeyValue, Status, StatusCode, StreamsGroupHeartbeatResponse, Topology,
};

/// The assignor does not use task offsets, so members are to report them rarely. This is Kafka's default.
const TASK_OFFSET_INTERVAL_MS: i32 = 60_000;

impl Draft<'_> {
    /// Handles a request that [`StreamsHeartbeat::check`] has accepted.
    pub fn heartbeat(&mut self, mut heartbeat: StreamsHeartbeat) -> Result<StreamsBeat, Failure> {
        let topology = heartbeat.request.topology.take();
        let (request, owned) = (&heartbeat.request, heartbeat.owned());
        let (id, instance) = (Text::from(&*request.member_id), request.instance_id.as_deref());
        let (epoch, owned) = (request.member_epoch, owned.as_deref());
        let joins = epoch == JOIN_EPOCH;
        let mut changed = false;
        if joins {
            changed = self.admit(&id, instance)?;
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
            return Ok(self.leave(&id, epoch));
        }
        let before = self.member(&id).clone();
        if let Some(metadata) = updated(&before.metadata, &heartbeat, topology.as_ref()) {
            let grows = metadata.bytes() > before.metadata.bytes();
            self.put(&id, Some(Member { metadata: Arc::new(metadata), ..before.clone() }));
            if grows && self.group.bytes() > GROUP_BYTES_MAX {
                return Err(group_too_large());
            }
            changed = true;
        }
        let stored = self.accept(topology)?;
        let configured = self.update_group_epoch(&stored, changed)?;
        check_tasks(&configured, owned.unwrap_or_default())?;
        let delay = self.update_target(&stored, &configured);
        self.reconcile(&id, Report { epoch: (!joins).then_some(epoch), owned, may_lag: false });
        self.group.hear_from(&id, self.config.session_timeout_ms, self.now.clock);

        let member = self.member(&id);
        let assigned = &member.current.assigned;
        let mut response = StreamsGroupHeartbeatResponse {
            member_id: id.to_string(),
            member_epoch: member.current.epoch,
            heartbeat_interval_ms: self.interval_ms(member, &configured),
            task_offset_interval_ms: TASK_OFFSET_INTERVAL_MS,
            status: Some(self.statuses(member, &stored, &configured, delay)),
            endpoint_information_epoch: self.group.endpoints_epoch(),
            ..StreamsGroupHeartbeatResponse::default()
        };
        // After a lost response, the member reports other tasks than it should have.
        let differs = |owned: &[Task]| {
            owned.len() != assigned.len() || !owned.iter().all(|task| assigned.contains_key(task))
        };
        let has_stepped = !Arc::ptr_eq(&before.current, &member.current);
        if joins
            || (has_stepped && !before.current.assigned.keys().eq(assigned.keys()))
            || owned.is_some_and(differs)
        {
            let tasks = listed(assigned.keys());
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

    /// Adds the member `id`, unless it exists. A static member takes the place of its predecessor. Returns whether the
    /// group has grown.
    fn admit(&mut self, id: &Text, instance: Option<&str>) -> Result<bool, Failure> {
        let members = self.group.members();
        let exists = members.contains_key(id);
        let holder = instance.and_then(|instance| self.group.statics.holder(instance)).cloned();
        if let Some((instance, holder)) = instance.zip(holder) {
            let old = self.member(&holder);
            let has_left = old.current.epoch == STATIC_LEAVE_EPOCH;
            if holder != *id && (exists || !has_left) {
                return Err(unreleased_instance(id, instance, &holder));
            } else if has_left {
                let successor = old.successor();
                self.put(&holder, None);
                self.put(id, Some(successor));
            }
            return Ok(false);
        }
        let members_max = members_max(self.config.group_size_max);
        if exists {
            return Ok(false);
        } else if members.len() >= members_max {
            return Err(group_full("streams", members_max));
        } else if members.is_empty() {
            let delay = millis(self.config.initial_rebalance_delay_ms);
            self.group.values.delayed_until = self.now.clock.after(delay);
        }
        self.put(id, Some(Member::default()));
        Ok(true)
    }

    /// The first member sets the group's topology. Later members must have the same, or an older epoch.
    fn accept(&mut self, topology: Option<Topology>) -> Result<Arc<Stored>, Failure> {
        let values = &mut self.group.values;
        match (&values.stored, topology.map(Stored::new)) {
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
        stored: &Stored,
        changed: bool,
    ) -> Result<Arc<Configured>, Failure> {
        let values = &mut self.group.values;
        let (version, mut hash) =
            (Some(self.cluster.topics_version()), values.epochs.metadata_hash);
        if values.epochs.topics_version != version {
            hash = metadata_hash(stored.required.iter(), self.cluster);
            values.epochs.topics_version = version;
        }
        let has_new_topics = hash != values.epochs.metadata_hash;
        let configured = match &values.configured {
            Some(configured) if !has_new_topics => configured.clone(),
            _ => values.configured.insert(Arc::new(stored.configure(self.cluster)?)).clone(),
        };
        let validated_epoch = if configured.problem.is_none() { stored.topology.epoch } else { -1 };
        let basis = (validated_epoch, Some(self.config.standby_replicas));
        if changed || has_new_topics || basis != (values.validated_epoch, values.standby_replicas) {
            values.epochs.raise(hash, self.now);
            (values.validated_epoch, values.standby_replicas) = basis;
        }
        Ok(configured)
    }

    /// Computes the target assignment of the group epoch. Returns the config that delays it, if one does.
    fn update_target(&mut self, stored: &Stored, configured: &Configured) -> Option<&'static str> {
        let epochs = self.group.values.epochs;
        if epochs.assignment == epochs.group {
            return None;
        } else if self.now.clock < self.group.values.delayed_until {
            return Some("initial rebalance delay");
        } else if epochs.was_assigned_within(self.config.assignment_interval_ms, self.now) {
            return Some("assignment interval");
        }
        for (id, target) in self.assign(stored, configured) {
            let member = self.member(&id);
            if member.target.as_deref() != Some(&target) {
                let member = Member { target: Some(Arc::new(target)), ..member.clone() };
                self.put(&id, Some(member));
            }
        }
        let epochs = &mut self.group.values.epochs;
        (epochs.assignment, epochs.assigned_at) = (epochs.group, self.now.wall);
        None
    }

    fn assign(&self, stored: &Stored, configured: &Configured) -> Vec<(Text, BTreeSet<Task>)> {
        let ids: Vec<&Text> = configured.tasks.keys().collect();
        let set = |(id, count): (&Text, &i32)| TaskSet {
            count: *count as usize,
            is_stateful: stored
                .subtopology(id)
                .is_some_and(|it| !it.state_changelog_topics.is_empty()),
        };
        let sets: Vec<_> = configured.tasks.iter().map(set).collect();
        let mut processes = BTreeMap::new();
        let mut holders = Vec::new();
        for member in self.group.members().values() {
            let next = processes.len();
            let process = *processes.entry(&member.metadata.process_id).or_insert(next);
            let mut holder = TaskHolder { process, ..TaskHolder::default() };
            for task in member.target() {
                let Ok(set) = ids.binary_search(&&task.subtopology) else { continue };
                let is_active = task.role == Role::Active;
                let list = if is_active { &mut holder.active } else { &mut holder.standby };
                list.push((set, task.partition as usize));
            }
            holders.push(holder);
        }
        let standbys = usize::try_from(self.config.standby_replicas).unwrap_or(0);
        let task = |role, (set, partition): (usize, usize)| Task {
            role,
            subtopology: ids[set].clone(),
            partition: partition as i32,
        };
        let targets = assign_tasks(&sets, &holders, standbys).into_iter().map(|holder| {
            let active = holder.active.into_iter().map(|it| task(Role::Active, it));
            active.chain(holder.standby.into_iter().map(|it| task(Role::Standby, it))).collect()
        });
        self.group.members().keys().cloned().zip(targets).collect()
    }

    fn reconcile(&mut self, id: &Text, report: Report<'_, Task>) {
        let (member, target_epoch) = (self.member(id), self.group.values.epochs.assignment);
        if member.is_at_rest(report, target_epoch) {
            return;
        }
        let is_taken = |task: &Task| self.group.is_taken(task, member);
        if let Some(next) = member.step(report, target_epoch, self.now.clock, |_| true, is_taken) {
            self.put(id, Some(next));
        }
    }

    /// Kafka Streams waits for a missing source topic for two heartbeat intervals, so that interval is never shortened.
    fn interval_ms(&self, member: &Member, configured: &Configured) -> i32 {
        let (usual_ms, epochs) = (self.config.heartbeat_interval_ms, &self.group.values.epochs);
        let code = configured.problem.as_ref().map(|status| status.status_code);
        if code == Some(StatusCode::MissingSourceTopics as i8) {
            return usual_ms;
        }
        let is_behind = !member.is_reconciled_to(epochs.group);
        epochs.interval_ms(usual_ms, is_behind, self.group.members().len(), self.now)
    }

    fn statuses(
        &self,
        member: &Member,
        stored: &Stored,
        configured: &Configured,
        delay: Option<&str>,
    ) -> Vec<Status> {
        let (own, current) = (member.metadata.topology_epoch, stored.topology.epoch);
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

    fn leave(&mut self, id: &Text, epoch: i32) -> StreamsBeat {
        if epoch == LEAVE_EPOCH {
            self.remove(core::slice::from_ref(id));
        } else {
            self.put(id, Some(self.member(id).away()));
        }
        let response = StreamsGroupHeartbeatResponse {
            member_id: id.to_string(),
            member_epoch: epoch,
            ..StreamsGroupHeartbeatResponse::default()
        };
        StreamsBeat { response, missing_topics: Vec::new() }
    }

    /// Removes members. Their tasks are free at once.
    fn remove(&mut self, ids: &[Text]) {
        for id in ids {
            self.put(id, None);
        }
        let is_empty = self.group.members().is_empty();
        let values = &mut self.group.values;
        if !ids.is_empty() {
            values.epochs.raise(values.epochs.metadata_hash, self.now);
        }
        if is_empty {
            values.shutdown_by = None;
        }
    }

    /// Removes the members whose deadline has come, and starts the timers of members that were loaded.
    pub fn time_out(&mut self) {
        let now = self.now.clock;
        for id in members::without_timers(self.group.members()) {
            self.group.hear_from(&id, self.config.session_timeout_ms, now);
        }
        self.remove(&members::timed_out(&self.group.id, self.group.members(), now, |_| 0));
        self.group.wake = members::earliest_deadline(self.group.members());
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
