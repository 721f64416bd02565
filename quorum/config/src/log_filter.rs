//! `flowstone.log.filter`: a log level, and levels for single modules.

use alloc::borrow::ToOwned;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use crate::value::{Kind, Value};

/// Selects the lines to log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogFilter {
    /// The level of all other modules. `info` if none is set.
    pub level: LogLevel,
    /// The levels of modules such as `flowstone_store`. They include submodules.
    pub modules: Vec<(String, LogLevel)>,
}

/// The lowest level that is logged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the usual names")]
pub enum LogLevel {
    Off,
    Error,
    Warn,
    Info,
    Debug,
    Trace,
}

/// The levels, with their names in other loggers: `java.util.logging`, Log4j, Python, syslog, tracing.
const LEVELS: &[(LogLevel, &[&str])] = &[
    (LogLevel::Off, &["off", "none", "0"]),
    (LogLevel::Error, &["error", "err", "fatal", "critical", "severe", "1"]),
    (LogLevel::Warn, &["warn", "warning", "2"]),
    (LogLevel::Info, &["info", "information", "notice", "3"]),
    (LogLevel::Debug, &["debug", "fine", "4"]),
    (LogLevel::Trace, &["trace", "all", "finest", "5"]),
];

impl LogLevel {
    fn parse(text: &str) -> Option<Self> {
        let is = |name: &&str| name.eq_ignore_ascii_case(text);
        LEVELS.iter().find(|(_, names)| names.iter().any(is)).map(|(level, _)| *level)
    }

    fn name(self) -> &'static str {
        LEVELS.iter().find(|(level, _)| *level == self).map_or("info", |(_, names)| names[0])
    }
}

impl LogFilter {
    /// Parses the value. Returns also the parts that are not valid. They have no effect: a node starts whatever it logs.
    pub(crate) fn read(text: &str) -> (Self, Vec<&str>) {
        let mut filter = Self { level: LogLevel::Info, modules: Vec::new() };
        let mut wrong = Vec::new();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let (module, level) = match part.split_once('=') {
                Some((module, level)) => (Some(module.trim()), level.trim()),
                None => (None, part),
            };
            match (module, LogLevel::parse(level)) {
                (Some(""), _) | (_, None) => wrong.push(part),
                (Some(module), Some(level)) => filter.modules.push((module.to_owned(), level)),
                (None, Some(level)) => filter.level = level,
            }
        }
        (filter, wrong)
    }
}

impl Value for LogFilter {
    const KIND: Kind = Kind::String;

    fn parse(text: &str) -> Option<Self> {
        Some(Self::read(text).0)
    }
}

impl fmt::Display for LogFilter {
    /// Formats the filter for `tracing_subscriber::filter::Targets`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.level.name())?;
        self.modules.iter().try_for_each(|(module, level)| write!(f, ",{module}={}", level.name()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_have_the_names_of_other_loggers() {
        for (text, want) in [
            ("warning", "warn"),
            ("WARN", "warn"),
            ("FATAL", "error"),
            ("ALL", "trace"),
            ("info, flowstone_store=DEBUG", "info,flowstone_store=debug"),
            // The rest of the broker is not silenced by it.
            ("flowstone_store=debug", "info,flowstone_store=debug"),
        ] {
            let (filter, wrong) = LogFilter::read(text);
            assert_eq!((&*filter.to_string(), wrong.len()), (want, 0), "{text}");
        }
    }

    #[test]
    fn what_is_no_level_is_left_out() {
        for (text, want, wrong) in [
            ("warnin", "info", "warnin"),
            ("flowstone_store,warn", "warn", "flowstone_store"),
            ("error,flowstone_store=loud", "error", "flowstone_store=loud"),
            ("flowstone_store:debug", "info", "flowstone_store:debug"),
            ("=info,debug", "debug", "=info"),
        ] {
            let (filter, left_out) = LogFilter::read(text);
            assert_eq!((&*filter.to_string(), &left_out[..]), (want, &[wrong][..]), "{text}");
        }
    }
}
