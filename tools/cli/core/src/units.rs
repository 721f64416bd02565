//! Numbers with units on the command line: `1MiB`, `30s`, `200MB`.

use std::time::Duration;

use bytesize::ByteSize;

/// Bytes: a number, or one with kB, MB, GB, TB (1,000s) or KiB, MiB, GiB, TiB (1,024s).
pub fn bytes(text: &str) -> Result<u64, String> {
    let size = text.trim().parse::<ByteSize>();
    let bytes = size.map_err(|_| "expected bytes, such as 16384, 16KiB or 1MB")?.as_u64();
    if i64::try_from(bytes).is_ok() { Ok(bytes) } else { Err("too many bytes".to_owned()) }
}

/// A time span: a number with ms, s, m, h or d; seconds without.
pub fn duration(text: &str) -> Result<Duration, String> {
    let wrong = || "expected a time span, such as 500ms, 30s or 5m".to_owned();
    let text = text.trim();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let number: f64 = number.trim().parse().map_err(|_| wrong())?;
    let seconds = match unit {
        "ms" => number / 1000.0,
        "" | "s" => number,
        "m" => number * 60.0,
        "h" => number * 3600.0,
        "d" => number * 86_400.0,
        _ => return Err(wrong()),
    };
    Duration::try_from_secs_f64(seconds).map_err(|_| wrong())
}

/// The value of an option that may come from a variable. A Kubernetes Secret often ends with a line end.
pub fn trimmed<T: std::str::FromStr>(text: &str) -> Result<T, T::Err> {
    text.trim().parse()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_read() {
        assert_eq!(bytes("16384"), Ok(16384));
        assert_eq!(bytes("16KiB"), Ok(16384));
        assert_eq!(bytes("1.5 MB"), Ok(1_500_000));
        assert_eq!(bytes("7.68TB"), Ok(7_680_000_000_000));
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("2"), Ok(Duration::from_secs(2)));
        assert_eq!(duration("1.5m"), Ok(Duration::from_secs(90)));
        for bad in ["", "x", "1 parsec", "-1s", "-1"] {
            assert!(bytes(bad).is_err() && duration(bad).is_err(), "{bad}");
        }
    }
}
