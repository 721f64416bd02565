//! Decides whether the certificate of a peer is trusted, as Java does for Kafka.
//!
//! libcrypto validates the path by RFC 5280 (`libcrypto`). Around that are the choice of a trust anchor (`truststore`) and
//! of revocation lists (`lists`), the rules for the peer's own certificate (`usage`, `host_names`), and the verifiers that
//! rustls calls (`peers`).

pub mod host_names;
mod libcrypto;
mod lists;
mod peers;
mod truststore;
mod usage;

pub use lists::Lists;
pub use peers::{Clients, Servers};
pub use truststore::Trusted;
pub use usage::{Role, check_time, check_usage};

use crate::certificates::x509::shown_subject;
use crate::refusal::Refusal;
use openssl::x509::X509Ref;

const MALFORMED: &str = "is malformed; issue it again";
const OUTSIDE_CONSTRAINTS: &str = "has a name outside the name constraints of its CA";

/// Refuses a peer because of one certificate in its path. `problem` continues a sentence that starts with the subject.
fn refused(certificate: &X509Ref, problem: impl Into<String>) -> Refusal {
    Refusal::Certificate { subject: shown_subject(certificate), problem: problem.into() }
}
