//! Randomness for ids. Keys come from `flowstone_tls::random`, which is the FIPS module's in the FIPS build.

use std::fs::File;
use std::io::{self, Read};

use flowstone_types::Uuid;

/// Bytes that nobody can guess.
pub fn bytes<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// A fresh id, as Kafka makes them.
pub fn uuid() -> io::Result<Uuid> {
    loop {
        if let Some(id) = Uuid::from_random(bytes()?) {
            return Ok(id);
        }
    }
}
