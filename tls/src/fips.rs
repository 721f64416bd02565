//! What the FIPS build says of its cryptographic module. A certificate is that of the module, not of Flowstone.

use std::fmt;
use thiserror::Error;

/// Whether this is the FIPS build.
pub const IS_BUILD: bool = cfg!(feature = "fips");
/// The exit status of a program whose module is [`Unusable`]: `EX_CONFIG` of sysexits.h.
pub const EXIT_UNUSABLE: u8 = 78;
/// The variable of the environment with which an operator accepts a module that is not on the list.
pub const ACCEPTED_MODULE: &str = "FLOWSTONE_FIPS_MODULE";
/// This file stands in for that variable. The package writes it on a host whose `openssl` cannot activate the package's module.
pub const ACCEPTED_MODULE_FILE: &str = "/etc/flowstone/fips-module";
/// The value that accepts whichever module is activated. The name of a vendor's module changes with its updates.
const ANY_MODULE: &str = "any";
/// The shortest salt of PBKDF2 that SP 800-132 approves.
pub const SALT_BYTES_MIN: usize = 16;
/// Each module takes a key or a password of this length, 112 bits. Some refuse shorter ones (SP 800-131A).
pub const SECRET_BYTES_MIN: usize = 14;

/// A key or a password that this module refuses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error(
    "the FIPS module refuses this secret, because it has fewer than {SECRET_BYTES_MIN} bytes; choose a longer one"
)]
pub struct ShortSecret;

/// Validated modules: name, version, and the number of the certificate in NIST's CMVP.
const CERTIFICATES: [(&str, &str, u32); 1] = [("OpenSSL FIPS Provider", "3.1.2", 4985)];

/// A FIPS module, by its own words.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Module {
    /// Its name.
    pub name: String,
    /// Its version, with what its builder has added.
    pub version: String,
    /// The number of its certificate. `None` if it is not on the list, and the operator has accepted it.
    pub certificate: Option<u32>,
}

/// Why the FIPS build does not start.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum Unusable {
    /// It is missing, or was changed.
    #[error(
        "fips: the module cannot be loaded with {config} ({cause}); install the package flowstone-fips again, or set \
         OPENSSL_CONF to a file that loads a FIPS module. On RHEL, boot the host in FIPS mode"
    )]
    NotLoaded {
        /// The configuration of OpenSSL.
        config: String,
        /// OpenSSL's words.
        cause: String,
    },
    /// A test at the start has failed.
    #[error("fips: the module cannot be used: {0}; install the package flowstone-fips again")]
    Test(&'static str),
    /// Flowstone knows no certificate of it.
    #[error(
        "fips: the module {0} is not on the certificate list; use the module of the package flowstone-fips, or check its \
         certificate and set {ACCEPTED_MODULE}=\"{0}\""
    )]
    NotListed(String),
}

impl Module {
    /// Looks a module up. Vendors keep OpenSSL's name and version for changed modules, and mark them in `build`.
    /// `accepted` is the value of [`ACCEPTED_MODULE`].
    pub fn identify(
        name: String,
        version: String,
        build: &str,
        accepted: Option<&str>,
    ) -> Result<Self, Unusable> {
        let version = if build == version { version } else { format!("{version} ({build})") };
        let listed = CERTIFICATES.iter().find(|listed| (listed.0, listed.1) == (&name, &version));
        let module = Self { name, version, certificate: listed.map(|listed| listed.2) };
        let title = format!("{} {}", module.name, module.version);
        if listed.is_some()
            || accepted.map(str::trim).is_some_and(|it| it == title || it == ANY_MODULE)
        {
            Ok(module)
        } else {
            Err(Unusable::NotListed(title))
        }
    }
}

/// One line for operators. It has no module unless this is the FIPS build.
#[derive(Clone, Copy, Debug)]
pub struct Status<'a>(pub Option<&'a Module>);

impl Status<'_> {
    /// Whether all cryptography is done by a module with a known certificate.
    pub fn is_approved(&self) -> bool {
        self.0.is_some_and(|module| module.certificate.is_some())
    }
}

impl fmt::Display for Status<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            None => write!(f, "fips: not a FIPS build"),
            Some(Module { name, version, certificate: Some(number) }) => {
                write!(f, "fips: approved ({name} {version}, certificate #{number})")
            }
            Some(Module { name, version, certificate: None }) => {
                write!(f, "fips: enabled, module not on the certificate list ({name} {version})")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_listed_module_has_a_certificate() {
        let said = |name: &str, version: &str, build, accepted| {
            let module = Module::identify(name.into(), version.into(), build, accepted)?;
            Ok::<_, Unusable>(Status(Some(&module)).to_string())
        };
        let name = "OpenSSL FIPS Provider";
        assert_eq!(
            said(name, "3.1.2", "3.1.2", None).unwrap(),
            "fips: approved (OpenSSL FIPS Provider 3.1.2, certificate #4985)"
        );
        for (name, version, build) in
            [("Other", "3.1.2", "3.1.2"), (name, "3.5.7", "3.5.7"), (name, "3.1.2", "3.1.2-x")]
        {
            let refused = said(name, version, build, Some("OpenSSL FIPS Provider 3.1.2"));
            assert!(matches!(refused, Err(Unusable::NotListed(_))), "{refused:?}");
        }
        assert_eq!(
            said("Other", "3.0.7", "3.0.7", Some("Other 3.0.7")).unwrap(),
            "fips: enabled, module not on the certificate list (Other 3.0.7)"
        );
        assert_eq!(
            said("Other", "3.0.7", "3.0.7-a1", Some("any\n")).unwrap(),
            "fips: enabled, module not on the certificate list (Other 3.0.7 (3.0.7-a1))"
        );
    }
}
