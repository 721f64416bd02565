//! HTTP/1.1: the requests and the answers of our servers, and the responses for our clients. This
//! crate does no I/O, so the caller reads the socket.

mod answer;
mod escape;
mod request;
mod response;

pub use answer::{Answer, CONTINUE};
pub use escape::{escaped, unescaped};
pub use http::StatusCode;
pub use request::{Request, RequestHead};
pub use response::{Head, HttpError, Parser, Response};
