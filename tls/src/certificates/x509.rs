//! The fields of certificates and revocation lists that the crate `openssl` does not expose.

use super::asn1::{self, Decoded, Fields};
use super::name;
use bcder::{Mode, Tag};
use flowstone_types::Timestamp;
use openssl::asn1::{Asn1Time, Asn1TimeRef};
use openssl::x509::X509Ref;

/// The extensions of a certificate or of a revocation list.
pub struct Extensions(Vec<Extension>);

struct Extension {
    id: Vec<u8>,
    is_critical: bool,
    /// The encoded value.
    value: Vec<u8>,
}

/// The encoded subject of a certificate. This is much cheaper than a parse by libcrypto, which also imports the key.
pub fn subject(certificate: &[u8]) -> Decoded<Vec<u8>> {
    Ok(names(certificate)?.1)
}

/// The encoded issuer and subject of a certificate.
pub fn names(certificate: &[u8]) -> Decoded<(Vec<u8>, Vec<u8>)> {
    signed_fields(certificate, |fields| {
        fields.take_opt_constructed_if(Tag::CTX_0, |version| version.take_u8().map(drop))?; // version
        fields.skip_one()?; // serial number
        fields.skip_one()?; // signature algorithm
        let issuer = asn1::encoded(fields)?;
        fields.skip_one()?; // validity
        Ok((issuer, asn1::encoded(fields)?))
    })
}

/// The subject of a certificate, for messages.
pub fn shown_subject(certificate: &X509Ref) -> String {
    let text = certificate.subject_name().to_der().ok().and_then(|it| name::text(&it).ok());
    name::printable(&text.unwrap_or_default())
}

/// A time in a certificate or a revocation list. `None` if it is malformed.
pub fn timestamp(time: &Asn1TimeRef) -> Option<Timestamp> {
    let since = Asn1Time::from_unix(0).ok()?.diff(time).ok()?;
    Some(Timestamp((i64::from(since.days) * 86_400 + i64::from(since.secs)) * 1000))
}

fn signed_fields<'b, T>(
    signed: &'b [u8],
    read: impl FnOnce(&mut Fields<'_, 'b>) -> Decoded<T>,
) -> Decoded<T> {
    asn1::sequence(signed, |whole| asn1::leading(whole, read))
}

impl Extensions {
    const SUBJECT_ALTERNATIVE_NAME: &[u8] = &[0x55, 0x1d, 17];
    const LIST_NUMBER: &[u8] = &[0x55, 0x1d, 20];
    const DELTA_INDICATOR: &[u8] = &[0x55, 0x1d, 27];
    const ISSUING_DISTRIBUTION_POINT: &[u8] = &[0x55, 0x1d, 28];
    const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 30];
    const AUTHORITY_KEY: &[u8] = &[0x55, 0x1d, 35];
    const NETSCAPE_TYPE: &[u8] = &[0x60, 0x86, 0x48, 1, 0x86, 0xf8, 0x42, 1, 1];

    pub fn of_certificate(certificate: &X509Ref) -> Decoded<Self> {
        Self::within(&certificate.to_der().unwrap_or_default(), Tag::CTX_3)
    }

    pub fn of_list(list: &[u8]) -> Decoded<Self> {
        Self::within(list, Tag::CTX_0)
    }

    fn within(signed: &[u8], tag: Tag) -> Decoded<Self> {
        let one = |extension: &mut Fields<'_, '_>| {
            let id = asn1::id(extension)?;
            let is_critical = extension.take_opt_bool()?.unwrap_or(false);
            Ok(Extension { id, is_critical, value: asn1::octets(extension)? })
        };
        signed_fields(signed, |fields| {
            loop {
                let found = fields.take_opt_constructed_if(tag, |tagged| {
                    tagged.take_sequence(|all| asn1::each(all, one))
                })?;
                if found.is_some() || !asn1::skip(fields)? {
                    return Ok(Self(found.unwrap_or_default()));
                }
            }
        })
    }

    fn value(&self, wanted: &[u8]) -> Option<&[u8]> {
        self.0.iter().find(|one| one.id == wanted).map(|one| one.value.as_slice())
    }

    /// Whether a critical extension is outside the arc 2.5.29, which has the standard extensions of RFC 5280.
    pub fn has_critical_outside_standard(&self) -> bool {
        self.0.iter().any(|one| one.is_critical && !one.id.starts_with(&[0x55, 0x1d]))
    }

    /// The content of an extension whose value is primitive.
    fn content(&self, id: &[u8]) -> Decoded<Option<Vec<u8>>> {
        let read = |value| {
            Mode::Ber.decode(value, |it| it.take_primitive(|_, it| Ok(it.take_all()?.to_vec())))
        };
        self.value(id).map(read).transpose()
    }

    /// The alternative names of the subject, each encoded.
    pub fn alternative_names(&self) -> Decoded<Vec<Vec<u8>>> {
        let Some(names) = self.value(Self::SUBJECT_ALTERNATIVE_NAME) else { return Ok(Vec::new()) };
        asn1::sequence(names, |names| {
            let next = || names.capture(|one| one.skip_one().map(drop)).map(|one| one.to_vec());
            let all = std::iter::repeat_with(next);
            all.take_while(|name| !name.as_ref().is_ok_and(Vec::is_empty)).collect()
        })
    }

    /// The first eight bits of `nsCertType`.
    pub fn netscape_type(&self) -> Decoded<Option<u8>> {
        // The first byte of a bit string counts its unused bits.
        Ok(self.content(Self::NETSCAPE_TYPE)?.map(|bits| bits.get(1).copied().unwrap_or(0)))
    }

    /// The DNS domains that the name constraints of a CA permit, and those that they exclude.
    pub fn constrained_domains(&self) -> Decoded<[Vec<String>; 2]> {
        let Some(value) = self.value(Self::NAME_CONSTRAINTS) else { return Ok([vec![], vec![]]) };
        let domain = |subtree: &mut Fields<'_, '_>| {
            subtree.take_opt_primitive_if(Tag::CTX_2, |name| {
                Ok(String::from_utf8_lossy(&name.take_all()?).into_owned())
            })
        };
        asn1::sequence(value, |fields| {
            let mut domains = |tag| -> Decoded<Vec<String>> {
                let found = fields.take_opt_constructed_if(tag, |all| asn1::each(all, domain))?;
                Ok(found.into_iter().flatten().flatten().collect())
            };
            Ok([domains(Tag::CTX_0)?, domains(Tag::CTX_1)?])
        })
    }

    /// The number of a revocation list, as a value with the same order: its length and its digits.
    pub fn list_number(&self) -> Decoded<(usize, Vec<u8>)> {
        let digits = self.content(Self::LIST_NUMBER)?.unwrap_or_default();
        Ok((digits.len(), digits))
    }

    /// Which certificates a revocation list covers, encoded. `None` means all certificates of its issuer.
    pub fn list_scope(&self) -> Option<Vec<u8>> {
        self.value(Self::ISSUING_DISTRIBUTION_POINT).map(<[u8]>::to_vec)
    }

    /// The encoded identifier of the key that has signed.
    pub fn authority_key(&self) -> Option<Vec<u8>> {
        self.value(Self::AUTHORITY_KEY).map(<[u8]>::to_vec)
    }

    /// Whether a revocation list has only the changes since another list.
    pub fn is_delta_list(&self) -> bool {
        self.value(Self::DELTA_INDICATOR).is_some()
    }
}
