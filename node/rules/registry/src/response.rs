//! Responses, and errors with Confluent's codes.

use crate::json::Object;

/// An HTTP response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Response {
    /// The status.
    pub status: u16,
    /// The header `Content-Type`.
    pub content_type: &'static str,
    /// The body.
    pub body: Vec<u8>,
}

impl Response {
    pub(crate) fn new(status: u16, body: Vec<u8>) -> Self {
        Self { status, content_type: "application/vnd.schemaregistry.v1+json", body }
    }
}

/// An error of the REST API.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message} (error {code})")]
pub struct ApiError {
    /// Its first three digits are the status.
    pub code: u32,
    /// What is wrong, and what to do.
    pub message: String,
}

impl ApiError {
    /// An error with any code.
    pub fn new(code: u32, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    /// A write did not commit in time.
    pub fn timeout(message: impl Into<String>) -> Self {
        Self::new(50002, message)
    }

    /// `_schemas` has no leader.
    pub fn no_leader(message: impl Into<String>) -> Self {
        Self::new(50004, message)
    }

    /// The credentials are missing or wrong.
    pub fn unauthorized() -> Self {
        Self::new(401, "Unauthorized")
    }

    /// The response that carries this error.
    pub fn response(&self) -> Response {
        let mut status = self.code;
        while status > 999 {
            status /= 10;
        }
        let body = Object::new().with("error_code", &self.code).with("message", &self.message);
        Response::new(status as u16, body.end())
    }

    pub(crate) fn subject_not_found(subject: &str) -> Self {
        Self::new(code::SUBJECT_NOT_FOUND, format!("Subject '{subject}' not found."))
    }

    pub(crate) fn schema_not_found() -> Self {
        Self::new(code::SCHEMA_NOT_FOUND, "Schema not found")
    }

    pub(crate) fn invalid_schema(why: impl std::fmt::Display) -> Self {
        Self::new(code::INVALID_SCHEMA, format!("Invalid schema: {why}"))
    }

    pub(crate) fn not_permitted(message: impl Into<String>) -> Self {
        Self::new(code::NOT_PERMITTED, message)
    }

    pub(crate) fn unsupported(feature: &str) -> Self {
        Self::not_permitted(format!("This registry does not support {feature}."))
    }
}

pub(crate) mod code {
    pub const BAD_REQUEST: u32 = 400;
    pub const FORBIDDEN: u32 = 40301;
    pub const UNKNOWN_ROUTE: u32 = 404;
    pub const SUBJECT_NOT_FOUND: u32 = 40401;
    pub const VERSION_NOT_FOUND: u32 = 40402;
    pub const SCHEMA_NOT_FOUND: u32 = 40403;
    pub const SUBJECT_SOFT_DELETED: u32 = 40404;
    pub const SUBJECT_NOT_SOFT_DELETED: u32 = 40405;
    pub const VERSION_SOFT_DELETED: u32 = 40406;
    pub const VERSION_NOT_SOFT_DELETED: u32 = 40407;
    pub const NO_CONFIG: u32 = 40408;
    pub const NO_MODE: u32 = 40409;
    pub const WRONG_METHOD: u32 = 405;
    pub const INCOMPATIBLE: u32 = 409;
    pub const NO_BODY: u32 = 422;
    pub const INVALID_SCHEMA: u32 = 42201;
    pub const INVALID_VERSION: u32 = 42202;
    pub const INVALID_LEVEL: u32 = 42203;
    pub const INVALID_MODE: u32 = 42204;
    pub const NOT_PERMITTED: u32 = 42205;
    pub const REFERENCED: u32 = 42206;
    pub const INVALID_SUBJECT: u32 = 42208;
    pub const TOO_LARGE: u32 = 42209;
    pub const CONTEXT_NOT_EMPTY: u32 = 42211;
}
