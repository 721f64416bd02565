//! One side of a Kerberos exchange: a security context with its credential, behind safe functions.

use crate::library::{Buffer, Error, Handle, Library, Oid, Output, Pair, Set, library};
use flowstone_tls::kerberos::{Identity, Secret};
use std::ffi::{CStr, CString, c_int};
use std::ptr::null_mut;

/// 1.2.840.113554.1.2.2. No other mechanism is used, SPNEGO included.
const KERBEROS: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02";
/// Names such as `kafka/host@REALM`.
const PRINCIPAL: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02\x01";
/// Names such as `kafka@host`.
const SERVICE: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x01\x04";
const INITIATE: c_int = 1;
const ACCEPT: c_int = 2;
/// The server proves who it is, and messages have an order and a checksum (RFC 4752, section 3.1).
const WANTED: u32 = 2 | 8 | 32;
const ANONYMOUS: u32 = 64;

/// A security context. Each handle is null or its own.
pub struct Context {
    library: &'static Library,
    own_name: Handle,
    peer_name: Handle,
    credential: Handle,
    handle: Handle,
}

// SAFETY: MIT's handles belong to no thread. Only one thread uses them at a time, since this is not `Sync`.
unsafe impl Send for Context {}

impl Context {
    /// The side of a server.
    pub fn of_server(identity: &Identity) -> Result<Self, Error> {
        let Secret::Keytab(keytab) = &identity.secret else {
            return Err(Error::Invalid("a server needs useKeyTab=true"));
        };
        Self::new(identity, ACCEPT, &[(c"keytab", keytab.clone())])
    }

    /// The side of a client of `service@host`.
    pub fn of_client(identity: &Identity, service: &str) -> Result<Self, Error> {
        let store = match &identity.secret {
            Secret::Keytab(keytab) => {
                // The library keeps tickets there, and gets new ones before they end.
                let cache = format!("MEMORY:{}", identity.principal.as_deref().unwrap_or_default());
                let keytab = keytab.clone().unwrap_or_else(|| "/etc/krb5.keytab".to_owned());
                vec![(c"client_keytab", Some(keytab)), (c"ccache", Some(cache))]
            }
            Secret::TicketCache(cache) => vec![(c"ccache", cache.clone())],
        };
        let mut context = Self::new(identity, INITIATE, &store)?;
        context.peer_name = import(context.library, service, SERVICE)?;
        Ok(context)
    }

    fn new(
        identity: &Identity,
        usage: c_int,
        store: &[(&CStr, Option<String>)],
    ) -> Result<Self, Error> {
        let library = library()?;
        let none = null_mut();
        let mut own =
            Self { library, own_name: none, peer_name: none, credential: none, handle: none };
        if let Some(principal) = &identity.principal {
            own.own_name = import(library, principal, PRINCIPAL)?;
        }
        let store = store.iter().filter_map(|(key, value)| {
            Some(CString::new(value.as_deref()?).map(|value| (*key, value)))
        });
        let store: Vec<_> = store
            .collect::<Result<_, _>>()
            .map_err(|_| Error::Invalid("a path has a zero byte"))?;
        let pairs =
            store.iter().map(|(key, value)| Pair { key: key.as_ptr(), value: value.as_ptr() });
        let pairs: Vec<_> = pairs.collect();
        let set = Set { count: pairs.len() as u32, elements: pairs.as_ptr() };
        let kerberos = Oid::of(KERBEROS);
        let mechanisms = Set { count: 1, elements: &raw const kerberos };
        // SAFETY: what the sets point to lives until the end of this function. The null arguments are optional.
        library.call(|minor| unsafe {
            let name = own.own_name;
            let made = &mut own.credential;
            (library.gss_acquire_cred_from)(
                minor,
                name,
                u32::MAX,
                &mechanisms,
                usage,
                &set,
                made,
                none,
                none,
            )
        })?;
        Ok(own)
    }

    /// Takes a message of the client. Returns the answer, and the client's name once the context is complete.
    pub fn accept(&mut self, message: &[u8]) -> Result<(Vec<u8>, Option<String>), Error> {
        let library = self.library;
        let none = null_mut();
        let message = Buffer::of(message);
        let mut answer = Output::new();
        let mut flags = 0;
        // SAFETY: the handles are valid or null, the message outlives the call, and the null arguments are optional.
        let is_complete = library.call(|minor| unsafe {
            (library.gss_release_name)(minor, &mut self.peer_name);
            let Self { handle, credential, peer_name, .. } = self;
            (library.gss_accept_sec_context)(
                minor,
                handle,
                *credential,
                &message,
                none,
                peer_name,
                none,
                &mut answer,
                &mut flags,
                none,
                none,
            )
        })?;
        if !is_complete {
            return Ok((answer.to_vec(), None));
        }
        if flags & ANONYMOUS != 0 {
            return Err(Error::Invalid("anonymous tickets are not taken"));
        }
        let mut name = Output::new();
        // SAFETY: a complete context has told the name. Its type is optional.
        library.call(|minor| unsafe {
            (library.gss_display_name)(minor, self.peer_name, &mut name, none)
        })?;
        let name =
            String::from_utf8(name.to_vec()).map_err(|_| Error::Invalid("a name is not UTF-8"))?;
        Ok((answer.to_vec(), Some(name)))
    }

    /// Takes a message of the server, which is empty at first. Returns the answer, and whether the context is complete.
    pub fn initiate(&mut self, message: &[u8]) -> Result<(Vec<u8>, bool), Error> {
        let library = self.library;
        let none = null_mut();
        let message = Buffer::of(message);
        let mut answer = Output::new();
        let kerberos = Oid::of(KERBEROS);
        // SAFETY: as in `accept`.
        let is_complete = library.call(|minor| unsafe {
            let Self { handle, credential, peer_name, .. } = self;
            (library.gss_init_sec_context)(
                minor,
                *credential,
                handle,
                *peer_name,
                &kerberos,
                WANTED,
                0,
                none,
                &message,
                none,
                &mut answer,
                none,
                none,
            )
        })?;
        Ok((answer.to_vec(), is_complete))
    }

    /// Adds a checksum to a message.
    pub fn wrap(&mut self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let library = self.library;
        let message = Buffer::of(message);
        let mut wrapped = Output::new();
        // SAFETY: as in `accept`. The library refuses a context that is null or not complete.
        library.call(|minor| unsafe {
            (library.gss_wrap)(minor, self.handle, 0, 0, &message, null_mut(), &mut wrapped)
        })?;
        Ok(wrapped.to_vec())
    }

    /// Checks the checksum of a message, and removes it.
    pub fn unwrap(&mut self, wrapped: &[u8]) -> Result<Vec<u8>, Error> {
        let library = self.library;
        let wrapped = Buffer::of(wrapped);
        let mut message = Output::new();
        // SAFETY: as in `wrap`.
        library.call(|minor| unsafe {
            (library.gss_unwrap)(minor, self.handle, &wrapped, &mut message, null_mut(), null_mut())
        })?;
        Ok(message.to_vec())
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        let library = self.library;
        // SAFETY: each handle is valid or null, and is not used again. For null, these functions do nothing.
        unsafe {
            (library.gss_delete_sec_context)(&mut 0, &mut self.handle, null_mut());
            (library.gss_release_cred)(&mut 0, &mut self.credential);
            (library.gss_release_name)(&mut 0, &mut self.own_name);
            (library.gss_release_name)(&mut 0, &mut self.peer_name);
        }
    }
}

/// The caller releases the name.
fn import(library: &Library, text: &str, kind: &'static [u8]) -> Result<Handle, Error> {
    let text = Buffer::of(text.as_bytes());
    let kind = Oid::of(kind);
    let mut name = null_mut();
    // SAFETY: the text outlives the call, which copies it.
    library.call(|minor| unsafe { (library.gss_import_name)(minor, &text, &kind, &mut name) })?;
    Ok(name)
}
