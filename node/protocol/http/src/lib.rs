//! Parses HTTP/1.1: a request for our servers, and a response for our clients. This
//! crate does no I/O, so the caller reads the socket.

mod escape;
mod request;
mod response;

pub use escape::{escaped, unescaped};
pub use request::{Request, RequestHead};
pub use response::{Head, HttpError, Parser, Response};
