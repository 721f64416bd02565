//! What the audit log has of clients.

use crate::fields::{Fields, constant};
use flowstone_types::{AclOperation, AclResource};
use std::net::IpAddr;
use std::sync::Arc;

/// Who did something, and from where.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Who {
    /// The principal, as in ACLs. Empty if it is unknown.
    pub principal: Arc<str>,
    /// The address.
    pub address: IpAddr,
    /// The listener that the client has connected to. Empty if another node has passed on the request.
    pub listener: &'static str,
}

/// An operation on a resource.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Action {
    /// The name of the API.
    pub api: &'static str,
    /// The operation.
    pub operation: AclOperation,
    /// The type of the resource.
    pub resource: AclResource,
    /// Its name.
    pub name: String,
}

/// A change of the cluster.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Change {
    /// The type of the resource, such as `TOPIC`.
    pub resource: &'static str,
    /// Its name.
    pub name: String,
    /// What was to change there. It has no secrets.
    pub details: String,
    /// Kafka's name of the error. Empty if the change was made.
    pub error: String,
}

/// What a client did.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// It has logged in, by this mechanism.
    Login(Who, &'static str),
    /// It was refused, for this reason.
    LoginFailed(Who, String),
    /// It was not allowed to do this.
    Denied(Who, Action),
    /// It reads from a topic, or writes to it.
    Access(Who, Action),
    /// It has asked for a change, by this API and under this `client.id`.
    Change(Who, &'static str, String, Change),
}

impl Event {
    /// Who did it.
    pub const fn who(&self) -> &Who {
        match self {
            Self::Login(who, _)
            | Self::LoginFailed(who, _)
            | Self::Denied(who, _)
            | Self::Access(who, _)
            | Self::Change(who, ..) => who,
        }
    }

    /// Its fields. They have neither the time nor the port of the client, so the same event has the same ones.
    pub fn fields(&self) -> String {
        match self {
            Self::Login(who, by) => who.put("login").text("mechanism", by).done(),
            Self::LoginFailed(who, why) => who.put("login_failed").text("reason", why).done(),
            Self::Denied(who, action) => action.put(who.put("denied")).done(),
            Self::Access(who, action) => action.put(who.put("access")).done(),
            Self::Change(who, api, client_id, change) => who
                .put("change")
                .text("client_id", client_id)
                .text("api", api)
                .text("resource", change.resource)
                .text("name", &change.name)
                .text("details", &change.details)
                .text("error", &change.error)
                .done(),
        }
    }
}

impl Change {
    /// Whether the change was made, or may have been.
    pub fn may_be_made(&self) -> bool {
        self.error.is_empty() || self.error == "REQUEST_TIMED_OUT"
    }
}

impl Who {
    pub(crate) fn put(&self, event: &str) -> Fields {
        Fields::new(event)
            .text("principal", &self.principal)
            .text("address", &self.address.to_string())
            .text("listener", self.listener)
    }
}

impl Action {
    fn put(&self, fields: Fields) -> Fields {
        fields
            .text("api", self.api)
            .text("operation", &constant(self.operation))
            .text("resource", &constant(self.resource))
            .text("name", &self.name)
    }
}
