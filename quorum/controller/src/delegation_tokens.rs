//! Delegation tokens (KIP-48): creates, renews, expires and describes them.
//!
//! The secret key is not used here. The caller calculates a token's HMAC from its id, and finds the id for the
//! HMAC in a request. So this file uses only ids.
//!
//! Invariant: no token is valid after its `max_timestamp`.

use crate::Decision;
use crate::error::{ApiError, ErrorKind};
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use flowstone_metadata::records::{DelegationTokenRecord, RemoveDelegationTokenRecord};
use flowstone_metadata::{Image, MetadataRecord};
use flowstone_types::Timestamp;

/// Limits on the lifetime of tokens, in milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TokenLifetimes {
    /// The absolute limit: `delegation.token.max.lifetime.ms`.
    pub max_ms: i64,
    /// The limit without a renewal: `delegation.token.expiry.time.ms`.
    pub renew_ms: i64,
}

/// A token to create. Principals have the form `User:name`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewToken {
    /// Its id. The caller chooses it, because it also calculates the HMAC.
    pub token_id: String,
    /// The principal that sends the request.
    pub requester: String,
    /// The owner of the token. `None` for the requester (KIP-373).
    pub owner: Option<String>,
    /// The principals that may renew it, in addition to its owner.
    pub renewers: Vec<String>,
    /// The maximum lifetime. Zero or less means the configured limit.
    pub max_lifetime_ms: i64,
}

/// Only users can renew tokens.
const USER_PREFIX: &str = "User:";

/// The longest string that a metadata record can have.
const PRINCIPAL_BYTES_MAX: usize = i16::MAX as usize;

/// The most memory for the tokens of one requester: about 50,000 usual ones. Each node has all tokens in its memory, and a user
/// needs no permission to create one.
const REQUESTER_BYTES_MAX: usize = 16 << 20;

/// About the memory that a token takes.
fn bytes_of(token: &DelegationTokenRecord) -> usize {
    let principals = token.renewers.iter().chain([&token.owner, &token.requester]);
    200 + principals.map(|principal| 32 + principal.len()).sum::<usize>()
}

/// Creates a token (CreateDelegationToken). `lifetimes` is `None` if no secret key is configured.
pub fn create_delegation_token(
    image: &Image,
    token: NewToken,
    lifetimes: Option<TokenLifetimes>,
    now: Timestamp,
) -> Result<Decision<DelegationTokenRecord>, ApiError> {
    let lifetimes = enabled(image, lifetimes)?;
    if token.renewers.iter().any(|renewer| !renewer.starts_with(USER_PREFIX)) {
        return Err(ErrorKind::InvalidPrincipalType.into());
    }
    let principals = token.renewers.iter().chain(&token.owner).chain([&token.requester]);
    if principals.map(String::len).max() > Some(PRINCIPAL_BYTES_MAX) {
        let why = "A principal of a delegation token can have at most 32767 bytes.";
        return Err(ApiError::new(ErrorKind::InvalidRequest, why));
    }
    let max_ms = shorter(lifetimes.max_ms, token.max_lifetime_ms);
    let max_timestamp = now.0.saturating_add(max_ms);
    let record = DelegationTokenRecord {
        owner: token.owner.unwrap_or_else(|| token.requester.clone()),
        requester: token.requester,
        renewers: token.renewers,
        issue_timestamp: now.0,
        max_timestamp,
        expiration_timestamp: now.0.saturating_add(lifetimes.renew_ms).min(max_timestamp),
        token_id: token.token_id,
        ..DelegationTokenRecord::default()
    };
    let earlier = image.delegation_tokens.values().filter(|it| it.requester == record.requester);
    if earlier.map(|it| bytes_of(it)).sum::<usize>() + bytes_of(&record) > REQUESTER_BYTES_MAX {
        let why =
            "The delegation tokens of one requester can take at most 16 MiB. Expire some of them.";
        return Err(ApiError::new(ErrorKind::PolicyViolation, why));
    }
    Ok(Decision::atomic(vec![record.clone().into()], record))
}

/// Extends a token's lifetime (RenewDelegationToken) by `period_ms`, or by the default period if that is not
/// above zero. `token_id` belongs to the HMAC in the request; `None` if that is unknown. The response is the
/// new expiry time.
pub fn renew_delegation_token(
    image: &Image,
    token_id: Option<&str>,
    principal: &str,
    period_ms: i64,
    lifetimes: Option<TokenLifetimes>,
    now: Timestamp,
) -> Result<Decision<Timestamp>, ApiError> {
    let lifetimes = enabled(image, lifetimes)?;
    let token = known(image, token_id)?;
    if is_over(token, now) {
        return Err(ErrorKind::DelegationTokenExpired.into());
    }
    check_renewer(token, principal)?;
    Ok(ending(token, now.0.saturating_add(shorter(lifetimes.renew_ms, period_ms))))
}

/// Expires a token after `period_ms`, or at once if that is negative (ExpireDelegationToken). The response is
/// the expiry time.
pub fn expire_delegation_token(
    image: &Image,
    token_id: Option<&str>,
    principal: &str,
    period_ms: i64,
    lifetimes: Option<TokenLifetimes>,
    now: Timestamp,
) -> Result<Decision<Timestamp>, ApiError> {
    enabled(image, lifetimes)?;
    let token = known(image, token_id)?;
    check_renewer(token, principal)?;
    if period_ms < 0 {
        return Ok(Decision::atomic(vec![removal(token)], now));
    }
    if is_over(token, now) {
        return Err(ErrorKind::DelegationTokenExpired.into());
    }
    Ok(ending(token, now.0.saturating_add(period_ms)))
}

/// Maximum number of tokens that one call removes.
pub const TOKENS_SWEPT_MAX: usize = 1000;

/// Removes expired tokens. The response tells whether there are more.
pub fn sweep_delegation_tokens(image: &Image, now: Timestamp) -> Decision<bool> {
    let mut over = image.delegation_tokens.values().filter(|token| is_over(token, now));
    let records = over.by_ref().take(TOKENS_SWEPT_MAX).map(|token| removal(token)).collect();
    Decision::atomic(records, over.next().is_some())
}

/// The tokens that `principal` may see (DescribeDelegationToken). `owners` selects tokens by their owner,
/// requester or renewer (`None` for all). The principal sees tokens for which it is one of these, and those that `may_describe`
/// allows (by DESCRIBE on the token, or `DESCRIBE_TOKENS` on its owner).
pub fn describe_delegation_tokens<'a>(
    image: &'a Image,
    owners: Option<&[String]>,
    principal: &str,
    may_describe: impl Fn(&DelegationTokenRecord) -> bool,
) -> Vec<&'a DelegationTokenRecord> {
    // The request and the tokens may both have long lists.
    let owners: Option<BTreeSet<&String>> = owners.map(|owners| owners.iter().collect());
    let shown = |token: &&DelegationTokenRecord| {
        let concerned = || [&token.owner, &token.requester].into_iter().chain(&token.renewers);
        let asked = owners.as_ref().is_none_or(|owners| concerned().any(|it| owners.contains(it)));
        asked && (concerned().any(|it| it == principal) || may_describe(token))
    };
    image.delegation_tokens.values().map(|token| &**token).filter(shown).collect()
}

fn enabled(image: &Image, lifetimes: Option<TokenLifetimes>) -> Result<TokenLifetimes, ApiError> {
    let lifetimes = lifetimes.ok_or(ErrorKind::DelegationTokenAuthDisabled)?;
    if image.metadata_version().has_delegation_tokens() {
        Ok(lifetimes)
    } else {
        Err(ErrorKind::UnsupportedVersion.into())
    }
}

fn known<'a>(
    image: &'a Image,
    token_id: Option<&str>,
) -> Result<&'a DelegationTokenRecord, ApiError> {
    let token = token_id.and_then(|id| image.delegation_tokens.get(id));
    Ok(token.ok_or(ErrorKind::DelegationTokenNotFound)?)
}

fn is_over(token: &DelegationTokenRecord, now: Timestamp) -> bool {
    token.max_timestamp < now.0 || token.expiration_timestamp < now.0
}

fn check_renewer(token: &DelegationTokenRecord, principal: &str) -> Result<(), ApiError> {
    if token.owner == principal || token.renewers.iter().any(|renewer| renewer == principal) {
        Ok(())
    } else {
        Err(ErrorKind::DelegationTokenOwnerMismatch.into())
    }
}

/// The shorter of the limit and the requested time. Without a requested time, the limit.
fn shorter(may_be: i64, wish: i64) -> i64 {
    if wish > 0 { may_be.min(wish) } else { may_be }
}

/// Sets a new expiry time, which is limited by `max_timestamp`.
fn ending(token: &DelegationTokenRecord, at: i64) -> Decision<Timestamp> {
    let expiration_timestamp = at.min(token.max_timestamp);
    let record = DelegationTokenRecord { expiration_timestamp, ..token.clone() };
    Decision::atomic(vec![record.into()], Timestamp(expiration_timestamp))
}

fn removal(token: &DelegationTokenRecord) -> MetadataRecord {
    let token_id = token.token_id.clone();
    RemoveDelegationTokenRecord { token_id, ..RemoveDelegationTokenRecord::default() }.into()
}
