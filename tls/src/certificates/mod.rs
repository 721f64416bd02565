//! Certificates and private keys: the files that hold them, and the names in them.

pub mod asn1;
pub mod encryption;
mod jks;
pub mod name;
pub mod pem;
mod pkcs12;
pub mod store;
pub mod x509;
