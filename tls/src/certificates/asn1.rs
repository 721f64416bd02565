//! Short forms of the calls of `bcder` that the readers of stores and certificates share.

use bcder::decode::{Constructed, DecodeError, SliceSource};
use bcder::{Mode, OctetString, Oid};
use std::convert::Infallible;

/// The first byte of a certificate, a revocation list or a PKCS12 store.
pub const SEQUENCE: u8 = 0x30;

/// The bytes are not ASN.1, or not of the expected type.
pub type Malformed = DecodeError<Infallible>;
pub type Decoded<T> = Result<T, Malformed>;
/// The values in a sequence or a set.
pub type Fields<'a, 'b> = Constructed<'a, SliceSource<'b>>;

/// Reads the sequence at the start of `bytes`. BER is accepted, because Bouncy Castle and NSS write stores in it.
pub fn sequence<'b, T>(
    bytes: &'b [u8],
    read: impl FnOnce(&mut Fields<'_, 'b>) -> Decoded<T>,
) -> Decoded<T> {
    Mode::Ber.decode(bytes, |values| leading(values, read))
}

/// Reads the first fields of the next sequence, and skips the others.
pub fn leading<'b, T>(
    values: &mut Fields<'_, 'b>,
    read: impl FnOnce(&mut Fields<'_, 'b>) -> Decoded<T>,
) -> Decoded<T> {
    values.take_sequence(|fields| {
        let found = read(fields)?;
        while skip(fields)? {}
        Ok(found)
    })
}

/// Reads all remaining values, which must be sequences.
pub fn each<'b, T>(
    values: &mut Fields<'_, 'b>,
    mut read: impl FnMut(&mut Fields<'_, 'b>) -> Decoded<T>,
) -> Decoded<Vec<T>> {
    let mut whole = |fields: &mut Fields<'_, 'b>| {
        let found = read(fields)?;
        while skip(fields)? {}
        Ok(found)
    };
    std::iter::from_fn(|| values.take_opt_sequence(&mut whole).transpose()).collect()
}

/// Skips the next value. Returns whether there was one. `skip_one` of `bcder` fails at the end of an indefinite length.
pub fn skip(fields: &mut Fields<'_, '_>) -> Decoded<bool> {
    Ok(fields.skip_opt(|_, _, _| Ok(()))?.is_some())
}

/// The content of the next value, an object identifier.
pub fn id(fields: &mut Fields<'_, '_>) -> Decoded<Vec<u8>> {
    Ok(Oid::take_from(fields)?.as_ref().to_vec())
}

/// The content of the next value, an octet string.
pub fn octets(fields: &mut Fields<'_, '_>) -> Decoded<Vec<u8>> {
    Ok(OctetString::take_from(fields)?.to_bytes().to_vec())
}

/// The next value, with its tag and length.
pub fn encoded(fields: &mut Fields<'_, '_>) -> Decoded<Vec<u8>> {
    Ok(fields.capture_one()?.to_vec())
}
