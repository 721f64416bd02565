//! Principals in forwarded requests, in the form of Kafka's `DefaultKafkaPrincipalBuilder`.

use bytes::Bytes;
use flowstone_schema::{DecodeError, EncodeError, Message, Reader, schema};
use std::sync::Arc;

schema! {
    /// A principal.
    message PrincipalData = -1, versions 0..=0, flexible 0 {
        /// Its type, such as User.
        kind: String,
        /// Its name.
        name: String,
        /// Whether it has authenticated with a delegation token.
        token_authenticated: bool,
    }
}

/// The type and the name of a principal that is given as `User:name`.
pub fn split(principal: &str) -> (&str, &str) {
    principal.split_once(':').unwrap_or(("User", principal))
}

/// A principal of this type and name, as `User:name`.
pub fn join(kind: &str, name: &str) -> String {
    format!("{kind}:{name}")
}

/// Writes a principal, which is given as `User:name`, and whether it has logged in with a delegation token.
pub fn encode(principal: &str, token_authenticated: bool) -> Result<Bytes, EncodeError> {
    let (kind, name) = split(principal);
    let kind = kind.to_owned();
    let name = name.to_owned();
    let data = PrincipalData { kind, name, token_authenticated, ..PrincipalData::default() };
    let mut bytes = 0_i16.to_be_bytes().to_vec(); // The version.
    data.encode(0, &mut bytes)?;
    Ok(bytes.into())
}

/// The user in quotas: the name of a principal that is given as `User:name`.
pub fn user(principal: &str) -> &str {
    split(principal).1
}

/// Reads a principal, and whether it has logged in with a delegation token.
pub fn decode(bytes: &[u8]) -> Result<(Arc<str>, bool), DecodeError> {
    let mut reader = Reader::new(bytes);
    let version = i16::from_be_bytes(reader.array()?);
    let data = PrincipalData::decode_from(version, &mut reader)?;
    Ok((join(&data.kind, &data.name).into(), data.token_authenticated))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn principals_come_back_as_they_were() {
        // Written by Apache Kafka 4.3.1's `DefaultKafkaPrincipalBuilder`.
        let alice = b"\0\0\x05User\x06alice\0\0";
        assert_eq!(encode("User:alice", false).unwrap(), &alice[..]);
        assert_eq!(decode(alice).unwrap(), ("User:alice".into(), false));
        let by_certificate = "User:CN=a,OU=b:c";
        assert_eq!(
            decode(&encode(by_certificate, true).unwrap()).unwrap(),
            (by_certificate.into(), true)
        );
        assert_eq!(user(by_certificate), "CN=a,OU=b:c");
        for bad in [&b""[..], b"\0", b"\0\x01\x05User\x06alice\0\0", b"\0\0\x05User\x7falice\0\0"] {
            assert!(decode(bad).is_err(), "{bad:?}");
        }
    }
}
