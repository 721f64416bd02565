//! Types, ranges and values of keys.
//!
//! A value is checked once, when it is read. After that, parsing it cannot fail.

use alloc::borrow::ToOwned;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use jiff::SpanRelativeTo;
use jiff::fmt::temporal::SpanParser;
use regex::Regex;

/// The type of a key. The number is that of `DescribeConfigs`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(i8)]
#[expect(missing_docs, reason = "the names are Kafka's and say it all")]
pub enum Kind {
    Boolean = 1,
    String = 2,
    Int = 3,
    Short = 4,
    Long = 5,
    Double = 6,
    List = 7,
    Class = 8,
    Password = 9,
}

impl Kind {
    pub(crate) fn check(self, text: &str) -> Result<(), String> {
        let text = text.trim();
        let right = match self {
            Self::Boolean if bool::parse(text).is_none() => {
                return Err("Expected value to be either true or false".to_owned());
            }
            Self::Int => i32::parse(text).is_some(),
            Self::Short => i16::parse(text).is_some(),
            Self::Long => i64::parse(text).is_some(),
            Self::Double => f64::parse(text).is_some(),
            Self::Boolean | Self::String | Self::List | Self::Class | Self::Password => true,
        };
        if right { Ok(()) } else { Err(format!("Not a number of type {self}")) }
    }

    /// A checked value as `DescribeConfigs` shows it: without blanks in lists, and without a plus sign.
    pub(crate) fn shown(self, text: &str) -> String {
        let text = text.trim();
        match self {
            Self::Boolean => text.to_lowercase(),
            Self::Int | Self::Short | Self::Long => {
                text.strip_prefix('+').unwrap_or(text).to_owned()
            }
            Self::List => List::of_text(text).0.join(","),
            Self::String | Self::Double | Self::Class | Self::Password => text.to_owned(),
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Boolean => "BOOLEAN",
            Self::String => "STRING",
            Self::Int => "INT",
            Self::Short => "SHORT",
            Self::Long => "LONG",
            Self::Double => "DOUBLE",
            Self::List => "LIST",
            Self::Class => "CLASS",
            Self::Password => "PASSWORD",
        })
    }
}

/// The allowed values of a key, in addition to its type.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Range {
    /// All values of its type.
    Any,
    /// This value or higher.
    AtLeast(i64),
    /// From the first to the second value, both included.
    Between(i64, i64),
    /// From the first to the second value, both included.
    Real(f64, f64),
    /// -1, or from the first to the second value.
    MinusOneOr(i64, i64),
    /// One of these.
    OneOf(&'static [&'static str]),
    /// One of these, in upper or lower case.
    OneOfIgnoringCase(&'static [&'static str]),
    /// A list that contains only these.
    EachOf(&'static [&'static str]),
    /// Not empty.
    NonEmpty,
    /// `*`, or a list of `partition:broker`.
    ThrottledReplicas,
    /// `earliest`, `latest`, or `by_duration:` with a duration.
    OffsetReset,
    /// A list of client properties, each with `=` and a regular expression (KIP-714).
    ClientMatch,
    /// A regular expression.
    Pattern,
    /// Log levels; see [`LogFilter`](crate::LogFilter). What is not valid has no effect.
    LogFilter,
}

pub(crate) const ANY: Range = Range::Any;
pub(crate) const NON_EMPTY: Range = Range::NonEmpty;
pub(crate) const GZIP_LEVEL: Range = Range::MinusOneOr(1, 9);
pub(crate) const THROTTLED: Range = Range::ThrottledReplicas;
pub(crate) const OFFSET_RESET: Range = Range::OffsetReset;
pub(crate) const CLIENT_MATCH: Range = Range::ClientMatch;
pub(crate) const LOG_FILTER: Range = Range::LogFilter;

pub(crate) const fn at_least(low: i64) -> Range {
    Range::AtLeast(low)
}

pub(crate) const fn between(low: i64, high: i64) -> Range {
    Range::Between(low, high)
}

pub(crate) const fn real(low: f64, high: f64) -> Range {
    Range::Real(low, high)
}

impl Range {
    /// Checks a value that has the key's type.
    pub(crate) fn check(self, text: &str) -> Result<(), String> {
        let text = text.trim();
        let whole = || i64::parse(text).unwrap_or_default();
        match self {
            Self::MinusOneOr(..) if whole() == -1 => Ok(()),
            Self::AtLeast(low) | Self::Between(low, _) | Self::MinusOneOr(low, _)
                if whole() < low =>
            {
                Err(format!("Value must be at least {low}"))
            }
            Self::Between(_, high) | Self::MinusOneOr(_, high) if whole() > high => {
                Err(format!("Value must be no more than {high}"))
            }
            Self::Real(low, high) => match f64::parse(text) {
                Some(value) if value < low => Err(format!("Value must be at least {low}")),
                Some(value) if value > high => Err(format!("Value must be no more than {high}")),
                Some(_) | None => Ok(()),
            },
            Self::OneOf(names) if names.contains(&text) => Ok(()),
            Self::OneOfIgnoringCase(names)
                if names.iter().any(|n| n.eq_ignore_ascii_case(text)) =>
            {
                Ok(())
            }
            Self::OneOf(names) | Self::OneOfIgnoringCase(names) => {
                Err(format!("String must be one of: {}", names.join(", ")))
            }
            Self::EachOf(names) => {
                let List(items) = List::of_text(text);
                match items.iter().find(|item| !names.contains(&item.as_str())) {
                    Some(_) => Err(format!("String must be one of: {}", names.join(", "))),
                    None => Ok(()),
                }
            }
            Self::NonEmpty | Self::LogFilter if text.is_empty() => {
                Err("String must be non-empty".to_owned())
            }
            Self::Any
            | Self::AtLeast(_)
            | Self::Between(..)
            | Self::MinusOneOr(..)
            | Self::NonEmpty
            | Self::LogFilter => Ok(()),
            Self::ThrottledReplicas => {
                let is_pair = |item: &String| {
                    item.split_once(':').is_some_and(|(partition, broker)| {
                        i32::parse(partition).is_some() && i32::parse(broker).is_some()
                    })
                };
                let right = text == "*" || List::of_text(text).0.iter().all(is_pair);
                right.then_some(()).ok_or_else(|| {
                    "Must be the literal '*' or a list of partition:broker".to_owned()
                })
            }
            Self::OffsetReset => {
                let right = matches!(text, "earliest" | "latest")
                    || text.strip_prefix("by_duration:").and_then(duration_ms).is_some();
                right.then_some(()).ok_or_else(|| {
                    "Must be earliest, latest, or by_duration: and a duration such as PT1H"
                        .to_owned()
                })
            }
            Self::Pattern => whole_match(text).map(drop),
            Self::ClientMatch => {
                let List(items) = List::of_text(text);
                match items.iter().find(|item| !is_client_match(item)) {
                    Some(item) => Err(format!("Illegal client matching pattern: {item}")),
                    None => Ok(()),
                }
            }
        }
    }
}

/// The client properties that a subscription can match (KIP-714).
const CLIENT_SAYS: [&str; 6] = [
    "client_id",
    "client_instance_id",
    "client_software_name",
    "client_software_version",
    "client_source_address",
    "client_source_port",
];

/// `name=regular expression`, with only one `=`. Names of Unicode classes are not checked.
fn is_client_match(text: &str) -> bool {
    let Some((name, pattern)) = text.split_once('=') else { return false };
    let pattern = pattern.trim();
    CLIENT_SAYS.contains(&name.trim())
        && !pattern.is_empty()
        && !pattern.contains('=')
        && regex_syntax::ast::parse::Parser::new().parse(pattern).is_ok()
}

impl fmt::Display for Range {
    /// Formats the range as Kafka's reference does: `[1,...]`, `[delete, compact]`. Empty if all values are
    /// allowed.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => Ok(()),
            Self::AtLeast(low) => write!(f, "[{low},...]"),
            Self::Between(low, high) => write!(f, "[{low},...,{high}]"),
            Self::Real(low, high) => write!(f, "[{low},...,{high}]"),
            Self::MinusOneOr(low, high) => write!(f, "[{low},...,{high}] or -1"),
            Self::OneOf(names) | Self::OneOfIgnoringCase(names) | Self::EachOf(names) => {
                write!(f, "[{}]", names.join(", "))
            }
            Self::NonEmpty => f.write_str("non-empty"),
            Self::ThrottledReplicas => f.write_str("* or partition:broker,..."),
            Self::OffsetReset => f.write_str("earliest, latest, by_duration:PnDTnHnMn.nS"),
            Self::ClientMatch => f.write_str("name=regular expression,..."),
            Self::Pattern => f.write_str("regular expression"),
            Self::LogFilter => f.write_str("level,module=level,..."),
        }
    }
}

/// Compiles a value of [`Range::Pattern`]. It matches only whole texts.
pub(crate) fn whole_match(pattern: &str) -> Result<Regex, String> {
    if pattern.is_empty() {
        return Err("String must be non-empty".to_owned());
    }
    // Alone too, because `a)|(b` would be valid within the parentheses.
    let compiled = Regex::new(pattern).and_then(|_| Regex::new(&format!("^(?:{pattern})$")));
    compiled.map_err(|error| {
        let text = format!("{error}");
        let why = text.lines().last().unwrap_or_default().trim_start_matches("error: ");
        format!("Not a regular expression: {why}")
    })
}

/// The milliseconds of a duration in ISO 8601, such as `P1DT2H`. Like Kafka, it refuses a negative duration, and weeks,
/// months and years.
pub fn duration_ms(text: &str) -> Option<i64> {
    let span = SpanParser::new().parse_span(text).ok();
    let span = span.filter(|span| !span.is_negative() && span.get_weeks() == 0)?;
    span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.as_millis().try_into().ok()
}

/// A typed value.
pub trait Value: Sized {
    /// The type of keys with such values.
    const KIND: Kind;

    /// Parses a trimmed text. `None` if it does not have this type.
    fn parse(text: &str) -> Option<Self>;

    /// Parses the value of the key `name`, which was already checked.
    fn of(name: &str, text: Option<&str>) -> Self {
        let text = text.unwrap_or_else(|| panic!("{name} is required or has a default"));
        Self::parse(text.trim())
            .unwrap_or_else(|| panic!("{name} was checked to be {}", Self::KIND))
    }
}

impl Value for bool {
    const KIND: Kind = Kind::Boolean;

    fn parse(text: &str) -> Option<Self> {
        let is = |word: &str| text.eq_ignore_ascii_case(word);
        if is("true") { Some(true) } else { is("false").then_some(false) }
    }
}

macro_rules! numbers {
    ($($type:ty: $kind:ident),+) => { $(
        impl Value for $type {
            const KIND: Kind = Kind::$kind;

            fn parse(text: &str) -> Option<Self> {
                text.parse().ok()
            }
        }
    )+ };
}

numbers!(i16: Short, i32: Int, i64: Long);

impl Value for f64 {
    const KIND: Kind = Kind::Double;

    fn parse(text: &str) -> Option<Self> {
        // NaN is neither inside nor outside of a range.
        text.parse().ok().filter(|value: &Self| !value.is_nan())
    }
}

impl Value for String {
    const KIND: Kind = Kind::String;

    fn parse(text: &str) -> Option<Self> {
        Some(text.to_owned())
    }
}

impl<T: Value> Value for Option<T> {
    const KIND: Kind = T::KIND;

    fn parse(text: &str) -> Option<Self> {
        T::parse(text).map(Some)
    }

    fn of(name: &str, text: Option<&str>) -> Self {
        text.map(|text| T::of(name, Some(text)))
    }
}

/// A list with commas. Parts are trimmed, and duplicates are removed (KIP-1161).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct List(pub Vec<String>);

impl List {
    pub(crate) fn of_text(text: &str) -> Self {
        if text.trim().is_empty() {
            return Self::default();
        }
        let mut seen = BTreeSet::new();
        let items = text.split(',').map(str::trim).filter(|item| seen.insert(*item));
        Self(items.map(str::to_owned).collect())
    }
}

impl Value for List {
    const KIND: Kind = Kind::List;

    fn parse(text: &str) -> Option<Self> {
        Some(Self::of_text(text))
    }
}

macro_rules! choices {
    ($( $(#[$about:meta])* $type:ident { $( $(#[$doc:meta])* $name:ident = $text:literal, )+ } )+) => { $(
        $(#[$about])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum $type {
            $( $(#[$doc])* $name, )+
        }

        impl $type {
            /// The names in the configuration.
            pub const NAMES: &[&str] = &[$( $text ),+];

            /// The name in the configuration.
            pub const fn name(self) -> &'static str {
                match self { $( Self::$name => $text, )+ }
            }
        }

        impl Value for $type {
            const KIND: Kind = Kind::String;

            fn parse(text: &str) -> Option<Self> {
                match text { $( $text => Some(Self::$name), )+ _ => None }
            }
        }
    )+ };
}

choices! {
    /// `compression.type`.
    CompressionType {
        /// No compression.
        Uncompressed = "uncompressed",
        /// Zstandard.
        Zstd = "zstd",
        /// LZ4, framed.
        Lz4 = "lz4",
        /// Snappy, in Xerial's framing.
        Snappy = "snappy",
        /// Gzip.
        Gzip = "gzip",
        /// As the producer sent it.
        Producer = "producer",
    }
    /// `message.timestamp.type`.
    TimestampType {
        /// The producer's time.
        CreateTime = "CreateTime",
        /// The broker's time.
        LogAppendTime = "LogAppendTime",
    }
    /// `flowstone.compressed.check`: the checks of a compressed batch.
    CompressedCheck {
        /// Every compressed batch is decompressed and its records are checked, as in Kafka.
        Full = "full",
        /// Only header, CRC and record count are checked. The batch is decompressed only if the topic's configs
        /// require it.
        Header = "header",
    }
    /// `flowstone.value.validation`: what happens to a value that does not fit its schema.
    ValueValidation {
        /// Values are not read.
        Off = "off",
        /// The value is counted and logged, and its batch is appended.
        Report = "report",
        /// Its batch is refused.
        Refuse = "refuse",
    }
    /// `confluent.value.subject.name.strategy`: the subject in which a record's schema must be registered.
    SubjectNameStrategy {
        /// The topic's name, followed by `-key` or `-value`.
        Topic = "io.confluent.kafka.serializers.subject.TopicNameStrategy",
        /// The full name of the record or message.
        Record = "io.confluent.kafka.serializers.subject.RecordNameStrategy",
        /// Both names, joined by `-`.
        TopicRecord = "io.confluent.kafka.serializers.subject.TopicRecordNameStrategy",
    }
    /// `flowstone.durability`: when a write is acknowledged.
    Durability {
        /// When it is on stable storage.
        Flushed = "flushed",
        /// When it was written to the file. It survives the end of the process, but not a power cut.
        Written = "written",
        /// When it is in memory, as by default in Kafka.
        Memory = "memory",
    }
    /// `flowstone.shard.placement`: which shard owns a partition.
    ShardPlacement {
        /// Partitions with traffic use as few shards as their load allows.
        Load = "load",
        /// A hash decides, and no partition moves.
        Fixed = "fixed",
        /// Partitions with traffic move all the time.
        Random = "random",
    }
    /// `flowstone.mirror.state`: who may write to a topic that is a copy of another topic.
    MirrorState {
        /// The topic is not a mirror topic.
        None = "none",
        /// Only the mirror writes, and its batches keep their offsets.
        Following = "following",
        /// Nobody writes. The partitions abort their open transactions.
        Promoting = "promoting",
        /// Producers write, and the mirror does not.
        Promoted = "promoted",
    }
    /// `flowstone.data.encryption`: which disks data may be on.
    DataEncryption {
        /// All.
        Any = "any",
        /// Those that the kernel encrypts.
        Required = "required",
    }
    /// `flowstone.io`: how sockets and files are used.
    IoMode {
        /// io_uring, or epoll where that is refused.
        Auto = "auto",
        /// io_uring only.
        Uring = "uring",
        /// epoll, and threads for files.
        Epoll = "epoll",
    }
    /// `flowstone.log.format`.
    LogFormat {
        /// Human on a terminal, otherwise JSON.
        Auto = "auto",
        /// For people.
        Human = "human",
        /// For machines.
        Json = "json",
    }
}

/// `cleanup.policy`: a set with up to two elements.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CleanupPolicy {
    /// Whether old segments are deleted.
    pub delete: bool,
    /// Whether only the last record of each key is kept.
    pub compact: bool,
}

impl MirrorState {
    /// The topic config with this value.
    pub const KEY: &str = "flowstone.mirror.state";
    /// The topic config that identifies the source.
    pub const SOURCE_KEY: &str = "flowstone.mirror.source";

    /// Whether producers and transaction coordinators may write.
    pub const fn is_writable(self) -> bool {
        matches!(self, Self::None | Self::Promoted)
    }
}

impl Value for CleanupPolicy {
    const KIND: Kind = Kind::List;

    fn parse(text: &str) -> Option<Self> {
        let List(items) = List::of_text(text);
        let has = |name: &str| items.iter().any(|item| item == name);
        Some(Self { delete: has("delete"), compact: has("compact") })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_are_checked_as_kafka_checks_them() {
        for (kind, good, bad) in [
            (Kind::Boolean, &["true", "FALSE", " true "][..], &["yes", "", "1"][..]),
            (Kind::Int, &["1", "-5", "+7", " 3 "], &["1.0", "2147483648", "", "0x1"]),
            (Kind::Short, &["-32768"], &["32768"]),
            (Kind::Long, &["9223372036854775807"], &["9223372036854775808"]),
            (Kind::Double, &["0.5", "1.7976931348623157E308"], &["half", "NaN"]),
            (Kind::List, &["", "a,b", "a, b,a"], &[]),
        ] {
            for text in good {
                assert_eq!(kind.check(text), Ok(()), "{kind} {text}");
            }
            for text in bad {
                assert!(kind.check(text).is_err(), "{kind} {text}");
            }
        }
    }

    #[test]
    fn ranges_are_checked_as_kafka_checks_them() {
        for (range, good, bad) in [
            (at_least(1), &["1", "99"][..], &["0", "-1"][..]),
            (between(1, 17), &["1", "17"], &["0", "18"]),
            (real(0.0, 1.0), &["0", "0.5", "1"], &["-0.1", "1.1"]),
            (GZIP_LEVEL, &["-1", "1", "9"], &["0", "10", "-2"]),
            (Range::OneOf(&["a", "b"]), &["a", " b"], &["A", ""]),
            (Range::OneOfIgnoringCase(&["UP"]), &["up"], &["down"]),
            (Range::EachOf(&["delete", "compact"]), &["", "delete", "compact, delete"], &["x"]),
            (NON_EMPTY, &["a"], &[" "]),
            (THROTTLED, &["*", "", "0:1,1:2"], &["0", "a:b", "*,0:1"]),
            (
                OFFSET_RESET,
                &["earliest", "latest", "by_duration:P1D", "by_duration:PT1H30.5S"],
                &[
                    "none",
                    "by_duration:",
                    "by_duration:P",
                    "by_duration:PT",
                    "by_duration:1H",
                    "by_duration:PT1S1H",
                    "by_duration:-PT1H",
                    "by_duration:P1W",
                    "by_duration:P1M",
                ],
            ),
        ] {
            for text in good {
                assert_eq!(range.check(text), Ok(()), "{range:?} {text}");
            }
            for text in bad {
                assert!(range.check(text).is_err(), "{range:?} {text}");
            }
        }
    }

    /// As Kafka 4.3.1: `log.dirs=/a,/a` is one directory.
    #[test]
    fn what_a_list_has_twice_counts_once() {
        assert_eq!(List::of_text("b, a,b ,a").0, ["b", "a"]);
        assert_eq!(Kind::List.shown("a, a"), "a");
    }

    #[test]
    fn choices_are_their_names() {
        for name in CompressionType::NAMES {
            assert_eq!(CompressionType::parse(name).map(CompressionType::name), Some(*name));
        }
        let policy = CleanupPolicy::parse("compact, delete");
        assert_eq!(policy, Some(CleanupPolicy { delete: true, compact: true }));
        assert_eq!(CleanupPolicy::parse(""), Some(CleanupPolicy { delete: false, compact: false }));
    }

    #[test]
    fn a_day_of_a_duration_has_24_hours() {
        assert_eq!(duration_ms("P1DT1H1M0.5S"), Some(90_060_500));
    }
}
