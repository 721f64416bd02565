//! The traits that each Kafka API implements for its request type: [`Handler`] and [`Respond`].

use crate::broker::Broker;
use flowstone_access::Question;
use flowstone_audit::Change;
use flowstone_base::refusal::Refusal;
use flowstone_metadata::Image;
use flowstone_security::permissions::Permissions;
use flowstone_shard::connections::client::Client;
use flowstone_shard::connections::replies::Pending;
pub use flowstone_shard::handlers::call::Fetching;
use flowstone_shard::handlers::call::{self, Response, without_successes};
use flowstone_shard::shard::Shard;
use flowstone_types::{AclOperation, AclResource, Instant};
use flowstone_wire::{ApiRequest, ReplyTo};
use std::future::ready;
use std::rc::Rc;

/// A request's context. A handler uses `broker` only if `shard` is not enough.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    /// The broker on the core that has received the request.
    pub broker: &'a Rc<Broker>,
    /// That broker's shard.
    pub shard: &'a Rc<Shard>,
    /// The sender, with the version of the request.
    pub client: &'a Client,
    /// What the client may do.
    pub permissions: &'a Permissions<'a>,
    /// The API, version and correlation id for the response's header.
    pub reply_to: ReplyTo,
    /// When the request was decoded, to within one iteration of the shard's event loop.
    pub began: Instant,
}

impl<'a> Call<'a> {
    /// The context without the broker.
    pub const fn on_shard(self) -> call::Call<'a> {
        let Self { shard, client, permissions, reply_to, began, .. } = self;
        call::Call { shard, client, permissions, reply_to, began }
    }

    /// Charges the request's time to the client's request quota, and encodes the response.
    pub fn reply(self, response: Response) -> Pending {
        self.on_shard().reply(response)
    }
}

/// Makes the response to a request that is refused as a whole. The `i16` is the request's version.
/// As in Kafka, every error field of the response has the error.
pub type Refused<R> = fn(&R, i16, &Refusal) -> <R as ApiRequest>::Response;

/// Lists the changes that a request has asked for, with their errors. Passwords and secret configs are left out.
pub type Changes<R> = fn(&R, &<R as ApiRequest>::Response) -> Vec<Change>;

/// What the broker must know of an API besides its response: permissions, error codes and audit
/// events. A *row* is the API's entry in the table of `flowstone_wire`.
pub trait Handler: ApiRequest {
    /// Makes the response if the client lacks the permission on the cluster, or the active
    /// controller has not answered. If the API's row allows either case, `None` is a compile error.
    const REFUSED: Option<Refused<Self>>;

    /// The lines for the audit log. If the API changes the cluster, `None` is a compile error.
    const CHANGES: Option<Changes<Self>>;

    /// Lists the permissions that the handler may check, besides the row's permission for the whole
    /// request. An Open Policy Agent policy decides them before the handler runs, so a permission
    /// that is not listed is denied.
    ///
    /// A handler that learns names later (Fetch from its session, ListGroups from the coordinators) calls
    /// `Permissions::foresee` itself.
    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>);

    /// All error codes in a response, for the metrics. The code 0 may be among them.
    fn errors(response: &Self::Response) -> impl Iterator<Item = i16>;

    /// About the bytes of the response, if a small request can ask for many. A large response waits for its memory before it
    /// is built, and then counts with its real size. So the estimate may stop counting once it is large.
    fn response_bytes(_: &Self, _: Call<'_>) -> usize {
        0
    }

    /// Whether the changes that this client makes go to the audit log.
    fn is_audited(_: Call<'_>) -> bool {
        true
    }

    /// Checks what only this broker can check before it forwards a request to the controller. Returns the response if the
    /// request is refused.
    fn refuse_forwarding(_: &Self, _: Call<'_>) -> impl Future<Output = Option<Self::Response>> {
        ready(None)
    }
}

/// The handler of an API.
pub trait Respond: Handler {
    /// Checks the permissions on single resources, does the work, and returns the response.
    async fn respond(request: Self, call: Call<'_>) -> Self::Response;
}

/// Handles a permitted request, and encodes its reply. Every [`Respond`] implements this trait. An
/// API implements it directly if it replies later, sends records without a copy, or uses the
/// sessions of its connection.
pub trait Serve: Handler {
    /// Handles a request. The returned future gives the reply.
    async fn serve(request: Self, call: Call<'_>, fetching: Fetching<'_>) -> Pending;
}

impl<R: Respond> Serve for R {
    async fn serve(request: Self, call: Call<'_>, _: Fetching<'_>) -> Pending {
        let is_audited = R::CHANGES.is_some()
            && call.shard.security.audit.keeps_changes()
            && R::is_audited(call);
        let audited = is_audited.then(|| request.clone());
        let response = R::respond(request, call).await;
        if let Some(request) = audited {
            call.shard
                .security
                .audit
                .changed(call.client, R::API, changes(&request, &response))
                .await;
        }
        call.reply(response_to::<R>(response))
    }
}

/// Asks the OPA policy for all permissions that a request may need. That takes several rounds,
/// because some questions depend on earlier answers, and the topics may change meanwhile.
pub async fn foresee(call: Call<'_>, request: &dyn Asks) {
    const ROUNDS_MAX: usize = 5;
    for _ in 0..ROUNDS_MAX {
        let image = call.shard.view.image();
        if !call.permissions.foresee(request.all_questions(call.client, &image)).await {
            return;
        }
    }
}

/// Wraps the response to a request of type `R`, so that the metrics can count its error codes.
pub fn response_to<R: Handler>(response: R::Response) -> Response {
    Response::new(response, |response| without_successes(&mut R::errors(response)))
}

/// The changes for the audit log. Denied changes are left out, because each denial has its own
/// audit line.
pub fn changes<R: Handler>(request: &R, response: &R::Response) -> Vec<Change> {
    let Some(changes) = R::CHANGES else { return Vec::new() };
    let mut changes = changes(request, response);
    changes.retain(is_no_denial);
    changes
}

fn is_no_denial(change: &Change) -> bool {
    !change.error.ends_with("_AUTHORIZATION_FAILED")
}

/// Lists the permissions of a request, whatever its API.
pub trait Asks {
    /// All permissions that the request's handler may check.
    fn all_questions<'a>(&'a self, client: &'a Client, image: &'a Image) -> Vec<Question<'a>>;
}

impl<R: Handler> Asks for R {
    fn all_questions<'a>(&'a self, client: &'a Client, image: &'a Image) -> Vec<Question<'a>> {
        let mut ask = Questions { client, image, all: Vec::new() };
        ask.extend(R::API.row().needs_of_whole().map(Question::cluster));
        R::questions(self, &mut ask);
        ask.all
    }
}

/// Collects the permissions that a handler may check. Each is a *question* to the OPA policy.
pub struct Questions<'a> {
    /// The sender of the request.
    pub client: &'a Client,
    /// The current metadata.
    pub image: &'a Image,
    all: Vec<Question<'a>>,
}

impl<'a> Questions<'a> {
    /// Adds a question.
    pub fn add(&mut self, question: Question<'a>) {
        self.all.push(question);
    }

    /// Adds several questions.
    pub fn extend(&mut self, questions: impl IntoIterator<Item = Question<'a>>) {
        self.all.extend(questions);
    }

    /// Adds a question about the cluster.
    pub fn cluster(&mut self, operation: AclOperation) {
        self.add(Question::cluster(operation));
    }

    /// Adds a question about a group.
    pub fn group(&mut self, operation: AclOperation, name: &'a str) {
        self.add(Question::new(operation, AclResource::Group, name));
    }

    /// Adds the questions of a request that describes groups, with or without their authorized operations.
    pub fn describe_groups(
        &mut self,
        names: impl IntoIterator<Item = &'a str>,
        includes_operations: bool,
    ) {
        for name in names {
            let describe = Question::new(AclOperation::Describe, AclResource::Group, name);
            self.add(describe);
            if includes_operations && self.is_allowed(describe) {
                self.extend(describe.each_operation());
            }
        }
    }

    /// Adds a question about a transactional id.
    pub fn transactional_id(&mut self, operation: AclOperation, id: &'a str) {
        self.add(Question::new(operation, AclResource::TransactionalId, id));
    }

    /// Adds a question about a topic.
    pub fn topic(&mut self, operation: AclOperation, name: &'a str) {
        self.add(Question::new(operation, AclResource::Topic, name));
    }

    /// Adds a question about a topic that a request names by its id, or by its name if the id is
    /// zero. An unknown id adds nothing.
    pub fn topic_or_id(
        &mut self,
        operation: AclOperation,
        name: &'a str,
        id: flowstone_wire::Uuid,
    ) {
        if let Some(name) = self.topic_name(Some(name), id) {
            self.topic(operation, name);
        }
    }

    /// The name of a topic that a request names by its id, or by its name if the id is zero.
    pub fn topic_name(&self, name: Option<&'a str>, id: flowstone_wire::Uuid) -> Option<&'a str> {
        if id.is_zero() { name } else { self.image.topics.with_id(id).map(|topic| &*topic.name) }
    }

    /// Whether the policy has already allowed `question`. A handler uses this to add follow-up
    /// questions, which the policy answers in the next round.
    pub fn is_allowed(&self, question: Question<'_>) -> bool {
        self.client.remembered.borrow().answers.get(question) == Some(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_wire::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
    use flowstone_wire::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
    use flowstone_wire::messages::incremental_alter_configs_request::{
        AlterConfigsResource, AlterableConfig,
    };
    use flowstone_wire::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;
    use flowstone_wire::messages::{
        AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, DescribeQuorumRequest,
        DescribeQuorumResponse, ElectLeadersRequest, ElectLeadersResponse,
        IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
    };
    use flowstone_wire::{ErrorCode, string};

    #[test]
    fn a_node_that_leads_no_more_is_no_controller() {
        let described = |code: ErrorCode| {
            let response = DescribeQuorumResponse::default().with_error_code(code as i16);
            response_to::<DescribeQuorumRequest>(response).is_of_no_controller()
        };
        let elected = |code: ErrorCode| {
            let response = ElectLeadersResponse::default().with_error_code(code as i16);
            response_to::<ElectLeadersRequest>(response).is_of_no_controller()
        };
        assert!(described(ErrorCode::NotLeaderOrFollower) && described(ErrorCode::NotController));
        assert!(!elected(ErrorCode::NotLeaderOrFollower) && elected(ErrorCode::NotController));
        assert!(!described(ErrorCode::None));
    }

    #[test]
    fn no_secret_is_in_the_details() {
        let config = |name: &str, value: &str| {
            AlterableConfig::default().with_name(string(name)).with_value(Some(string(value)))
        };
        let configs = vec![
            config("ssl.keystore.password", "hunter2"),
            config("listener.name.a.plain.sasl.jaas.config", "hunter2"),
            config("log.retention.ms", "7"),
        ];
        let resource = AlterConfigsResource::default().with_resource_type(4).with_configs(configs);
        let asked = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let answer = AlterConfigsResourceResponse::default().with_resource_type(4);
        let answer = IncrementalAlterConfigsResponse::default().with_responses(vec![answer]);
        let found = changes(&asked, &answer);
        let want = "ssl.keystore.password=[hidden], listener.name.a.plain.sasl.jaas.config=[hidden], \
                    log.retention.ms=\"7\"";
        assert_eq!((found[0].resource, &*found[0].details), ("BROKER", want));

        let user = ScramCredentialUpsertion::default()
            .with_name(string("anna"))
            .with_mechanism(2)
            .with_salted_password(b"hunter2".to_vec().into());
        let asked = AlterUserScramCredentialsRequest::default().with_upsertions(vec![user]);
        let answer = |code| {
            let result = AlterUserScramCredentialsResult::default().with_user(string("anna"));
            let results = vec![result.with_error_code(code)];
            AlterUserScramCredentialsResponse::default().with_results(results)
        };
        let found = changes(&asked, &answer(0));
        let want = ("USER", "anna", "set SCRAM-SHA-512", "");
        let Change { resource, name, details, error } = &found[0];
        assert_eq!((*resource, &**name, &**details, &**error), want);
        assert_eq!(changes(&asked, &answer(3))[0].error, "UNKNOWN_TOPIC_OR_PARTITION");
        assert!(changes(&asked, &answer(31)).is_empty(), "a denial has a line of its own");
    }
}
