//! Secrets that a typing error has put into the value of another key.
//!
//! A missing line end, or a backslash too many, joins two lines of a file. The value of the first key then has the
//! second key and its secret.

use crate::keys::{plugin_keys, server_keys};
use crate::problem::{Place, Problem};
use crate::properties::Property;
use crate::tiered::PREFIX;
use alloc::format;

/// The keys whose values are secret. Keys of listeners and of the tiered store end with one of them.
pub fn secret_keys() -> impl Iterator<Item = &'static str> {
    let keys = server_keys().chain(plugin_keys()).filter(|key| key.is_sensitive());
    keys.map(|key| key.name.trim_start_matches(PREFIX))
}

/// The joined lines of a file, each with a problem that does not show its value.
pub fn lines<'a>(
    file: &'a str,
    properties: &'a [Property],
) -> impl Iterator<Item = (&'a Property, Problem)> {
    let is_secret = |key: &str| secret_keys().any(|secret| key.ends_with(secret));
    let joined =
        properties.iter().filter(move |it| has_secret_key(&it.value) && !is_secret(&it.key));
    joined.map(move |property| {
        let text = format!(
            "the value of {} has the key of a secret in it; look for a missing line end, or for a backslash at the end of a line",
            property.key
        );
        (property, Problem::new(Place::Line { file: file.into(), line: property.line }, text))
    })
}

/// Whether a value has a secret key, followed by a separator and more. `${file:/secrets:ssl.key.password}` has not.
fn has_secret_key(value: &str) -> bool {
    let mut rests = secret_keys().flat_map(|key| value.split(key).skip(1));
    rests.any(|rest| rest.trim_end().starts_with(['=', ':', ' ', '\t']))
}
