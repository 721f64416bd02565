//! Keys and signatures in the FIPS build. OpenSSL takes more than `ring` does, so this adds two of its checks: RSA keys of
//! peers are long enough, and a private key can sign.

use crate::certificates::der::{BIT_STRING, INTEGER, NotDer, SEQUENCE, Values};
use rustls::Error;
use rustls::crypto::{KeyProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm, alg_id,
};
use rustls::sign::SigningKey;
use std::sync::{Arc, LazyLock};

/// SP 800-131A.
const RSA_BITS_MIN: usize = 2048;
/// As in `ring`. Longer keys would let a peer use much of a shard's time.
const RSA_BITS_MAX: usize = 8192;

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// What signatures are checked with. It is made once in a process.
pub static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let wrap = |all: &[Algorithm]| -> &'static [Algorithm] {
        let one = |inner: &Algorithm| -> Algorithm { Box::leak(Box::new(Checked(*inner))) };
        all.iter().map(one).collect::<Vec<_>>().leak()
    };
    let theirs = rustls_openssl::custom_provider(vec![], vec![]).signature_verification_algorithms;
    let mapping = theirs.mapping.iter().map(|(scheme, all)| (*scheme, wrap(all)));
    WebPkiSupportedAlgorithms { all: wrap(theirs.all), mapping: mapping.collect::<Vec<_>>().leak() }
});

#[derive(Debug)]
struct Checked(Algorithm);

impl SignatureVerificationAlgorithm for Checked {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let fits = |bits| (RSA_BITS_MIN..=RSA_BITS_MAX).contains(&bits);
        let is_rsa = self.public_key_alg_id() == alg_id::RSA_ENCRYPTION;
        if is_rsa && !rsa_bits(public_key).is_ok_and(fits) {
            return Err(InvalidSignature);
        }
        self.0.verify_signature(public_key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }

    fn fips(&self) -> bool {
        self.0.fips()
    }
}

/// The length of the modulus of an `RSAPublicKey`.
fn rsa_bits(public_key: &[u8]) -> Result<usize, NotDer> {
    let modulus = Values(public_key).inside(SEQUENCE)?.expect(INTEGER)?.content;
    let first = modulus.iter().position(|byte| *byte != 0).ok_or(NotDer)?;
    Ok((modulus.len() - first) * 8 - modulus[first].leading_zeros() as usize)
}

/// Reads private keys. OpenSSL also reads those that the module does not sign with, which would fail each handshake.
#[derive(Debug)]
pub struct Keys;

impl KeyProvider for Keys {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        let key = rustls_openssl::KeyProvider.load_private_key(key)?;
        try_signing(&*key).ok_or_else(|| Error::General("the key cannot sign".into()))?;
        Ok(key)
    }

    fn fips(&self) -> bool {
        rustls_openssl::KeyProvider.fips()
    }
}

/// Signs a message, and checks the signature.
fn try_signing(key: &dyn SigningKey) -> Option<()> {
    const MESSAGE: &[u8] = b"a trial of the key";
    let info = key.public_key()?;
    let mut fields = Values(&info).inside(SEQUENCE).ok()?;
    fields.expect(SEQUENCE).ok()?;
    let public = fields.expect(BIT_STRING).ok()?.content.get(1..)?;
    let signer = key.choose_scheme(&ALGORITHMS.supported_schemes())?;
    let signature = signer.sign(MESSAGE).ok()?;
    let (_, all) = ALGORITHMS.mapping.iter().find(|(scheme, _)| *scheme == signer.scheme())?;
    all.iter().find_map(|algorithm| algorithm.verify_signature(public, MESSAGE, &signature).ok())
}
