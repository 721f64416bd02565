//! A string that can be a slice of a frame.

use alloc::string::String;
use bytes::Bytes;
use bytestring::ByteString;
use core::fmt;
use core::ops::Deref;
use core::str::Utf8Error;

/// UTF-8 text whose clones share their memory.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StrBytes(ByteString);

impl StrBytes {
    /// Checks the bytes, and does not copy them.
    #[inline]
    pub fn from_utf8(bytes: Bytes) -> Result<Self, Utf8Error> {
        bytes.try_into().map(Self)
    }

    /// Allocates nothing.
    #[inline]
    pub const fn from_static_str(text: &'static str) -> Self {
        Self(ByteString::from_static(text))
    }

    /// The text.
    #[inline]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Default for StrBytes {
    #[inline]
    fn default() -> Self {
        Self::from_static_str("")
    }
}

impl From<String> for StrBytes {
    fn from(text: String) -> Self {
        Self(text.into())
    }
}

impl From<&'static str> for StrBytes {
    fn from(text: &'static str) -> Self {
        Self::from_static_str(text)
    }
}

impl Deref for StrBytes {
    type Target = str;

    #[inline]
    fn deref(&self) -> &str {
        &self.0
    }
}

impl PartialEq<str> for StrBytes {
    fn eq(&self, other: &str) -> bool {
        self.as_str() == other
    }
}

impl fmt::Debug for StrBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

impl fmt::Display for StrBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self)
    }
}
