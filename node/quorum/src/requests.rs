//! Gives Raft the requests of other nodes, and returns its responses.

use crate::quorum::MetadataQuorum;
use flowstone_raft::{Input, Request, Response, Token};
use flowstone_runtime::local;
use flowstone_types::NodeId;

impl MetadataQuorum {
    /// Hands over a request that came in on `listener`. `None` if this node stops.
    pub async fn request(&self, listener: &str, request: Request) -> Option<Response> {
        if let Request::AddRaftVoter(add) = &request
            && let Some(refusal) = self.refuse_as_voter(NodeId(add.voter_id))
        {
            return Some(Response::AddRaftVoter(refusal));
        }
        let token = Token(self.0.next_token.get());
        self.0.next_token.set(token.0 + 1);
        let (answer, coming) = local::oneshot();
        self.0.answers.borrow_mut().insert(token, answer);
        self.tell(Input::Request { token, listener: listener.to_owned(), request });
        coming.await
    }

    pub(crate) fn answer(&self, token: Token, response: Response) {
        let waiting = self.0.answers.borrow_mut().remove(&token);
        // The connection may be gone.
        drop(waiting.expect("a request is answered once").send(response));
    }
}
