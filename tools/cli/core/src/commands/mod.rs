//! The commands that move records, and the parts that other commands share with them.

pub mod change;
pub mod consume;
mod decrypt;
mod keygen;
pub mod mirror;
pub mod produce;

/// Reads `key=value`; the value may hold more of `=`.
pub fn key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => {
            Ok((key.trim().to_owned(), value.to_owned()))
        }
        _ => Err("expected KEY=VALUE".to_owned()),
    }
}
