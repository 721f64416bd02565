//! This broker's membership in the cluster: it registers, shows that it lives, and leaves in order.
//!
//! A broker that is the only one, beside the only controller, needs no heartbeats: its own process decides.

use super::controller_rpcs::ToController;
use super::membership::interval;
use super::recovered_logs::previous_epoch;
use super::stalls::slow_disks;
use super::witness;
use super::{
    clock, controller_link, flushed_run, health, kept_logs, neighbours, quorum_task,
    recovered_logs, standing,
};
use crate::broker::Broker;
use anyhow::bail;
use flowstone_base::node::{ListenerPlan, Node};
use flowstone_controller::messages::{
    BrokerHeartbeatRequest, BrokerHeartbeatResponse, BrokerRegistrationRequest,
    ControllerRegistrationRequest, RegisteredFeature, RegisteredListener,
};
use flowstone_controller::{Decision, register_broker, unfence_broker};
use flowstone_metadata::Image;
use flowstone_metadata::features;
use flowstone_metadata::records::{BrokerFeature, RegisterBrokerRecord};
use flowstone_quorum::MetadataQuorum;
use flowstone_replicas::strays;
use flowstone_runtime::{deadline, guarded_clock, now, sleep, spawn, wall_clock};
use flowstone_shard::shard::Shard;
use flowstone_store::LogDir;
use flowstone_types::Uuid;
use flowstone_wire::ErrorCode;
use futures_lite::future::or;
use std::future::pending;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tracing::{info, warn};

/// The pause after the controller could not be reached, or has refused.
const RETRY: Duration = Duration::from_millis(200);
/// The same for a heartbeat, for [`HURRIES_FOR`] after the first failure: the active controller fences a broker that has no
/// connection for `flowstone.broker.disconnect.grace.ms`.
const HURRIED_RETRY: Duration = Duration::from_millis(50);
/// See [`HURRIED_RETRY`].
const HURRIES_FOR: Duration = Duration::from_secs(1);
/// The pause before a heartbeat on a new connection, if the one to the controller has ended or another controller is active.
const RECONNECT: Duration = Duration::from_millis(10);
/// How long a broker that stops waits until its partitions are led elsewhere. Apache Kafka's waits for 5 minutes, after which
/// systemd has killed most services.
const HANDOVER_MAX: Duration = Duration::from_mins(1);
/// The same, if no controller answers. An election takes a few seconds.
const HANDOVER_UNANSWERED_MAX: Duration = Duration::from_secs(10);
/// The same, if no other broker could take the partitions, as when a whole cluster stops. Docker kills a container after 10 s.
const LAST_BROKER_UNANSWERED_MAX: Duration = Duration::from_secs(2);
/// The first pause of a broker that waits for the controller to unfence it, or to let it stop. No image shows when the other
/// brokers have reported its handover. The pause doubles up to [`RETRY`].
const FIRST_WAIT: Duration = Duration::from_millis(5);
/// How long a broker serves after its handover, so that clients learn the new leaders from responses (KIP-951).
const REDIRECTS_FOR: Duration = Duration::from_millis(300);
/// A heartbeat without an answer for this time counts as a lost connection. It is well within the controller's grace.
const ANSWER_LATE: Duration = Duration::from_millis(100);
/// How long a broker that starts waits for the comparison of its metadata log with the leader's.
const COMPARISON_MAX: Duration = Duration::from_secs(1);

/// Why the controller answers a registration with STALE_BROKER_EPOCH. Another attempt would not help.
const OUTDATED_STATE_FILE: &str = "the metadata was repaired with an outdated state file of this broker, which may have records that the \
     new leaders lack. Its partitions are unchanged. Stop all nodes, inspect each of them again, and run `flowstone metadata recover`";

/// Joins the cluster. Returns once this node serves its part: a broker is registered, has opened its logs, and may lead
/// partitions; a controller knows the leader of the quorum.
pub async fn join(broker: &Rc<Broker>, quorum: &MetadataQuorum) -> anyhow::Result<()> {
    let node = &broker.node;
    if node.config.roles.controller {
        spawn(register_as_controller(Rc::clone(broker), quorum.clone()));
        if node.config.settings.controller_witness {
            spawn(witness::keep_resigning(quorum.clone()));
        }
    }
    if node.config.roles.broker && starts_alone(broker, quorum).await {
        return join_alone(broker, quorum).await;
    }
    clock::compare_with_last_run_in_cluster(broker).await;
    if !node.config.roles.broker {
        while quorum.leader().id.is_none() {
            quorum.leader_changed().await;
        }
        return Ok(());
    }
    flushed_run::read(broker).await;
    // Controllers that were formatted again must not get a registration. Without a leader, `register` says why it waits.
    let until = now().after(COMPARISON_MAX);
    while !quorum.trusts_leader() && now() < until {
        sleep(FIRST_WAIT).await;
    }
    let asked = wall_clock();
    register(broker).await?;
    clock::compare_with_registration(broker, quorum, asked).await;
    if !node.config.roles.controller && quorum.shares_id_with_voter() {
        bail!(
            "a controller of the metadata quorum has node.id {} too: give this broker another node.id",
            node.id
        );
    }
    start_beating(broker);
    if node.config.roles.controller {
        // The leader of the quorum refuses an unfenced broker as a voter, unless it has registered as a controller.
        ask_to_register_controller(broker).await;
    }
    open_logs(broker, quorum).await;
    broker.membership().is_ready.set(true);
    broker.membership().changed.notify_all();
    while !broker.view.image().is_active(node.id) {
        broker.membership().brokers_changed.notified().await;
    }
    Ok(())
}

/// Opens the logs of this broker, which is registered, and handles the directories that are not those of its replicas.
async fn open_logs(broker: &Rc<Broker>, quorum: &MetadataQuorum) {
    let last_run = broker.membership().last_run.borrow().clone();
    let was_flushed = |topic| last_run.as_ref().is_some_and(|run| !run.except.contains(&topic));
    let is_repair_pending = broker.view.config().settings.repair_pending;
    strays::clear(&broker.node, &broker.view.image(), quorum, is_repair_pending, was_flushed).await;
    kept_logs::start(broker);
    if let Some(tier) = &broker.replicas.tier {
        let broker = Rc::clone(broker);
        tier.follow_topics(quorum, move || !broker.membership().is_replaced.get()).await;
    }
    let new = recovered_logs::without_directory(broker);
    quorum_task::open_logs(broker).await;
    recovered_logs::find(broker, new).await;
    spawn(quorum.clone().bypass_hanging_disk());
}

/// Waits until a starting node can tell whether it [`is_alone`].
async fn starts_alone(shard: &Shard, quorum: &MetadataQuorum) -> bool {
    while quorum.is_only_voter() && !quorum.is_active() {
        quorum.leader_changed().await;
    }
    if quorum.is_only_voter() {
        // The image on disk may lack the brokers that have registered last.
        quorum.followed(quorum.committed_end()).await;
    }
    is_alone(shard, quorum)
}

/// Whether this node decides about no other: it is the only controller and the only broker.
fn is_alone(shard: &Shard, quorum: &MetadataQuorum) -> bool {
    quorum.is_active() && is_only_node(shard, quorum)
}

fn is_only_node(shard: &Shard, quorum: &MetadataQuorum) -> bool {
    quorum.is_only_voter() && shard.view.image().brokers.keys().all(|id| *id == shard.node.id)
}

/// Registers the only broker of a cluster, and lets it lead its partitions in new epochs.
async fn join_alone(broker: &Rc<Broker>, quorum: &MetadataQuorum) -> anyhow::Result<()> {
    let node = &broker.node;
    // So that it is known as soon as this node serves. A cluster of an older metadata.version refuses that.
    let _ = controller_registration(node).answer(broker).await;
    let kraft_version = quorum.kraft_version();
    let registered = quorum.decide(|active| {
        let end = active.next_offset().0;
        let registered = register_broker(active.image(), kraft_version, node.as_broker(), end);
        Decision::of(registered)
    });
    let epoch = registered.await?.response?;
    node.set_broker_epoch(epoch);
    quorum.set_broker_epoch(epoch);
    quorum.set_own_broker(epoch);
    let unfenced = quorum
        .decide(|active| Decision::of(unfence_broker(active.image(), node.id, epoch)))
        .await?;
    unfenced.response?;
    quorum.followed(unfenced.end).await;
    open_logs(broker, quorum).await;
    recovered_logs::store_alone(broker, quorum).await?;
    broker.membership().is_ready.set(true);
    spawn(watch_for_others(Rc::clone(broker), quorum.clone()));
    Ok(())
}

/// Sends heartbeats once other nodes have joined.
async fn watch_for_others(broker: Rc<Broker>, quorum: MetadataQuorum) {
    let mut told = String::new();
    while is_alone(&broker, &quorum) {
        sleep(interval(&broker.node)).await;
        register_directories(&broker, &mut told).await;
    }
    start_beating(&broker);
}

/// Registers at the active controller, and waits until the own image shows it.
async fn register(broker: &Rc<Broker>) -> anyhow::Result<()> {
    let node = &broker.node;
    let patience = node.config.settings.initial_registration_timeout_ms.max(0) as u64;
    let mut until = now().after(Duration::from_millis(patience));
    let mut told = String::new();
    let mut is_disk_told = false;
    let epoch = loop {
        if broker.membership().is_replaced.get() {
            bail!("another process has registered with this node id");
        }
        let why = match ask_to_register(broker).await {
            Ok(epoch) => break epoch,
            Err(why) if why == OUTDATED_STATE_FILE => bail!(why),
            Err(why) => why,
        };
        if waits_for_disk(broker, &mut is_disk_told) {
            until = now().after(Duration::from_millis(patience));
        } else if now() >= until {
            bail!(
                "this broker could not register within initial.broker.registration.timeout.ms ({patience}): {why}{}",
                troubles(broker)
            );
        }
        if told != why {
            info!("waiting to register with the active controller: {why}");
            told = why;
        }
        sleep(RETRY).await;
    };
    node.set_broker_epoch(epoch);
    if let Some(quorum) = broker.quorum().replica() {
        quorum.set_broker_epoch(epoch);
    }
    let mut since = now();
    loop {
        let (image, applied) = broker.view.image_at();
        let own = |broker: &Arc<RegisterBrokerRecord>| {
            broker.incarnation_id == node.incarnation && broker.broker_epoch >= epoch
        };
        if image.brokers.get(&node.id).is_some_and(own) {
            return Ok(());
        }
        if let Some(other) = image.brokers.get(&node.id).filter(|other| other.broker_epoch >= epoch)
        {
            bail!(
                "this broker has registered with epoch {epoch}, but its metadata has another registration with epoch {}. \
                 Either another process has this node.id, or the controllers have older metadata than this broker: see repair-metadata.md",
                other.broker_epoch
            );
        }
        // A long metadata log may take any time, as long as it keeps coming.
        let fetched = broker.quorum().replica().map_or(since, MetadataQuorum::last_fetched);
        if waits_for_disk(broker, &mut is_disk_told) {
            since = now();
        } else if now().since(fetched.max(since)) >= Duration::from_millis(patience) {
            bail!(
                "this broker has registered, but has got no metadata after offset {applied} for \
                 initial.broker.registration.timeout.ms ({patience}){}",
                troubles(broker)
            );
        }
        deadline(now().after(RETRY), broker.membership().brokers_changed.notified()).await;
    }
}

/// Whether the metadata log waits for disk space. A broker waits for that without a time limit, and logs it once.
fn waits_for_disk(broker: &Broker, is_told: &mut bool) -> bool {
    let is_full = health::is_metadata_disk_full(broker);
    if is_full && !std::mem::replace(is_told, true) {
        let dir = broker.node.metadata_dir.path().display();
        warn!(
            "the disk of the metadata log is full: this broker joins the cluster once {dir} has free space"
        );
    }
    is_full
}

/// Why requests to the metadata quorum fail, for the end of a message.
fn troubles(broker: &Broker) -> String {
    let troubles = broker.quorum().replica().and_then(MetadataQuorum::troubles);
    troubles.map_or_default(|text| format!("; {text}"))
}

/// Sends a registration. Returns the broker epoch, or why there is none.
async fn ask_to_register(broker: &Rc<Broker>) -> Result<i64, String> {
    let response = controller_link::ask(broker, registration(broker)).await;
    let response = response.map_err(|error| error.to_string())?;
    controller_link::note_apis(broker);
    if response.error_code == 0 {
        return Ok(response.broker_epoch);
    }
    let code = ErrorCode::from_number(response.error_code);
    if code == Some(ErrorCode::StaleBrokerEpoch) {
        return Err(OUTDATED_STATE_FILE.to_owned());
    }
    if code == Some(ErrorCode::OperationNotAttempted) {
        return Err(
            "other in-sync replicas of its partitions have not started, and are not fenced yet"
                .to_owned(),
        );
    }
    Err(code.map_or("unknown error", |code| code.message()).to_owned())
}

/// Below metadata.version 3.7-IV2, the controller stores no log directories of a broker. After an upgrade, the broker tells
/// them by registering again, as Kafka's `BrokerRegistrationTracker` does. It keeps its epoch. `told` is the last reason in
/// the log why that is impossible.
async fn register_directories(broker: &Rc<Broker>, told: &mut String) {
    let node = &broker.node;
    let image = broker.view.image();
    let lacks = image.brokers.get(&node.id).is_some_and(|broker| broker.log_dirs.is_empty());
    if !lacks || !image.metadata_version().has_directories() {
        return;
    }
    match ask_to_register(broker).await {
        Ok(_) => info!("registered again: the controller stores log directories since the upgrade"),
        Err(why) if why == *told => {}
        Err(why) => {
            warn!("cannot register the log directories; will try again: {why}");
            *told = why;
        }
    }
}

fn listeners<'a>(plans: impl Iterator<Item = &'a ListenerPlan>) -> Vec<RegisteredListener> {
    let listener = |plan: &ListenerPlan| RegisteredListener {
        name: plan.name.to_owned(),
        host: plan.advertised.host.clone(),
        port: plan.advertised.port,
        security_protocol: plan.protocol as i16,
        ..RegisteredListener::default()
    };
    plans.map(listener).collect()
}

fn supported(features: Vec<BrokerFeature>) -> Vec<RegisteredFeature> {
    let feature = |feature: BrokerFeature| RegisteredFeature {
        name: feature.name,
        min_supported_version: feature.min_supported_version,
        max_supported_version: feature.max_supported_version,
        ..RegisteredFeature::default()
    };
    features.into_iter().map(feature).collect()
}

fn registration(broker: &Broker) -> BrokerRegistrationRequest {
    let node = &broker.node;
    let flushed = broker.membership().last_run.borrow();
    let online = node.dirs.iter().filter(|dir| dir.failure().is_none());
    let may_lack_records = broker.membership().may_lack_records.get();
    BrokerRegistrationRequest {
        broker_id: node.id.0,
        cluster_id: node.cluster_id.clone(),
        incarnation_id: node.incarnation,
        listeners: listeners(node.listeners.iter().filter(|plan| !plan.for_controllers)),
        features: supported(features::with_version(
            features::supported_with_store(node.config.tiered.is_some()),
            flowstone_runtime::version::current(),
        )),
        rack: node.config.settings.broker_rack.clone(),
        log_dirs: online.map(LogDir::directory_id).collect(),
        previous_broker_epoch: if may_lack_records { -1 } else { previous_epoch(&node.dirs) },
        flushed_broker_epoch: flushed.as_ref().map_or(-1, |run| run.epoch),
        unflushed_topics: flushed.iter().flat_map(|run| &run.except).copied().collect(),
        ..BrokerRegistrationRequest::default()
    }
}

/// The broker epoch for the marker of a clean shutdown. It is -1 while the metadata does not show the last crash, so that the next
/// start still knows of that crash.
///
/// A start that `was_completed` has stored the ends of its recovered logs. With eligible leader replicas, the registration is enough:
/// such a log can then lead only by an unclean election. The only node of a cluster stays eligible.
pub fn epoch_for_marker(broker: &Broker, was_completed: bool) -> i64 {
    let has_lost_eligibility = broker.view.image().feature(features::ELR_VERSION) > 0
        && broker.quorum().replica().is_some_and(|quorum| !is_only_node(broker, quorum));
    let has_crashed = previous_epoch(&broker.node.dirs) < 0;
    if has_crashed && !was_completed && !has_lost_eligibility {
        -1
    } else {
        broker.node.broker_epoch()
    }
}

/// Each controller registers once after a start, so that the cluster knows its listeners and features.
async fn register_as_controller(broker: Rc<Broker>, quorum: MetadataQuorum) {
    let node = &broker.node;
    let known = |image: &Image| {
        let known = image.controllers.get(&node.id);
        known.is_some_and(|known| known.incarnation_id == node.incarnation)
    };
    // Beside the unfenced broker of an earlier start, a new registration would look as if the node had given up the controller role.
    let may_ask = |image: &Image| {
        let as_broker = image.brokers.get(&node.id);
        !node.config.roles.broker
            || as_broker.is_some_and(|it| it.incarnation_id == node.incarnation)
    };
    while !quorum.is_stopping() && !known(&broker.view.image()) {
        if may_ask(&broker.view.image()) {
            ask_to_register_controller(&broker).await;
        }
        sleep(RETRY).await;
    }
}

/// Asks once. [`register_as_controller`] asks again after a failure.
async fn ask_to_register_controller(broker: &Rc<Broker>) {
    // Before metadata.version 3.7-IV0, controllers are not registered.
    if broker.view.image().metadata_version().has_controller_registration() {
        let _ = controller_link::ask(broker, controller_registration(&broker.node)).await;
    }
}

fn controller_registration(node: &Node) -> ControllerRegistrationRequest {
    ControllerRegistrationRequest {
        controller_id: node.id.0,
        incarnation_id: node.incarnation,
        listeners: listeners(node.listeners.iter().filter(|plan| plan.for_controllers)),
        features: supported(features::with_version(
            features::supported(),
            flowstone_runtime::version::current(),
        )),
        ..ControllerRegistrationRequest::default()
    }
}

fn start_beating(broker: &Rc<Broker>) {
    if !broker.membership().beats.replace(true) {
        broker.membership().answered.set(now());
        spawn(beat(Rc::clone(broker)));
        spawn(standing::watch(Rc::clone(broker)));
        spawn(neighbours::watch(Rc::clone(broker)));
        spawn(slow_disks::watch(Rc::clone(broker)));
    }
}

/// Sends heartbeats until the node stops.
async fn beat(broker: Rc<Broker>) {
    let node = &broker.node;
    let membership = broker.membership();
    let mut told = String::new();
    let mut failing = None;
    let mut wait = FIRST_WAIT;
    while !membership.may_stop.get() && !membership.is_replaced.get() {
        register_directories(&broker, &mut told).await;
        // A change while this heartbeat is under way needs another one.
        let changed = membership.changed.notified();
        let request = heartbeat(&broker);
        let late = async {
            sleep(ANSWER_LATE).await;
            membership.note_controller(true);
            pending().await
        };
        let answer = or(controller_link::ask(&broker, request), late).await;
        membership.note_controller(answer.is_err());
        controller_link::note_apis(&broker);
        health::note_heartbeat(&broker, answer.as_ref().is_ok_and(|it| it.error_code == 0));
        let pause = match answer {
            Ok(
                response @ BrokerHeartbeatResponse {
                    error_code: 0,
                    should_shut_down,
                    is_fenced,
                    ..
                },
            ) => {
                witness::probe_voters(&broker, response.wants_reached_voters);
                membership.answered.set(now());
                failing = None;
                if should_shut_down && node.status.is_leaving() {
                    membership.may_stop.set(true);
                    membership.changed.notify_all();
                }
                // A broker that has just caught up is unfenced by its next heartbeat.
                let waits = node.status.is_leaving() || (is_fenced && membership.is_ready.get());
                let pause = if waits { wait } else { interval(node) };
                wait = if waits { RETRY.min(2 * wait) } else { FIRST_WAIT };
                pause
            }
            Ok(response) => {
                let by = "the active controller";
                let permission = "ClusterAction on the cluster";
                broker.own_rights.note(response.error_code, by, permission);
                let code = ErrorCode::from_number(response.error_code);
                if matches!(
                    code,
                    Some(ErrorCode::StaleBrokerEpoch | ErrorCode::BrokerIdNotRegistered)
                ) {
                    warn!(
                        "the controller no longer has this broker's registration; registering again"
                    );
                    if let Err(why) = register(&broker).await {
                        warn!("{why:#}");
                    }
                }
                RETRY
            }
            Err(_) => {
                let since = *failing.get_or_insert_with(now);
                if now().since(since) < HURRIES_FOR { HURRIED_RETRY } else { RETRY }
            }
        };
        let controller_changed = async {
            controller_link::controller_changed(&broker).await;
            membership.note_controller(true);
            sleep(RECONNECT).await;
        };
        let changed = or(changed, controller_changed);
        deadline(now().after(pause), changed).await;
    }
}

fn heartbeat(broker: &Broker) -> BrokerHeartbeatRequest {
    let node = &broker.node;
    let membership = broker.membership();
    let offline = node.dirs.iter().filter(|dir| dir.failure().is_some());
    let cordoned =
        node.dirs.iter().filter(|dir| dir.is_cordoned() && !dir.directory_id().is_zero());
    let (_, applied) = broker.view.image_at();
    BrokerHeartbeatRequest {
        broker_id: node.id.0,
        broker_epoch: node.broker_epoch(),
        current_metadata_offset: applied.0 - 1,
        want_fence: !membership.is_ready.get() || health::is_metadata_disk_full(broker),
        want_shut_down: node.status.is_leaving(),
        offline_log_dirs: offline
            .map(LogDir::directory_id)
            .filter(|id| *id != Uuid::ZERO)
            .collect(),
        // Until the broker has caught up, it does not know its dynamic configs.
        cordoned_log_dirs: membership
            .is_ready
            .get()
            .then(|| cordoned.map(LogDir::directory_id).collect()),
        unreachable_brokers: membership.unreachable(),
        reached_voters: Some(membership.reached_voters.borrow().iter().map(|id| id.0).collect()),
        recovered_logs: recovered_logs::to_report(broker),
        // A jump that this broker does not believe must not confirm the controller's.
        wall_clock_ms: guarded_clock().0,
        ..BrokerHeartbeatRequest::default()
    }
}

/// Hands over the partitions that this broker leads.
pub async fn leave(broker: &Rc<Broker>) {
    let membership = broker.membership();
    if !membership.beats.get() || !broker.node.config.settings.controlled_shutdown {
        return;
    }
    info!("starting controlled shutdown: moving leaderships to other brokers");
    broker.node.status.begin_to_leave();
    membership.standing_changed.notify_all();
    membership.changed.notify_all();
    let began = now();
    let until = began.after(HANDOVER_MAX);
    let is_last = || {
        let image = broker.view.image();
        !image.brokers.keys().any(|id| *id != broker.node.id && image.is_active(*id))
    };
    while !membership.may_stop.get() {
        let patience = if is_last() { LAST_BROKER_UNANSWERED_MAX } else { HANDOVER_UNANSWERED_MAX };
        let unanswered = membership.answered.get().max(began).after(patience);
        if now() >= until.min(unanswered) {
            let why = if unanswered < until { "no controller answers" } else { "it timed out" };
            warn!(
                "controlled shutdown failed: {why}. The broker stops without moving its leaderships"
            );
            return;
        }
        let next_look = now().after(LAST_BROKER_UNANSWERED_MAX);
        deadline(until.min(unanswered).min(next_look), membership.changed.notified()).await;
    }
    if !is_last() {
        sleep(REDIRECTS_FOR).await;
    }
}
