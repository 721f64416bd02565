//! What can go wrong, each with the exit status that scripts may rely on.
//!
//! Separate so that statuses are decided in one place, and so that each message says what is wrong,
//! where, and what to do.

pub use flowstone_client::code_name;
use flowstone_client::{Error, is_retriable};
use flowstone_tls::fips;
use flowstone_wire::ErrorCode;

use crate::client::{CLOSED, NOT_KAFKA};

/// An error with an exit status of its own; any other error ends with [`FAILED`].
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// Options that clap could not know to be wrong.
    #[error("{0}")]
    Usage(String),
    /// No connection, a lost one, or no answer in time.
    #[error("{address} cannot be reached: {cause}\n{}", connection_advice(.cause))]
    Unreachable {
        /// The broker, as host:port.
        address: String,
        /// What happened.
        cause: String,
    },
    /// The broker runs, but has not answered a request that it passes on to the active controller.
    #[error(
        "no answer from an active controller in time (--timeout), although {address} answers\n\
         More than half of the voters must run. `flowstone cluster quorum` shows them."
    )]
    NoController {
        /// The broker, as host:port.
        address: String,
    },
    /// A broker answers, but its search by time did not end.
    #[error(
        "the search by time takes longer than --timeout, although {address} answers\n\
         If the topic is tiered, check the store with `flowstone tiered status`."
    )]
    SlowSearch {
        /// The broker, as host:port.
        address: String,
    },
    /// The broker said no.
    #[error("{}", refusal(.what, *.code, .message.as_deref()))]
    Refused {
        /// What was asked, such as `topic orders`.
        what: String,
        /// Kafka's error code.
        code: i16,
        /// The broker's own words.
        message: Option<String>,
    },
    /// The broker does not speak the API, or no version of it that we do.
    #[error(
        "{address} does not support {api} in a version that this tool supports. `flowstone cluster api-versions` lists its versions."
    )]
    Unsupported {
        /// The broker, as host:port.
        address: String,
        /// The request's name.
        api: &'static str,
    },
    /// The schema registry does not answer.
    #[error(
        "the schema registry cannot be reached: {0}\nCheck its URL. A broker serves it only if `flowstone.registry.listener` is set."
    )]
    NoRegistry(String),
    /// The schema registry said no.
    #[error("{text}")]
    RegistryRefused {
        /// The `error_code`, or else the HTTP status.
        code: u64,
        /// What was asked, the registry's own words, and what to do.
        text: String,
    },
    /// Files that are not whole.
    #[error("{0}")]
    Damaged(String),
    /// The FIPS build has no module to work with.
    #[error("{0}")]
    Fips(&'static fips::Unusable),
}

/// Exit status of an error without one of its own.
pub const FAILED: u8 = 1;

/// The end of `flowstone --help`.
pub const EXIT_CODES: &str = "\
Exit status:
  0  done
  1  failed
  2  wrong usage
  3  the broker, the active controller or the schema registry cannot be reached
  4  the broker or the schema registry refused: the message has the error code
  5  files are damaged (log dump, audit verify, backup, tiered)
  78 the FIPS build has no usable module
  101 a bug in Flowstone";

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Invalid(text) => Self::Usage(text),
            Error::Unreachable { address, cause } | Error::Malformed { address, cause } => {
                Self::Unreachable { address, cause }
            }
            Error::Refused { what, code, message } => Self::Refused { what, code, message },
            Error::Unsupported { address, api } => Self::Unsupported { address, api },
            Error::UnknownBroker(id) => Self::Refused {
                what: format!("broker {id}"),
                code: ErrorCode::BrokerNotAvailable as i16,
                message: Some("the broker is not in the cluster now; `flowstone cluster brokers` shows those that are".to_owned()),
            },
            Error::Damaged { partition, .. } => Self::Damaged(format!(
                "{error}. To read the records after the damage, use -p {partition} --from OFFSET"
            )),
        }
    }
}

impl Failure {
    /// Turns an error of the client into a `Failure`, which has an exit status and advice. Other errors stay.
    pub fn of_client(error: anyhow::Error) -> anyhow::Error {
        error.downcast::<Error>().map_or_else(|other| other, |error| Self::from(error).into())
    }

    /// The exit status.
    pub const fn status(&self) -> u8 {
        match self {
            Self::Usage(_) => 2,
            Self::Unreachable { .. }
            | Self::NoController { .. }
            | Self::SlowSearch { .. }
            | Self::NoRegistry(_) => 3,
            Self::Refused { .. } | Self::Unsupported { .. } | Self::RegistryRefused { .. } => 4,
            Self::Damaged(_) => 5,
            Self::Fips(_) => fips::EXIT_UNUSABLE,
        }
    }

    /// Whether the same request may succeed in a moment.
    pub fn may_pass(&self) -> bool {
        match self {
            Self::Refused { code, .. } => is_retriable(*code),
            Self::Unreachable { .. } | Self::NoController { .. } | Self::SlowSearch { .. } => true,
            Self::Usage(_)
            | Self::Unsupported { .. }
            | Self::NoRegistry(_)
            | Self::RegistryRefused { .. }
            | Self::Damaged(_)
            | Self::Fips(_) => false,
        }
    }

    /// Whether the broker answered with `code`.
    pub fn is(&self, wanted: ErrorCode) -> bool {
        matches!(self, Self::Refused { code, .. } if *code == wanted as i16)
    }
}

/// `Ok` for code 0, else the refusal of `what`.
pub fn check(
    what: impl FnOnce() -> String,
    code: i16,
    message: Option<&str>,
) -> Result<(), Failure> {
    Ok(flowstone_client::check(what, code, message)?)
}

fn refusal(what: &str, code: i16, message: Option<&str>) -> String {
    let advice = ErrorCode::from_number(code).and_then(advice);
    let advice = advice.map_or_default(|advice| format!("\n{advice}"));
    flowstone_client::refusal(what, code, message) + &advice
}

/// What to do about a connection that failed for this cause.
fn connection_advice(cause: &str) -> &'static str {
    if [CLOSED, NOT_KAFKA].contains(&cause) {
        "The listener may need TLS or SASL: give the client's properties with --command-config FILE. The broker's log has the reason."
    } else {
        "Check that a broker runs there, or set another address with -b HOST:PORT or FLOWSTONE_BOOTSTRAP."
    }
}

/// What to do about the errors that people meet.
fn advice(code: ErrorCode) -> Option<&'static str> {
    Some(match code {
        ErrorCode::UnknownTopicOrPartition => {
            "`flowstone topics list` shows the topics; `flowstone topics create` creates one."
        }
        ErrorCode::TopicAlreadyExists => "Add --if-not-exists to ignore this.",
        ErrorCode::NonEmptyGroup => {
            "Stop the group's consumers first; `flowstone groups describe` shows them."
        }
        ErrorCode::GroupIdNotFound => "`flowstone groups list` shows the groups.",
        ErrorCode::NotEnoughReplicas | ErrorCode::NotEnoughReplicasAfterAppend => {
            "Fewer replicas are in sync than min.insync.replicas requires. `flowstone topics describe` shows them."
        }
        ErrorCode::MessageTooLarge => {
            "Send smaller batches, or raise max.message.bytes of the topic (`flowstone configs set`)."
        }
        ErrorCode::InvalidReplicationFactor => {
            "The replication factor must not exceed the number of brokers. `flowstone cluster brokers` shows them."
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_say_what_where_and_what_to_do() {
        let refused = check(|| "topic a".to_owned(), 3, None).unwrap_err();
        let text = refused.to_string();
        assert!(text.starts_with("topic a: UNKNOWN_TOPIC_OR_PARTITION: "), "{text}");
        assert!(text.contains("topics list"));
        assert_eq!((refused.status(), refused.may_pass()), (4, true));
        let own = check(|| "topic a".to_owned(), 37, Some("Topic has 3")).unwrap_err();
        assert_eq!(own.to_string(), "topic a: INVALID_PARTITIONS: Topic has 3");
        assert!(!own.may_pass() && own.is(ErrorCode::InvalidPartitions));
        assert!(check(|| unreachable!(), 0, None).is_ok());
        assert!(check(String::new, 999, None).unwrap_err().to_string().contains("ERROR_999"));
    }

    #[test]
    fn each_status_is_documented() {
        let unreachable = Failure::Unreachable { address: String::new(), cause: String::new() };
        for failure in [Failure::Usage(String::new()), unreachable, Failure::Damaged(String::new())]
        {
            assert!(EXIT_CODES.contains(&format!("\n  {}  ", failure.status())));
        }
    }
}
