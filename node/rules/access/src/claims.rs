//! The claims of a token whose signature was verified.

use serde_json::{Map, Value};
use std::fmt;
use std::sync::Arc;

/// The claims of a verified token. A clone is the same one.
#[derive(Clone, PartialEq, Eq)]
pub struct Claims(Arc<Map<String, Value>>);

impl Claims {
    /// The payload of a token.
    pub fn new(claims: Map<String, Value>) -> Self {
        Self(Arc::new(claims))
    }

    /// The same from its JSON text. `None` if that is no JSON object.
    pub fn from_json(json: &[u8]) -> Option<Self> {
        serde_json::from_slice(json).ok().map(Self::new)
    }

    /// All claims.
    pub fn all(&self) -> &Map<String, Value> {
        &self.0
    }

    /// The same as JSON text.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self.all()).expect("a map with texts as keys is JSON")
    }

    /// The principals that these rules give. A rule is a type of principal and a claim: `("Group", "groups")` gives
    /// `Group:billing` for each `billing` in that claim.
    pub fn principals<'a>(&self, rules: impl Iterator<Item = (&'a str, &'a str)>) -> Vec<String> {
        let mut principals = Vec::new();
        for (kind, claim) in rules {
            let values = match find(&self.0, claim) {
                Some(Value::Array(values)) => &values[..],
                Some(value) => std::slice::from_ref(value),
                None => continue,
            };
            // Scopes are one text with spaces between them (RFC 8693, 4.2). The name of a group may have a space.
            let separates = |c: char| c == ' ' && matches!(claim, "scope" | "scp");
            for value in values {
                let text = match value {
                    Value::String(text) => text.clone(),
                    Value::Number(_) | Value::Bool(_) => value.to_string(),
                    Value::Null | Value::Array(_) | Value::Object(_) => continue,
                };
                let names = text.split(separates).filter(|name| !name.is_empty());
                principals.extend(names.map(|name| format!("{kind}:{name}")));
            }
        }
        principals.sort_unstable();
        principals.dedup();
        principals
    }
}

/// The claim at a path with dots. A name may have dots itself, as `https://example.com/roles` has.
fn find<'a>(claims: &'a Map<String, Value>, path: &str) -> Option<&'a Value> {
    let within = |(dot, _)| find(claims.get(&path[..dot])?.as_object()?, &path[dot + 1..]);
    claims.get(path).or_else(|| path.match_indices('.').find_map(within))
}

/// Only the names: the values are personal data.
impl fmt::Debug for Claims {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_give_principals() {
        let json = br#"{"groups": ["b", "Site Ops", "", 7, null, ["x"], "b"], "team": "a b", "scope": "read  write",
            "https://example.com/roles": ["r"], "resource_access": {"kafka.eu": {"roles": ["admin"]}}}"#;
        let claims = Claims::from_json(json).unwrap();
        let of = |claim| claims.principals([("G", claim)].into_iter());
        assert_eq!(of("groups"), ["G:7", "G:Site Ops", "G:b"]);
        assert_eq!(of("team"), ["G:a b"]);
        assert_eq!(of("scope"), ["G:read", "G:write"]);
        assert_eq!(of("https://example.com/roles"), ["G:r"]);
        assert_eq!(of("resource_access.kafka.eu.roles"), ["G:admin"]);
        assert_eq!([of("resource_access"), of("team.a"), of("none")].concat(), [""; 0]);
        assert_eq!(Claims::from_json(&claims.to_json()), Some(claims));
        assert_eq!(Claims::from_json(b"[]"), None);
    }
}
