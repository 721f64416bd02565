//! The SASL mechanism GSSAPI (RFC 4752), on the host's MIT Kerberos library.
//!
//! The library is loaded when it is first needed, so hosts without Kerberos need not have it. It
//! reads `/etc/krb5.conf`, or the file in `KRB5_CONFIG`. All calls block the thread, because a
//! server reads its keytab, and a client may ask a KDC.
//!
//! As in Kafka, GSSAPI only authenticates. It does not encrypt the connection, which is left to
//! TLS.

mod context;
mod library;
mod sasl;

pub use library::{Error, default_realm};
pub use sasl::{Accepted, Acceptor, initiator};
