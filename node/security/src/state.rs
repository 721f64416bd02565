//! The security state of one shard.

use crate::acls::Acls;
use crate::audit::Audit;
use crate::connected::Connected;
use crate::policy::decisions::Decisions;
use crate::tls::Tls;
use flowstone_base::peer_log::PeerLog;
use flowstone_base::per_minute::PerMinute;
use flowstone_config::Config;
use flowstone_runtime::local::Semaphore;
use std::cell::{OnceCell, RefCell};
use std::sync::Arc;

/// Most authentications of a shard whose slow work is done at the same time.
const LOGINS_AT_WORK_MAX: usize = 2;

/// Authentication, authorization and the audit log, as one shard has them.
pub struct Security {
    /// TLS of connections, those to other nodes included.
    pub tls: Tls,
    /// Turns for the slow work of authentications, which runs on other threads.
    pub login_turns: Semaphore,
    /// One search for the delegation token of an HMAC runs at a time. The other threads stay free for handshakes.
    pub token_searches: Semaphore,
    /// The ACLs in force. `None` without an authorizer.
    acls: RefCell<Option<Arc<Acls>>>,
    /// The policy, if one decides instead of the ACLs. It is set before the listeners open.
    pub policy: OnceCell<Decisions>,
    /// The operations that were denied.
    pub denials: Denials,
    /// Takes events for the audit log.
    pub audit: Audit,
    /// The connections of all shards.
    pub connected: Arc<Connected>,
}

/// The denials of one shard.
#[derive(Default)]
pub struct Denials {
    /// How many there were.
    pub rate: PerMinute,
    /// Limits their log lines.
    pub(crate) log: PeerLog,
}

impl Security {
    /// Without TLS settings, a policy or an audit log. With an authorizer, only super users are allowed until the ACLs are set.
    pub fn new(config: &Config) -> Self {
        Self {
            tls: Tls::default(),
            login_turns: Semaphore::new(LOGINS_AT_WORK_MAX),
            token_searches: Semaphore::new(1),
            acls: RefCell::new(Acls::unknown(config)),
            policy: OnceCell::new(),
            denials: Denials::default(),
            audit: Audit::default(),
            connected: Arc::default(),
        }
    }

    /// Asks the ACLs in force. `None` without an authorizer.
    pub fn with_acls<T>(&self, ask: impl FnOnce(&Acls) -> T) -> Option<T> {
        self.acls.borrow().as_deref().map(ask)
    }

    /// The ACLs in force. `None` without an authorizer.
    pub fn acls(&self) -> Option<Arc<Acls>> {
        self.acls.borrow().clone()
    }

    /// Identifies the state of the ACLs. `None` without an authorizer.
    #[inline]
    pub fn acls_state(&self) -> Option<u64> {
        self.acls.borrow().as_ref().map(|acls| acls.state)
    }

    /// Puts other ACLs in force.
    pub fn set_acls(&self, acls: Arc<Acls>) {
        *self.acls.borrow_mut() = Some(acls);
    }
}
