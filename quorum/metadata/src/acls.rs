//! The ACLs of an image, by id and by content.

use crate::records::AccessControlEntryRecord;
use alloc::sync::Arc;
use core::cmp::Ordering;
use core::ops::Deref;
use flowstone_types::Uuid;
use imbl::{OrdMap, OrdSet};

/// All ACLs. It dereferences to their map by id.
///
/// Invariant: both collections have the same ACLs.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Acls {
    by_id: OrdMap<Uuid, Arc<AccessControlEntryRecord>>,
    by_content: OrdSet<ByContent>,
}

/// The resources that an ACL is for: their type, a name, and the type of that pattern.
pub type AclResources<'a> = (i8, &'a str, i8);

impl Acls {
    /// Adds an ACL, or replaces the one with this id.
    pub fn insert(&mut self, id: Uuid, acl: Arc<AccessControlEntryRecord>) {
        assert_eq!(id, acl.id, "an ACL is stored under its id");
        self.remove(&id);
        self.by_content.insert(ByContent(Arc::clone(&acl)));
        self.by_id.insert(id, acl);
    }

    /// Removes an ACL, and returns it.
    pub fn remove(&mut self, id: &Uuid) -> Option<Arc<AccessControlEntryRecord>> {
        let acl = self.by_id.remove(id)?;
        self.by_content.remove(&ByContent(Arc::clone(&acl)));
        Some(acl)
    }

    /// The ACLs with exactly this pattern, for one principal or for all. It reads no other ACLs.
    pub fn with_pattern<'a>(
        &'a self,
        resources: AclResources<'_>,
        principal: Option<&str>,
    ) -> impl Iterator<Item = &'a AccessControlEntryRecord> {
        let (resource_type, name, pattern_type) = resources;
        let first = AccessControlEntryRecord {
            id: Uuid::ZERO,
            resource_type,
            resource_name: name.into(),
            pattern_type,
            principal: principal.unwrap_or("").into(),
            operation: i8::MIN,
            permission_type: i8::MIN,
            ..Default::default()
        };
        let later = self.by_content.range(ByContent(Arc::new(first))..).map(|acl| &*acl.0);
        later.take_while(move |acl| {
            acl.resources() == resources && principal.is_none_or(|it| it == acl.principal)
        })
    }
}

impl Deref for Acls {
    type Target = OrdMap<Uuid, Arc<AccessControlEntryRecord>>;

    fn deref(&self) -> &Self::Target {
        &self.by_id
    }
}

impl FromIterator<(Uuid, Arc<AccessControlEntryRecord>)> for Acls {
    fn from_iter<T: IntoIterator<Item = (Uuid, Arc<AccessControlEntryRecord>)>>(all: T) -> Self {
        let mut acls = Self::default();
        all.into_iter().for_each(|(id, acl)| acls.insert(id, acl));
        acls
    }
}

impl AccessControlEntryRecord {
    /// The resources that it is for.
    pub fn resources(&self) -> AclResources<'_> {
        (self.resource_type, &self.resource_name, self.pattern_type)
    }

    /// Its content, without its id.
    pub fn content(&self) -> (AclResources<'_>, &str, &str, i8, i8) {
        (self.resources(), &self.principal, &self.host, self.operation, self.permission_type)
    }
}

/// An ACL that is ordered by its content, and then by its id.
#[derive(Clone, Debug)]
struct ByContent(Arc<AccessControlEntryRecord>);

impl Ord for ByContent {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.0.content(), self.0.id).cmp(&(other.0.content(), other.0.id))
    }
}

impl PartialOrd for ByContent {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ByContent {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for ByContent {}
