//! Adds, removes and lists ACLs (KIP-11, KIP-290). Authorisation itself is not here.
//!
//! Each ACL of a request gets its own answer. All changes take effect together.
//!
//! Invariant: no two ACLs in the image differ only in their ids.

use crate::batch::{check_batch, check_fits, refuse_all};
use crate::error::{ApiError, ErrorKind};
use crate::{Decision, Random};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use flowstone_metadata::records::{AccessControlEntryRecord, RemoveAccessControlEntryRecord};
use flowstone_metadata::{AclResources, AddressRange, Image, MetadataRecord};
use flowstone_types::{AclOperation, AclPattern, AclPermission, AclResource, Uuid};

/// A literal name that matches every name.
const EVERY_NAME: &str = "*";

/// In a filter, this number means any value, for every field.
const ANY: i8 = 1;
/// A pattern type for filters: it matches every ACL that applies to the name.
const MATCH: i8 = 2;

/// Adds ACLs (CreateAcls). Returns an answer for each, in order. Ids in the request are ignored: each new ACL
/// gets its own. An ACL that exists already is a success.
pub fn create_acls(
    image: &Image,
    acls: &[AccessControlEntryRecord],
    random: &mut Random<'_>,
) -> Decision<Vec<Result<(), ApiError>>> {
    let mut answers: Vec<_> =
        acls.iter().map(|acl| check_new(acl).and_then(|()| check_host(image, &acl.host))).collect();
    let exists = |acl: &AccessControlEntryRecord| {
        let mut similar = image.acls.with_pattern(acl.resources(), Some(&acl.principal));
        similar.any(|known| known.content() == acl.content())
    };
    // By content, because a request may repeat an ACL.
    let mut wanted: BTreeMap<_, &AccessControlEntryRecord> = BTreeMap::new();
    for (acl, _) in acls.iter().zip(&answers).filter(|(acl, it)| it.is_ok() && !exists(acl)) {
        wanted.insert(acl.content(), acl);
    }
    let record = |acl: &AccessControlEntryRecord| {
        let mut id = random.id();
        while image.acls.contains_key(&id) {
            id = random.id();
        }
        AccessControlEntryRecord { id, ..acl.clone() }.into()
    };
    let fits = check_fits(wanted.len());
    let mut records: Vec<MetadataRecord> = match &fits {
        Ok(()) => wanted.into_values().map(record).collect(),
        Err(_) => Vec::new(),
    };
    if let Err(too_large) = fits.and_then(|()| check_batch(image, &records)) {
        refuse_all(&mut records, &mut answers, &too_large);
    }
    Decision::atomic(records, answers)
}

fn invalid(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorKind::InvalidRequest, message)
}

fn check_new(acl: &AccessControlEntryRecord) -> Result<(), ApiError> {
    let bad = |what: &str, number: i8| {
        let name = match number {
            ANY => "ANY",
            MATCH if what == "patternType" => "MATCH",
            _ => "UNKNOWN",
        };
        invalid(format!("Invalid {what} {name}"))
    };
    let resource = AclResource::from_number(acl.resource_type)
        .ok_or_else(|| bad("resourceType", acl.resource_type))?;
    AclPattern::from_number(acl.pattern_type)
        .ok_or_else(|| bad("patternType", acl.pattern_type))?;
    AclOperation::from_number(acl.operation).ok_or_else(|| bad("operation", acl.operation))?;
    AclPermission::from_number(acl.permission_type)
        .ok_or_else(|| bad("permissionType", acl.permission_type))?;
    if acl.resource_name.is_empty() {
        return Err(invalid("Resource name should not be empty"));
    }
    if resource == AclResource::Cluster && acl.resource_name != AclResource::CLUSTER_NAME {
        let message = format!(
            "The only valid name for the CLUSTER resource is {}",
            AclResource::CLUSTER_NAME
        );
        return Err(invalid(message));
    }
    if !acl.principal.contains(':') {
        return Err(invalid(format!(
            "Could not parse principal from `{}` (no colon is present separating the principal type \
             from the principal name)",
            acl.principal
        )));
    }
    Ok(())
}

/// A host with a slash is a range of addresses (KIP-1276). Older brokers would take it for a name that no client has.
fn check_host(image: &Image, host: &str) -> Result<(), ApiError> {
    if !host.contains('/') {
        Ok(())
    } else if !image.metadata_version().has_address_ranges() {
        let message = "A host in CIDR notation needs metadata.version 4.4-IV1 or higher.";
        Err(ApiError::new(ErrorKind::UnsupportedVersion, message))
    } else if AddressRange::parse(host).is_none() {
        Err(invalid(format!(
            "Invalid CIDR notation '{host:.100}': expected for example 192.0.2.0/24"
        )))
    } else {
        Ok(())
    }
}

/// Selects ACLs. Numbers are as in the protocol: a record's number, or 1 for any.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AclFilter {
    /// The resource type.
    pub resource_type: i8,
    /// The resource name. `None` for any.
    pub resource_name: Option<String>,
    /// The pattern type. 2 (MATCH) selects all ACLs that apply to the name.
    pub pattern_type: i8,
    /// The principal. `None` for any.
    pub principal: Option<String>,
    /// The host. `None` for any.
    pub host: Option<String>,
    /// The operation.
    pub operation: i8,
    /// The permission type.
    pub permission_type: i8,
}

impl AclFilter {
    /// Selects all ACLs.
    pub const ALL: Self = Self {
        resource_type: ANY,
        resource_name: None,
        pattern_type: ANY,
        principal: None,
        host: None,
        operation: ANY,
        permission_type: ANY,
    };

    fn check(&self) -> Result<(), ApiError> {
        let pattern = self.pattern_type;
        let known = |number, named: bool| number == ANY || named;
        if !known(self.resource_type, AclResource::from_number(self.resource_type).is_some())
            || !known(pattern, pattern == MATCH || AclPattern::from_number(pattern).is_some())
        {
            return Err(invalid("Unknown patternFilter."));
        }
        if !known(self.operation, AclOperation::from_number(self.operation).is_some())
            || !known(
                self.permission_type,
                AclPermission::from_number(self.permission_type).is_some(),
            )
        {
            return Err(invalid("Unknown entryFilter."));
        }
        Ok(())
    }

    /// The resources of all ACLs that it selects, if it names one pattern.
    fn exact_resources(&self) -> Option<AclResources<'_>> {
        let is_exact = self.resource_type != ANY && !matches!(self.pattern_type, ANY | MATCH);
        let name = self.resource_name.as_deref().filter(|_| is_exact)?;
        Some((self.resource_type, name, self.pattern_type))
    }

    /// Whether the filter selects this ACL.
    pub fn matches(&self, acl: &AccessControlEntryRecord) -> bool {
        let number = |wanted: i8, has: i8| wanted == ANY || wanted == has;
        let text = |wanted: &Option<String>, has: &String| wanted.as_ref().is_none_or(|w| w == has);
        number(self.resource_type, acl.resource_type)
            && number(self.operation, acl.operation)
            && number(self.permission_type, acl.permission_type)
            && text(&self.principal, &acl.principal)
            && text(&self.host, &acl.host)
            && self.matches_name(acl)
    }

    fn matches_name(&self, acl: &AccessControlEntryRecord) -> bool {
        let has = acl.resource_name.as_str();
        match (self.pattern_type, self.resource_name.as_deref()) {
            (ANY | MATCH, None) => true,
            (ANY, Some(wanted)) => wanted == has,
            (MATCH, Some(wanted)) => match AclPattern::from_number(acl.pattern_type) {
                Some(AclPattern::Literal) => wanted == has || has == EVERY_NAME,
                Some(AclPattern::Prefixed) => wanted.starts_with(has),
                // The pattern type of an unknown release. Here, such an ACL applies to nothing.
                None => false,
            },
            (pattern, wanted) => {
                pattern == acl.pattern_type && wanted.is_none_or(|wanted| wanted == has)
            }
        }
    }
}

/// The ACLs that a filter of DeleteAcls has removed.
pub type DeletedAcls = Result<Vec<AccessControlEntryRecord>, ApiError>;

/// Removes the ACLs that filters select (DeleteAcls). Returns an answer for each filter, in order. If two
/// filters select the same ACL, both answers contain it.
pub fn delete_acls(image: &Image, filters: &[AclFilter]) -> Decision<Vec<DeletedAcls>> {
    let mut ids: BTreeSet<Uuid> = BTreeSet::new();
    let mut answers: Vec<DeletedAcls> = Vec::with_capacity(filters.len());
    for filter in filters {
        let found = describe_acls(image, filter).map(|found| {
            ids.extend(found.iter().map(|acl| acl.id));
            found.into_iter().cloned().collect()
        });
        answers.push(found);
    }
    if let Err(too_large) = check_fits(ids.len()) {
        ids.clear();
        for answer in answers.iter_mut().filter(|answer| answer.is_ok()) {
            *answer = Err(too_large.clone());
        }
    }
    let remove = |id| RemoveAccessControlEntryRecord { id, ..Default::default() }.into();
    let records: Vec<MetadataRecord> = ids.into_iter().map(remove).collect();
    Decision::atomic(records, answers)
}

/// The ACLs that a filter selects (DescribeAcls).
pub fn describe_acls<'a>(
    image: &'a Image,
    filter: &AclFilter,
) -> Result<Vec<&'a AccessControlEntryRecord>, ApiError> {
    filter.check()?;
    let Some(resources) = filter.exact_resources() else {
        return Ok(image.acls.values().map(|acl| &**acl).filter(|it| filter.matches(it)).collect());
    };
    let similar = image.acls.with_pattern(resources, filter.principal.as_deref());
    let mut found: Vec<_> = similar.filter(|acl| filter.matches(acl)).collect();
    found.sort_unstable_by_key(|acl| acl.id);
    Ok(found)
}
