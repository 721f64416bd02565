//! Revocation lists. This file chooses the current lists of an issuer; libcrypto applies them (RFC 5280, 6.3).

use super::libcrypto::{self, Checks};
use crate::certificates::asn1::SEQUENCE;
use crate::certificates::store;
use crate::certificates::x509::{self, Extensions};
use crate::refusal::Refusal;
use flowstone_types::Timestamp;
use openssl::x509::{CrlStatus, X509, X509Crl, X509CrlRef};
use openssl_sys as sys;
use std::cmp::{Ordering, Reverse};
use std::fmt;
use std::sync::OnceLock;

/// The revocation lists of a listener or a client, newest first.
#[derive(Debug)]
pub struct Lists(Vec<List>);

struct List {
    content: X509Crl,
    /// A newer list of the same issuer key and the same scope replaces this one.
    scope: Option<Vec<u8>>,
    authority_key: Option<Vec<u8>>,
    number: (usize, Vec<u8>),
    /// A CA whose key has signed the list. It saves checking the signature of a long list twice in each handshake.
    signer: OnceLock<X509>,
}

impl Lists {
    /// Reads files in PEM or DER.
    pub fn read(files: &[Vec<u8>]) -> Result<Self, String> {
        let mut lists = Vec::new();
        for file in files {
            let entries = match file.first() {
                Some(&SEQUENCE) => vec![file.clone()],
                _ => store::revocation_lists(file).map_err(|why| why.to_string())?,
            };
            for entry in entries {
                lists.push(List::read(&entry)?);
            }
        }
        lists.sort_by_cached_key(|it| {
            Reverse((it.number.clone(), x509::timestamp(it.content.last_update())))
        });
        Ok(Self(lists))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// When the first list ends that no newer one replaces.
    pub fn first_end(&self) -> Option<Timestamp> {
        let is_current = |(at, list): &(usize, &List)| {
            let replaces = |newer: &List| {
                (&newer.scope, &newer.authority_key) == (&list.scope, &list.authority_key)
                    && newer
                        .content
                        .issuer_name()
                        .try_cmp(list.content.issuer_name())
                        .is_ok_and(Ordering::is_eq)
            };
            !self.0[..*at].iter().any(replaces)
        };
        let current = self.0.iter().enumerate().filter(is_current);
        current.filter_map(|(_, list)| x509::timestamp(list.content.next_update()?)).min()
    }

    /// Checks each certificate of a valid path. The peer's own needs a list from its issuer. A CA is checked if its issuer
    /// has a list.
    pub(super) fn check(&self, path: &[X509], now: Timestamp) -> Result<(), Refusal> {
        for (depth, [certificate, issuer]) in path.array_windows().enumerate() {
            let lists = self.current_of(issuer);
            let checks = Checks::Revocation(&lists);
            let Err(invalid) = libcrypto::validate(certificate, &[], issuer, checks, now)? else {
                continue;
            };
            return Err(match invalid.error.as_raw() {
                sys::X509_V_ERR_CERT_REVOKED if depth == 0 => Refusal::Revoked,
                sys::X509_V_ERR_CERT_REVOKED => {
                    Refusal::CaRevoked(x509::shown_subject(certificate))
                }
                sys::X509_V_ERR_CRL_HAS_EXPIRED => Refusal::RevocationListExpired,
                sys::X509_V_ERR_UNABLE_TO_GET_CRL | sys::X509_V_ERR_DIFFERENT_CRL_SCOPE => {
                    // libcrypto skips a list whose distribution point the certificate does not name.
                    let revokes = |list: &&X509CrlRef| {
                        matches!(list.get_by_cert(certificate), CrlStatus::Revoked(_))
                    };
                    match (depth, lists.iter().any(revokes)) {
                        (0, true) => Refusal::Revoked,
                        (0, false) => Refusal::NoRevocationList,
                        (_, true) => Refusal::CaRevoked(x509::shown_subject(certificate)),
                        (_, false) => continue,
                    }
                }
                // Only a CA in the truststore gets here. libcrypto has checked the lists before the validity period.
                sys::X509_V_ERR_CERT_HAS_EXPIRED | sys::X509_V_ERR_CERT_NOT_YET_VALID => continue,
                _ => invalid.into(),
            });
        }
        Ok(())
    }

    /// The newest list of each scope that the key of `issuer` has signed.
    fn current_of(&self, issuer: &X509) -> Vec<&X509CrlRef> {
        let mut current: Vec<&List> = Vec::new();
        for list in &self.0 {
            if !current.iter().any(|newer| newer.scope == list.scope) && list.is_signed_by(issuer) {
                current.push(list);
            }
        }
        current.into_iter().map(|list| &*list.content).collect()
    }
}

impl List {
    fn read(encoded: &[u8]) -> Result<Self, &'static str> {
        const DAMAGED: &str = "the list is damaged";
        let content = X509Crl::from_der(encoded).map_err(|_| DAMAGED)?;
        let extensions = Extensions::of_list(encoded).map_err(|_| DAMAGED)?;
        if extensions.is_delta_list() {
            return Err("a delta list is not supported; use the complete list of the CA");
        }
        let number = extensions.list_number().map_err(|_| DAMAGED)?;
        Ok(Self {
            scope: extensions.list_scope(),
            authority_key: extensions.authority_key(),
            number,
            signer: OnceLock::new(),
            content,
        })
    }

    fn is_signed_by(&self, issuer: &X509) -> bool {
        if self.signer.get() == Some(issuer) {
            return true;
        }
        let has_name = self.content.issuer_name().try_cmp(issuer.subject_name());
        let has_signed = has_name.is_ok_and(Ordering::is_eq)
            && issuer.public_key().and_then(|key| self.content.verify(&key)).unwrap_or(false);
        if has_signed {
            self.signer.get_or_init(|| issuer.clone());
        }
        has_signed
    }
}

impl fmt::Debug for List {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the list of {:?}", self.content.issuer_name())
    }
}
