//! Whether a new certificate of a listener is for the same server as the old one.

use crate::certificates::name;
use crate::certificates::x509::Extensions;
use openssl::x509::X509Ref;
use thiserror::Error;

/// The names in the certificate of a server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Names {
    subject: String,
    /// Encoded GeneralNames: host names and addresses.
    others: Vec<Vec<u8>>,
}

/// A new certificate has other names, so clients may refuse it.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum OtherNames {
    /// The subject differs.
    #[error(
        "the new certificate is for {new}, and the old one for {old}; if that is right, set ssl.allow.dn.changes=true"
    )]
    Subject {
        /// The subject of the old certificate.
        old: String,
        /// The subject of the new one.
        new: String,
    },
    /// An alternative name is missing.
    #[error(
        "the new certificate lacks an alternative name of the old one, such as a host name; if that is right, set \
         ssl.allow.san.changes=true"
    )]
    Alternative,
}

impl Names {
    /// `None` if the certificate is malformed.
    pub(crate) fn of(certificate: &X509Ref) -> Option<Self> {
        let subject = name::text(&certificate.subject_name().to_der().ok()?).ok()?;
        let others = Extensions::of_certificate(certificate).ok()?.alternative_names().ok()?;
        Some(Self { subject, others })
    }

    /// Checks the names of a new certificate, as Kafka does. It may have more alternative names.
    pub fn check_new(
        &self,
        new: &Self,
        other_subject: bool,
        other_names: bool,
    ) -> Result<(), OtherNames> {
        if !other_subject && !new.subject.eq_ignore_ascii_case(&self.subject) {
            let (old, new) = (self.subject.clone(), new.subject.clone());
            return Err(OtherNames::Subject { old, new });
        }
        if !other_names && !self.others.iter().all(|name| new.others.contains(name)) {
            return Err(OtherNames::Alternative);
        }
        Ok(())
    }
}
