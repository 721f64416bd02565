//! Decides which events go to the writer of the audit log.
//!
//! Any client can cause failed logins, denials and refused changes as fast as it likes. They must neither fill the queue of the
//! writer nor rotate other lines out of the files. So repeats are only counted, and each client has a budget for different events.

use crate::event::{Event, Who};
use crate::recorder::REPEAT_MS;
use flowstone_tls::sha256;
use flowstone_types::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// Bytes of lines that one client may cause in a minute, for each kind of event: about 200 usual lines. The default files
/// then hold more than ten days.
const CLIENT_BYTES_MAX: usize = 64 << 10;
/// What a client may cause at once by changes that fail for another reason than authorization, as those of a wrong script do.
const FAILED_CHANGES_BURST_BYTES: usize = 1 << 20;
/// Bytes of lines that all clients together may cause in a minute.
const TOTAL_BYTES_MAX: usize = 2 << 20;
/// What a line has besides the fields of its event: number, time, node and hash.
const LINE_BYTES: usize = 150;
/// Clients whose suppressed events are counted one by one in a minute. The others share a line.
const CLIENTS_MAX: usize = 5000;
/// Events whose repeats are recognized. Only successful logins can reach this, because they have no budget.
const SEEN_MAX: usize = 50_000;
/// The resets of offsets that a client may cause at once: about those of 2,500 groups.
const OFFSETS_BURST_BYTES: usize = 1 << 20;
/// Consumers that assign their own partitions use this API too. So its changes have a budget, although they were made.
const COMMIT_API: &str = "OffsetCommit";
/// The kind of that budget. It is no part of the total, so that these changes and failures cannot suppress each other.
const OFFSETS: &str = "offsets";
const ANONYMOUS: &str = "User:ANONYMOUS";

/// The events of the current minute.
#[derive(Default)]
pub struct Gate {
    /// The number of the minute since 1970.
    minute: i64,
    /// The hashes of the events that were passed on.
    seen: BTreeSet<[u8; 32]>,
    /// How often events came again since the writer last asked, by their fields.
    repeats: BTreeMap<String, u64>,
    budgets: BTreeMap<(&'static str, Client), Budget>,
    total_bytes: usize,
}

/// Whose budget an event uses.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Client {
    Principal(Arc<str>),
    /// It has not authenticated, so its principal is its own claim.
    Address(IpAddr),
    Others,
}

struct Budget {
    /// As in its first event.
    who: Who,
    used_bytes: usize,
    suppressed: u64,
}

/// Events that were counted instead of passed on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Summary {
    /// An event came again.
    Repeated {
        /// Its fields.
        fields: String,
        /// How often.
        count: u64,
    },
    /// A client has exceeded its budget.
    Suppressed {
        /// The fields of the line that says so.
        fields: String,
    },
}

impl Gate {
    /// Whether the writer gets this event. Otherwise it is counted in a summary.
    pub fn admits(&mut self, event: &Event) -> bool {
        let (kind, merges) = match event {
            Event::Access(..) => return true,
            Event::Change(_, COMMIT_API, ..) => (Some(OFFSETS), false),
            Event::Change(.., change) if change.may_be_made() => return true,
            Event::Change(.., change) if change.error.ends_with("AUTHORIZATION_FAILED") => {
                (Some("denied"), false)
            }
            Event::Change(..) => (Some("change"), false),
            Event::Login(..) => (None, true),
            Event::LoginFailed(..) => (Some("login_failed"), true),
            Event::Denied(..) => (Some("denied"), true),
        };
        let fields = event.fields();
        let hash = sha256(fields.as_bytes());
        if self.seen.contains(&hash) && self.repeats.len() < SEEN_MAX {
            *self.repeats.entry(fields).or_default() += 1;
            return false;
        }
        if kind.is_some_and(|kind| !self.pays(kind, event, fields.len() + LINE_BYTES)) {
            return false;
        }
        if merges && self.seen.len() < SEEN_MAX {
            self.seen.insert(hash);
        }
        true
    }

    /// What was counted since the last call. The budgets are renewed when a minute is over, and at the end.
    pub fn summaries(&mut self, now: Timestamp, is_end: bool) -> Vec<Summary> {
        let repeats = std::mem::take(&mut self.repeats).into_iter();
        let mut summaries: Vec<_> =
            repeats.map(|(fields, count)| Summary::Repeated { fields, count }).collect();
        let minute = now.0.div_euclid(REPEAT_MS);
        if minute != self.minute || is_end {
            let renewed = CLIENT_BYTES_MAX.saturating_mul(minute.abs_diff(self.minute) as usize);
            self.minute = minute;
            self.total_bytes = 0;
            self.seen = BTreeSet::new();
            self.budgets.retain(|(kind, _), Budget { who, used_bytes, suppressed }| {
                if *suppressed > 0 {
                    let fields = who.put("suppressed").text("kind", kind);
                    let fields = fields.number("count", std::mem::take(suppressed)).done();
                    summaries.push(Summary::Suppressed { fields });
                }
                *used_bytes = used_bytes.saturating_sub(renewed);
                *used_bytes > 0
            });
        }
        summaries
    }

    /// Takes a line from the budget of its client. Returns whether there was room.
    fn pays(&mut self, kind: &'static str, event: &Event, bytes: usize) -> bool {
        let mut who = event.who().clone();
        let is_unknown = matches!(event, Event::LoginFailed(..)) || &*who.principal == ANONYMOUS;
        let mut client = if is_unknown {
            Client::Address(who.address)
        } else {
            Client::Principal(Arc::clone(&who.principal))
        };
        if self.budgets.len() >= CLIENTS_MAX && !self.budgets.contains_key(&(kind, client.clone()))
        {
            client = Client::Others;
            who = Who { principal: "".into(), address: Ipv4Addr::UNSPECIFIED.into(), listener: "" };
        }
        let new = Budget { who, used_bytes: 0, suppressed: 0 };
        let budget = self.budgets.entry((kind, client)).or_insert(new);
        let (limit, of_total) = match kind {
            OFFSETS => (OFFSETS_BURST_BYTES, 0),
            "change" => (FAILED_CHANGES_BURST_BYTES, bytes),
            _ => (CLIENT_BYTES_MAX, bytes),
        };
        let has_room =
            budget.used_bytes + bytes <= limit && self.total_bytes + of_total <= TOTAL_BYTES_MAX;
        if has_room {
            budget.used_bytes += bytes;
            self.total_bytes += of_total;
        } else {
            budget.suppressed += 1;
        }
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::{Action, Change};
    use flowstone_types::{AclOperation, AclResource};

    fn who(user: &str) -> Who {
        Who {
            principal: format!("User:{user}").into(),
            address: [10, 0, 0, 7].into(),
            listener: "A",
        }
    }

    fn denied(user: &str, name: String) -> Event {
        let operation = AclOperation::Describe;
        let resource = AclResource::Topic;
        Event::Denied(who(user), Action { api: "Metadata", operation, resource, name })
    }

    #[test]
    fn one_client_cannot_fill_the_files_or_hide_others() {
        let mut gate = Gate::default();
        let long = |number| denied("flood", format!("{number}{}", "\u{1}".repeat(500)));
        let admitted = (0..300).filter(|number| gate.admits(&long(*number))).count();
        assert_eq!(admitted, 19, "lines of 3.3 KB");
        assert!(gate.admits(&denied("other", "t".into())));
        assert!(gate.admits(&Event::Change(
            who("flood"),
            "DeleteTopics",
            String::new(),
            Change::default()
        )));
        assert_eq!(gate.summaries(Timestamp(59_999), false), []);
        let fields = "\"event\":\"suppressed\",\"principal\":\"User:flood\",\"address\":\"10.0.0.7\",\"listener\":\"A\",\
                      \"kind\":\"denied\",\"count\":281";
        let suppressed = Summary::Suppressed { fields: fields.to_owned() };
        assert_eq!(gate.summaries(Timestamp(60_000), false), [suppressed]);
        assert!(gate.admits(&long(299)), "the budget is new");
    }

    #[test]
    fn a_burst_of_failed_changes_is_not_renewed_each_minute() {
        let mut gate = Gate::default();
        let change =
            Change { name: "n".repeat(500), error: "INVALID_REQUEST".into(), ..Change::default() };
        let event = Event::Change(who("app"), "DeleteTopics", String::new(), change);
        let line_bytes = event.fields().len() + LINE_BYTES;
        assert_eq!((0..2000).filter(|_| gate.admits(&event)).count(), (1 << 20) / line_bytes);
        gate.summaries(Timestamp(60_000), false);
        assert!((0..2000).filter(|_| gate.admits(&event)).count() <= (64 << 10) / line_bytes + 1);
    }

    #[test]
    fn resets_of_offsets_have_a_budget_of_their_own() {
        let mut gate = Gate::default();
        let reset =
            |user| Event::Change(who(user), "OffsetCommit", String::new(), Change::default());
        let line_bytes = reset("app").fields().len() + LINE_BYTES;
        assert_eq!(
            (0..9000).filter(|_| gate.admits(&reset("app"))).count(),
            (1 << 20) / line_bytes
        );
        assert_eq!(gate.total_bytes, 0);
        assert!(gate.admits(&reset("operator")));
        assert_eq!(gate.summaries(Timestamp(60_000), false).len(), 1, "the rest is counted");
    }

    #[test]
    fn repeats_use_no_budget() {
        let mut gate = Gate::default();
        let event = denied("app", "t".into());
        assert_eq!((0..1000).filter(|_| gate.admits(&event)).count(), 1);
        assert!(gate.admits(&denied("app", "u".into())));
        let repeated = Summary::Repeated { fields: event.fields(), count: 999 };
        assert_eq!(gate.summaries(Timestamp(0), false), [repeated]);
    }

    #[test]
    fn failed_logins_use_the_budget_of_their_address() {
        let mut gate = Gate::default();
        let failed = |user: u32| Event::LoginFailed(who(&user.to_string()), "wrong".into());
        assert!((0..1000).filter(|user| gate.admits(&failed(*user))).count() < 300);
        assert_eq!(gate.summaries(Timestamp(0), true).len(), 1);
    }

    #[test]
    fn all_clients_together_have_a_limit() {
        let mut gate = Gate::default();
        let admitted = (0..8000).filter(|user| gate.admits(&denied(&user.to_string(), "t".into())));
        assert!(admitted.count() < TOTAL_BYTES_MAX / 300);
        assert_eq!(gate.budgets.len(), CLIENTS_MAX + 1);
    }
}
