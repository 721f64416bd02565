//! The private keys of a keystore, and the choice of one for a handshake, as Java's PKIX key manager makes it.

use crate::certificates::store::{PrivateKey, StoreError};
use crate::certificates::x509;
use crate::crypto::signatures::{KeyType, LibcryptoKey, Scheme};
use crate::names::Names;
use crate::trust::{Role, check_time, check_usage, host_names};
use flowstone_types::Timestamp;
use openssl::ec::EcKey;
use openssl::pkey::{PKey, Private};
use openssl::x509::X509;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::CertificateDer;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SigningKey};
use std::sync::Arc;

/// A private key with its certificates.
#[derive(Debug)]
pub struct Identity {
    key: Arc<CertifiedKey>,
    certificate: X509,
    /// The encoded issuers of all certificates in the chain.
    issuers: Vec<Vec<u8>>,
    pub ends: Timestamp,
    pub names: Names,
}

/// At least one key. Keys whose certificates are valid for the role come first.
#[derive(Debug)]
pub struct Identities {
    all: Vec<Identity>,
    /// How many are valid for the role. If none is, all count.
    valid_count: usize,
}

impl Identity {
    pub fn new(found: PrivateKey) -> Result<Self, StoreError> {
        const TRIAL: &[u8] = b"a trial of the key";
        let secret = found.key.ok_or(StoreError::PasswordMissing)?;
        let own = found.chain.first().ok_or(StoreError::NoCertificate)?;
        let certificate = X509::from_der(own).map_err(|_| StoreError::Damaged)?;
        let ends = x509::timestamp(certificate.not_after()).ok_or(StoreError::Damaged)?;
        let names = Names::of(&certificate).ok_or(StoreError::Damaged)?;
        let key = signing_key(&secret).ok_or(StoreError::UnsupportedKey)?;

        let schemes: Vec<_> = Scheme::all().map(Scheme::in_tls).collect();
        let signer = key.choose_scheme(&schemes).ok_or(StoreError::UnsupportedKey)?;
        let signature = signer.sign(TRIAL).map_err(|_| StoreError::UnsupportedKey)?;
        let scheme = Scheme::of_tls(signer.scheme()).expect("it was offered");
        let public = certificate.public_key().map_err(|_| StoreError::OtherKey)?;
        if KeyType::of(&public) != Some(scheme.key) || !scheme.verifies(&public, TRIAL, &signature)
        {
            return Err(StoreError::OtherKey);
        }

        let issuers = found.chain.iter().filter_map(|it| Some(x509::names(it).ok()?.0)).collect();
        let chain = found.chain.into_iter().map(CertificateDer::from).collect();
        Ok(Self { key: Arc::new(CertifiedKey::new(chain, key)), certificate, issuers, ends, names })
    }

    pub fn subject(&self) -> String {
        x509::shown_subject(&self.certificate)
    }
}

fn signing_key(secret: &[u8]) -> Option<Arc<dyn SigningKey>> {
    crate::crypto::own_signing_key(secret).or_else(|| {
        let secret = PKey::private_key_from_der(secret).ok()?;
        let completed = with_public_key(&secret).and_then(|it| crate::crypto::own_signing_key(&it));
        completed.or_else(|| Some(Arc::new(LibcryptoKey::new(secret)?)))
    })
}

/// An EC key in PKCS #8 with its public key, which Java leaves out and `ring` needs.
fn with_public_key(secret: &PKey<Private>) -> Option<Vec<u8>> {
    let key = secret.ec_key().ok()?;
    let key = EcKey::from_private_components(key.group(), key.private_key(), key.public_key());
    PKey::from_ec_key(key.ok()?).ok()?.private_key_to_pkcs8().ok()
}

impl Identities {
    /// `None` if there is no key.
    pub fn new(all: Vec<Identity>, role: Role, now: Timestamp) -> Option<Self> {
        let (mut all, others): (Vec<_>, Vec<_>) = all.into_iter().partition(|one| {
            check_usage(&one.certificate, role).and(check_time(&one.certificate, now)).is_ok()
        });
        let valid_count = if all.is_empty() { others.len() } else { all.len() };
        all.extend(others);
        (!all.is_empty()).then_some(Self { all, valid_count })
    }

    /// The key for a peer that accepts any.
    pub fn preferred(&self) -> &Identity {
        &self.all[0]
    }

    /// The first valid key that the peer can verify and that `is_wanted`, or else the closest to that.
    fn choose(
        &self,
        schemes: &[SignatureScheme],
        is_wanted: impl Fn(&Identity) -> bool,
    ) -> Arc<CertifiedKey> {
        if let [only] = &self.all[..] {
            return Arc::clone(&only.key);
        }
        let flaws = |(at, one): &(usize, &Identity)| {
            (one.key.key.choose_scheme(schemes).is_none(), *at >= self.valid_count, !is_wanted(one))
        };
        let (_, best) = self.all.iter().enumerate().min_by_key(flaws).expect("there is a key");
        Arc::clone(&best.key)
    }
}

impl ResolvesServerCert for Identities {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let has_name = |one: &Identity| {
            hello.server_name().is_some_and(|host| host_names::has_dns_name(&one.certificate, host))
        };
        Some(self.choose(hello.signature_schemes(), has_name))
    }
}

impl ResolvesClientCert for Identities {
    fn resolve(
        &self,
        accepted_issuers: &[&[u8]],
        schemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        let is_accepted = |issuer: &Vec<u8>| accepted_issuers.contains(&issuer.as_slice());
        Some(self.choose(schemes, |one| one.issuers.iter().any(is_accepted)))
    }

    fn has_certs(&self) -> bool {
        true
    }
}
