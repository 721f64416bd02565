//! Loads the FIPS module into OpenSSL, lets it test itself, and asks for its name. The crate `openssl` lacks these calls.
#![expect(unsafe_code, reason = "calls into libcrypto")]

use crate::fips::{ACCEPTED_MODULE, ACCEPTED_MODULE_FILE, Module, Unusable};
use openssl::error::ErrorStack;
use std::ffi::{CStr, CString, c_char, c_int, c_uint, c_void};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::ptr::{null, null_mut};
use std::{env, fs};

/// The package `flowstone-fips` writes this file. It is used if `OPENSSL_CONF` is not set.
const PACKAGED_CONFIG: &str = "/etc/flowstone/openssl.cnf";

const INIT_NO_LOAD_CONFIG: u64 = 0x80;
/// Otherwise, OpenSSL frees its memory at exit, while other threads may use it.
const INIT_NO_ATEXIT: u64 = 0x8_0000;
const PARAM_INTEGER: c_uint = 1;
const PARAM_UTF8_PTR: c_uint = 6;

/// `OSSL_PARAM`.
#[repr(C)]
struct Param {
    key: *const c_char,
    data_type: c_uint,
    data: *mut c_void,
    data_size: usize,
    return_size: usize,
}

// openssl-sys links the library. A null context is the default one.
unsafe extern "C" {
    fn OPENSSL_init_crypto(options: u64, settings: *const c_void) -> c_int;
    fn OSSL_LIB_CTX_load_config(context: *mut c_void, file: *const c_char) -> c_int;
    fn OSSL_PROVIDER_available(context: *mut c_void, name: *const c_char) -> c_int;
    fn OSSL_PROVIDER_load(context: *mut c_void, name: *const c_char) -> *mut c_void;
    fn OSSL_PROVIDER_self_test(provider: *const c_void) -> c_int;
    fn OSSL_PROVIDER_get_params(provider: *const c_void, params: *mut Param) -> c_int;
    fn EVP_default_properties_enable_fips(context: *mut c_void, enable: c_int) -> c_int;
}

/// Must be the first use of OpenSSL in the process. Afterwards, OpenSSL gives out approved algorithms only.
pub fn load() -> Result<Module, Unusable> {
    let given = env::var_os("OPENSSL_CONF").filter(|path| !path.is_empty()).map(PathBuf::from);
    let config = given.or_else(|| Some(PACKAGED_CONFIG.into()).filter(|it: &PathBuf| it.exists()));
    let provider = Provider::load(config.as_deref()).ok_or_else(|| Unusable::NotLoaded {
        config: config.map_or("the host's openssl.cnf".into(), |path| path.display().to_string()),
        cause: first_error(),
    })?;
    if !provider.passes_self_test() {
        return Err(Unusable::Test("its self-test has failed"));
    }
    let [Some(name), Some(version), Some(build)] =
        [c"name", c"version", c"buildinfo"].map(|key| provider.text(key))
    else {
        return Err(Unusable::Test("it does not tell its name and version"));
    };
    let of_file = || fs::read_to_string(ACCEPTED_MODULE_FILE).ok();
    let accepted = env::var(ACCEPTED_MODULE).ok().or_else(of_file);
    Module::identify(name, version, &build, accepted.as_deref())
}

/// The cause of the errors that OpenSSL has noted in this thread. It keeps none of a module that a configuration
/// fails to activate.
fn first_error() -> String {
    let errors = ErrorStack::get();
    let Some(first) = errors.errors().first() else {
        return "it is missing, was changed, or is not activated there".into();
    };
    let words: Vec<_> = [first.reason(), first.data()].into_iter().flatten().collect();
    words.join(": ").replace('\n', " ")
}

/// The module. It is never unloaded.
struct Provider(*const c_void);

impl Provider {
    fn load(config: Option<&Path>) -> Option<Self> {
        let config = config.map(|path| CString::new(path.as_os_str().as_bytes()));
        let config = config.transpose().ok()?;
        let options = INIT_NO_ATEXIT | if config.is_some() { INIT_NO_LOAD_CONFIG } else { 0 };
        // SAFETY: the strings end with a zero and outlive the calls; null is allowed for settings and contexts.
        unsafe {
            let is_ready = OPENSSL_init_crypto(options, null()) == 1
                && config
                    .is_none_or(|path| OSSL_LIB_CTX_load_config(null_mut(), path.as_ptr()) == 1)
                // The configuration must have activated it. OpenSSL would look for another one otherwise.
                && OSSL_PROVIDER_available(null_mut(), c"fips".as_ptr()) == 1;
            let provider = is_ready.then(|| OSSL_PROVIDER_load(null_mut(), c"fips".as_ptr()))?;
            // `base` reads and writes keys. It has no cryptography.
            let is_loaded = !provider.is_null()
                && !OSSL_PROVIDER_load(null_mut(), c"base".as_ptr()).is_null()
                && EVP_default_properties_enable_fips(null_mut(), 1) == 1;
            is_loaded.then_some(Self(provider))
        }
    }

    /// Runs its test of integrity and its known-answer tests.
    fn passes_self_test(&self) -> bool {
        // SAFETY: the provider is loaded.
        let has_passed = unsafe { OSSL_PROVIDER_self_test(self.0) } == 1;
        let mut status: c_int = 0;
        // SAFETY: the parameter is an int.
        has_passed && unsafe { self.get(c"status", PARAM_INTEGER, &mut status) } && status == 1
    }

    fn text(&self, key: &CStr) -> Option<String> {
        let mut text: *const c_char = null();
        // SAFETY: the module writes a pointer to a string of its own, which ends with a zero and lives as long as it.
        unsafe {
            let is_there = self.get(key, PARAM_UTF8_PTR, &mut text) && !text.is_null();
            is_there.then(|| CStr::from_ptr(text).to_string_lossy().into_owned())
        }
    }

    /// Reads a parameter.
    ///
    /// # Safety
    ///
    /// `T` must be the C type that `data_type` stands for.
    unsafe fn get<T>(&self, key: &CStr, data_type: c_uint, value: &mut T) -> bool {
        let data = std::ptr::from_mut(value).cast();
        let data_size = size_of::<T>();
        let mut params = [
            Param { key: key.as_ptr(), data_type, data, data_size, return_size: usize::MAX },
            Param { key: null(), data_type: 0, data: null_mut(), data_size: 0, return_size: 0 },
        ];
        // SAFETY: the provider is loaded, the list has its end, and `value` has room for what is written.
        unsafe { OSSL_PROVIDER_get_params(self.0, params.as_mut_ptr()) == 1 }
    }
}
