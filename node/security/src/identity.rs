//! Who the client of a connection is, and the decisions that are cached for the client.

use crate::policy::remembered::Remembered;
use crate::software::Software;
use flowstone_access::Claims;
use flowstone_controller::ConnectionId;
use flowstone_types::Uuid;
use flowstone_wire::StrBytes;
use std::cell::{Cell, OnceCell, RefCell};
use std::net::SocketAddr;
use std::sync::Arc;

/// The principal of clients that did not log in.
pub const ANONYMOUS: &str = "User:ANONYMOUS";

/// Topics that a connection remembers as writable. With more, it forgets them and begins again.
const WRITABLE_TOPICS_MAX: usize = 64;

/// A client, as ACLs, policies and the audit log see it.
pub struct Identity {
    /// Its address.
    pub address: SocketAddr,
    /// The listener that it connected to.
    pub listener: &'static str,
    /// Whether that listener is for controllers.
    pub on_controller_listener: bool,
    /// Whether another broker has passed its request on.
    pub is_forwarded: bool,
    /// Identifies the connection to the active controller. Unique while the process runs.
    pub connection: ConnectionId,
    /// Who it is, as in ACLs.
    pub principal: Arc<str>,
    /// Whether it has logged in with a delegation token.
    pub is_delegated: bool,
    /// The claims of the token that it has logged in with.
    claims: Option<Claims>,
    /// The further principals that the claims give. They are found on first use.
    pub principals: OnceCell<Vec<String>>,
    /// What the policy has answered about it.
    pub remembered: RefCell<Remembered>,
    /// The name and version of its software (KIP-511).
    pub software: RefCell<Option<Box<Software>>>,
    /// API key and correlation id of its last request.
    pub asked: Cell<(i16, i32)>,
    /// `client.id` of its last request.
    pub id: Option<StrBytes>,
    /// API version of its last request.
    pub version: i16,
    /// The topics that it may write to.
    pub writable: WritableTopics,
}

impl Identity {
    /// A client that has sent no request yet.
    pub fn new(address: SocketAddr, listener: &'static str, on_controller_listener: bool) -> Self {
        // An IPv4 address is written as such, even on an IPv6 socket. Limits and logs know 127.0.0.1 by that
        // name.
        let address = SocketAddr::new(address.ip().to_canonical(), address.port());
        Self {
            address,
            listener,
            on_controller_listener,
            is_forwarded: false,
            connection: ConnectionId(0),
            principal: ANONYMOUS.into(),
            is_delegated: false,
            claims: None,
            principals: OnceCell::new(),
            remembered: RefCell::default(),
            software: RefCell::default(),
            asked: Cell::default(),
            id: None,
            version: 0,
            writable: WritableTopics::default(),
        }
    }

    /// Whether it has named its software, and that passes `test`.
    pub fn runs(&self, test: impl FnOnce(&Software) -> bool) -> bool {
        self.software.borrow().as_deref().is_some_and(test)
    }

    /// Notes the claims of its token. Each login calls this, also one that renews a session.
    pub fn set_claims(&mut self, claims: Option<Claims>) {
        self.claims = claims;
        self.principals.take();
        self.remembered.get_mut().outdate();
        self.writable = WritableTopics::default();
    }

    /// The claims of the token that it has logged in with.
    pub fn claims(&self) -> Option<&Claims> {
        self.claims.as_ref()
    }

    /// The same client, as a controller sees it that knows nothing of claims.
    #[must_use]
    pub fn without_claims(&self) -> Self {
        let Self { address, listener, on_controller_listener, version, .. } = *self;
        let principal = Arc::clone(&self.principal);
        let id = self.id.clone();
        let asked = self.asked.clone();
        Self {
            principal,
            asked,
            id,
            version,
            ..Self::new(address, listener, on_controller_listener)
        }
    }
}

/// The topics that a client may write to, in one state of the ACLs.
#[derive(Default)]
pub struct WritableTopics(RefCell<(u64, Vec<Uuid>)>);

impl WritableTopics {
    /// Whether this topic is known to be writable in this state.
    pub fn has(&self, state: u64, topic: Uuid) -> bool {
        let (of, topics) = &*self.0.borrow();
        *of == state && topics.contains(&topic)
    }

    /// Notes a topic.
    pub fn add(&self, state: u64, topic: Uuid) {
        let (of, topics) = &mut *self.0.borrow_mut();
        if *of != state || topics.len() == WRITABLE_TOPICS_MAX {
            topics.clear();
        }
        *of = state;
        topics.push(topic);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_acl_ends_what_is_remembered() {
        let writable = WritableTopics::default();
        assert!(!writable.has(0, Uuid(1)));
        writable.add(0, Uuid(1));
        writable.add(0, Uuid(2));
        assert!(writable.has(0, Uuid(1)) && writable.has(0, Uuid(2)) && !writable.has(1, Uuid(1)));
        writable.add(1, Uuid(2));
        assert!(writable.has(1, Uuid(2)) && !writable.has(1, Uuid(1)) && !writable.has(0, Uuid(1)));
        (0..1000).for_each(|id| writable.add(1, Uuid(id)));
        assert!(writable.0.borrow().1.len() <= WRITABLE_TOPICS_MAX);
    }
}
