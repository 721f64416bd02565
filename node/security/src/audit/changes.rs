//! Changes of the cluster, for the audit log. The file of each API says which changes a request makes.

use flowstone_audit::{Change, kept, packed_at_least};
use flowstone_wire::ErrorCode;

/// A change with Kafka's error code.
pub fn change(resource: &'static str, name: &str, details: Option<&String>, code: i16) -> Change {
    let error = match ErrorCode::from_number(code) {
        Some(ErrorCode::None) => String::new(),
        Some(code) => code.name().to_owned(),
        None => code.to_string(),
    };
    let details = details.map_or_default(|details| kept(details));
    Change { resource, name: kept(name), details, error }
}

/// An offset that has changed, such as `orders-3: 120 to 0`. `old` is negative if there was none, and `None` if it is not known.
pub fn moved_offset(topic: &str, partition: i32, old: Option<i64>, new: i64) -> String {
    let shown = |offset: i64| if offset < 0 { "none".to_owned() } else { offset.to_string() };
    let old = old.map_or_else(|| "unknown".to_owned(), shown);
    format!("{topic}-{partition}: {old} to {}", shown(new))
}

/// The lines for a reset of a group's offsets. They have all `moves`, however many lines that takes.
pub fn offset_changes(group: &str, moves: Vec<String>) -> Vec<Change> {
    if moves.is_empty() {
        return Vec::new();
    }
    in_parts("GROUP", group, Some(packed_at_least(moves.len(), moves.into_iter())), 0)
}

/// The items in their order, but the idle ones last, so that they displace no real change from the details.
pub fn idle_last<T>(items: &[T], is_idle: impl Fn(&T) -> bool) -> impl Iterator<Item = &T> {
    let (idle, real): (Vec<_>, Vec<_>) = items.iter().partition(|item| is_idle(item));
    real.into_iter().chain(idle)
}

/// Joins the parts of a change's details.
pub fn listed(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(", ")
}

/// A change whose details are the texts of `flowstone_audit::packed`: one line for each, so that a long value hides no other key.
/// It takes the texts, because a response may name a resource many times.
pub fn in_parts(
    resource: &'static str,
    name: &str,
    parts: Option<Vec<String>>,
    code: i16,
) -> Vec<Change> {
    match parts {
        Some(parts) => parts.iter().map(|part| change(resource, name, Some(part), code)).collect(),
        None => vec![change(resource, name, None, code)],
    }
}
