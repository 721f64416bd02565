//! HTTP/1.1 without I/O: the head of a request for our servers, and a response for our clients. The caller reads the socket.

mod escape;
mod request;
mod response;

pub use escape::{escaped, unescaped};
pub use request::Request;
pub use response::{Head, HttpError, Parser, Response};
