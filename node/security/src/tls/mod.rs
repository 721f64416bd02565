//! TLS of this node: that of its listeners, and that of its connections to other nodes.

pub use flowstone_security_settings::tls::{load, stored};

use flowstone_base::node::ListenerPlan;
use flowstone_links::Security;
use flowstone_runtime::Connection;
use flowstone_tls::{PrincipalRules, ServerTls};
use flowstone_transport::{Stream, Turns};
use flowstone_types::Timestamp;
use load::{Entrance, Loaded};
use std::cell::{Cell, RefCell};
use std::sync::Arc;

/// What a shard knows about TLS.
#[derive(Default)]
pub struct Tls {
    /// For connections to other brokers.
    pub to_brokers: Security,
    /// For connections to the controllers.
    pub to_controllers: Security,
    /// For the handshakes of clients.
    pub turns: Turns,
    /// For those on the listeners that nodes use, so that nodes do not wait for clients of other listeners.
    pub turns_of_nodes: Turns,
    /// The settings in force.
    pub loaded: RefCell<Loaded>,
    /// Whether the stores must be read again. The shard that accepts connections does that.
    pub is_outdated: Cell<bool>,
}

impl Tls {
    /// Uses new settings for new connections.
    pub fn install(&self, loaded: Loaded) {
        if let Some(tls) = &loaded.to_brokers {
            self.to_brokers.use_tls(tls.clone());
        }
        if let Some(tls) = &loaded.to_controllers {
            self.to_controllers.use_tls(tls.clone());
        }
        self.loaded.replace(loaded);
    }

    /// Secures a connection that was accepted, and returns the rules for its principal. Its handshake comes next. Without
    /// TLS, there are no rules. `None` if the listener has TLS and no settings for it.
    pub fn accept(
        &self,
        socket: Connection,
        plan: &ListenerPlan,
    ) -> Option<(Stream, Option<Arc<PrincipalRules>>)> {
        if !plan.protocol.has_tls() {
            return Some((Stream::plain(socket), None));
        }
        let loaded = self.loaded.borrow();
        let Entrance { tls, rules, .. } = loaded.of(plan.name)?;
        Some((Stream::secured(socket, tls.accept()), Some(Arc::clone(rules))))
    }

    /// The TLS of a listener, as it is now.
    pub fn of(&self, listener: &str) -> Option<ServerTls> {
        self.loaded.borrow().of(listener).map(|entrance| entrance.tls.clone())
    }

    /// A config of this broker was set: it may name other stores, or the same ones with other content.
    pub fn outdate(&self) {
        self.is_outdated.set(true);
    }

    /// When the certificate of each listener ends.
    pub fn certificates_end(&self) -> Vec<(String, Timestamp)> {
        let loaded = self.loaded.borrow();
        loaded.entrances.iter().map(|it| (it.listener.clone(), it.tls.certificate_ends)).collect()
    }
}
