//! PLAIN (RFC 4616) with the users of a JAAS line.

use super::jaas::LoginModule;
use crate::crypto::{self, Hash};
use std::collections::HashMap;
use std::fmt;
use thiserror::Error;

/// The module with the users of PLAIN, as `user_NAME="password"`.
const MODULE: &str = "org.apache.kafka.common.security.plain.PlainLoginModule";
const USER: &str = "user_";

/// The users of a listener. Only digests of the passwords stay in memory.
///
/// Java reads a properties file as ISO 8859-1. So a Java client whose file is in UTF-8 sends another text for a password beyond
/// ASCII. Kafka reads its own file in the same way and accepts that text, so the second digest is of that reading.
#[derive(Clone, Default)]
pub struct PlainUsers(HashMap<String, [Vec<u8>; 2]>);

impl fmt::Debug for PlainUsers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

/// The JAAS line is for another mechanism.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("sasl.jaas.config: PLAIN needs {MODULE}, not {0}")]
pub struct OtherModule(pub String);

/// Why a login failed. Kafka's clients get these words.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum PlainError {
    /// Not three parts.
    #[error("Invalid SASL/PLAIN response: expected 3 tokens, got {0}")]
    Parts(usize),
    /// The message is not text.
    #[error("Invalid SASL/PLAIN response: not UTF-8")]
    NotText,
    /// No user name.
    #[error("Authentication failed: username not specified")]
    NoUser,
    /// No password.
    #[error("Authentication failed: password not specified")]
    NoPassword,
    /// The password is wrong, or there is no such user.
    #[error("Authentication failed: Invalid username or password")]
    InvalidCredentials,
    /// The client wants to act for another user.
    #[error(
        "Authentication failed: Client requested an authorization id that is different from username"
    )]
    OtherUser,
}

fn digest(password: &str) -> Vec<u8> {
    crypto::digest(Hash::Sha256, &[password.as_bytes()])
}

impl PlainUsers {
    /// The users in the login module of a listener.
    pub fn new(module: &LoginModule) -> Result<Self, OtherModule> {
        if module.name != MODULE {
            return Err(OtherModule(module.name.clone()));
        }
        let users = module.options.iter().filter_map(|(option, password)| {
            let as_in_java: String = password.bytes().map(char::from).collect();
            Some((option.strip_prefix(USER)?.to_owned(), [digest(password), digest(&as_in_java)]))
        });
        Ok(Self(users.collect()))
    }

    /// The user that a message names, if there is such a user. The password may be wrong. Unknown names are not told: they may be
    /// passwords in the wrong place.
    pub fn claimed(&self, message: &[u8]) -> Option<&str> {
        let user = str::from_utf8(message).ok()?.split('\0').nth(1)?;
        self.0.get_key_value(user).map(|(user, _)| user.as_str())
    }

    /// Checks the message of a client. Returns the user's name. The answer to the client is empty.
    pub fn log_in(&self, message: &[u8]) -> Result<String, PlainError> {
        let message = str::from_utf8(message).map_err(|_| PlainError::NotText)?;
        let parts: Vec<&str> = message.splitn(4, '\0').collect();
        let [authorization, user, password] = parts[..] else {
            return Err(PlainError::Parts(parts.len()));
        };
        if user.is_empty() {
            return Err(PlainError::NoUser);
        }
        if password.is_empty() {
            return Err(PlainError::NoPassword);
        }
        // An unknown user is compared too, with what no digest of a password equals.
        let unknown = [vec![0; 32], vec![0; 32]];
        let given = digest(password);
        let known = self.0.get(user).unwrap_or(&unknown);
        if known.each_ref().map(|known| crypto::equal(known, &given)) == [false, false] {
            return Err(PlainError::InvalidCredentials);
        }
        if !authorization.is_empty() && authorization != user {
            return Err(PlainError::OtherUser);
        }
        Ok(user.to_owned())
    }
}

/// The message of a client.
pub fn message(user: &str, password: &str) -> Vec<u8> {
    format!("\0{user}\0{password}").into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sasl::jaas;

    #[test]
    fn a_password_beyond_ascii_is_accepted_as_java_reads_it() {
        let module = jaas::parse(&format!("{MODULE} required user_app=\"p\u{e4}ss\";")).unwrap();
        let users = PlainUsers::new(&module).unwrap();
        let passwords = ["p\u{e4}ss", "p\u{c3}\u{a4}ss", "pass"];
        assert_eq!(
            passwords.map(|it| users.log_in(&message("app", it)).is_ok()),
            [true, true, false]
        );
    }
}
