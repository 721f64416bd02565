//! The audit log of this node.
//!
//! Shards hand over events ([`Audit`]) and never wait. One task on the first shard writes them ([`writer`]). What a line has and
//! how lines are proved is decided in `flowstone_audit`. A task of the broker copies the files to a topic.

pub mod changes;
pub mod writer;

use crate::identity::Identity;
use flowstone_audit::{Action, Event, Who, kept};
use flowstone_config::Config;
use flowstone_runtime::{Mailbox, Mailer, mailbox, wall_clock};
use flowstone_types::{AclOperation, AclResource, Timestamp, Uuid};
use flowstone_wire::{Api, ErrorCode};
use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::sync::{Arc, Mutex};

/// Events that wait for the writer, of all shards together. One that finds no room is lost, and counted.
const WAITING_MAX: usize = 32_768;
/// So many of these places are for changes that were made. Any client can cause denials, failed logins and failed changes
/// faster than they are written.
const KEPT_FOR_CHANGES: usize = 8192;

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
    /// Writes that failed.
    pub failures: AtomicU64,
    /// The number of the last line that the topic has.
    pub copied: AtomicU64,
    /// Lines that were gone from the files before they were in the topic.
    pub not_copied: AtomicU64,
}

impl Counts {
    fn lose(&self, time: Timestamp) {
        let _ = self.lost_since.compare_exchange(0, time.0, Relaxed, Relaxed);
        self.lost.fetch_add(1, Relaxed);
    }
}

/// Where shards send events.
#[derive(Clone)]
struct Post {
    mailer: Mailer<Mail>,
    counts: Arc<Counts>,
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

    /// Whether a new interval has begun. The shard calls this once a second.
    pub fn turns(&self) -> bool {
        let Some(every) = self.post.as_ref().and_then(|post| post.access_ms) else { return false };
        let interval = wall_clock().0.div_euclid(every);
        if self.interval.replace(interval) == interval {
            return false;
        }
        self.accesses.borrow_mut().clear();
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
        if accesses.insert((Arc::clone(&who.principal), who.address, operation, id)) {
            let action = Action { api, operation, resource: AclResource::Topic, name: kept(name) };
            post.send(Event::Access(who, action));
        }
    }

    /// Whether changes of the cluster are in the log.
    pub fn keeps_changes(&self) -> bool {
        self.post.as_ref().is_some_and(|post| post.changes)
    }

    /// A request that changes the cluster was answered.
    pub fn changed(&self, client: &Identity, api: Api, changes: Vec<flowstone_audit::Change>) {
        let Some(post) = &self.post else { return };
        for change in changes {
            let id = kept(client.id.as_deref().unwrap_or_default());
            post.send(Event::Change(who(client), api.row().name, id, change));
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
    fn send(&self, event: Event) {
        let time = wall_clock();
        let may_wait = matches!(&event, Event::Change(.., change) if may_be_made(change))
            || self.mailer.len() < WAITING_MAX - KEPT_FOR_CHANGES;
        if !may_wait || self.mailer.send(Mail::Event(time, event)).is_err() {
            self.counts.lose(time);
        }
    }
}

/// Whether a change was made, or may have been.
fn may_be_made(change: &flowstone_audit::Change) -> bool {
    change.error.is_empty() || change.error == ErrorCode::RequestTimedOut.name()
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

    #[test]
    fn refused_clients_leave_room_for_changes() {
        let set = [("flowstone.audit.dir".to_owned(), "/audit".to_owned())];
        let way = Way::new(&Config::dev("/data", 9092, &set).unwrap().config);
        let audit = way.of_shard();
        let lost = || audit.counts().unwrap().lost.load(Relaxed);
        let client = Identity::new(([127, 0, 0, 1], 1).into(), "PLAINTEXT", false);
        for _ in 0..=WAITING_MAX {
            audit.denied(&client, "Fetch", (AclOperation::Read, AclResource::Topic, "t"));
        }
        let denials = lost();
        assert!(denials > 0);
        let mut topics =
            vec![("?".to_owned(), Some(ErrorCode::InvalidTopicException)); WAITING_MAX];
        topics.push(("t".to_owned(), None));
        audit.created(&who(&client), &topics);
        assert_eq!(lost(), denials + WAITING_MAX as u64, "only the failed ones");
    }
}
