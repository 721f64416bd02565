//! The certificates of a truststore, and the path from a peer to one of them.

use super::libcrypto::{self, Checks, Invalid};
use super::{MALFORMED, OUTSIDE_CONSTRAINTS, refused};

use crate::certificates::x509::Extensions;
use crate::crypto::signatures::KeyType;
use crate::refusal::Refusal;
use flowstone_types::Timestamp;
use openssl::pkey::Id;
use openssl::x509::{X509, X509Ref, X509VerifyResult};
use openssl_sys as sys;
use std::sync::OnceLock;

const UNKNOWN_CRITICAL: &str =
    "has an unknown critical extension; issue it again with that extension not critical";

/// The certificates in a truststore.
#[derive(Debug)]
pub struct Trusted {
    /// Each is trusted as the certificate of a peer.
    all: Vec<X509>,
    /// Those that may sign others. As in Java, the certificate of a client in the truststore may not.
    authorities: Vec<X509>,
    /// For each of `authorities`, the CAs that have signed it. The first handshake that needs them verifies the signatures,
    /// because most CAs of a large truststore are never used.
    issuers: Vec<OnceLock<Vec<X509>>>,
}

impl Trusted {
    /// Leaves out certificates that cannot be read: a store with many public CAs may have one.
    pub fn new(certificates: &[Vec<u8>]) -> Self {
        let all: Vec<_> = certificates.iter().filter_map(|it| X509::from_der(it).ok()).collect();
        let authorities: Vec<_> = all.iter().filter(|it| libcrypto::is_ca(it)).cloned().collect();
        Self { issuers: vec![OnceLock::new(); authorities.len()], all, authorities }
    }

    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// The encoded subjects.
    pub(super) fn subjects(&self) -> impl Iterator<Item = Vec<u8>> {
        self.all.iter().filter_map(|one| one.subject_name().to_der().ok())
    }

    pub(super) fn contains(&self, certificate: &X509) -> bool {
        self.all.contains(certificate)
    }

    /// The valid path from the peer's certificate, the first of `sent`, to a CA of the truststore. libcrypto would try only
    /// the first CA with the right name, but a renewed CA has the same name and another key.
    pub(super) fn path(&self, sent: &[X509], now: Timestamp) -> Result<Vec<X509>, Refusal> {
        let (own, intermediates) = sent.split_first().expect("rustls passes a certificate");
        let mut tried = Vec::new();
        let mut refusal = Refusal::UnknownIssuer;
        for anchor in sent.iter().flat_map(|certificate| self.issuers_of(certificate)) {
            if tried.contains(&anchor) {
                continue;
            }
            tried.push(anchor);
            let path = libcrypto::validate(own, intermediates, anchor, Checks::Path, now)?;
            match path.map_err(Refusal::from).and_then(within_limits_of_java) {
                Ok(path) => return Ok(path),
                Err(why) if refusal == Refusal::UnknownIssuer => refusal = why,
                Err(_) => {}
            }
        }
        Err(refusal)
    }

    /// Continues a result of [`Self::path`] through the truststore up to its root. A root can revoke a CA that is in the
    /// truststore too.
    pub(super) fn extend_to_root(&self, path: &mut Vec<X509>) {
        while let Some(last) = path.last()
            && let Some(at) = self.authorities.iter().position(|ca| ca == last)
            && let issuers =
                self.issuers[at].get_or_init(|| self.issuers_of(last).cloned().collect())
            && !issuers.contains(last)
            && let Some(issuer) = issuers.iter().find(|issuer| !path.contains(issuer))
        {
            path.push(issuer.clone());
        }
    }

    /// The CAs that have signed a certificate.
    fn issuers_of<'a>(&'a self, certificate: &X509Ref) -> impl Iterator<Item = &'a X509> + use<'a> {
        let certificate = certificate.to_owned();
        self.authorities.iter().filter(move |ca| {
            ca.issued(&certificate) == X509VerifyResult::OK
                && ca.public_key().and_then(|key| certificate.verify(&key)).unwrap_or(false)
        })
    }
}

/// Refuses a valid path that has a curve or a critical extension which libcrypto knows and Java does not.
fn within_limits_of_java(path: Vec<X509>) -> Result<Vec<X509>, Refusal> {
    for (certificate, issuer) in path.iter().zip(&path[1..]) {
        let key = issuer.public_key()?;
        if key.id() == Id::EC && KeyType::of(&key).is_none() {
            let problem = "has a key on a curve that is not supported; use P-256, P-384 or P-521";
            return Err(refused(issuer, problem));
        }
        let extensions =
            Extensions::of_certificate(certificate).map_err(|_| refused(certificate, MALFORMED))?;
        if extensions.has_critical_outside_standard() {
            return Err(refused(certificate, UNKNOWN_CRITICAL));
        }
    }
    Ok(path)
}

impl From<openssl::error::ErrorStack> for Refusal {
    fn from(errors: openssl::error::ErrorStack) -> Self {
        Self::Failed(errors.to_string())
    }
}

impl From<Invalid> for Refusal {
    fn from(Invalid { error, certificate, is_first }: Invalid) -> Self {
        let problem = match error.as_raw() {
            sys::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT
            | sys::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY
            | sys::X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT
            | sys::X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN => return Self::UnknownIssuer,
            sys::X509_V_ERR_CERT_HAS_EXPIRED if is_first => return Self::Expired,
            sys::X509_V_ERR_CERT_NOT_YET_VALID if is_first => return Self::NotValidYet,
            sys::X509_V_ERR_CERT_HAS_EXPIRED => {
                "has expired; give the peer the renewed certificate of that CA"
            }
            sys::X509_V_ERR_CERT_NOT_YET_VALID => {
                "is not valid yet; check the clocks of both hosts"
            }
            sys::X509_V_ERR_EE_KEY_TOO_SMALL | sys::X509_V_ERR_CA_KEY_TOO_SMALL => {
                "has a key that is too short; RSA needs 2048 bits"
            }
            sys::X509_V_ERR_CA_MD_TOO_WEAK => {
                "is signed with SHA-1 or MD5; issue it again with SHA-256 or stronger"
            }
            sys::X509_V_ERR_INVALID_CA | sys::X509_V_ERR_KEYUSAGE_NO_CERTSIGN => {
                "may not sign certificates; a CA needs CA:TRUE, and keyCertSign in its key usage"
            }
            sys::X509_V_ERR_PATH_LENGTH_EXCEEDED => "has more CAs below it than its pathlen allows",
            sys::X509_V_ERR_UNHANDLED_CRITICAL_EXTENSION => UNKNOWN_CRITICAL,
            sys::X509_V_ERR_PERMITTED_VIOLATION | sys::X509_V_ERR_EXCLUDED_VIOLATION => {
                OUTSIDE_CONSTRAINTS
            }
            sys::X509_V_ERR_NO_EXPLICIT_POLICY => "lacks a certificate policy that its CA requires",
            _ => return refused(&certificate, format!("is not valid: {}", error.error_string())),
        };
        refused(&certificate, problem)
    }
}
