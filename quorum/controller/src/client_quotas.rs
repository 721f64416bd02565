//! Client quotas: limits on produce, fetch, requests and topic changes (KIP-13, KIP-546, KIP-612, KIP-599).
//!
//! An entity is a user, a client id, both, or an IP address. A null name is the default for all that have no
//! quota of their own. Each entity gets its own answer, and all changes take effect together.

use crate::batch::{check_batch, refuse_all};
use crate::error::{ApiError, ErrorKind};
use crate::{Decision, repeated};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;
use flowstone_metadata::records::{ClientQuotaRecord, EntityData};
use flowstone_metadata::{Image, MetadataRecord, QuotaEntity};

const USER: &str = "user";
const CLIENT_ID: &str = "client-id";
const IP: &str = "ip";

/// The quota for changes of topics and partitions, per second (KIP-599).
pub const CONTROLLER_MUTATION_RATE: &str = "controller_mutation_rate";

/// The type of a quota's value. It must also be above zero.
#[derive(Clone, Copy, PartialEq, Eq)]
enum QuotaKind {
    /// Any number.
    Real,
    /// A whole number up to this limit.
    Whole(i64),
}

const USER_KEYS: &[(&str, QuotaKind)] = &[
    ("producer_byte_rate", QuotaKind::Whole(i64::MAX)),
    ("consumer_byte_rate", QuotaKind::Whole(i64::MAX)),
    ("request_percentage", QuotaKind::Real),
    (CONTROLLER_MUTATION_RATE, QuotaKind::Real),
];

const IP_KEYS: &[(&str, QuotaKind)] =
    &[("connection_creation_rate", QuotaKind::Whole(i32::MAX as i64))];

/// Whether some kind of entity has this quota.
pub fn is_quota_key(name: &str) -> bool {
    USER_KEYS.iter().chain(IP_KEYS).any(|(key, _)| *key == name)
}

/// Changes to the quotas of one entity.
#[derive(Clone, PartialEq, Debug)]
pub struct QuotaAlteration {
    /// The entity, with its parts in any order.
    pub entity: QuotaEntity,
    /// Keys with their new values. `None` removes a quota.
    pub ops: Vec<(String, Option<f64>)>,
}

/// Sets and removes quotas (AlterClientQuotas). Returns an answer for each entity, in the order of the request.
pub fn alter_client_quotas(
    image: &Image,
    alterations: &[QuotaAlteration],
    validate_only: bool,
) -> Decision<Vec<(QuotaEntity, Result<(), ApiError>)>> {
    let mut records = Vec::new();
    let sorted = |entity: &QuotaEntity| {
        let mut entity = entity.clone();
        entity.sort();
        entity
    };
    // If an entity occurs twice, neither change is made, because it is unclear which one was meant.
    let twice = repeated(alterations.iter().map(|alteration| sorted(&alteration.entity)));
    let answer = |alteration: &QuotaAlteration| {
        let entity = sorted(&alteration.entity);
        let answer = if twice.contains(&entity) {
            invalid(format!("Ignoring duplicate entity {}", Shown(&entity)))
        } else {
            alter_entity(image, &entity, &alteration.ops, &mut records)
        };
        (alteration.entity.clone(), answer)
    };
    let mut answers: Vec<_> = alterations.iter().map(answer).collect();
    if let Err(too_large) = check_batch(image, &records) {
        refuse_all(&mut records, answers.iter_mut().map(|(_, answer)| answer), &too_large);
    }
    if validate_only {
        records.clear();
    }
    Decision::atomic(records, answers)
}

fn invalid<T>(message: impl Into<String>) -> Result<T, ApiError> {
    Err(ApiError::new(ErrorKind::InvalidRequest, message))
}

/// Appends the records of one entity. After an error, appends none.
fn alter_entity(
    image: &Image,
    entity: &QuotaEntity,
    ops: &[(String, Option<f64>)],
    records: &mut Vec<MetadataRecord>,
) -> Result<(), ApiError> {
    let keys = keys_of(entity)?;
    if let Some(key) = repeated(ops.iter().map(|(key, _)| key)).into_iter().next() {
        let entity = Shown(entity);
        return invalid(format!(
            "Duplicate quota key {key} not updating quota for this entity {entity}"
        ));
    }
    let before = image.client_quotas.get(entity);
    let mut changes = Vec::with_capacity(ops.len());
    for (key, wish) in ops {
        let now = before.and_then(|quotas| quotas.get(key)).copied();
        if let Some(value) = wish {
            check_value(keys, key, *value)?;
        }
        if now == *wish {
            continue; // There is nothing to remove, or the value is unchanged.
        }
        let part = |(entity_type, entity_name): &(String, Option<String>)| EntityData {
            entity_type: entity_type.clone(),
            entity_name: entity_name.clone(),
            ..EntityData::default()
        };
        let record = ClientQuotaRecord {
            entity: entity.iter().map(part).collect(),
            key: key.clone(),
            value: wish.unwrap_or_default(),
            remove: wish.is_none(),
            ..ClientQuotaRecord::default()
        };
        changes.push(record.into());
    }
    records.append(&mut changes);
    Ok(())
}

/// The quota keys of this type of entity. An invalid entity is an error.
fn keys_of(entity: &QuotaEntity) -> Result<&'static [(&'static str, QuotaKind)], ApiError> {
    if entity.is_empty() {
        return invalid("Invalid empty client quota entity");
    }
    for (index, (kind, name)) in entity.iter().enumerate() {
        if ![USER, CLIENT_ID, IP].contains(&kind.as_str()) {
            return invalid(format!("Unhandled client quota entity type: {kind}"));
        }
        if entity[..index].iter().any(|(other, _)| other == kind) {
            return invalid(format!("Invalid client quota entity, duplicate entity entry {kind}"));
        }
        if name.as_deref() == Some("") {
            return invalid(format!("Empty {kind} not supported"));
        }
    }
    let Some((_, address)) = entity.iter().find(|(kind, _)| kind == IP) else {
        return Ok(USER_KEYS);
    };
    if entity.len() > 1 {
        return invalid(
            "Invalid quota entity combination, IP entity should not be combined with User or ClientId",
        );
    }
    match address {
        // Kafka also accepts host names. But the address of a name can change, and the quota would not follow.
        Some(address) if address.parse::<IpAddr>().is_err() => {
            invalid(format!("{address} is not a valid IP."))
        }
        _ => Ok(IP_KEYS),
    }
}

fn check_value(keys: &[(&str, QuotaKind)], key: &str, value: f64) -> Result<(), ApiError> {
    let Some((_, kind)) = keys.iter().find(|(known, _)| *known == key) else {
        return invalid(format!("Invalid configuration key {key}"));
    };
    if value.is_nan() || value <= 0.0 {
        return invalid(format!("Quota {key} must be greater than 0"));
    }
    match kind {
        QuotaKind::Real if value.is_infinite() => {
            invalid(format!("Proposed value for {key} is too large."))
        }
        QuotaKind::Whole(max) if value > *max as f64 => {
            let kind = if *max == i64::MAX { "a LONG" } else { "an INT" };
            invalid(format!("Proposed value for {key} is too large for {kind}."))
        }
        QuotaKind::Whole(_) if value % 1.0 > FRACTION_MAX => {
            invalid(format!("{key} cannot be a fractional value."))
        }
        QuotaKind::Real | QuotaKind::Whole(_) => Ok(()),
    }
}

/// Kafka accepts a fraction up to this size as a rounding error.
const FRACTION_MAX: f64 = 1e-6;

/// Formats an entity like Kafka.
struct Shown<'a>(&'a QuotaEntity);

impl core::fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let part = |(kind, name): &(String, Option<String>)| {
            format!("{kind}={}", name.as_deref().unwrap_or("null"))
        };
        let parts: Vec<String> = self.0.iter().map(part).collect();
        write!(f, "ClientQuotaEntity(entries={{{}}})", parts.join(", "))
    }
}

/// Selects the names of an entity type.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum QuotaMatch {
    /// This name.
    Exact(String),
    /// The default entity.
    Default,
    /// Any name, including the default.
    Specified,
}

impl QuotaMatch {
    /// Converts the fields of a request.
    pub fn told(kind: i8, name: Option<String>) -> Result<Self, ApiError> {
        let told_a_name = |kind: &str| {
            invalid(format!("Request specified {kind}, but also specified a match string."))
        };
        match (kind, name) {
            (0, Some(name)) => Ok(Self::Exact(name)),
            (0, None) => {
                invalid("Request specified MATCH_TYPE_EXACT, but set match string to null.")
            }
            (1, None) => Ok(Self::Default),
            (1, Some(_)) => told_a_name("MATCH_TYPE_DEFAULT"),
            (2, None) => Ok(Self::Specified),
            (2, Some(_)) => told_a_name("MATCH_TYPE_SPECIFIED"),
            (other, _) => invalid(format!("Unknown match type {other}")),
        }
    }

    fn takes(&self, name: Option<&str>) -> bool {
        match self {
            Self::Exact(wanted) => name == Some(wanted),
            Self::Default => name.is_none(),
            Self::Specified => true,
        }
    }
}

/// Entities with all their quotas.
pub type Quotas<'a> = Vec<(&'a QuotaEntity, &'a BTreeMap<String, f64>)>;

/// The quotas of entities that match all components (DescribeClientQuotas). `strict` leaves out entities with
/// further components.
pub fn describe_client_quotas<'a>(
    image: &'a Image,
    components: &[(String, QuotaMatch)],
    strict: bool,
) -> Result<Quotas<'a>, ApiError> {
    for (index, (kind, _)) in components.iter().enumerate() {
        if kind.is_empty() {
            return invalid("Invalid empty entity type.");
        }
        if components[..index].iter().any(|(other, _)| other == kind) {
            return invalid(format!(
                "Entity type {kind} cannot appear more than once in the filter."
            ));
        }
        if ![USER, CLIENT_ID, IP].contains(&kind.as_str()) {
            let message = format!("Unsupported entity type {kind}");
            return Err(ApiError::new(ErrorKind::UnsupportedVersion, message));
        }
    }
    if components.len() > 1 && components.iter().any(|(kind, _)| kind == IP) {
        return invalid(
            "Invalid entity filter component combination. IP filter component should not be used \
             with user or clientId filter component.",
        );
    }
    let asked = |entity: &QuotaEntity| {
        let has = |(kind, wanted): &(String, QuotaMatch)| {
            entity.iter().any(|(other, name)| other == kind && wanted.takes(name.as_deref()))
        };
        components.iter().all(has) && (!strict || entity.len() == components.len())
    };
    let all = image.client_quotas.iter().map(|(entity, quotas)| (entity, &**quotas));
    Ok(all.filter(|(entity, _)| asked(entity)).collect())
}

/// The quota for a client: the first that exists of Kafka's eight levels. `None` means no limit. The returned
/// entity tells which clients share the quota: all clients of a user, all users of a client id, or only this
/// user's client. A default applies to each of them separately.
pub fn client_quota(
    image: &Image,
    user: &str,
    client_id: &str,
    key: &str,
) -> Option<(QuotaEntity, f64)> {
    // `None` leaves the type out. `Some(None)` is the default of the type.
    let levels = [
        (Some(Some(user)), Some(Some(client_id))),
        (Some(Some(user)), Some(None)),
        (Some(Some(user)), None),
        (Some(None), Some(Some(client_id))),
        (Some(None), Some(None)),
        (Some(None), None),
        (None, Some(Some(client_id))),
        (None, Some(None)),
    ];
    let entity = |user: Option<Option<&str>>, client: Option<Option<&str>>| {
        let part =
            |kind: &str, name: Option<&str>| (kind.to_string(), name.map(ToString::to_string));
        let client = client.map(|name| part(CLIENT_ID, name));
        client.into_iter().chain(user.map(|name| part(USER, name))).collect::<QuotaEntity>()
    };
    levels.into_iter().find_map(|(of_user, of_client)| {
        let quotas = image.client_quotas.get(&entity(of_user, of_client))?;
        let sharers = entity(of_user.map(|_| Some(user)), of_client.map(|_| Some(client_id)));
        Some((sharers, *quotas.get(key)?))
    })
}
