//! A login by SCRAM-SHA-256 that hashes the password only once, as RFC 5802 allows. Otherwise, a thousand logins a second would
//! take the client a whole core.

use std::num::NonZeroU32;
use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use flowstone_tls::{hmac_sha256, pbkdf2_sha256, scram, sha256};

use crate::requests;

/// A user whose name needs no escapes.
pub struct Login {
    user: String,
    password: String,
    /// The client key and the server key.
    keys: OnceLock<[Vec<u8>; 2]>,
}

impl Login {
    pub fn new(user: &str, password: &str) -> Self {
        Self { user: user.to_owned(), password: password.to_owned(), keys: OnceLock::new() }
    }

    /// Logs in, with the requests that Kafka's clients send. `ask` returns the reply to a request.
    pub fn perform(&self, mut ask: impl FnMut(&Bytes) -> Result<Vec<u8>>) -> Result<()> {
        requests::accepted(&ask(&requests::api_versions())?)?;
        requests::accepted(&ask(&requests::sasl_handshake("SCRAM-SHA-256"))?)?;
        let mut say =
            |message: &str| requests::sasl_answer(&ask(&requests::sasl_message(message))?);
        let first = format!("n={},r={}", self.user, scram::nonce());
        let challenge = say(&format!("n,,{first}"))?;
        let (answer, expected) = self.answer(&first, &challenge)?;
        ensure!(say(&answer)? == expected, "the broker does not know the password");
        Ok(())
    }

    /// The answer to a challenge, and what the server must then say.
    fn answer(&self, first: &str, challenge: &str) -> Result<(String, String)> {
        let field = |name| {
            let found = challenge.split(',').find_map(|field| field.strip_prefix(name));
            found.with_context(|| format!("the challenge has no {name}"))
        };
        let salt = STANDARD.decode(field("s=")?)?;
        let iterations: NonZeroU32 = field("i=")?.parse()?;
        let [client_key, server_key] = self.keys.get_or_init(|| {
            let salted = pbkdf2_sha256(self.password.as_bytes(), &salt, iterations);
            [b"Client Key", b"Server Key"].map(|name| hmac_sha256(&salted, name))
        });
        let last = format!("c=biws,r={}", field("r=")?);
        let signed = format!("{first},{challenge},{last}");
        let signature = hmac_sha256(&sha256(client_key), signed.as_bytes());
        let proof: Vec<u8> = client_key.iter().zip(signature).map(|(a, b)| a ^ b).collect();
        let expected = STANDARD.encode(hmac_sha256(server_key, signed.as_bytes()));
        Ok((format!("{last},p={}", STANDARD.encode(proof)), format!("v={expected}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answers_are_those_of_rfc_7677() {
        let nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let challenge = format!("r={nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096");
        let login = Login::new("user", "pencil");
        let (answer, expected) = login.answer("n=user,r=rOprNGfwEbeRWgbNEkqO", &challenge).unwrap();
        let proof = "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
        assert_eq!(answer, format!("c=biws,r={nonce},p={proof}"));
        assert_eq!(expected, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
    }
}
