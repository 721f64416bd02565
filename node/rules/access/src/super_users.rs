//! `super.users`: principals that may do everything.

use std::collections::BTreeSet;

/// The principals in `super.users`, each written as `User:name`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SuperUsers(BTreeSet<String>);

impl SuperUsers {
    /// These principals.
    pub fn new<'a>(principals: impl IntoIterator<Item = &'a str>) -> Self {
        Self(principals.into_iter().map(str::to_owned).collect())
    }

    /// Whether the principal is a super user.
    pub fn contains(&self, principal: &str) -> bool {
        self.0.contains(principal)
    }
}
