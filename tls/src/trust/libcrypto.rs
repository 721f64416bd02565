//! One run of libcrypto's path validation. The crate `openssl` lacks its callback, its revocation lists and its policies.
#![expect(unsafe_code, reason = "calls into libcrypto")]

use flowstone_types::Timestamp;
use foreign_types::ForeignTypeRef;
use openssl::error::ErrorStack;
use openssl::stack::Stack;
use openssl::x509::store::X509StoreBuilder;
use openssl::x509::verify::{X509CheckFlags, X509VerifyFlags, X509VerifyParam, X509VerifyParamRef};
use openssl::x509::{
    X509, X509CrlRef, X509Ref, X509StoreContext, X509StoreContextRef, X509VerifyResult,
};
use openssl_sys as sys;
use std::ffi::c_int;

/// 112 bits of security: RSA keys with 2048 bits, and no signatures with SHA-1 or MD5.
const SECURITY_LEVEL: c_int = 2;
const NID_ANY_POLICY: c_int = 746;

type Callback = extern "C" fn(c_int, *mut sys::X509_STORE_CTX) -> c_int;

unsafe extern "C" {
    fn X509_STORE_add_crl(store: *mut sys::X509_STORE, list: *mut sys::X509_CRL) -> c_int;
    fn X509_STORE_set_verify_cb(store: *mut sys::X509_STORE, callback: Callback);
    fn X509_VERIFY_PARAM_add0_policy(
        parameters: *mut sys::X509_VERIFY_PARAM,
        policy: *mut sys::ASN1_OBJECT,
    ) -> c_int;
    fn X509_check_ca(certificate: *mut sys::X509) -> c_int;
}

/// What a run checks besides signatures, validity periods and the constraints of CAs.
#[derive(Clone, Copy)]
pub enum Checks<'a> {
    /// Critical extensions, certificate policies, and the strength of keys and signatures.
    Path,
    /// Whether these lists revoke the first certificate.
    Revocation(&'a [&'a X509CrlRef]),
}

/// The first rule that a path breaks.
pub struct Invalid {
    pub error: X509VerifyResult,
    /// The certificate that breaks it.
    pub certificate: X509,
    /// Whether that is the first certificate of the path.
    pub is_first: bool,
}

/// Whether a certificate may sign others if it is in a truststore. A certificate of version 1 must be self-signed.
pub fn is_ca(certificate: &X509Ref) -> bool {
    const BY_BASIC_CONSTRAINTS: c_int = 1;
    const ROOT_OF_VERSION_1: c_int = 3;
    // SAFETY: the certificate is alive. libcrypto locks it while it caches its extensions.
    matches!(
        unsafe { X509_check_ca(certificate.as_ptr()) },
        BY_BASIC_CONSTRAINTS | ROOT_OF_VERSION_1
    )
}

/// The path from `first` through some of `intermediates` to `anchor`, with both ends. libcrypto does not backtrack, and checks
/// signatures from the anchor down, so a peer cannot make it use a key that no trusted CA has signed.
pub fn validate(
    first: &X509,
    intermediates: &[X509],
    anchor: &X509,
    checks: Checks<'_>,
    now: Timestamp,
) -> Result<Result<Vec<X509>, Invalid>, ErrorStack> {
    let mut parameters = X509VerifyParam::new()?;
    parameters.set_time(now.0.div_euclid(1000));
    // `host_names` applies name constraints to a common name: libcrypto skips those with a star or without a dot.
    parameters.set_hostflags(X509CheckFlags::NEVER_CHECK_SUBJECT);
    parameters.set_flags(X509VerifyFlags::PARTIAL_CHAIN)?;
    let mut store = X509StoreBuilder::new()?;
    store.add_cert(anchor.clone())?;
    // SAFETY: the store is alive, and the callback is a function.
    unsafe { X509_STORE_set_verify_cb(store.as_ptr(), tolerate) };
    match checks {
        Checks::Path => {
            parameters.set_auth_level(SECURITY_LEVEL);
            parameters.set_flags(X509VerifyFlags::POLICY_CHECK)?;
            // SAFETY: the parameters are alive. They take the object, which is static and is never freed.
            succeeded(unsafe {
                let any_policy = sys::OBJ_nid2obj(NID_ANY_POLICY);
                X509_VERIFY_PARAM_add0_policy(X509VerifyParamRef::as_ptr(&parameters), any_policy)
            })?;
        }
        Checks::Revocation(lists) => {
            parameters.set_flags(X509VerifyFlags::CRL_CHECK | X509VerifyFlags::IGNORE_CRITICAL)?;
            for list in lists {
                // SAFETY: both are alive. The store takes a reference of its own to the list.
                succeeded(unsafe { X509_STORE_add_crl(store.as_ptr(), list.as_ptr()) })?;
            }
        }
    }
    store.set_param(&parameters)?;
    let mut untrusted = Stack::new()?;
    intermediates.iter().try_for_each(|one| untrusted.push(one.clone()))?;
    let has_name_of_issuer = first.subject_name().try_cmp(first.issuer_name())?.is_eq();
    let start = if has_name_of_issuer && first != anchor { renamed(first)? } else { first.clone() };
    let original =
        |it: &X509Ref| if it.as_ptr() == start.as_ptr() { first.clone() } else { it.to_owned() };
    X509StoreContext::new()?.init(&store.build(), &start, &untrusted, |context| {
        if context.verify_cert().unwrap_or(false) {
            return Ok(Ok(context.chain().into_iter().flatten().map(original).collect()));
        }
        let certificate = original(context.current_cert().unwrap_or(first));
        Ok(Err(Invalid { error: context.error(), is_first: certificate == *first, certificate }))
    })
}

/// A copy with one more part at the end of its parsed subject. Without a key identifier, libcrypto takes a certificate with the
/// name of its CA for self-signed, and Java does not. The signature is still verified, over the bytes that were parsed.
fn renamed(certificate: &X509) -> Result<X509, ErrorStack> {
    let copy = X509::from_der(&certificate.to_der()?)?;
    let name = copy.subject_name().as_ptr();
    let value = c"peer".as_ptr().cast();
    // SAFETY: nothing else refers to the copy or its name. The value ends with a zero, and libcrypto copies it.
    succeeded(unsafe {
        sys::X509_NAME_add_entry_by_NID(
            name,
            sys::NID_description,
            sys::MBSTRING_ASC,
            value,
            -1,
            -1,
            0,
        )
    })?;
    Ok(copy)
}

fn succeeded(status: c_int) -> Result<(), ErrorStack> {
    if status == 1 { Ok(()) } else { Err(ErrorStack::get()) }
}

/// Lets the validation go on after some errors. A trust anchor is only a name and a key (RFC 5280, 6.1.1), so Java does not
/// check its validity period, its extensions or its path length. A list from a CA whose clock is ahead counts at once.
extern "C" fn tolerate(is_valid: c_int, context: *mut sys::X509_STORE_CTX) -> c_int {
    // SAFETY: libcrypto passes the context of the running validation.
    let context = unsafe { X509StoreContextRef::from_ptr(context) };
    let depth = context.error_depth() as usize;
    let is_anchor = depth > 0 && context.chain().is_some_and(|path| depth + 1 == path.len());
    let is_tolerated = match context.error().as_raw() {
        sys::X509_V_ERR_CERT_HAS_EXPIRED
        | sys::X509_V_ERR_CERT_NOT_YET_VALID
        | sys::X509_V_ERR_UNHANDLED_CRITICAL_EXTENSION
        | sys::X509_V_ERR_PATH_LENGTH_EXCEEDED => is_anchor,
        sys::X509_V_ERR_CRL_NOT_YET_VALID => true,
        _ => false,
    };
    c_int::from(is_valid != 0 || is_tolerated)
}
