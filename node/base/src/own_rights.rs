//! Warns if other nodes refuse the requests of this one, because its principal lacks a permission.

use flowstone_runtime::now;
use flowstone_types::Instant;
use flowstone_wire::ErrorCode;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;
use tracing::warn;

/// The pause between two warnings about the same permission.
const TOLD_EVERY: Duration = Duration::from_secs(30);

/// The permissions that this node was found to lack, and when that was last told.
#[derive(Default)]
pub struct OwnRights(RefCell<BTreeMap<&'static str, Instant>>);

impl OwnRights {
    /// Warns if the error code in an answer says that this node may not do what it has asked for. That needs `permission`.
    pub fn note(&self, error_code: i16, by: impl Display, permission: &'static str) {
        use ErrorCode::{ClusterAuthorizationFailed, TopicAuthorizationFailed};
        let code = ErrorCode::from_number(error_code);
        if !matches!(code, Some(ClusterAuthorizationFailed | TopicAuthorizationFailed)) {
            return;
        }
        let mut told = self.0.borrow_mut();
        if told.get(permission).is_some_and(|last| now().since(*last) < TOLD_EVERY) {
            return;
        }
        told.insert(permission, now());
        warn!(
            "{by} refuses requests of this node: its principal must be in super.users of that node, or have an ACL for \
             {permission}"
        );
    }
}
