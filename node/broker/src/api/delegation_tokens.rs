//! CreateDelegationToken, RenewDelegationToken, ExpireDelegationToken and DescribeDelegationToken (keys 38 to 41; KIP-48,
//! KIP-373).

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::broker::Broker;
use crate::cluster::controller_calls::decide;
use bytes::Bytes;
use flowstone_access::Question;
use flowstone_base::node::CONTROLLER_SHARD;
use flowstone_base::refusal::Refusal;
use flowstone_config::{Config, SecurityProtocol};
use flowstone_controller::{
    ApiError, Decision, NewToken, TokenLifetimes, create_delegation_token,
    describe_delegation_tokens, expire_delegation_token, renew_delegation_token,
};
use flowstone_metadata::Image;
use flowstone_metadata::records::DelegationTokenRecord;
use flowstone_runtime::{offload, wall_clock};
use flowstone_security::delegation::Delegation;
use flowstone_security::identity::ANONYMOUS;
use flowstone_security::permissions::Permissions;
use flowstone_security::principal;
use flowstone_shard::connections::client::Client;
use flowstone_shard::shard::Shard;
use flowstone_tls::delegation::SecretKey;
use flowstone_types::{AclOperation, AclResource, Timestamp, Uuid};
use flowstone_wire::messages::describe_delegation_token_response::{
    DescribedDelegationToken, DescribedDelegationTokenRenewer,
};
use flowstone_wire::messages::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse, ExpireDelegationTokenRequest, ExpireDelegationTokenResponse,
    RenewDelegationTokenRequest, RenewDelegationTokenResponse,
};
use flowstone_wire::{Api, ErrorCode, StrBytes, string};
use std::iter::once;
use std::rc::Rc;

/// Refuses a client that has not proved who it is, or that has used a token: a token must not lead to others. Only the node
/// that a client is connected to knows its listener.
///
/// A delegation token has no claims. So a client that may be denied by its claims must neither get the secret of one nor extend
/// its life.
fn check_client(
    config: &Config,
    client: &Client,
    permissions: &Permissions<'_>,
) -> Result<(), Refusal> {
    let is_known = client.is_forwarded
        || match config.protocol_of(client.listener) {
            SecurityProtocol::Plaintext => false,
            SecurityProtocol::Ssl => &*client.principal != ANONYMOUS,
            SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl => true,
        };
    if is_known && !client.is_delegated && !permissions.is_restricted_by_claims() {
        Ok(())
    } else {
        Err(ErrorCode::DelegationTokenRequestNotAllowed.into())
    }
}

fn enabled(config: &Config) -> Result<Delegation, Refusal> {
    Ok(Delegation::of(config).ok_or(ErrorCode::DelegationTokenAuthDisabled)?)
}

fn owner_of(request: &CreateDelegationTokenRequest, client: &Client) -> String {
    match &request.owner_principal_name {
        Some(name) if !name.is_empty() => {
            principal::join(request.owner_principal_type.as_deref().unwrap_or_default(), name)
        }
        _ => client.principal.to_string(),
    }
}

/// Refuses a token for another owner without the permission. As in Kafka, the broker and the controller both check it.
async fn check_owner(
    client: &Client,
    permissions: &Permissions<'_>,
    request: &CreateDelegationTokenRequest,
) -> Result<(), Refusal> {
    let owner = owner_of(request, client);
    if *owner == *client.principal {
        return Ok(());
    }
    let operation = AclOperation::CreateTokens;
    let resource = AclResource::User;
    permissions.foresee(vec![Question::new(operation, resource, &owner)]).await;
    permissions.check(operation, resource, &owner)
}

/// The checks of the broker that forwards a request. A refusal is a line in its audit log.
async fn check_before_forwarding(
    creation: Option<&CreateDelegationTokenRequest>,
    Call { shard, client, permissions, reply_to, .. }: Call<'_>,
) -> Result<(), Refusal> {
    let mut checked = check_client(&shard.node.config, client, permissions);
    if let (Ok(()), Some(creation)) = (&checked, creation) {
        checked = check_owner(client, permissions, creation).await;
    }
    checked.inspect_err(|refusal| {
        shard.security.audit.token_changed(client, reply_to.api, "", "", refusal.code as i16);
    })
}

impl Respond for CreateDelegationTokenRequest {
    /// Creates a token.
    async fn respond(
        request: Self,
        Call { broker, client, permissions, .. }: Call<'_>,
    ) -> CreateDelegationTokenResponse {
        let requester = client.principal.to_string();
        let owner = owner_of(&request, client);
        let renewers = request
            .renewers
            .iter()
            .map(|it| principal::join(&it.principal_type, &it.principal_name));
        let token = NewToken {
            token_id: new_id(),
            requester,
            owner: Some(owner.clone()),
            renewers: renewers.collect(),
            max_lifetime_ms: request.max_lifetime_ms,
        };
        let details = format!("owner {owner:?}, renewers {:?}", token.renewers);
        let created = async {
            check_client(&broker.node.config, client, permissions)?;
            check_owner(client, permissions, &request).await?;
            let Delegation { key, lifetimes, .. } = enabled(&broker.node.config)?;
            let made = decide(broker, move |image, _| {
                Decision::of(create_delegation_token(image, token, Some(lifetimes), wall_clock()))
            });
            Ok::<_, Refusal>((key, made.await??))
        };
        let response = match created.await {
            Ok((key, token)) => CreateDelegationTokenResponse::default()
                .with_issue_timestamp_ms(token.issue_timestamp)
                .with_expiry_timestamp_ms(token.expiration_timestamp)
                .with_max_timestamp_ms(token.max_timestamp)
                .with_hmac(key.hmac(&token.token_id).into())
                .with_token_id(string(token.token_id)),
            Err(refusal) => not_created(&refusal),
        };
        let api = Api::CreateDelegationToken;
        broker.security.audit.token_changed(
            client,
            api,
            &response.token_id,
            &details,
            response.error_code,
        );
        let (kind, name) = parts(&owner);
        let response = response.with_principal_type(kind).with_principal_name(name);
        if client.version < 3 {
            return response;
        }
        let (kind, name) = parts(&client.principal);
        response.with_token_requester_principal_type(kind).with_token_requester_principal_name(name)
    }
}

impl Handler for CreateDelegationTokenRequest {
    const REFUSED: Option<Refused<Self>> = Some(create_refused);
    /// The handler writes the audit line, because only it knows the token's id.
    const CHANGES: Option<Changes<Self>> = None;

    fn questions(_: &Self, _: &mut Questions<'_>) {
        // The handler has its questions answered itself.
    }

    fn errors(response: &CreateDelegationTokenResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }

    async fn refuse_forwarding(
        request: &Self,
        call: Call<'_>,
    ) -> Option<CreateDelegationTokenResponse> {
        let refusal = check_before_forwarding(Some(request), call).await.err()?;
        Some(create_refused(request, call.client.version, &refusal))
    }
}

fn create_refused(
    _: &CreateDelegationTokenRequest,
    _: i16,
    refusal: &Refusal,
) -> CreateDelegationTokenResponse {
    not_created(refusal)
}

/// The response if no token was created.
fn not_created(refusal: &Refusal) -> CreateDelegationTokenResponse {
    CreateDelegationTokenResponse::default()
        .with_error_code(refusal.code as i16)
        .with_issue_timestamp_ms(-1)
        .with_expiry_timestamp_ms(-1)
        .with_max_timestamp_ms(-1)
}

fn new_id() -> String {
    let id = std::iter::repeat_with(flowstone_tls::random).find_map(Uuid::from_random);
    id.expect("there is no end of random numbers").to_string()
}

impl Respond for RenewDelegationTokenRequest {
    /// Extends the life of a token.
    async fn respond(
        request: Self,
        Call { broker, client, permissions, .. }: Call<'_>,
    ) -> RenewDelegationTokenResponse {
        let asked = (Api::RenewDelegationToken, request.hmac, request.renew_period_ms);
        let (code, ends) =
            set_end(broker, client, permissions, asked, renew_delegation_token).await;
        RenewDelegationTokenResponse::default().with_error_code(code).with_expiry_timestamp_ms(ends)
    }
}

impl Handler for RenewDelegationTokenRequest {
    const REFUSED: Option<Refused<Self>> = Some(renew_refused);
    /// The handler writes the audit line, because only it knows the token's id.
    const CHANGES: Option<Changes<Self>> = None;

    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn errors(response: &RenewDelegationTokenResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }

    async fn refuse_forwarding(
        request: &Self,
        call: Call<'_>,
    ) -> Option<RenewDelegationTokenResponse> {
        let refusal = check_before_forwarding(None, call).await.err()?;
        Some(renew_refused(request, call.client.version, &refusal))
    }
}

fn renew_refused(
    _: &RenewDelegationTokenRequest,
    _: i16,
    refusal: &Refusal,
) -> RenewDelegationTokenResponse {
    RenewDelegationTokenResponse::default()
        .with_error_code(refusal.code as i16)
        .with_expiry_timestamp_ms(-1)
}

impl Respond for ExpireDelegationTokenRequest {
    /// Ends a token, now or later.
    async fn respond(
        request: Self,
        Call { broker, client, permissions, .. }: Call<'_>,
    ) -> ExpireDelegationTokenResponse {
        let asked = (Api::ExpireDelegationToken, request.hmac, request.expiry_time_period_ms);
        let (code, ends) =
            set_end(broker, client, permissions, asked, expire_delegation_token).await;
        ExpireDelegationTokenResponse::default()
            .with_error_code(code)
            .with_expiry_timestamp_ms(ends)
    }
}

impl Handler for ExpireDelegationTokenRequest {
    const REFUSED: Option<Refused<Self>> = Some(expire_refused);
    /// The handler writes the audit line, because only it knows the token's id.
    const CHANGES: Option<Changes<Self>> = None;

    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn errors(response: &ExpireDelegationTokenResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }

    async fn refuse_forwarding(
        request: &Self,
        call: Call<'_>,
    ) -> Option<ExpireDelegationTokenResponse> {
        let refusal = check_before_forwarding(None, call).await.err()?;
        Some(expire_refused(request, call.client.version, &refusal))
    }
}

fn expire_refused(
    _: &ExpireDelegationTokenRequest,
    _: i16,
    refusal: &Refusal,
) -> ExpireDelegationTokenResponse {
    ExpireDelegationTokenResponse::default()
        .with_error_code(refusal.code as i16)
        .with_expiry_timestamp_ms(-1)
}

type EndRule = fn(
    &Image,
    Option<&str>,
    &str,
    i64,
    Option<TokenLifetimes>,
    Timestamp,
) -> Result<Decision<Timestamp>, ApiError>;

/// The id of the token with this HMAC. It takes one HMAC for each token, so one shard runs all searches of a node in turn.
async fn token_with(shard: Rc<Shard>, key: SecretKey, hmac: Bytes) -> Option<String> {
    let _turn = shard.security.token_searches.acquire().await;
    let image = shard.view.image();
    offload(move || image.delegation_tokens.keys().find(|id| key.is_hmac(id, &hmac)).cloned()).await
}

/// Lets `rule` decide about the token with this HMAC. Returns the error code, and the token's end.
async fn set_end(
    broker: &Rc<Broker>,
    client: &Client,
    permissions: &Permissions<'_>,
    (api, hmac, period_ms): (Api, Bytes, i64),
    rule: EndRule,
) -> (i16, i64) {
    let mut id = None;
    let ends = async {
        check_client(&broker.node.config, client, permissions)?;
        let Delegation { key, lifetimes, .. } = enabled(&broker.node.config)?;
        id = broker.call(CONTROLLER_SHARD, |broker| token_with(Rc::clone(broker), key, hmac)).await;
        let id = id.clone();
        let principal = client.principal.clone();
        let ends = decide(broker, move |image, _| {
            Decision::of(rule(
                image,
                id.as_deref(),
                &principal,
                period_ms,
                Some(lifetimes),
                wall_clock(),
            ))
        });
        Ok::<_, Refusal>(ends.await??)
    };
    let (code, ends, details) = match ends.await {
        Ok(Timestamp(ends)) => (0, ends, format!("expiry timestamp {ends}")),
        Err(refusal) => (refusal.code as i16, -1, String::new()),
    };
    broker.security.audit.token_changed(client, api, &id.unwrap_or_default(), &details, code);
    (code, ends)
}

impl Respond for DescribeDelegationTokenRequest {
    /// Tells the tokens that the client may see, with their secrets.
    async fn respond(
        request: Self,
        Call { shard, client, permissions, .. }: Call<'_>,
    ) -> DescribeDelegationTokenResponse {
        let config = &shard.node.config;
        let image = &shard.view.image();
        let response = DescribeDelegationTokenResponse::default();
        let key = match check_client(config, client, permissions).and_then(|()| enabled(config)) {
            Ok(delegation) => delegation.key,
            Err(refusal) => return response.with_error_code(refusal.code as i16),
        };
        let owners: Option<Vec<String>> = request.owners.as_ref().map(|owners| {
            owners
                .iter()
                .map(|it| principal::join(&it.principal_type, &it.principal_name))
                .collect()
        });
        if permissions.needs_foresight() {
            let questions = image.delegation_tokens.values().flat_map(|token| {
                [
                    Question::new(
                        AclOperation::Describe,
                        AclResource::DelegationToken,
                        &token.token_id,
                    ),
                    Question::new(AclOperation::DescribeTokens, AclResource::User, &token.owner),
                ]
            });
            permissions.foresee(questions.collect::<Vec<_>>()).await;
        }
        let tokens =
            describe_delegation_tokens(image, owners.as_deref(), &client.principal, |token| {
                permissions.allows(
                    AclOperation::Describe,
                    AclResource::DelegationToken,
                    &token.token_id,
                ) || permissions.allows(
                    AclOperation::DescribeTokens,
                    AclResource::User,
                    &token.owner,
                )
            });
        response
            .with_tokens(tokens.into_iter().map(|it| described(it, &key, client.version)).collect())
    }
}

impl Handler for DescribeDelegationTokenRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions(_: &Self, _: &mut Questions<'_>) {
        // The handler has its questions answered itself.
    }

    fn errors(response: &DescribeDelegationTokenResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}

fn described(
    token: &DelegationTokenRecord,
    key: &SecretKey,
    version: i16,
) -> DescribedDelegationToken {
    let renewers = token.renewers.iter().map(|renewer| {
        let (kind, name) = parts(renewer);
        DescribedDelegationTokenRenewer::default()
            .with_principal_type(kind)
            .with_principal_name(name)
    });
    let (kind, name) = parts(&token.owner);
    let requester = if version < 3 { Default::default() } else { parts(&token.requester) };
    DescribedDelegationToken::default()
        .with_principal_type(kind)
        .with_principal_name(name)
        .with_token_requester_principal_type(requester.0)
        .with_token_requester_principal_name(requester.1)
        .with_issue_timestamp(token.issue_timestamp)
        .with_expiry_timestamp(token.expiration_timestamp)
        .with_max_timestamp(token.max_timestamp)
        .with_token_id(string(token.token_id.clone()))
        .with_hmac(key.hmac(&token.token_id).into())
        .with_renewers(renewers.collect())
}

/// The type and the name of a principal.
fn parts(principal: &str) -> (StrBytes, StrBytes) {
    let (kind, name) = principal::split(principal);
    (string(kind), string(name))
}
