//! `flowstone tokens`: what kafka-delegation-tokens does (KIP-48).

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Subcommand;
use flowstone_wire::messages::create_delegation_token_request::CreatableRenewers;
use flowstone_wire::messages::describe_delegation_token_response::DescribedDelegationToken;
use flowstone_wire::messages::{
    CreateDelegationTokenRequest, DescribeDelegationTokenRequest, ExpireDelegationTokenRequest,
    RenewDelegationTokenRequest,
};
use flowstone_wire::{ErrorCode, string};
use serde_json::json;

use super::change::{Confirm, report};
use crate::client::Cluster;
use crate::failure::{Failure, check};
use crate::output::{Table, done, time_text};
use crate::{Common, units};

const CREATE_EXAMPLES: &str = "\
Examples:
  flowstone tokens create
  flowstone tokens create --max-lifetime 2d --renewer scheduler

The token's id is the SCRAM user name, and its HMAC is the password. Only this command prints the HMAC.";
const RENEW_EXAMPLES: &str = "\
Examples:
  flowstone tokens renew MkU3OEVBNTcwNTJENDM2Qg --for 12h";
const EXPIRE_EXAMPLES: &str = "\
Examples:
  flowstone tokens expire MkU3OEVBNTcwNTJENDM2Qg";

/// `flowstone tokens`.
#[derive(Subcommand, Debug)]
pub enum Tokens {
    /// Create a token for the authenticated user
    #[command(after_help = CREATE_EXAMPLES)]
    Create {
        /// The token cannot be renewed beyond this time. Default: the broker's delegation.token.max.lifetime.ms
        #[arg(long, value_name = "TIME", value_parser = units::duration)]
        max_lifetime: Option<Duration>,
        /// Another user who may renew and expire the token
        #[arg(long, value_name = "USER")]
        renewer: Vec<String>,
    },
    /// List the tokens that the user may see
    List,
    /// Let a token expire later
    #[command(after_help = RENEW_EXAMPLES)]
    Renew {
        /// The token's id
        #[arg(allow_hyphen_values = true)]
        id: String,
        /// The time from now. Default: the broker's delegation.token.expiry.time.ms
        #[arg(long = "for", value_name = "TIME", value_parser = units::duration)]
        period: Option<Duration>,
    },
    /// Let a token expire now
    #[command(after_help = EXPIRE_EXAMPLES)]
    Expire {
        /// The token's id
        #[arg(allow_hyphen_values = true)]
        id: String,
        #[command(flatten)]
        confirm: Confirm,
    },
}

impl Tokens {
    /// Does it.
    pub fn run(self, common: &Common) -> anyhow::Result<()> {
        let cluster = &mut common.connect()?;
        match self {
            Self::Create { max_lifetime, renewer } => {
                create(common, cluster, max_lifetime, &renewer)
            }
            Self::List => Ok(table(&all(cluster)?).print(common.json)?),
            Self::Renew { id, period } => {
                let request =
                    RenewDelegationTokenRequest::default().with_hmac(find(cluster, &id)?.hmac);
                let response =
                    cluster.call_any(|_| request.with_renew_period_ms(millis(period)))?;
                check(|| format!("token {id}"), response.error_code, None)?;
                let expires = time_text(response.expiry_timestamp_ms).unwrap_or_default();
                let answer = json!({ "id": id, "expires": expires });
                Ok(done(common.json, &answer, format_args!("{id} expires at {expires}"))?)
            }
            Self::Expire { id, confirm } => {
                let token = find(cluster, &id)?;
                let rows = table(std::slice::from_ref(&token));
                if confirm.ask(&rows, "Clients can no longer authenticate with this token.")? {
                    let request = ExpireDelegationTokenRequest::default().with_hmac(token.hmac);
                    let response = cluster.call_any(|_| request.with_expiry_time_period_ms(-1))?;
                    check(|| format!("token {id}"), response.error_code, None)?;
                }
                report(common, confirm.dry_run, &rows, ("Tokens", "expired"))
            }
        }
    }
}

/// -1 asks for the broker's default.
fn millis(time: Option<Duration>) -> i64 {
    time.map_or(-1, |time| i64::try_from(time.as_millis()).unwrap_or(i64::MAX))
}

fn create(
    common: &Common,
    cluster: &mut Cluster,
    max_lifetime: Option<Duration>,
    renewers: &[String],
) -> anyhow::Result<()> {
    let renewers = renewers.iter().map(|user| {
        let name = string(user.strip_prefix("User:").unwrap_or(user));
        CreatableRenewers::default().with_principal_type(string("User")).with_principal_name(name)
    });
    let request = CreateDelegationTokenRequest::default()
        .with_renewers(renewers.collect())
        .with_max_lifetime_ms(millis(max_lifetime));
    let token = cluster.call_any(|version| {
        // Without an owner, the token is the sender's. Earlier versions have no such field.
        if version >= 3 {
            request.with_owner_principal_type(None).with_owner_principal_name(None)
        } else {
            request
        }
    })?;
    check(|| "a new token".to_owned(), token.error_code, None)?;
    let id = &*token.token_id;
    let hmac = BASE64_STANDARD.encode(&token.hmac);
    let expires = time_text(token.expiry_timestamp_ms).unwrap_or_default();
    let answer = json!({ "id": id, "hmac": hmac, "expires": expires });
    Ok(done(
        common.json,
        &answer,
        format_args!("id       {id}\nhmac     {hmac}\nexpires  {expires}"),
    )?)
}

fn all(cluster: &mut Cluster) -> Result<Vec<DescribedDelegationToken>, Failure> {
    let response =
        cluster.call_any(|_| DescribeDelegationTokenRequest::default().with_owners(None))?;
    check(|| "delegation tokens".to_owned(), response.error_code, None)?;
    Ok(response.tokens)
}

fn find(cluster: &mut Cluster, id: &str) -> Result<DescribedDelegationToken, Failure> {
    all(cluster)?.into_iter().find(|token| &*token.token_id == id).ok_or_else(|| Failure::Refused {
        what: format!("token {id}"),
        code: ErrorCode::DelegationTokenNotFound as i16,
        message: None,
    })
}

fn table(tokens: &[DescribedDelegationToken]) -> Table {
    let mut table = Table::new(&["id", "owner", "renewers", "issued", "expires", "max_lifetime"]);
    for it in tokens {
        let renewers =
            it.renewers.iter().map(|it| format!("{}:{}", it.principal_type, it.principal_name));
        table.push([
            json!(&*it.token_id),
            json!(format!("{}:{}", it.principal_type, it.principal_name)),
            json!(renewers.collect::<Vec<_>>()),
            json!(time_text(it.issue_timestamp)),
            json!(time_text(it.expiry_timestamp)),
            json!(time_text(it.max_timestamp)),
        ]);
    }
    table
}
