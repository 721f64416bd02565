//! Topics, configs, users and ACLs change before and after a backup. Then metadata is lost or damaged, and is repaired.
//!
//! The rule: a repair that succeeds has lost, exposed and revived nothing. If a change is on no disk any more, the plan must say that
//! the metadata may be outdated, and must name the topic, the user or the ACL. The operator knows the truth, but uses it only for
//! what the command asks or lists.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use flowstone_batch::BatchBuilder;
use flowstone_broker::Probe;
use flowstone_log::names;
use flowstone_metadata::format::METADATA_LOG_DIR;
use flowstone_metadata::{ConfigResource, Image};
use flowstone_repair::{
    Backup, ItemKind, NodeState, Plan, PlanError, REPAIR_PENDING_KEY, TopicChange,
};
use flowstone_runtime::sim::{Control, World};
use flowstone_runtime::{fs, random_u64, sleep, wall_clock};
use flowstone_types::{AclOperation, AclPermission, NodeId, Offset, PartitionId, Timestamp, Uuid};
use flowstone_wire::client::Request;
use flowstone_wire::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use flowstone_wire::messages::delete_acls_request::DeleteAclsFilter;
use flowstone_wire::messages::{AlterUserScramCredentialsRequest, DeleteAclsRequest};
use flowstone_wire::string;

use super::member::{DATA, EAGER_CLEANER, MEMORY_BYTES, Member, SHORT_SESSIONS, members_with};
use super::races::one_in;
use super::repair::{any, back_up, end, inspect, install, plan_with_answers, until_it_serves};
use super::{FINISHES_WITHIN, PATIENT_STARTS, QUICK_ELECTIONS, settle};
use crate::client::{acl_request, alteration, create_request, delete_request, produce_request};
use crate::link::Link;
use crate::seeds::Stats;

const PROPERTIES: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
                          super.users=User:ANONYMOUS\nflowstone.undelete.free.percent=0\n";
/// Each run has some of these.
const OPTIONS: [&str; 3] = [
    "flowstone.undelete.ms=3600000\n",
    "log.cleanup.policy=compact\n",
    "metadata.log.max.record.bytes.between.snapshots=2000\n",
];
const TOPICS: [&str; 3] = ["a", "b", "c"];
const USERS: [&str; 2] = ["alice", "bob"];
/// A topic gets these configs before its first record. The defaults would delete its records, which are old and have one key.
const KEEP_ALL: [(&str, &str); 2] = [("cleanup.policy", "delete"), ("retention.ms", "-1")];
const RECORD_AGE_MS: i64 = 30 * 86_400_000;
/// Longer than retention, compaction and the removal of kept logs need.
const DELETIONS_TAKE: Duration = Duration::from_secs(4);
const LOOK: Duration = Duration::from_millis(100);

/// What happens to the metadata logs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Loss {
    /// Only the first broker keeps its log.
    AllButOne,
    All,
    /// A bit flips in each.
    Damage,
}

/// Plays it.
pub fn play(world: &World) -> Stats {
    let control = world.control();
    let options = OPTIONS.into_iter().filter(|_| control.random().is_multiple_of(2));
    let fixed = [PROPERTIES, EAGER_CLEANER, SHORT_SESSIONS, QUICK_ELECTIONS, PATIENT_STARTS];
    let properties: String = options.chain(fixed).collect();
    let (controllers, combined) =
        [(1, true), (3, true), (1, false), (1, false)][control.random() as usize % 4];
    let members = members_with(world, controllers, combined, &properties, || 1);
    let brokers: Vec<Member> = members.iter().filter(|it| it.is_broker()).cloned().collect();
    let address = Rc::from([brokers[0].address(&control)]);
    let site = Site {
        control,
        members,
        brokers,
        address,
        probe: Rc::default(),
        written: RefCell::default(),
    };
    world.run(async move {
        let control = &site.control;
        control.set_time_limit(control.now().after(FINISHES_WITHIN));
        for member in &site.members {
            member.format(control).await;
        }
        site.start().await;
        site.change(8).await;
        let backup = back_up(control, &site.members[..controllers as usize]).await;
        let mut stale = None;
        if !combined && one_in(2) {
            end(control, &site.brokers[1]).await;
            stale = Some(inspect(control, &site.brokers[1]).await);
            site.start().await;
        }
        site.change(4).await;
        if let Some(down) = site.brokers.get(2).filter(|_| one_in(2)) {
            end(control, down).await;
            site.until(|image| !image.is_active(NodeId(down.id))).await;
        }
        site.change(6).await;
        let truth = site.image();
        site.stop().await;

        let loss = *any(&[Loss::AllButOne, Loss::All, Loss::Damage]);
        control.note(format_args!("{loss:?}, {properties:?}"));
        site.lose(loss).await;
        let mut states = site.inspect().await;
        let restores = one_in(2) || states.iter().all(|it| !it.metadata.exists());
        let backup = restores.then_some(&backup);
        let is_refused = |files: &Vec<NodeState>| {
            matches!(plan_with_answers(backup, files, &[], &truth), Err(PlanError::Outdated(_)))
        };
        let with_stale = stale.map(|stale| {
            let others = states.iter().filter(|it| it.id() != stale.id());
            others.chain([&stale]).cloned().collect::<Vec<_>>()
        });
        let mut plans = Vec::new();
        if let Some(files) = with_stale.filter(|files| !is_refused(files)) {
            assert!(loss != Loss::AllButOne, "the plan accepts a stale state file");
            plans.push(site.repair(backup, &files, &truth).await);
            site.boot();
            sleep(DELETIONS_TAKE).await;
            assert!(
                !control.is_running(site.brokers[1].machine),
                "a broker joins with a stale state file"
            );
            site.stop().await;
            states = site.inspect().await;
        }
        plans.push(site.repair(backup.filter(|_| plans.is_empty()), &states, &truth).await);
        // Only without any metadata, or with a damaged batch that no other node has, can a change be gone.
        plans.retain(|plan| plan.may_be_outdated && loss != Loss::AllButOne);
        site.start().await;
        site.check(&truth, &plans).await;
        for listed in plans.iter().flat_map(|plan| &plan.deletions) {
            site.keep_all(&listed.topic).await;
        }
        site.configure(&ConfigResource::all_brokers(), REPAIR_PENDING_KEY, "false").await;
        site.check(&truth, &plans).await;
        let acknowledged = site.written.borrow().values().flatten().count() as u64;
        Stats { sent: acknowledged, acknowledged, ..Stats::default() }
    })
}

/// The cluster. Its first broker runs whenever a node runs.
struct Site {
    control: Control,
    members: Vec<Member>,
    brokers: Vec<Member>,
    /// That of the first broker.
    address: Rc<[SocketAddr]>,
    /// The same.
    probe: Rc<RefCell<Option<Probe>>>,
    /// The offsets of the acknowledged records of each topic.
    written: RefCell<BTreeMap<Uuid, BTreeSet<Offset>>>,
}

impl Site {
    fn image(&self) -> Arc<Image> {
        self.probe.borrow().as_ref().and_then(Probe::image).unwrap_or_default().0
    }

    async fn until(&self, holds: impl Fn(&Image) -> bool) {
        while !holds(&self.image()) {
            sleep(LOOK).await;
        }
    }

    /// Starts the nodes that do not run. There is no witness, because it would miss the records of deleted topics in an old backup.
    fn boot(&self) {
        for member in self.members.iter().filter(|it| !self.control.is_running(it.machine)) {
            let slot = if member.id == self.brokers[0].id {
                Rc::clone(&self.probe)
            } else {
                Rc::default()
            };
            slot.take();
            let started = Rc::new(move |probe| *slot.borrow_mut() = Some(probe));
            member.boot_probed(&self.control, MEMORY_BYTES, started);
        }
    }

    /// The same, and waits until all replicas are in sync.
    async fn start(&self) {
        self.boot();
        for broker in &self.brokers {
            until_it_serves(&self.control, broker).await;
        }
        sleep(LOOK).await;
        self.until(|image| {
            let mut partitions = image.topics.iter().flat_map(|topic| topic.partitions());
            self.brokers.iter().all(|it| image.is_active(NodeId(it.id)))
                && partitions.all(|(_, it)| it.isr.len() == it.replicas.len())
        })
        .await;
    }

    /// Stops the brokers, and then the controllers.
    async fn stop(&self) {
        sleep(5 * LOOK).await;
        for member in self.members.iter().rev().filter(|it| self.control.is_running(it.machine)) {
            end(&self.control, member).await;
        }
    }

    /// Sends a request until the metadata shows its effect.
    async fn apply<R: Request>(&self, version: i16, request: R, is_done: impl Fn(&Image) -> bool) {
        while !is_done(&self.image()) {
            Link::new(&self.address).ask(version, &request).await;
            sleep(LOOK).await;
        }
    }

    async fn change(&self, times: usize) {
        for _ in 0..times {
            let topic = *any(&TOPICS);
            let user = *any(&USERS);
            let kind = random_u64() % 8;
            self.control.note(format_args!("change {kind} of {topic} or {user}"));
            match kind {
                0 => self.create(topic).await,
                1 => self.delete(topic).await,
                2 => {
                    self.delete(topic).await;
                    self.write(topic).await;
                }
                3 | 4 => self.set_password(user).await,
                5 => self.delete_user(user).await,
                _ => self.write(topic).await,
            }
        }
    }

    async fn create(&self, name: &str) {
        let request = create_request(name, 1, self.brokers.len() as i16, &[]);
        self.apply(5, request, |image| image.topics.named(name).is_some()).await;
    }

    async fn delete(&self, name: &str) {
        self.apply(5, delete_request(name), |image| image.topics.named(name).is_none()).await;
    }

    async fn configure(&self, resource: &ConfigResource, key: &str, value: &str) {
        let request = alteration((resource.kind, &resource.name), key, Some(value));
        self.apply(1, request, |image| image.config(resource, key) == Some(value)).await;
    }

    async fn keep_all(&self, name: &str) {
        for (key, value) in
            KEEP_ALL.into_iter().filter(|_| self.image().topics.named(name).is_some())
        {
            self.configure(&ConfigResource::topic(name), key, value).await;
        }
    }

    /// Writes two records, to a new topic if there is none.
    async fn write(&self, name: &str) {
        self.create(name).await;
        self.keep_all(name).await;
        let id = self.image().topics.named(name).expect("it was created").id;
        let mut batch = BatchBuilder::new(Offset::ZERO);
        batch.push(Timestamp(wall_clock().0 - RECORD_AGE_MS), Some(b"key"), Some(b"value"), &[]);
        let request = produce_request(name, 0, batch.build());
        let mut offsets = Vec::new();
        while offsets.len() < 2 {
            sleep(LOOK).await;
            let Some(leader) = self.leader(id) else { continue };
            let response =
                Link::new(&Rc::from([leader.address(&self.control)])).ask(8, &request).await;
            let stored = response.iter().flat_map(|it| &it.responses[0].partition_responses);
            offsets.extend(stored.filter(|it| it.error_code == 0).map(|it| Offset(it.base_offset)));
        }
        self.written.borrow_mut().entry(id).or_default().extend(offsets);
    }

    fn leader(&self, topic: Uuid) -> Option<&Member> {
        let leader = self.image().topics.partition(PartitionId { topic, index: 0 })?.leader;
        self.brokers.iter().find(|it| it.id == leader.0)
    }

    /// Gives a user a new password, and lets the user read all topics.
    async fn set_password(&self, user: &str) {
        let secret = bytes::Bytes::from(random_u64().to_be_bytes().repeat(4));
        let credential = ScramCredentialUpsertion::default()
            .with_name(string(user))
            .with_mechanism(1)
            .with_iterations(4_096)
            .with_salt(secret.clone())
            .with_salted_password(secret.clone());
        let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![credential]);
        self.apply(0, request, |image| image.scram.values().any(|it| it.salt == secret)).await;
        let request = acl_request(user, AclPermission::Allow, AclOperation::Read, "*");
        self.apply(2, request, |image| may_read(image, user)).await;
    }

    async fn delete_user(&self, user: &str) {
        const ANY: i8 = 1;
        let credential =
            ScramCredentialDeletion::default().with_name(string(user)).with_mechanism(1);
        let request = AlterUserScramCredentialsRequest::default().with_deletions(vec![credential]);
        self.apply(0, request, |image| image.scram.values().all(|it| it.name != user)).await;
        let filter = DeleteAclsFilter::default()
            .with_principal_filter(Some(string(format!("User:{user}"))))
            .with_host_filter(None)
            .with_resource_name_filter(None)
            .with_resource_type_filter(ANY)
            .with_pattern_type_filter(ANY)
            .with_operation(ANY)
            .with_permission_type(ANY);
        let request = DeleteAclsRequest::default().with_filters(vec![filter]);
        self.apply(2, request, |image| !may_read(image, user)).await;
    }

    async fn lose(&self, loss: Loss) {
        for member in &self.members {
            let dir = Path::new(DATA).join(METADATA_LOG_DIR);
            if loss == Loss::Damage {
                let mut files = self.control.files(member.machine);
                files.retain(|path, _| {
                    path.starts_with(&dir) && path.extension().is_some_and(|it| it == "log")
                });
                let (path, bytes) = files.pop_last().expect("the metadata log has a segment");
                let batches = flowstone_batch::batches(&bytes).map_while(Result::ok);
                if let Some((last @ 1.., _, batch)) = batches.last() {
                    // After a crash, damage of the last batch looks like a torn write.
                    let from = *any(&[0, 0, last]);
                    let at = from + random_u64() as usize % (last + batch.len() - from);
                    self.control.note(format_args!("damages byte {at} of node {}", member.id));
                    let flipped = bytes[at] ^ (1 << (random_u64() % 8));
                    self.control.corrupt(member.machine, &path, at as u64, &[flipped]);
                }
            } else if loss == Loss::All || member.id != self.brokers[0].id {
                member.on_disk(&self.control, async move { fs::remove_dir_all(&dir).await }).await;
            }
        }
    }

    async fn inspect(&self) -> Vec<NodeState> {
        let mut states = Vec::new();
        for member in &self.members {
            states.push(inspect(&self.control, member).await);
        }
        states
    }

    /// Runs the command on the nodes that it names.
    async fn repair(&self, backup: Option<&Backup>, states: &[NodeState], truth: &Image) -> Plan {
        let plan = plan_with_answers(backup, states, &[], truth).expect("there is a plan");
        for member in self.members.iter().filter(|it| plan.nodes.contains(&NodeId(it.id))) {
            install(&self.control, member, states, &plan).await;
        }
        plan
    }

    /// Compares the cluster with `truth`. Only what one of `warnings` names may differ, and no record may be missing.
    async fn check(&self, truth: &Image, warnings: &[Plan]) {
        sleep(DELETIONS_TAKE).await;
        let image = self.image();
        let written = self.written.borrow().clone();
        for (topic, offsets) in written {
            let id = PartitionId { topic, index: 0 };
            let mut found = BTreeSet::new();
            let end = offsets.last().expect("it has records").plus(1);
            if let Some(leader) = self.leader(topic) {
                let batches =
                    settle::read(&self.control, leader, &image, id, Offset::ZERO, end).await;
                let headers =
                    batches.iter().flatten().flat_map(|it| flowstone_batch::BatchHeader::parse(it));
                found.extend(headers.filter(|it| it.count > 0).map(|it| it.base_offset));
            }
            if truth.topics.with_id(topic).is_some() {
                assert!(
                    offsets.is_subset(&found),
                    "the repair has lost records of {topic}: {found:?} of {offsets:?} are left"
                );
            } else if let Some(revived) = image.topics.with_id(topic).filter(|_| !found.is_empty())
            {
                let row = (revived.name.to_string(), TopicChange::OnlyOnDisks);
                assert!(
                    warnings.iter().any(|it| it.topics.contains(&row)),
                    "the repair has revived {topic}"
                );
            }
            if let Some(kept) = truth.kept.undeletable(topic) {
                let file =
                    Path::new(DATA).join(names::kept_dir(&kept.topic.name, id)).join(names::KEPT);
                let has_log = self.control.files(self.brokers[0].machine).contains_key(&file);
                assert!(
                    has_log && image.kept.undeletable(topic).is_some(),
                    "the repair has lost the kept topic {topic}"
                );
            }
        }
        for user in USERS {
            let password = |image: &Image| image.scram.get(&(1, user.to_owned())).cloned();
            for (kind, is_same, exists) in [
                (ItemKind::User, password(&image) == password(truth), password(&image).is_some()),
                (
                    ItemKind::Acl,
                    may_read(&image, user) == may_read(truth, user),
                    may_read(&image, user),
                ),
            ] {
                let mut rows = warnings.iter().flat_map(|plan| &plan.differences);
                let is_listed = rows.any(|it| it.item.kind == kind && it.item.name.ends_with(user));
                let is_told = if exists { is_listed } else { !warnings.is_empty() };
                assert!(
                    is_same || is_told,
                    "the repair has changed the access of {user}: {kind:?}"
                );
            }
        }
    }
}

fn may_read(image: &Image, user: &str) -> bool {
    image.acls.values().any(|acl| acl.principal.ends_with(user))
}
