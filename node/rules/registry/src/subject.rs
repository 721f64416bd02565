//! The names of subjects and contexts. `:.NAME:orders-value` is the subject `orders-value` of the context `.NAME`.

use crate::limits::{CONTEXT_BYTES_MAX, SUBJECT_BYTES_MAX};
use crate::response::{ApiError, code};

pub const DEFAULT_CONTEXT: &str = ".";
/// Stands for every context in a prefix.
pub const ALL_CONTEXTS: &str = "*";
/// The scope of the config and the mode that every context inherits.
pub const GLOBAL_SCOPE: &str = ":.__GLOBAL:";

/// The context, and the name within it. The name is empty for a whole context.
pub fn split(subject: &str) -> (&str, &str) {
    match subject.strip_prefix(':') {
        Some(rest) if rest.starts_with('.') || rest.starts_with("*:") => {
            rest.split_once(':').unwrap_or((rest, ""))
        }
        _ => (DEFAULT_CONTEXT, subject),
    }
}

pub fn context(subject: &str) -> &str {
    split(subject).0
}

pub fn join(context: &str, name: &str) -> String {
    if context == DEFAULT_CONTEXT { name.to_owned() } else { format!(":{context}:{name}") }
}

/// The one spelling of a subject. A subject that names no context belongs to `context`.
pub fn qualified(context: &str, subject: &str) -> String {
    let (own, name) = split(subject.trim_start_matches(":.:"));
    let names_context = name.len() < subject.len();
    join(if names_context { own } else { context }, name)
}

/// The topic whose ACLs apply, in every context.
pub fn topic(subject: &str) -> &str {
    let name = split(subject).1;
    let topic = name.strip_suffix("-value").or_else(|| name.strip_suffix("-key"));
    topic.filter(|topic| !topic.is_empty()).unwrap_or(name)
}

/// Checks the subject or context of a new config or mode.
pub fn check_scope(subject: &str) -> Result<(), ApiError> {
    let (context, name) = split(subject);
    let why = if subject.len() > SUBJECT_BYTES_MAX {
        format!("it has more than {SUBJECT_BYTES_MAX} bytes")
    } else if context.len() > CONTEXT_BYTES_MAX {
        format!("its context has more than {CONTEXT_BYTES_MAX} bytes")
    } else if subject.contains(char::is_control) {
        "it has a control character".to_owned()
    } else if context == ALL_CONTEXTS || matches!(name, "__GLOBAL" | "__EMPTY") {
        "its name is reserved".to_owned()
    } else {
        return Ok(());
    };
    Err(invalid(&why))
}

/// Checks the subject of a new version.
pub fn check(subject: &str) -> Result<(), ApiError> {
    if split(subject).1.is_empty() || subject.starts_with(GLOBAL_SCOPE) {
        return Err(invalid("it is empty, or its context is reserved"));
    }
    check_scope(subject)
}

fn invalid(why: &str) -> ApiError {
    ApiError::new(code::INVALID_SUBJECT, format!("The subject is not valid: {why}."))
}
