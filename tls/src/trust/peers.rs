//! The verifiers that rustls calls in a handshake.
//!
//! As in Java, a certificate that is itself in the truststore needs no issuer, such as the self-signed one of a single
//! broker.

use super::{Lists, Role, Trusted, check_time, check_usage, host_names, refused};
use crate::certificates::{name, x509};
use crate::crypto;
use crate::crypto::signatures::{KeyType, Scheme};
use crate::refusal::Refusal;
use flowstone_types::Timestamp;
use openssl::x509::X509;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved,
    SignatureScheme,
};

/// Java's limits for the certificates of a peer. They bound the work of a handshake before authentication.
const CERTIFICATES_MAX: usize = 10;
const CERTIFICATES_BYTES_MAX: usize = 32 << 10;
/// Java's clients refuse a handshake message of more than 32 KiB. The rest of a request for a certificate is short.
const HINTS_BYTES_MAX: usize = 31 << 10;

type Checked<T> = Result<T, Error>;

/// What both sides check.
#[derive(Debug)]
struct Trust {
    trusted: Trusted,
    lists: Lists,
}

impl Trust {
    /// The path of a trusted peer. Its own certificate is the first.
    fn check(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        role: Role,
        now: UnixTime,
    ) -> Checked<Vec<X509>> {
        let sent = || std::iter::once(own.as_ref()).chain(others.iter().map(AsRef::as_ref));
        if sent().count() > CERTIFICATES_MAX
            || sent().map(<[u8]>::len).sum::<usize>() > CERTIFICATES_BYTES_MAX
        {
            return Err(Refusal::ChainTooLong.into());
        }
        let sent = sent().map(parse).collect::<Checked<Vec<_>>>()?;
        // The subject becomes the principal.
        x509::subject(own)
            .and_then(|it| name::text(&it))
            .map_err(|_| CertificateError::BadEncoding)?;
        let now = Timestamp(i64::try_from(now.as_secs() * 1000).unwrap_or(i64::MAX));
        let path = match self.path(&sent, now) {
            Err(why)
                if !matches!(why, Refusal::Revoked | Refusal::CaRevoked(_))
                    && self.trusted.contains(&sent[0]) =>
            {
                check_time(&sent[0], now)?;
                sent[..1].to_vec()
            }
            path => path?,
        };
        check_usage(&path[0], role)?;
        Ok(path)
    }

    fn path(&self, sent: &[X509], now: Timestamp) -> Result<Vec<X509>, Refusal> {
        let path = self.trusted.path(sent, now)?;
        if !self.lists.is_empty() {
            let mut whole = path.clone();
            self.trusted.extend_to_root(&mut whole);
            self.lists.check(&whole, now)?;
        }
        host_names::check_common_name(&path)?;
        Ok(path)
    }
}

fn parse(certificate: &[u8]) -> Checked<X509> {
    X509::from_der(certificate).map_err(|_| CertificateError::BadEncoding.into())
}

/// Checks that the peer has the private key of its certificate. `fits` has the rules of the protocol version.
fn check_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    fits: fn(Scheme, KeyType) -> bool,
) -> Checked<HandshakeSignatureValid> {
    let certificate = parse(certificate)?;
    let key = certificate.public_key().ok().and_then(|key| Some((KeyType::of(&key)?, key)));
    let (kind, key) = key.ok_or_else(|| {
        refused(&certificate, format!("has a key that is not supported; use {}", crypto::KEYS))
    })?;
    let scheme = Scheme::of_tls(signed.scheme).filter(|scheme| fits(*scheme, kind));
    let scheme = scheme.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    if scheme.verifies(&key, message, signed.signature()) {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}

/// The signatures of handshakes are checked in the same way on both sides.
macro_rules! check_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Checked<HandshakeSignatureValid> {
            check_signature(message, certificate, signed, Scheme::fits_in_tls12)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Checked<HandshakeSignatureValid> {
            check_signature(message, certificate, signed, Scheme::fits_in_tls13)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            Scheme::all().map(Scheme::in_tls).collect()
        }
    };
}

/// Checks the certificates of clients.
#[derive(Debug)]
pub struct Clients {
    trust: Trust,
    /// The subjects in the truststore, by which a client chooses its certificate. Empty if they are too long: a client
    /// then sends any certificate (RFC 8446, 4.2.4).
    hints: Vec<DistinguishedName>,
    mandatory: bool,
}

impl Clients {
    pub fn new(trusted: Trusted, lists: Lists, mandatory: bool) -> Self {
        let mut hints: Vec<DistinguishedName> = trusted.subjects().map(Into::into).collect();
        // Each has its length before it.
        if hints.iter().map(|hint| 2 + hint.as_ref().len()).sum::<usize>() > HINTS_BYTES_MAX {
            hints = Vec::new();
        }
        Self { trust: Trust { trusted, lists }, hints, mandatory }
    }
}

impl ClientCertVerifier for Clients {
    fn client_auth_mandatory(&self) -> bool {
        self.mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Checked<ClientCertVerified> {
        self.trust.check(end_entity, intermediates, Role::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    check_signatures!();
}

/// Checks the certificates of servers.
#[derive(Debug)]
pub struct Servers {
    trust: Trust,
    /// Whether a certificate must have the name of the host.
    checks_names: bool,
}

impl Servers {
    pub fn new(trusted: Trusted, lists: Lists, checks_names: bool) -> Self {
        Self { trust: Trust { trusted, lists }, checks_names }
    }
}

impl ServerCertVerifier for Servers {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Checked<ServerCertVerified> {
        let path = self.trust.check(end_entity, intermediates, Role::Server, now)?;
        if self.checks_names {
            host_names::check_server(&path, server_name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    check_signatures!();
}
