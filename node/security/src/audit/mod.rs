//! The audit log of this node.
//!
//! Shards hand over events ([`Audit`]) and do not wait for the disk. One task on the first shard writes them ([`writer`]). What a line has and
//! how lines are proved is decided in `flowstone_audit`. A task of the broker copies the files to a topic.

pub mod changes;
pub mod writer;

use crate::identity::Identity;
use flowstone_audit::{Action, Change, CommitRuns, Event, Gate, Who, kept};
use flowstone_config::Config;
use flowstone_runtime::{Mailbox, Mailer, mailbox, now, sleep, wall_clock};
use flowstone_types::{AclOperation, AclResource, Instant, Timestamp, Uuid};
use flowstone_wire::{Api, ErrorCode};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashSet};
use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// Events that wait for the writer, of all shards together. One that finds no room is lost, and counted.
const WAITING_MAX: usize = 32_768;
/// So many of these places are for changes that were made, and for access to data. Any client can cause the other events.
const KEPT_FOR_CHANGES: usize = 8192;
/// So many changes of a request never wait for room, so that a failed disk delays no ordinary request.
const CHANGES_WITHOUT_WAIT: usize = 1000;
/// The further changes of a request wait this long in all. A node that stops waits longer for its requests.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(3);
const LOOK_FOR_ROOM: Duration = Duration::from_millis(1);
/// Principals that a line `lost` names.
const LOST_PRINCIPALS_MAX: usize = 10;

/// Accesses to data that a shard remembers. With more, it hands them over again; the writer leaves them out.
const ACCESSES_MAX: usize = 10_000;

/// What the writer gets.
pub enum Mail {
    /// Something has happened at this time.
    Event(Timestamp, Event),
    /// Nothing follows: the node stops.
    Stop,
}

/// What the metrics tell.
#[derive(Default)]
pub struct Counts {
    /// The number of the last line.
    pub last: AtomicU64,
    /// Events that had no room.
    pub lost: AtomicU64,
    /// When the first of those was lost that no line tells of yet; 0 if there is none.
    lost_since: AtomicI64,
    /// Some principals of those events.
    lost_principals: Mutex<BTreeSet<Arc<str>>>,
    /// Writes that failed.
    pub failures: AtomicU64,
    /// The number of the last line that the topic has.
    pub copied: AtomicU64,
    /// Lines that were gone from the files before they were in the topic.
    pub not_copied: AtomicU64,
}

impl Counts {
    fn lose(&self, time: Timestamp, principal: Arc<str>) {
        let mut principals = locked(&self.lost_principals);
        if principals.len() < LOST_PRINCIPALS_MAX && !principal.is_empty() {
            principals.insert(principal);
        }
        let _ = self.lost_since.compare_exchange(0, time.0, Relaxed, Relaxed);
        self.lost.fetch_add(1, Relaxed);
    }
}

/// Where shards send events.
#[derive(Clone)]
struct Post {
    mailer: Mailer<Mail>,
    counts: Arc<Counts>,
    /// All shards share it, so that a client has one budget. Produce and fetch reach it only when they are denied.
    gate: Arc<Mutex<Gate>>,
    logins: bool,
    changes: bool,
    denials: bool,
    /// `flowstone.audit.access.interval.ms`, if access to data is in the log.
    access_ms: Option<i64>,
}

/// The way from the shards to the writer. Empty if the log is off.
#[derive(Default)]
pub struct Way {
    post: Option<Post>,
    /// The writer takes it, once.
    mail: Mutex<Option<Mailbox<Mail>>>,
}

impl Way {
    /// As the configuration says.
    pub fn new(config: &Config) -> Self {
        let settings = &config.settings;
        if settings.audit_dir.is_empty() {
            return Self::default();
        }
        let (mailer, mail) = mailbox(WAITING_MAX);
        let post = Post {
            mailer,
            counts: Arc::default(),
            gate: Arc::default(),
            logins: settings.audits("logins"),
            changes: settings.audits("changes"),
            denials: settings.audits("denials"),
            access_ms: settings.audits("access").then_some(settings.audit_access_interval_ms),
        };
        Self { post: Some(post), mail: Mutex::new(Some(mail)) }
    }

    /// The part of a shard.
    pub fn of_shard(&self) -> Audit {
        Audit { post: self.post.clone(), ..Audit::default() }
    }
}

/// The principal, its address, the operation, and the topic.
type Access = (Arc<str>, IpAddr, AclOperation, Uuid);

/// Takes the events of one shard.
#[derive(Default)]
pub struct Audit {
    post: Option<Post>,
    /// The interval of accesses to data, and how many have begun.
    interval: Cell<i64>,
    rounds: Cell<u64>,
    /// The accesses in this interval.
    accesses: RefCell<HashSet<Access>>,
    /// Whether an access found no room in the queue. Connections must report theirs again.
    has_lost_access: Cell<bool>,
    /// The commits from outside their groups.
    commit_runs: RefCell<CommitRuns>,
}

impl Audit {
    /// What the metrics tell. `None` if the log is off.
    pub fn counts(&self) -> Option<&Counts> {
        self.post.as_ref().map(|post| &*post.counts)
    }

    /// A client has logged in.
    pub fn login(&self, client: &Identity, mechanism: &'static str) {
        if let Some(post) = self.post.as_ref().filter(|post| post.logins) {
            post.send(Event::Login(who(client), mechanism));
        }
    }

    /// A client was refused. `principal` is whom it wanted to be, if there is such a user.
    pub fn login_failed(&self, client: &Identity, principal: Option<Arc<str>>, why: &str) {
        if let Some(post) = self.post.as_ref().filter(|post| post.logins) {
            let who = Who { principal: principal.unwrap_or_default(), ..who(client) };
            post.send(Event::LoginFailed(who, kept(why)));
        }
    }

    /// A client is not allowed to do this.
    pub fn denied(
        &self,
        client: &Identity,
        api: &'static str,
        (operation, resource, name): (AclOperation, AclResource, &str),
    ) {
        if let Some(post) = self.post.as_ref().filter(|post| post.denials) {
            let action = Action { api, operation, resource, name: kept(name) };
            post.send(Event::Denied(who(client), action));
        }
    }

    /// How many intervals of accesses to data have begun. `None` if they are not in the log. What a connection remembers of its
    /// permissions counts for one interval.
    pub fn round(&self) -> Option<u64> {
        self.post.as_ref()?.access_ms.map(|_| self.rounds.get())
    }

    /// Whether connections must report their accesses again: a new interval has begun, or one was lost. The shard calls this once
    /// a second.
    pub fn turns(&self) -> bool {
        let Some(every) = self.post.as_ref().and_then(|post| post.access_ms) else { return false };
        let interval = wall_clock().0.div_euclid(every);
        let has_lost = self.has_lost_access.take();
        if self.interval.replace(interval) != interval {
            self.accesses.borrow_mut().clear();
        } else if !has_lost {
            return false;
        }
        self.rounds.set(self.rounds.get() + 1);
        true
    }

    /// A client reads from a topic, or writes to it.
    pub fn access(
        &self,
        client: &Identity,
        api: &'static str,
        operation: AclOperation,
        (id, name): (Uuid, &str),
    ) {
        let Some(post) = self.post.as_ref().filter(|post| post.access_ms.is_some()) else { return };
        let mut accesses = self.accesses.borrow_mut();
        if accesses.len() >= ACCESSES_MAX {
            accesses.clear();
        }
        let who = who(client);
        let access = (Arc::clone(&who.principal), who.address, operation, id);
        if accesses.contains(&access) {
            return;
        }
        let action = Action { api, operation, resource: AclResource::Topic, name: kept(name) };
        if post.queue(Event::Access(who, action), true) {
            accesses.insert(access);
        } else {
            self.has_lost_access.set(true);
        }
    }

    /// Whether changes of the cluster are in the log.
    pub fn keeps_changes(&self) -> bool {
        self.post.as_ref().is_some_and(|post| post.changes)
    }

    /// A request that changes the cluster was answered. It may have more changes than the queue holds, so it waits for the writer.
    pub async fn changed(&self, client: &Identity, api: Api, changes: Vec<Change>) {
        let Some(post) = &self.post else { return };
        // A request may name a resource any number of times, and must not push its last change out of the queue.
        let mut seen = HashSet::new();
        let until = now().after(ROOM_WAIT_MAX);
        let changes = changes.into_iter().filter(|change| seen.insert(change.clone()));
        for (before, change) in changes.enumerate() {
            if before >= CHANGES_WITHOUT_WAIT && change.may_be_made() {
                post.wait_for_room(until).await;
            }
            let id = kept(client.id.as_deref().unwrap_or_default());
            post.send(Event::Change(who(client), api.row().name, id, change));
        }
    }

    /// Whether a commit of this client, which is no member of the group, belongs in the log.
    pub fn is_reset(&self, client: &Identity, group: &str, now: Instant) -> bool {
        self.keeps_changes()
            && self.commit_runs.borrow_mut().is_reset(client.connection.0, group, now)
    }

    /// Such a commit was stored. `moves` has a text for each offset that it has changed.
    pub fn offsets_reset(&self, client: &Identity, group: &str, mut moves: Vec<String>) {
        const LAST: &str = "the next commits of this connection are not logged";
        let Some(post) = &self.post else { return };
        let is_last = self.commit_runs.borrow_mut().note_stored(client.connection.0, group, now());
        if is_last && !moves.is_empty() {
            moves.push(LAST.to_owned());
        }
        let client_id = kept(client.id.as_deref().unwrap_or_default());
        for change in changes::offset_changes(group, moves) {
            let api = Api::OffsetCommit.row().name;
            let event = Event::Change(who(client), api, client_id.clone(), change);
            if locked(&post.gate).admits(&event) {
                post.queue(event, true);
            }
        }
    }

    /// A client has asked this controller to add or remove a voter. `code` is the error in the response.
    pub fn voter_changed(&self, client: &Identity, api: &'static str, voter: i32, code: i16) {
        if let Some(post) = self.post.as_ref().filter(|post| post.changes) {
            let change = changes::change("VOTER", &voter.to_string(), None, code);
            post.send(Event::Change(who(client), api, String::new(), change));
        }
    }

    /// A client has asked to create, renew or end the delegation token with this id. `code` is the error in the response.
    pub fn token_changed(&self, client: &Identity, api: Api, id: &str, details: &str, code: i16) {
        let is_denial = code == ErrorCode::DelegationTokenAuthorizationFailed as i16;
        if let Some(post) = self.post.as_ref().filter(|post| post.changes && !is_denial) {
            let change = changes::change("DELEGATION_TOKEN", id, Some(&details.to_owned()), code);
            let client_id = kept(client.id.as_deref().unwrap_or_default());
            post.send(Event::Change(who(client), api.row().name, client_id, change));
        }
    }

    /// A client has changed the schema registry, or may have.
    pub fn registry_changed(&self, client: &Identity, api: &'static str, change: Change) {
        if let Some(post) = self.post.as_ref().filter(|post| post.changes) {
            post.send(Event::Change(who(client), api, String::new(), change));
        }
    }

    /// This node has created topics, because a client uses them.
    pub fn created(&self, who: &Who, topics: &[(String, Option<ErrorCode>)]) {
        let Some(post) = self.post.as_ref().filter(|post| post.changes) else { return };
        for (name, error) in topics {
            let code = error.unwrap_or(ErrorCode::None) as i16;
            let change = changes::change("TOPIC", name, None, code);
            let api = Api::CreateTopics.row().name;
            post.send(Event::Change(who.clone(), api, String::new(), change));
        }
    }
}

impl Post {
    /// Waits until half of the queue is free. That half is left to the events that cannot wait.
    async fn wait_for_room(&self, until: Instant) {
        while self.mailer.len() >= WAITING_MAX / 2 && now() < until {
            sleep(LOOK_FOR_ROOM).await;
        }
    }

    fn send(&self, event: Event) {
        let is_made = matches!(&event, Event::Change(.., change) if change.may_be_made());
        if is_made || locked(&self.gate).admits(&event) {
            self.queue(event, is_made);
        }
    }

    /// Returns whether there was room.
    fn queue(&self, event: Event, may_use_reserve: bool) -> bool {
        let time = wall_clock();
        let principal = Arc::clone(&event.who().principal);
        let is_queued = (may_use_reserve || self.mailer.len() < WAITING_MAX - KEPT_FOR_CHANGES)
            && self.mailer.send(Mail::Event(time, event)).is_ok();
        if !is_queued {
            self.counts.lose(time, principal);
        }
        is_queued
    }
}

fn locked<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().expect("no shard panics and lives")
}

fn who(client: &Identity) -> Who {
    let Identity { principal, address, listener, is_forwarded, .. } = client;
    // The listener of a forwarded request is that of the broker.
    let listener = if *is_forwarded { "" } else { listener };
    Who { principal: Arc::clone(principal), address: address.ip(), listener }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn way() -> Way {
        let set = [("flowstone.audit.dir".to_owned(), "/audit".to_owned())];
        Way::new(&Config::dev("/data", 9092, &set).unwrap().config)
    }

    fn client() -> Identity {
        Identity::new(([127, 0, 0, 1], 1).into(), "PLAINTEXT", false)
    }

    #[test]
    fn refused_clients_leave_room_for_changes() {
        let way = way();
        let audit = way.of_shard();
        let client = client();
        let post = audit.post.as_ref().unwrap();
        for _ in 0..=WAITING_MAX {
            audit.denied(&client, "Fetch", (AclOperation::Read, AclResource::Topic, "t"));
        }
        assert_eq!(post.mailer.len(), 1, "repeats are counted");
        for _ in 0..WAITING_MAX - KEPT_FOR_CHANGES {
            post.queue(Event::Login(who(&client), "PLAIN"), false);
        }
        let topics =
            [("?".to_owned(), Some(ErrorCode::InvalidTopicException)), ("t".to_owned(), None)];
        audit.created(&who(&client), &topics);
        assert_eq!(post.counts.lost.load(Relaxed), 2, "one login, and the failed change");
        assert_eq!(*locked(&post.counts.lost_principals), ["User:ANONYMOUS".into()].into());
    }

    #[test]
    fn an_access_that_was_lost_is_reported_again() {
        let way = way();
        let audit = way.of_shard();
        let client = client();
        let post = audit.post.as_ref().unwrap();
        let read = || audit.access(&client, "Fetch", AclOperation::Read, (Uuid::ZERO, "t"));
        while post.queue(Event::Login(who(&client), "PLAIN"), true) {}
        audit.turns();
        read();
        assert!(audit.turns(), "connections forget what they have reported");
        let lost = post.counts.lost.load(Relaxed);
        read();
        assert_eq!(
            post.counts.lost.load(Relaxed),
            lost + 1,
            "it was offered to the full queue again"
        );
    }
}
