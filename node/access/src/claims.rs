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
}

/// Only the names: the values are personal data.
impl fmt::Debug for Claims {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}
