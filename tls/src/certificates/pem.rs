//! PEM, as it is in files and in the values of configuration keys.
//!
//! A value in a properties file may have spaces instead of line ends. Text around the entries is skipped.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// An entry.
#[derive(Clone, PartialEq, Eq)]
pub struct Entry {
    /// Such as `CERTIFICATE` or `ENCRYPTED PRIVATE KEY`.
    pub label: String,
    pub content: Vec<u8>,
    /// Whether OpenSSL's old format encrypts it (`DEK-Info`).
    pub is_encrypted: bool,
}

/// An entry is damaged or has no end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Damaged;

/// All entries of a text.
pub fn entries(text: &str) -> Result<Vec<Entry>, Damaged> {
    let mut entries = Vec::new();
    let mut rest = text;
    while let Some((_, begun)) = rest.split_once("-----BEGIN ") {
        let (label, body) = begun.split_once("-----").ok_or(Damaged)?;
        let (body, behind) = body.split_once(&format!("-----END {label}-----")).ok_or(Damaged)?;
        // Headers, such as `DEK-Info: ...`.
        let lines = body.lines().filter(|line| !line.contains(':'));
        let digits: String = lines.flat_map(str::split_whitespace).collect();
        entries.push(Entry {
            label: label.trim().to_owned(),
            content: STANDARD.decode(digits).map_err(|_| Damaged)?,
            is_encrypted: body.contains("DEK-Info:"),
        });
        rest = behind;
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_types::text::decode_lossy;

    fn read(text: &str) -> Result<Vec<(String, Vec<u8>)>, Damaged> {
        Ok(entries(text)?.into_iter().map(|entry| (entry.label, entry.content)).collect())
    }

    #[test]
    fn entries_may_be_on_one_line() {
        let wanted = Ok(vec![("A B".into(), b"first".into()), ("C".into(), b"second".into())]);
        let lines = "Bag Attributes\n  friendlyName: x\n-----BEGIN A B-----\r\nZmly\r\nc3Q=\r\n-----END A B-----\n\
                     -----BEGIN C-----\nc2Vjb25k\n-----END C-----";
        assert_eq!(read(lines), wanted);
        assert_eq!(read(&lines.replace(['\r', '\n'], " ")), wanted);
        assert_eq!(read("# no PEM"), Ok(vec![]));
        for damaged in
            ["-----BEGIN X-----\nZmly\n", "-----BEGIN X-----\nZ!\n-----END X-----", "-----BEGIN X"]
        {
            assert_eq!(read(damaged), Err(Damaged), "{damaged}");
        }
    }

    #[test]
    fn files_may_have_any_encoding() {
        let lines = "caf\u{e9}\n-----BEGIN X-----\r\nZmly\r\nc3Q=\r\n-----END X-----\n";
        let latin_1: Vec<u8> = lines.chars().map(|c| c as u8).collect();
        let utf_16 = |bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
            "\u{feff}".encode_utf16().chain(lines.encode_utf16()).flat_map(bytes).collect()
        };
        for file in [latin_1, utf_16(u16::to_le_bytes), utf_16(u16::to_be_bytes)] {
            assert_eq!(
                read(&decode_lossy(&file)),
                Ok(vec![("X".into(), b"first".into())]),
                "{file:?}"
            );
        }
    }
}
