//! JSON schemas.
#![allow(clippy::unused_self)]

use crate::{
    Form, Incompatibility, InvalidSchema, InvalidValue, NotEncoded, Payload, Reference, TooComplex,
};

/// A compiled schema. No text compiles yet.
#[derive(Debug)]
pub enum Schema {}

impl Schema {
    pub(crate) fn compile(_: &str, _: &[Reference<'_>]) -> Result<Self, InvalidSchema> {
        Err(InvalidSchema("JSON schemas are not supported".to_owned()))
    }

    pub(crate) fn check_new(&self) -> Result<(), InvalidSchema> {
        match *self {}
    }

    pub(crate) fn text(&self, _: Form) -> String {
        match *self {}
    }

    pub(crate) fn incompatibilities(&self, _: &Self) -> Result<Vec<Incompatibility>, TooComplex> {
        match *self {}
    }

    pub(crate) fn validate(&self, _: Payload<'_>) -> Result<(), InvalidValue> {
        match *self {}
    }

    pub(crate) fn record_name(&self, _: Payload<'_>) -> Option<&str> {
        match *self {}
    }

    pub(crate) fn encode(&self, _: &str, _: Option<&str>) -> Result<Vec<u8>, NotEncoded> {
        match *self {}
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        match *self {}
    }
}
