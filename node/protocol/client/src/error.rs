//! Why a call has failed, and whether another attempt can succeed.

use flowstone_wire::ErrorCode;

/// Why a call has failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// The caller has asked for something impossible, such as a partition that the topic does not have.
    #[error("{0}")]
    Invalid(String),
    /// The connection could not be opened, was lost, or had no response in time.
    #[error("{address} cannot be reached: {cause}")]
    Unreachable {
        /// The broker, as host:port.
        address: String,
        /// The reason.
        cause: String,
    },
    /// The response is not valid. The connection cannot be used any more.
    #[error("{address} sent a bad response: {cause}")]
    Malformed {
        /// The broker, as host:port.
        address: String,
        /// The reason.
        cause: String,
    },
    /// The broker has answered with an error code.
    #[error("{}", refusal(.what, *.code, .message.as_deref()))]
    Refused {
        /// The subject of the request, such as `topic orders`.
        what: String,
        /// Kafka's error code.
        code: i16,
        /// The broker's error message.
        message: Option<String>,
    },
    /// The broker and this client have no version of the API in common.
    #[error("{address} does not support {api} in a version that this client supports")]
    Unsupported {
        /// The broker, as host:port.
        address: String,
        /// The name of the API.
        api: &'static str,
    },
    /// The cluster's metadata does not list this broker.
    #[error("broker {0} is not in the cluster now")]
    UnknownBroker(i32),
    /// A record batch cannot be read.
    #[error("{topic}-{partition} is damaged at offset {offset}: {cause}")]
    Damaged {
        /// The topic.
        topic: String,
        /// The partition.
        partition: i32,
        /// The offset that was fetched.
        offset: i64,
        /// The reason.
        cause: String,
    },
}

impl Error {
    /// Whether the same request may succeed in a moment.
    pub fn may_pass(&self) -> bool {
        match self {
            Self::Refused { code, .. } => is_retriable(*code),
            Self::Unreachable { .. } | Self::Malformed { .. } => true,
            Self::Invalid(_)
            | Self::Unsupported { .. }
            | Self::UnknownBroker(_)
            | Self::Damaged { .. } => false,
        }
    }

    /// Whether the broker has answered with this error code.
    pub fn is(&self, wanted: ErrorCode) -> bool {
        matches!(self, Self::Refused { code, .. } if *code == wanted as i16)
    }

    /// Whether the connection of the call cannot be used any more.
    pub const fn ends_connection(&self) -> bool {
        matches!(self, Self::Unreachable { .. } | Self::Malformed { .. })
    }
}

/// `Ok` for the error code 0. Any other code is a refusal of `what`.
pub fn check(what: impl FnOnce() -> String, code: i16, message: Option<&str>) -> Result<(), Error> {
    if code == ErrorCode::None as i16 {
        return Ok(());
    }
    Err(Error::Refused { what: what(), code, message: message.map(str::to_owned) })
}

/// Whether Kafka's clients retry after this error code.
pub fn is_retriable(code: i16) -> bool {
    ErrorCode::from_number(code).is_some_and(ErrorCode::is_retriable)
}

/// Kafka's name of an error code.
pub fn code_name(code: i16) -> String {
    ErrorCode::from_number(code).map_or_else(|| format!("ERROR_{code}"), |code| code.to_string())
}

/// A refusal in one line, such as `topic a: INVALID_PARTITIONS: Topic has 3 partitions`.
pub fn refusal(what: &str, code: i16, message: Option<&str>) -> String {
    let words = message
        .filter(|text| !text.is_empty())
        .or(ErrorCode::from_number(code).map(ErrorCode::message))
        .unwrap_or("an error code that this tool does not know");
    format!("{what}: {}: {words}", code_name(code))
}
