//! The functions of `libgssapi_krb5.so.2`, with the types of RFC 2744.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr::{self, null_mut};
use std::sync::LazyLock;
use thiserror::Error;

const FILE: &CStr = c"libgssapi_krb5.so.2";

/// Why Kerberos has failed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum Error {
    /// The host lacks the library.
    #[error(
        "GSSAPI needs libgssapi_krb5.so.2 of MIT Kerberos: install libgssapi-krb5-2 (Debian, Ubuntu) or krb5-libs (Red Hat)"
    )]
    NoLibrary,
    /// The library has refused, with these words.
    #[error("Kerberos: {0}")]
    Refused(String),
    /// A message or a setting is not valid.
    #[error("GSSAPI: {0}")]
    Invalid(&'static str),
}

/// A name, a credential or a context of the library. Null is none.
pub type Handle = *mut c_void;

/// `gss_buffer_desc`.
#[repr(C)]
pub struct Buffer {
    length: usize,
    value: *const u8,
}

impl Buffer {
    /// An argument. It is valid as long as `bytes`.
    pub const fn of(bytes: &[u8]) -> Self {
        Self { length: bytes.len(), value: bytes.as_ptr() }
    }
}

/// A buffer that the library fills.
#[repr(transparent)]
pub struct Output(Buffer);

impl Output {
    pub const fn new() -> Self {
        Self(Buffer { length: 0, value: ptr::null() })
    }

    pub fn to_vec(&self) -> Vec<u8> {
        if self.0.value.is_null() {
            return Vec::new();
        }
        // SAFETY: the library has allocated this many bytes there. They are released only by `drop`.
        unsafe { std::slice::from_raw_parts(self.0.value, self.0.length) }.to_vec()
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        if let Ok(library) = library() {
            // SAFETY: the buffer is empty or the library's, and is not used again.
            unsafe { (library.gss_release_buffer)(&mut 0, self) };
        }
    }
}

/// `gss_OID_desc`.
#[repr(C)]
pub struct Oid {
    length: u32,
    elements: *const u8,
}

impl Oid {
    pub const fn of(bytes: &'static [u8]) -> Self {
        Self { length: bytes.len() as u32, elements: bytes.as_ptr() }
    }
}

/// `gss_OID_set_desc` and `gss_key_value_set_desc` differ in the type of their count.
#[repr(C)]
pub struct Set<Count, T> {
    pub count: Count,
    pub elements: *const T,
}

/// `gss_key_value_element_desc`.
#[repr(C)]
pub struct Pair {
    pub key: *const c_char,
    pub value: *const c_char,
}

macro_rules! functions {
    ($( $name:ident($($argument:ty),*) $(-> $result:ty)?; )+) => {
        /// Arguments that are always null here have the type [`Handle`].
        pub struct Library {
            $( pub $name: unsafe extern "C" fn($($argument),*) $(-> $result)?, )+
        }

        fn load() -> Option<Library> {
            // SAFETY: the name ends with a zero. The library is never closed, so its functions stay valid.
            let file = unsafe { libc::dlopen(FILE.as_ptr(), libc::RTLD_NOW | libc::RTLD_LOCAL) };
            if file.is_null() {
                return None;
            }
            Some(Library { $(
                // SAFETY: the name ends with a zero, and the type is that of MIT's header. Null becomes `None`.
                $name: unsafe {
                    let found = libc::dlsym(file, concat!(stringify!($name), "\0").as_ptr().cast());
                    std::mem::transmute::<Handle, Option<unsafe extern "C" fn($($argument),*) $(-> $result)?>>(found)
                }?,
            )+ })
        }
    };
}

functions! {
    gss_import_name(&mut u32, &Buffer, &Oid, &mut Handle) -> u32;
    gss_display_name(&mut u32, Handle, &mut Output, Handle) -> u32;
    gss_acquire_cred_from(
        &mut u32, Handle, u32, &Set<usize, Oid>, c_int, &Set<u32, Pair>, &mut Handle, Handle, Handle
    ) -> u32;
    gss_accept_sec_context(
        &mut u32, &mut Handle, Handle, &Buffer, Handle, &mut Handle, Handle, &mut Output, &mut u32, Handle, Handle
    ) -> u32;
    gss_init_sec_context(
        &mut u32, Handle, &mut Handle, Handle, &Oid, u32, u32, Handle, &Buffer, Handle, &mut Output, Handle, Handle
    ) -> u32;
    gss_wrap(&mut u32, Handle, c_int, u32, &Buffer, Handle, &mut Output) -> u32;
    gss_unwrap(&mut u32, Handle, &Buffer, &mut Output, Handle, Handle) -> u32;
    gss_display_status(&mut u32, u32, c_int, Handle, &mut u32, &mut Output) -> u32;
    gss_release_buffer(&mut u32, &mut Output) -> u32;
    gss_release_name(&mut u32, &mut Handle) -> u32;
    gss_release_cred(&mut u32, &mut Handle) -> u32;
    gss_delete_sec_context(&mut u32, &mut Handle, Handle) -> u32;
    krb5_init_context(&mut Handle) -> i32;
    krb5_get_default_realm(Handle, &mut *mut c_char) -> i32;
    krb5_free_default_realm(Handle, *mut c_char);
    krb5_free_context(Handle);
}

pub fn library() -> Result<&'static Library, Error> {
    static LIBRARY: LazyLock<Option<Library>> = LazyLock::new(load);
    LIBRARY.as_ref().ok_or(Error::NoLibrary)
}

impl Library {
    /// Calls a function with room for its minor status. Returns whether it is complete, or needs another message.
    pub fn call(&self, function: impl FnOnce(&mut u32) -> u32) -> Result<bool, Error> {
        const CONTINUE_NEEDED: u32 = 1;
        let mut minor = 0;
        match function(&mut minor) {
            0 => Ok(true),
            CONTINUE_NEEDED => Ok(false),
            major => {
                Err(Error::Refused(format!("{} ({})", self.text(minor, 2), self.text(major, 1))))
            }
        }
    }

    /// The words for a major (1) or minor (2) status. They may contain names that a stranger has sent.
    fn text(&self, status: u32, kind: c_int) -> String {
        const SHOWN_MAX: usize = 300;
        let mut text = Output::new();
        // SAFETY: null is the default mechanism.
        unsafe { (self.gss_display_status)(&mut 0, status, kind, null_mut(), &mut 0, &mut text) };
        let text = String::from_utf8_lossy(&text.to_vec()).into_owned();
        text.chars().filter(|c| !c.is_control()).take(SHOWN_MAX).collect()
    }
}

/// `default_realm` of the host's Kerberos configuration. It is empty if there is none.
pub fn default_realm() -> Result<String, Error> {
    let library = library()?;
    let mut context = null_mut();
    let mut name = null_mut();
    let mut realm = String::new();
    // SAFETY: the context and the name are used only after the call that made them has succeeded, and are freed once.
    unsafe {
        if (library.krb5_init_context)(&mut context) != 0 {
            return Err(Error::Invalid(
                "/etc/krb5.conf, or the file in KRB5_CONFIG, cannot be read",
            ));
        }
        if (library.krb5_get_default_realm)(context, &mut name) == 0 {
            realm = CStr::from_ptr(name).to_string_lossy().into_owned();
            (library.krb5_free_default_realm)(context, name);
        }
        (library.krb5_free_context)(context);
    }
    Ok(realm)
}
