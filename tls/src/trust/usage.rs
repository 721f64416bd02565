//! What the certificate of a peer must allow. These are Java's rules. The purposes of libcrypto also look at the extended
//! key usage of CAs, and refuse `anyExtendedKeyUsage`.

use super::{MALFORMED, refused};
use crate::certificates::x509::{Extensions, timestamp};
use crate::refusal::Refusal;
use flowstone_types::Timestamp;
use openssl::x509::{X509ExtendedKeyUsage as Extended, X509KeyUsage, X509Ref};

/// The side of a connection that shows a certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    Client,
    Server,
}

/// Checks the extensions that limit the use of a key. A missing extension allows everything.
pub fn check_usage(certificate: &X509Ref, role: Role) -> Result<(), Refusal> {
    let (purposes, netscape_bit, name) = match role {
        Role::Client => (Extended::SSL_CLIENT | Extended::ANYEKU, 0x80, "client"),
        Role::Server => (Extended::SSL_SERVER | Extended::SGC | Extended::ANYEKU, 0x40, "server"),
    };
    if certificate.extended_key_usage().is_some_and(|usage| !usage.intersects(purposes)) {
        return Err(Refusal::WrongPurpose);
    }
    if certificate.key_usage().is_some_and(|it| !it.contains(X509KeyUsage::DIGITAL_SIGNATURE)) {
        return Err(refused(
            certificate,
            "lacks digitalSignature in its key usage; issue it again",
        ));
    }
    match Extensions::of_certificate(certificate).and_then(|all| all.netscape_type()) {
        Ok(Some(bits)) if bits & netscape_bit == 0 => {
            Err(refused(certificate, format!("lacks {name} in its nsCertType; issue it again")))
        }
        Ok(_) => Ok(()),
        Err(_) => Err(refused(certificate, MALFORMED)),
    }
}

/// Checks the validity period of a certificate that has no path.
pub fn check_time(certificate: &X509Ref, now: Timestamp) -> Result<(), Refusal> {
    match (timestamp(certificate.not_before()), timestamp(certificate.not_after())) {
        (Some(start), Some(_)) if now < start => Err(Refusal::NotValidYet),
        (Some(_), Some(end)) if now > end => Err(Refusal::Expired),
        (Some(_), Some(_)) => Ok(()),
        _ => Err(refused(certificate, MALFORMED)),
    }
}
