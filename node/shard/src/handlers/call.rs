//! A request's context, and its response.

use crate::connections::client::Client;
use crate::connections::last_refusal::LastRefusal;
use crate::connections::replies::{Pending, Reply};
use crate::counters::counts::Counted;
use crate::quotas::enforce;
use crate::shard::Shard;
use bytes::Bytes;
use flowstone_quotas::Kind;
use flowstone_replicas::fetch::session::{PartitionKey, Sessions};
use flowstone_replicas::wakes::FetchWait;
use flowstone_security::permissions::Permissions;
use flowstone_types::Instant;
use flowstone_wire::{Api, EncodeError, ErrorCode, ReplyTo, ResponseBody};
use std::future::ready;
use std::pin::Pin;
use std::rc::Rc;

/// Handles a request, and returns the future of its reply.
pub type Answering<'a> = Pin<Box<dyn Future<Output = Pending> + 'a>>;

/// As `Box::pin`, which would build a large future on the stack and then copy it.
pub(super) fn pin_in_place<F>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), make()))
}

/// A request's context.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    /// The shard that has received the request.
    pub shard: &'a Rc<Shard>,
    /// Its sender, with the version of the request.
    pub client: &'a Client,
    /// What the client may do.
    pub permissions: &'a Permissions<'a>,
    /// What the response's header needs.
    pub reply_to: ReplyTo,
    /// The beginning of the shard's turn in which the request was decoded.
    pub began: Instant,
}

/// What a connection remembers from one fetch to the next.
pub struct Fetching<'a> {
    /// Its fetch sessions.
    pub sessions: &'a mut Sessions<PartitionKey>,
    /// Its share sessions.
    pub share_sessions: &'a mut flowstone_share::Sessions,
    /// What its fetch waits for.
    pub waiting: &'a Rc<FetchWait>,
}

impl Call<'_> {
    /// Throttles the client if the request has taken too much time, and encodes the response.
    pub fn reply(self, mut response: Response) -> Pending {
        let Self { shard, client, reply_to, began, .. } = self;
        // Only the broker that has forwarded a request looks for another controller.
        if client.is_forwarded && response.is_of_no_controller() {
            client.met_no_controller.set(true);
        }
        let ms = enforce::charge(shard, client, &[Kind::Request], || 0);
        if ms > 0 {
            response.body.set_throttle_time(ms);
        }
        Box::pin(ready(response.encode(shard, reply_to, began)))
    }

    /// As `reply`, for a response that is written field by field. `finish` gets the throttle time,
    /// and returns the frame. `errors` are the response's error codes without the successes.
    pub fn reply_written(
        self,
        errors: &[i16],
        finish: impl FnOnce(i32) -> Result<Bytes, EncodeError>,
    ) -> Pending {
        let Self { shard, client, reply_to, began, .. } = self;
        let reply = match finish(enforce::charge(shard, client, &[Kind::Request], || 0)) {
            Ok(frame) => Reply::Parts(vec![frame]),
            Err(error) => Reply::HangUp(error.to_string()),
        };
        let counted = Counted { key: reply_to.api as i16, is_from_follower: false };
        shard.metrics.answered(counted, reply_to.version, errors, began);
        Box::pin(ready(reply))
    }
}

/// A response of any API.
pub struct Response {
    body: ResponseBody,
    /// Its error codes without the successes. An empty list allocates nothing.
    errors: Vec<i16>,
}

impl Response {
    /// A response with the error codes that `errors` finds in it.
    pub fn new<B: Into<ResponseBody>>(body: B, errors: impl FnOnce(&B) -> Vec<i16>) -> Self {
        Self { errors: errors(&body), body: body.into() }
    }

    /// Encodes and counts the response. If its version cannot express the response, that is our bug. A client may be able to
    /// trigger it, so it closes the connection and does not stop the node.
    pub fn encode(&self, shard: &Shard, reply_to: ReplyTo, began: Instant) -> Reply {
        self.encode_fetch(shard, reply_to, false, Vec::new(), began).0
    }

    /// As `encode`, with the records of a Fetch response. Also returns the position of each
    /// partition's records in the frame.
    pub fn encode_fetch(
        &self,
        shard: &Shard,
        reply_to: ReplyTo,
        is_from_follower: bool,
        records: Vec<Vec<Bytes>>,
        began: Instant,
    ) -> (Reply, Vec<usize>) {
        let mut parts = Vec::with_capacity(1);
        let encoded = reply_to.encode_fetch(&self.body, records, &mut parts);
        let counted = Counted { key: reply_to.api as i16, is_from_follower };
        shard.metrics.answered(counted, reply_to.version, &self.errors, began);
        match encoded {
            Ok(positions) => (Reply::Parts(parts), positions),
            Err(error) => (Reply::HangUp(error.to_string()), Vec::new()),
        }
    }

    /// Counts a response that is not sent.
    pub fn count(&self, shard: &Shard, reply_to: ReplyTo, began: Instant) {
        let counted = Counted { key: reply_to.api as i16, is_from_follower: false };
        shard.metrics.answered(counted, reply_to.version, &self.errors, began);
    }

    /// Whether the response says that this node is not the active controller. The APIs of the quorum have another error for
    /// that, as in Kafka's `RequestChannel.Request.shouldReturnNotController`.
    pub fn is_of_no_controller(&self) -> bool {
        let is_of_quorum = matches!(
            self.body.api(),
            Api::DescribeQuorum | Api::AddRaftVoter | Api::RemoveRaftVoter
        );
        self.has_error(ErrorCode::NotController)
            || is_of_quorum && self.has_error(ErrorCode::NotLeaderOrFollower)
    }

    /// Notes whether this response to a Produce, a Fetch or a ShareFetch sends its client to another leader.
    #[inline]
    pub fn note_refusal(&self, last: &LastRefusal) {
        if self.has_error(ErrorCode::NotLeaderOrFollower) {
            last.note();
        }
    }

    /// Whether any part of the response has this error.
    #[inline]
    pub fn has_error(&self, code: ErrorCode) -> bool {
        self.errors.contains(&(code as i16))
    }
}

/// The codes that are errors. Not generic, so that its code is in the program once.
pub fn without_successes(codes: &mut dyn Iterator<Item = i16>) -> Vec<i16> {
    codes.filter(|code| *code != 0).collect()
}
