//! Why a TLS connection was refused, in words that say what to do.

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, OtherError};
use std::sync::Arc;
use thiserror::Error;

/// The reason why a connection ended during or after its handshake.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum Refusal {
    /// The first bytes are not TLS.
    #[error("the peer does not speak TLS; set its security.protocol to SSL or SASL_SSL")]
    NotTls,
    /// `ssl.client.auth=required`, and the client sent no certificate.
    #[error(
        "the client sent no certificate; give it a keystore whose certificate is from a CA in our truststore, or set \
         ssl.client.auth to requested"
    )]
    NoCertificate,
    /// Nothing in the truststore signed the certificate.
    #[error(
        "the truststore does not have the issuer of the peer's certificate; import that CA certificate"
    )]
    UnknownIssuer,
    /// The certificate has ended.
    #[error("the peer's certificate has expired; renew it")]
    Expired,
    /// The certificate starts later.
    #[error("the peer's certificate is not valid yet; check the clocks of both hosts")]
    NotValidYet,
    /// The certificate is on a revocation list.
    #[error("the peer's certificate was revoked")]
    Revoked,
    /// No revocation list is from the issuer of the certificate.
    #[error(
        "no revocation list is from the issuer of the peer's certificate; add the list of that CA"
    )]
    NoRevocationList,
    /// A revocation list has ended.
    #[error(
        "the revocation list for the peer's certificate has expired; get the new one from the CA"
    )]
    RevocationListExpired,
    /// A CA of the path is on a revocation list. The text is its subject.
    #[error("the certificate of the peer's CA {0} was revoked")]
    CaRevoked(String),
    /// The peer sent more certificates than Java accepts.
    #[error(
        "the peer sent more than 10 certificates, or more than 32 KiB of them; keep only its own certificate and its \
         intermediate CAs in its keystore"
    )]
    ChainTooLong,
    /// A certificate of the path breaks a rule of RFC 5280, or uses a weak algorithm.
    #[error("the peer's certificate is refused: {subject} {problem}")]
    Certificate {
        /// The subject of that certificate.
        subject: String,
        /// What is wrong with it, and what to do.
        problem: String,
    },
    /// The certificate is for other hosts.
    #[error(
        "the peer's certificate is not for the name {0}; add the name to the certificate, or set \
         ssl.endpoint.identification.algorithm to an empty value"
    )]
    WrongName(String),
    /// The certificate is not for this use.
    #[error(
        "the extended key usage of the peer's certificate does not allow this use; clients need clientAuth, servers \
         serverAuth, and brokers both"
    )]
    WrongPurpose,
    /// No protocol version or cipher suite in common.
    #[error(
        "no protocol version or cipher suite in common ({0}); compare ssl.enabled.protocols and ssl.cipher.suites"
    )]
    NothingInCommon(String),
    /// The peer does not trust our certificate. Java says the same if it wants one and gets none.
    #[error(
        "the peer does not trust our certificate ({0}), or has got none; import its CA certificate into the truststore \
         of the peer, or set ssl.keystore.location"
    )]
    NotTrusted(String),
    /// The peer wants a certificate from us.
    #[error("the peer requires a certificate; set ssl.keystore.location")]
    CertificateRequired,
    /// The peer gives another reason. The text is the name of its alert.
    #[error("TLS failed: the peer ended the connection with {0}")]
    Ended(String),
    /// Any other error. The peer is broken or hostile.
    #[error("TLS failed: {0}")]
    Failed(String),
}

impl Refusal {
    /// Whether the peer refused this side. Otherwise, this side refused the peer.
    pub const fn is_by_peer(&self) -> bool {
        matches!(
            self,
            Self::NotTrusted(_)
                | Self::CertificateRequired
                | Self::NothingInCommon(_)
                | Self::Ended(_)
        )
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        match error {
            Error::InvalidMessage(
                InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion,
            ) => Self::NotTls,
            Error::NoCertificatesPresented => Self::NoCertificate,
            Error::InvalidCertificate(error) => certificate(error),
            Error::PeerIncompatible(why) => Self::NothingInCommon(format!("{why:?}")),
            Error::AlertReceived(alert) => peer_refused(alert),
            other => Self::Failed(other.to_string()),
        }
    }
}

/// rustls chooses the alert for the peer by the variant. The other refusals travel inside the error.
impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Self::InvalidCertificate(match refusal {
            Refusal::Expired => CertificateError::Expired,
            Refusal::NotValidYet => CertificateError::NotValidYet,
            Refusal::Revoked => CertificateError::Revoked,
            Refusal::UnknownIssuer => CertificateError::UnknownIssuer,
            Refusal::WrongPurpose => CertificateError::InvalidPurpose,
            other => CertificateError::Other(OtherError(Arc::new(other))),
        })
    }
}

fn certificate(error: CertificateError) -> Refusal {
    use CertificateError as E;
    match error {
        E::Expired => Refusal::Expired,
        E::NotValidYet => Refusal::NotValidYet,
        E::Revoked => Refusal::Revoked,
        E::UnknownIssuer => Refusal::UnknownIssuer,
        E::InvalidPurpose => Refusal::WrongPurpose,
        E::Other(OtherError(ref inner)) if let Some(ours) = inner.downcast_ref::<Refusal>() => {
            ours.clone()
        }
        other => Refusal::Failed(Error::InvalidCertificate(other).to_string()),
    }
}

fn peer_refused(alert: AlertDescription) -> Refusal {
    use AlertDescription as A;
    let said = format!("{alert:?}");
    match alert {
        A::UnknownCA | A::BadCertificate | A::CertificateUnknown | A::UnsupportedCertificate => {
            Refusal::NotTrusted(said)
        }
        A::HandshakeFailure | A::ProtocolVersion | A::InsufficientSecurity => {
            Refusal::NothingInCommon(said)
        }
        A::CertificateRequired => Refusal::CertificateRequired,
        _ => Refusal::Ended(said),
    }
}
