//! Kafka's names for requests and their stages.

/// The requests whose stages are measured.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Timed {
    /// Produce.
    Produce,
    /// Fetch, from a consumer.
    FetchConsumer,
    /// Fetch, from a follower.
    FetchFollower,
}

impl Timed {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Produce, Self::FetchConsumer, Self::FetchFollower];

    pub(crate) const fn fetch(is_follower: bool) -> Self {
        if is_follower { Self::FetchFollower } else { Self::FetchConsumer }
    }

    /// Kafka's name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Produce => "Produce",
            Self::FetchConsumer => "FetchConsumer",
            Self::FetchFollower => "FetchFollower",
        }
    }
}

/// The stages of a request, in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    /// The request is in its socket, and the shard does not read it.
    RequestQueue,
    /// This broker works on the request. For a produce, that includes the leader's flush.
    Local,
    /// A produce waits for followers, and a fetch for records.
    Remote,
    /// The response waits for earlier responses of its connection.
    ResponseQueue,
    /// The socket takes the response.
    ResponseSend,
}

impl Stage {
    /// All of them.
    pub const ALL: [Self; 5] =
        [Self::RequestQueue, Self::Local, Self::Remote, Self::ResponseQueue, Self::ResponseSend];

    /// Its name in the log and in the console.
    pub const fn name(self) -> &'static str {
        match self {
            Self::RequestQueue => "request queue",
            Self::Local => "local",
            Self::Remote => "remote",
            Self::ResponseQueue => "response queue",
            Self::ResponseSend => "response send",
        }
    }
}
