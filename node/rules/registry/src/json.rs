//! Writes compact JSON with its members in a chosen order, which the keys of records need.

use serde::Serialize;

pub fn bytes(value: &(impl Serialize + ?Sized)) -> Vec<u8> {
    serde_json::to_vec(value).expect("all keys are strings")
}

pub fn text(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("all keys are strings")
}

/// Most keys fit in so many bytes.
const USUAL_BYTES: usize = 128;

/// An object that is being written.
#[must_use]
pub struct Object(Vec<u8>);

impl Object {
    pub fn new() -> Self {
        let mut bytes = Vec::with_capacity(USUAL_BYTES);
        bytes.push(b'{');
        Self(bytes)
    }

    pub fn with(self, name: &str, value: &(impl Serialize + ?Sized)) -> Self {
        let mut object = self.members(&["\"", name, "\":"]);
        serde_json::to_writer(&mut object.0, value).expect("all keys are strings");
        object
    }

    pub fn with_some(self, name: &str, value: Option<impl Serialize>) -> Self {
        match value {
            Some(value) => self.with(name, &value),
            None => self,
        }
    }

    /// Adds members that are JSON already.
    pub fn members(mut self, parts: &[&str]) -> Self {
        if self.0.len() > 1 {
            self.0.push(b',');
        }
        for part in parts {
            self.0.extend_from_slice(part.as_bytes());
        }
        self
    }

    pub fn end(mut self) -> Vec<u8> {
        self.0.push(b'}');
        self.0
    }
}
