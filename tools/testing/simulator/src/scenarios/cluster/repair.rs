//! A cluster loses its metadata quorum, and is repaired with the code of `flowstone metadata`.
//!
//! Between the backup and the loss, replicas move, leaders change, a topic is created, and new producers start. Clients
//! continue through the loss and the repair. No acknowledged record and no committed offset may be lost, and no producer id
//! may be assigned twice. The witness checks that no epoch is used twice.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_batch::BatchBuilder;
use flowstone_links::CallError;
use flowstone_metadata::Image;
use flowstone_metadata::format::METADATA_LOG_DIR;
use flowstone_repair::{
    Backup, Choices, Controller, Disk, DiskError, Entry, NodeState, Outcome, PartitionChange,
    PlanError, Saved, Step,
};
use flowstone_runtime::sim::{Control, World};
use flowstone_runtime::{File, OpenOptions, fs, random_u64, wall_clock};
use flowstone_schema::Request;
use flowstone_types::{NodeId, Offset, ProducerId};
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::MetadataRequest;

use super::member::{CLUSTER_ID, CONTROLLER_PORT, DATA, Layout, Member, SHORT_SESSIONS};
use super::operator::Operator;
use super::races::one_in;
use super::{FINISHES_WITHIN, OPTIONS, PATIENT_STARTS, addresses, finish, plan, workload};
use crate::client::{
    create_request, elect_request, init_request, link_to, produce_error, produce_request,
    reassignment,
};
use crate::link::Link;
use crate::seeds::Stats;
use crate::workload::{Plan, code, pause};

/// The topic that is created after the backup.
const LATE: &str = "late";

/// What happens to one broker besides the loss of the quorum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mishap {
    None,
    /// It gets an empty disk.
    LosesDisk,
    /// It is not inspected, and starts later with its old metadata.
    IsAbsent,
    /// It is not even stopped.
    KeepsRunning,
}

/// Plays `flowstone metadata recover`: the metadata survives on some node.
pub fn recover(world: &World) -> Stats {
    play(world, false)
}

/// Plays `flowstone metadata restore`: the metadata is lost on all nodes, or on none.
pub fn restore(world: &World) -> Stats {
    play(world, true)
}

fn play(world: &World, restores: bool) -> Stats {
    let control = world.control();
    let draw = |bound: u64| control.random() % bound;
    let layout =
        Layout { controllers: 3, combined: draw(3) == 0, dynamic: draw(2) == 0, has_spares: true };
    let options = OPTIONS.into_iter().filter(|_| draw(2) == 0);
    let properties: String = options.chain([SHORT_SESSIONS, PATIENT_STARTS]).collect();
    let members: Rc<[Member]> = layout.members(world, &properties, || 1 + draw(2) as usize).into();
    let mishaps = [Mishap::None, Mishap::LosesDisk, Mishap::IsAbsent, Mishap::KeepsRunning];
    let mishap = mishaps[draw(4) as usize];
    control.note(format_args!("{layout:?}, {properties:?}, {mishap:?}"));
    let brokers = addresses(&control, &members);
    // With long pauses, some leader epochs have no record.
    let pause_max = Duration::from_millis(200 << draw(3));
    let workload = workload(&control, &members, Plan { pause_max, ..plan(&control, false) });
    let clients: Vec<_> =
        workload.clients().into_iter().map(|it| (world.machine("client"), it)).collect();
    let operator = Operator::new(world.control(), Rc::clone(&members), layout.dynamic);
    let desk = world.machine("operator");
    world.run(async move {
        control.set_time_limit(control.now().after(FINISHES_WITHIN));
        operator.start().await;
        workload.create_topic().await;
        for (machine, client) in clients {
            control.spawn_on(machine, client);
        }
        pause(500).await;
        let backup = back_up(&control, &members[..3]).await;

        let mut producers = Producers::create_topic(brokers.clone()).await;
        operator.start_spare(Member::is_broker);
        control.spawn_on(desk, Rc::clone(&operator).run());
        for _ in 0..2 {
            producers.run_one().await;
            let member = *any(&operator.in_service());
            end(&control, member).await;
            operator.boot(member);
            pause(700).await;
            operator.reassign(&mut Link::new(&brokers)).await;
        }
        operator.stop().await;
        producers.run_one().await;

        let nodes = operator.in_service();
        let may_be_hit = |it: &&Member| {
            it.is_broker() && !(mishap == Mishap::KeepsRunning && it.is_controller())
        };
        let candidates: Vec<&Member> = nodes.iter().copied().filter(may_be_hit).collect();
        let hit = (mishap != Mishap::None && !candidates.is_empty()).then(|| *any(&candidates));
        let is_hit = |member: &Member| hit.is_some_and(|hit| hit.id == member.id);
        // Only a broker that has registered must end when it meets the new quorum. A broker that is still starting joins it.
        if let Some(hit) = hit.filter(|_| mishap == Mishap::KeepsRunning) {
            until_it_serves(&control, hit).await;
        }
        // One after the other, so the first nodes have older metadata than the last.
        let first = random_u64() as usize % nodes.len();
        for member in nodes[first..].iter().chain(&nodes[..first]) {
            if !is_hit(member) || mishap != Mishap::KeepsRunning {
                end(&control, member).await;
                pause(600).await;
            }
        }
        let mut absent = hit.filter(|_| mishap != Mishap::LosesDisk);
        let mut present: Vec<&Member> =
            nodes.iter().copied().filter(|it| absent.is_none() || !is_hit(it)).collect();
        let others: Vec<&Member> = present.iter().copied().filter(|it| !is_hit(it)).collect();
        let survivor = any(&others).id;
        let loses_all = !one_in(3);
        for member in &present {
            let loses_metadata = if restores {
                loses_all
            } else {
                member.id != survivor && (member.is_controller() || one_in(2))
            };
            if is_hit(member) || (loses_metadata && !member.is_broker() && one_in(2)) {
                member.replace_disk(&control).await;
            } else if loses_metadata {
                let path = Path::new(DATA).join(METADATA_LOG_DIR);
                member.on_disk(&control, async move { fs::remove_dir_all(&path).await }).await;
            }
        }
        // Retired brokers are registered in older metadata.
        let without = members.iter().filter(|member| !present.iter().any(|it| it.id == member.id));
        let without: Vec<NodeId> = without.map(|member| NodeId(member.id)).collect();
        let mut states = Vec::new();
        for member in &present {
            states.push(inspect(&control, member).await);
        }
        let needs_backup = restores || !states.iter().any(|it| it.metadata.exists());
        let backup = needs_backup.then_some(&backup);
        let (truth, _) = members[0].witness().image();
        let plan = |states: &[NodeState]| {
            plan_with_answers(backup, states, &without, &truth).expect("there is a plan")
        };
        // The plan then says to inspect the absent brokers too.
        let is_undecided =
            plan(&states).partitions.iter().any(|it| it.outcome == Outcome::Undecided);
        if let Some(needed) = absent.take_if(|_| is_undecided) {
            if mishap == Mishap::KeepsRunning {
                end(&control, needed).await;
            }
            present.push(needed);
            states.push(inspect(&control, needed).await);
        }
        for node in present.iter().filter(|node| node.is_controller() || one_in(2)) {
            states.rotate_left(1);
            install(&control, node, &states, &plan(&states)).await;
        }

        for member in &present {
            operator.boot(member);
        }
        if let Some(absent) = absent {
            control.ended(absent.machine).await;
            pause(2_000).await;
            operator.boot(absent);
        }
        for change in &plan(&states).partitions {
            producers.elect_if_offline(&control, change, &nodes).await;
        }
        producers.run_one().await;
        producers.run_one().await;
        finish(&control, &operator, &workload).await
    })
}

pub(super) fn any<T>(all: &[T]) -> &T {
    &all[random_u64() as usize % all.len()]
}

pub(super) async fn until_it_serves(control: &Control, broker: &Member) {
    let mut link = Link::new(&Rc::from([broker.address(control)]));
    while link.ask(8, &MetadataRequest::default()).await.is_none() {
        pause(50).await;
    }
}

/// Stops a node, kills it, or cuts its power.
pub(super) async fn end(control: &Control, member: &Member) {
    match random_u64() % 4 {
        0 => control.terminate(member.machine),
        1 => control.crash(member.machine),
        _ => control.power_loss(member.machine),
    }
    control.ended(member.machine).await;
    control.power_on(member.machine);
}

struct Listener(flowstone_links::Link);

impl Controller for Listener {
    type Error = CallError;

    async fn call<R: Request>(&self, request: &R) -> Result<R::Response, CallError> {
        self.0.call(request, Duration::from_secs(1)).await
    }
}

/// `flowstone metadata backup`.
pub(crate) async fn back_up(control: &Control, voters: &[Member]) -> Backup {
    loop {
        let to = SocketAddr::new(control.address(any(voters).machine), CONTROLLER_PORT);
        let listener = Listener(link_to(to, "backup"));
        let cluster_id = CLUSTER_ID.to_string();
        let backup = flowstone_repair::download(&listener, &cluster_id, wall_clock()).await;
        listener.0.close("the backup has ended");
        match backup {
            Ok(backup) => return through_file(&backup),
            Err(error) => control.note(format_args!("backup: {error:?}")),
        }
        pause(20).await;
    }
}

/// `flowstone metadata inspect`. The power fails afterwards.
pub(crate) async fn inspect(control: &Control, member: &Member) -> NodeState {
    let disk = Files(control.files(member.machine));
    member.on_disk(control, flush(disk.0.keys().cloned().collect())).await;
    let state = flowstone_repair::inspect(&disk, &member.config(), "", wall_clock());
    control.power_loss(member.machine);
    control.power_on(member.machine);
    let state = state.expect("the node can be inspected");
    member.witness().note_inspection(&state);
    through_file(&state)
}

/// `syncfs`.
async fn flush(files: Vec<PathBuf>) -> std::io::Result<()> {
    for path in &files {
        File::open(path, OpenOptions::default()).await?.sync().await?;
    }
    let dirs: BTreeSet<&Path> = files.iter().flat_map(|path| path.ancestors().skip(1)).collect();
    for dir in dirs {
        fs::sync_dir(dir).await?;
    }
    Ok(())
}

/// The plan of an operator who answers with the topics of `truth` if the command asks.
pub(crate) fn plan_with_answers(
    backup: Option<&Backup>,
    states: &[NodeState],
    without: &[NodeId],
    truth: &Image,
) -> Result<flowstone_repair::Plan, PlanError> {
    let mut choices = Choices { without: without.to_vec(), ..Choices::default() };
    let logs = || states.iter().flat_map(|it| &it.replicas);
    let are_all_deleted = logs().all(|log| truth.topics.with_id(log.topic_id).is_none());
    loop {
        let answered = choices.topics.len();
        let result = flowstone_repair::plan(backup, states, &choices);
        match &result {
            Err(PlanError::Ambiguous(candidates)) => {
                for candidate in candidates {
                    let choice = choices.topics.entry(candidate.topic.clone()).or_default();
                    *choice = truth.topics.with_id(candidate.id).map(|topic| topic.id).or(*choice);
                }
            }
            // These errors ask for `--topic NAME=none` in that case.
            Err(PlanError::NoKnownTopic(_) | PlanError::BuiltAgain(_)) if are_all_deleted => {
                choices.topics.extend(logs().map(|log| (log.topic.clone(), None)));
            }
            _ => {}
        }
        if choices.topics.len() == answered {
            return result;
        }
    }
}

/// `flowstone metadata recover` or `restore` on one node. The first attempt may be interrupted.
pub(crate) async fn install(
    control: &Control,
    node: &Member,
    states: &[NodeState],
    plan: &flowstone_repair::Plan,
) {
    control.note(format_args!(
        "node {} gets {}: {:?}, {:?}",
        node.id, plan.id, plan.topics, plan.partitions
    ));
    for steps_max in [random_u64() as usize % 10, usize::MAX] {
        let now = inspect(control, node).await;
        let disk = Files(control.files(node.machine));
        let steps = flowstone_repair::install(&disk, DATA, &now, states, plan);
        let starts = flowstone_repair::raise_log_starts(&disk, &node.config().data_dirs, plan);
        let steps = steps.expect("the node has not changed").into_iter();
        let steps = steps.chain(starts.expect("the disk is healthy")).take(steps_max);
        node.on_disk(control, perform(steps.collect())).await;
    }
}

async fn perform(steps: Vec<Step>) -> std::io::Result<()> {
    for step in steps {
        match step {
            Step::Write { path, bytes } => {
                let path = Path::new(&path);
                fs::create_dir_all(path.parent().expect("it is in the log directory")).await?;
                fs::write_atomic(path, bytes.into()).await?;
            }
            Step::Rename { from, to } => fs::rename(Path::new(&from), Path::new(&to)).await?,
        }
        fs::sync_dir(Path::new(DATA)).await?;
    }
    Ok(())
}

fn through_file<T: Saved>(saved: &T) -> T {
    T::from_file(&saved.to_file().expect("it is small").into()).expect("it was just written")
}

/// The files of a machine.
struct Files(BTreeMap<PathBuf, Vec<u8>>);

impl Disk for Files {
    fn list(&self, dir: &str) -> Result<Vec<Entry>, DiskError> {
        let entry = |(path, bytes): (&PathBuf, &Vec<u8>)| {
            let mut parts = path.strip_prefix(dir).ok()?.iter();
            let name = parts.next()?.to_string_lossy().into_owned();
            Some(Entry { name, is_dir: parts.next().is_some(), bytes: bytes.len() as u64 })
        };
        let mut entries: Vec<Entry> = self.0.iter().filter_map(entry).collect();
        entries.dedup_by(|a, b| a.name == b.name);
        Ok(entries)
    }

    fn read(&self, path: &str, at: u64, len: usize) -> Result<Bytes, DiskError> {
        let rest = self.0[Path::new(path)].get(at as usize..).unwrap_or_default();
        Ok(Bytes::copy_from_slice(&rest[..len.min(rest.len())]))
    }
}

/// Idempotent producers that write one record each to [`LATE`]. With the id of an earlier one, a producer's record would be
/// taken for a duplicate.
struct Producers {
    brokers: Rc<[SocketAddr]>,
    ids: BTreeSet<i64>,
}

impl Producers {
    async fn create_topic(brokers: Rc<[SocketAddr]>) -> Self {
        let request = create_request(LATE, 1, 3, &[]);
        let producers = Self { brokers, ids: BTreeSet::new() };
        let exists = [ErrorCode::None, ErrorCode::TopicAlreadyExists];
        producers.ask(5, &request, |it| exists.contains(&code(it.topics[0].error_code))).await;
        producers
    }

    async fn run_one(&mut self) {
        let request = init_request(None, 0);
        let id = self.ask(1, &request, |it| it.error_code == 0).await.producer_id.0;
        let offset = self.ids.len() as i64;
        assert!(self.ids.insert(id), "producer id {id} was assigned twice");
        let mut batch = BatchBuilder::new(Offset::ZERO).producer(ProducerId(id), 0, 0);
        batch.push(wall_clock(), None, Some(b"value"), &[]);
        let request = produce_request(LATE, 0, batch.build());
        let response = self.ask(8, &request, |it| produce_error(it) == 0).await;
        let stored_at = response.responses[0].partition_responses[0].base_offset;
        assert_eq!(stored_at, offset, "{LATE} has one record of each producer");
    }

    /// Makes `broker` the preferred replica, which an unclean election chooses.
    async fn put_first(&self, change: &PartitionChange, broker: NodeId) {
        let mut replicas = flowstone_metadata::raw(&change.replicas);
        replicas.sort_by_key(|id| *id != broker.0);
        let request = reassignment(&change.topic, change.index, Some(replicas));
        let is_done = |it: &flowstone_wire::messages::AlterPartitionReassignmentsResponse| {
            it.error_code == 0 && it.responses[0].partitions[0].error_code == 0
        };
        self.ask(0, &request.with_timeout_ms(3_000), is_done).await;
    }

    /// What the manual says of an `offline` or `undecided` partition, if a broker does not come back. `nodes` do come back.
    async fn elect_if_offline(
        &self,
        control: &Control,
        change: &PartitionChange,
        nodes: &[&Member],
    ) {
        let member = |id: &NodeId| nodes.iter().find(|member| member.id == id.0);
        if change.outcome == Outcome::Undecided {
            until_it_serves(control, member(&change.replicas[0]).expect("it was inspected")).await;
            self.elect_unclean(change).await;
        } else if change.outcome == Outcome::Waits
            && change.eligible.iter().any(|id| member(id).is_none())
        {
            if let Some(returned) = change.eligible.iter().find_map(member) {
                until_it_serves(control, returned).await;
                self.put_first(change, NodeId(returned.id)).await;
            }
            self.elect_unclean(change).await;
        }
    }

    async fn elect_unclean(&self, change: &PartitionChange) {
        let request = elect_request(&change.topic, change.index).with_election_type(1);
        let is_led = |it: &flowstone_wire::messages::ElectLeadersResponse| {
            let mut results =
                it.replica_election_results.iter().flat_map(|it| &it.partition_result);
            results.any(|it| {
                matches!(code(it.error_code), ErrorCode::None | ErrorCode::ElectionNotNeeded)
            })
        };
        self.ask(1, &request, is_led).await;
    }

    /// Asks one broker after the other, until one gives the wanted response.
    async fn ask<R: Request>(
        &self,
        version: i16,
        request: &R,
        is_wanted: impl Fn(&R::Response) -> bool,
    ) -> R::Response {
        loop {
            let response = Link::new(&self.brokers).ask(version, request).await;
            if let Some(response) = response.filter(&is_wanted) {
                return response;
            }
            pause(50).await;
        }
    }
}
