//! The fields of a row in the API table, and the Markdown table of all rows.
//!
//! The rows themselves are in `table.rs`.

use core::fmt::Write;

use flowstone_types::{AclOperation, AclResource};

use crate::frame::UNAUTHENTICATED_BYTES_MAX;
pub use crate::table::Api;
use crate::table::ResponseBody;

/// Everything about one API.
#[derive(Debug)]
pub struct Row {
    /// The API.
    pub api: Api,
    /// Kafka's name, such as `ListOffsets`.
    pub name: &'static str,
    /// Lowest supported version.
    pub lowest: i16,
    /// Highest supported version. `ApiVersions` advertises it.
    pub highest: i16,
    /// Lowest version that `ApiVersions` advertises. It is `lowest`, except for Produce (KAFKA-18659).
    pub advertised_lowest: i16,
    /// The kinds of listener that accept it.
    pub listener: Listener,
    /// Which node answers it.
    pub runs_on: RunsOn,
    /// Whether it is allowed before authentication. It is then limited to [`UNAUTHENTICATED_BYTES_MAX`].
    pub before_authentication: bool,
    /// Whether a request may be handled before the responses to earlier requests of its connection are sent. It still waits for
    /// those of another API that overlaps.
    pub overlaps: bool,
    /// What a request mainly waits for.
    pub wait: Wait,
    /// Maximum size of a request, in bytes. `socket.request.max.bytes` applies too.
    pub request_bytes_max: usize,
    /// The permissions that the principal must have: every one that applies to the request.
    pub needs: &'static [Need],
    /// A short description, for the compatibility table.
    pub about: &'static str,
}

/// Kinds of listener.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Listener {
    /// Only listeners for clients and brokers.
    Broker,
    /// These, and the controllers' own listeners.
    BrokerAndController,
}

/// Which node answers a request that arrives at a broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RunsOn {
    /// The broker that received it.
    Broker,
    /// The active controller. The broker forwards the request to it (KIP-590).
    Controller,
}

/// What a request mainly waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wait {
    /// Nothing but its own work.
    Short,
    /// Records, up to the `max_wait_ms` of the request.
    ForRecords,
    /// The other members of a group, up to a rebalance timeout.
    ForMembers,
}

/// The request of an API in the table.
pub trait ApiRequest: Clone {
    /// Its API.
    const API: Api;
    /// Its response.
    type Response: Into<ResponseBody>;
}

/// A permission that an API asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Need {
    /// The requests, or the parts of a request, that need it. Empty if all do.
    pub when: &'static str,
    /// One of these is enough.
    pub any_of: &'static [(AclOperation, On)],
}

/// The resource that a permission is for.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum On {
    /// The cluster. If it is the only choice and `when` is empty, the whole request is refused without it.
    Cluster,
    /// Each topic that the request names. Those without the permission get an error, the others are served.
    /// If the request asks for all topics, the response has only those with the permission.
    Topic,
    /// At least one topic, whichever (Kafka's `authorizeByResourceType`).
    AnyTopic,
    /// Each group, as for topics.
    Group,
    /// The transactional id that the request names.
    TransactionalId,
    /// Each delegation token, by its id.
    DelegationToken,
    /// The owner of a delegation token, as `User:name`.
    User,
}

impl On {
    /// The resource type in an ACL.
    pub const fn resource(self) -> AclResource {
        match self {
            Self::Cluster => AclResource::Cluster,
            Self::Topic | Self::AnyTopic => AclResource::Topic,
            Self::Group => AclResource::Group,
            Self::TransactionalId => AclResource::TransactionalId,
            Self::DelegationToken => AclResource::DelegationToken,
            Self::User => AclResource::User,
        }
    }
}

impl Row {
    /// Whether `version` is supported.
    pub fn serves(&self, version: i16) -> bool {
        (self.lowest..=self.highest).contains(&version)
    }

    /// The permission on the cluster without which the whole request is refused, if there is one.
    pub const fn needs_of_whole(&self) -> Option<AclOperation> {
        let mut needs = self.needs;
        while let [need, others @ ..] = needs {
            if let [(operation, On::Cluster)] = need.any_of
                && need.when.is_empty()
            {
                return Some(*operation);
            }
            needs = others;
        }
        None
    }

    /// Whether a request can be refused as a whole: for a permission on the cluster, or because no controller answers.
    pub const fn is_refused_as_whole(&self) -> bool {
        self.needs_of_whole().is_some() || matches!(self.runs_on, RunsOn::Controller)
    }

    /// Whether a request changes the cluster, judged by the permissions that it needs.
    pub const fn changes_cluster(&self) -> bool {
        use AclOperation::{Alter, AlterConfigs, Create, Delete};
        // The first two let the broker create topics with a request of its own. DescribeCluster needs Alter to list controllers.
        if matches!(self.api, Api::Metadata | Api::StreamsGroupHeartbeat | Api::DescribeCluster) {
            return false;
        }
        let mut needs = self.needs;
        while let [need, others @ ..] = needs {
            let mut any_of = need.any_of;
            while let [(operation, _), further @ ..] = any_of {
                if matches!(operation, Alter | AlterConfigs | Create | Delete) {
                    return true;
                }
                any_of = further;
            }
            needs = others;
        }
        false
    }
}

/// The table in docs/reference-apis.md: every supported API, its versions, and which node answers it.
pub fn compatibility_table() -> String {
    let mut table =
        String::from("| Key | API | Versions | Answered by | |\n|---:|---|---|---|---|\n");
    for row in Api::ALL.iter().map(|api| api.row()) {
        let versions = if row.lowest == row.highest {
            row.lowest.to_string()
        } else {
            format!("{}-{}", row.lowest, row.highest)
        };
        let runs_on = match row.runs_on {
            RunsOn::Broker => "broker",
            RunsOn::Controller => "controller",
        };
        let key = row.api as i16;
        let name = row.name;
        let about = row.about;
        writeln!(table, "| {key} | {name} | {versions} | {runs_on} | {about} |").expect(TEXT_GROWS);
    }
    table
}

/// The table in docs/reference-apis.md: the permissions that each API needs.
pub fn permissions_table() -> String {
    let mut table = String::from("| API | Needs |\n|---|---|\n");
    for row in Api::ALL.iter().map(|api| api.row()) {
        let needs = row.needs.iter().map(|need| {
            let any_of: Vec<_> = need.any_of.iter().map(|one| permission(*one)).collect();
            let any_of = any_of.join(" or ");
            if need.when.is_empty() { any_of } else { format!("{}: {any_of}", need.when) }
        });
        let needs: Vec<_> = needs.collect();
        let needs = if needs.is_empty() { "nothing".to_owned() } else { needs.join("; ") };
        writeln!(table, "| {} | {needs} |", row.name).expect(TEXT_GROWS);
    }
    table
}

/// A permission, with the name of its operation as `kafka-acls` takes it.
fn permission((operation, on): (AclOperation, On)) -> String {
    let on = match on {
        On::Cluster => "the cluster",
        On::Topic => "the topic",
        On::AnyTopic => "any topic",
        On::Group => "the group",
        On::TransactionalId => "the transactional id",
        On::DelegationToken => "the delegation token",
        On::User => "the user that owns it",
    };
    format!("{operation:?} on {on}")
}

const TEXT_GROWS: &str = "writing to a String cannot fail";

/// Requests with a few fields. Strings have at most 32 KiB, and no request has more than five.
pub(crate) const SMALL: usize = 256 * 1024;
/// Messages of SASL mechanisms: Kerberos tickets may be large.
pub(crate) const LOGIN: usize = UNAUTHENTICATED_BYTES_MAX;
/// Requests with lists: room for 100 000 partitions of 100 bytes, and more.
pub(crate) const LISTS: usize = 16 * 1024 * 1024;
/// Requests with records. Only `socket.request.max.bytes` limits them.
pub(crate) const RECORDS: usize = i32::MAX as usize;

const _: () = assert!(SMALL <= UNAUTHENTICATED_BYTES_MAX);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_whole() {
        let mut last = -1;
        for row in Api::ALL.iter().map(|api| api.row()) {
            let name = row.name;
            assert_eq!(Api::from_key(row.api as i16), Some(row.api));
            assert!(row.api as i16 > last, "{name}: rows ascend by key");
            last = row.api as i16;
            assert!(row.lowest <= row.highest, "{name}");
            assert!(row.advertised_lowest <= row.lowest, "{name}");
            assert!(!row.about.is_empty() && !row.about.ends_with('.'), "{name}: a phrase");
            for need in row.needs {
                assert!(!need.any_of.is_empty(), "{name}");
                for (operation, on) in need.any_of {
                    let exists = on.resource().operations().contains(operation);
                    // Kafka has no ACL for this one, but an ACL for ALL gives it.
                    let only_by_all = (*operation, *on) == (AclOperation::Delete, On::Cluster);
                    assert!(exists || only_by_all, "{name}: {operation:?} {on:?}");
                }
            }
            assert_eq!(row.overlaps, matches!(row.api, Api::Produce | Api::OffsetCommit), "{name}");
            if row.before_authentication {
                assert!(row.needs.is_empty(), "{name}: nobody is known yet");
                assert!(row.request_bytes_max <= UNAUTHENTICATED_BYTES_MAX, "{name}");
            }
        }
        assert_eq!(Api::from_key(-1), None);
        assert_eq!(Api::from_key(4), None, "LeaderAndIsr is gone since Kafka 4.0");
    }

    /// KAFKA-18659: older librdkafka takes its message format from Produce v0-v2 being advertised.
    #[test]
    fn produce_is_advertised_from_zero_and_served_from_three() {
        let row = Api::Produce.row();
        assert_eq!((row.advertised_lowest, row.lowest), (0, 3));
        let others = Api::ALL.iter().filter(|api| **api != Api::Produce).map(|api| api.row());
        assert!(others.into_iter().all(|row| row.advertised_lowest == row.lowest));
    }

    #[test]
    fn the_table_of_permissions_has_every_need() {
        let table = permissions_table();
        assert_eq!(table.lines().count(), 2 + Api::ALL.len());
        assert!(table.contains("| JoinGroup | Read on the group |"));
        let either =
            "| OffsetForLeaderEpoch | Describe on the topic or ClusterAction on the cluster |";
        assert!(table.contains(either), "{table}");
        assert_eq!(Api::DeleteAcls.row().needs_of_whole(), Some(AclOperation::Alter));
        assert_eq!(Api::ListGroups.row().needs_of_whole(), None);
        assert_eq!(Api::Fetch.row().needs_of_whole(), None);
    }

    #[test]
    fn requests_that_change_the_cluster_are_known_by_their_permissions() {
        let rows = Api::ALL.iter().map(|api| api.row());
        let changes: Vec<&str> =
            rows.filter(|row| row.changes_cluster()).map(|row| row.name).collect();
        for api in ["CreateTopics", "DeleteRecords", "CreateAcls", "AlterConfigs", "OffsetDelete"] {
            assert!(changes.contains(&api), "{api}");
        }
        for api in ["Produce", "Fetch", "Metadata", "DescribeConfigs", "DescribeCluster"] {
            assert!(!changes.contains(&api), "{api}");
        }
    }

    #[test]
    fn the_readme_table_has_a_line_an_api() {
        let table = compatibility_table();
        assert_eq!(table.lines().count(), 2 + Api::ALL.len());
        assert!(table.contains("| 0 | Produce | 3-13 | broker |"));
    }
}
