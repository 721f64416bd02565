//! AlterUserScramCredentials (key 51): sets and deletes SCRAM credentials (KIP-554).

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use crate::cluster::controller_calls::decide;
use flowstone_audit::Change;
use flowstone_base::refusal::Refusal;
use flowstone_controller::{
    ApiError, ScramDeletion, ScramMechanism, ScramUpsertion, alter_user_scram_credentials,
};
use flowstone_security::audit::changes::{change, listed};
use flowstone_tls::check_secret;
use flowstone_tls::scram::{Credential, Mechanism};
use flowstone_wire::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use flowstone_wire::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use flowstone_wire::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
};
use flowstone_wire::{ErrorCode, string};
use std::collections::{BTreeSet, HashMap};
use std::num::NonZeroU32;

impl Respond for AlterUserScramCredentialsRequest {
    /// Answers for each user.
    async fn respond(
        request: Self,
        Call { broker, .. }: Call<'_>,
    ) -> AlterUserScramCredentialsResponse {
        let is_taken = |asked: &ScramCredentialUpsertion| check_secret(&asked.salted_password);
        if let Err(why) = request.upsertions.iter().try_for_each(is_taken) {
            let refusal = Refusal::new(ErrorCode::UnacceptableCredential, why.to_string());
            return refuse_all(&request, 0, &refusal);
        }
        let deletions = request.deletions.iter().map(|asked| ScramDeletion {
            user: asked.name.to_string(),
            mechanism: asked.mechanism,
        });
        let deletions: Vec<_> = deletions.collect();
        let upsertions: Vec<_> = request.upsertions.iter().map(upsertion).collect();
        let users = deletions.iter().map(|asked| &asked.user);
        let users: BTreeSet<String> =
            users.chain(upsertions.iter().map(|asked| &asked.user)).cloned().collect();
        let decided = decide(broker, move |image, _| {
            alter_user_scram_credentials(image, &deletions, &upsertions)
        });
        let results = match decided.await {
            Ok(answers) => {
                answers.into_iter().map(|(user, altered)| result(user, altered)).collect()
            }
            Err(refusal) => users.into_iter().map(|user| refused(user, &refusal)).collect(),
        };
        AlterUserScramCredentialsResponse::default().with_results(results)
    }
}

impl Handler for AlterUserScramCredentialsRequest {
    const REFUSED: Option<Refused<Self>> = Some(refuse_all);
    const CHANGES: Option<Changes<Self>> = Some(changes);

    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn errors(response: &AlterUserScramCredentialsResponse) -> impl Iterator<Item = i16> {
        response.results.iter().map(|user| user.error_code)
    }
}

/// The client has salted the password. The keys are calculated here.
fn upsertion(asked: &ScramCredentialUpsertion) -> ScramUpsertion {
    let mechanism = match ScramMechanism::from_number(asked.mechanism) {
        Some(ScramMechanism::Sha512) => Mechanism::Sha512,
        Some(ScramMechanism::Sha256) | None => Mechanism::Sha256, // An unknown one is refused.
    };
    // So is a number of iterations that is out of range.
    let iterations = u32::try_from(asked.iterations).ok().and_then(NonZeroU32::new);
    let iterations = iterations.unwrap_or(NonZeroU32::MIN);
    let credential =
        Credential::of_salted(mechanism, &asked.salted_password, &asked.salt, iterations);
    ScramUpsertion {
        user: asked.name.to_string(),
        mechanism: asked.mechanism,
        iterations: asked.iterations,
        salt: credential.salt.into(),
        stored_key: credential.stored_key.into(),
        server_key: credential.server_key.into(),
    }
}

fn result(user: String, altered: Result<(), ApiError>) -> AlterUserScramCredentialsResult {
    match altered {
        Ok(()) => AlterUserScramCredentialsResult::default()
            .with_user(string(user))
            .with_error_message(None),
        Err(error) => refused(user, &error.into()),
    }
}

fn refused(user: String, refusal: &Refusal) -> AlterUserScramCredentialsResult {
    AlterUserScramCredentialsResult::default()
        .with_user(string(user))
        .with_error_code(refusal.code as i16)
        .with_error_message(Some(string(refusal.text())))
}

fn refuse_all(
    request: &AlterUserScramCredentialsRequest,
    _: i16,
    refusal: &Refusal,
) -> AlterUserScramCredentialsResponse {
    let deleted = request.deletions.iter().map(|asked| &asked.name);
    let users: BTreeSet<_> =
        deleted.chain(request.upsertions.iter().map(|asked| &asked.name)).collect();
    let results = users.into_iter().map(|user| refused(user.to_string(), refusal));

    AlterUserScramCredentialsResponse::default().with_results(results.collect())
}

fn changes(
    request: &AlterUserScramCredentialsRequest,
    response: &AlterUserScramCredentialsResponse,
) -> Vec<Change> {
    let set = request.upsertions.iter().map(|it| (&it.name, "set", it.mechanism));
    let removed = request.deletions.iter().map(|it| (&it.name, "remove", it.mechanism));
    let mut all: HashMap<&str, Vec<String>> = HashMap::new();
    for (user, verb, by) in set.chain(removed) {
        all.entry(user).or_default().push(format!("{verb} {}", mechanism(by)));
    }
    let users = response.results.iter().map(|result| {
        let details = listed(all.get(&*result.user).into_iter().flatten().cloned());
        change("USER", &result.user, Some(&details), result.error_code)
    });
    users.collect()
}

fn mechanism(number: i8) -> &'static str {
    match ScramMechanism::from_number(number) {
        Some(ScramMechanism::Sha256) => "SCRAM-SHA-256",
        Some(ScramMechanism::Sha512) => "SCRAM-SHA-512",
        None => "an unknown mechanism",
    }
}
