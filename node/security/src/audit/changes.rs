//! Changes of the cluster, for the audit log. The file of each API says which changes a request makes.

use flowstone_audit::{Change, kept};
use flowstone_wire::ErrorCode;

/// A change with Kafka's error code.
pub fn change(resource: &'static str, name: &str, details: Option<&String>, code: i16) -> Change {
    let error = match ErrorCode::from_number(code) {
        Some(ErrorCode::None) => String::new(),
        Some(code) => code.name().to_owned(),
        None => code.to_string(),
    };
    let details = details.map(|details| kept(details)).unwrap_or_default();
    Change { resource, name: kept(name), details, error }
}

/// Joins the parts of a change's details.
pub fn listed(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(", ")
}
