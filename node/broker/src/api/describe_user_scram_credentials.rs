//! DescribeUserScramCredentials (key 50): which users have SCRAM credentials, without the keys (KIP-554).

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use flowstone_base::refusal::Refusal;
use flowstone_controller::{DescribedScram, describe_user_scram_credentials};
use flowstone_wire::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use flowstone_wire::messages::{
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
};
use flowstone_wire::string;
use std::iter::once;

impl Respond for DescribeUserScramCredentialsRequest {
    /// Describes the named users, or all.
    async fn respond(
        request: Self,
        Call { shard, .. }: Call<'_>,
    ) -> DescribeUserScramCredentialsResponse {
        let image = &shard.view.image();
        let asked = request.users.iter().flatten().map(|user| user.name.to_string());
        let described = describe_user_scram_credentials(image, &asked.collect::<Vec<_>>());
        let results = described.into_iter().map(|(user, described)| {
            let result = DescribeUserScramCredentialsResult::default().with_user(string(user));
            match described.map_err(Refusal::from) {
                Ok(credentials) => {
                    result.with_error_message(None).with_credential_infos(infos(&credentials))
                }
                Err(refusal) => result
                    .with_error_code(refusal.code as i16)
                    .with_error_message(Some(string(refusal.text()))),
            }
        });
        DescribeUserScramCredentialsResponse::default()
            .with_error_message(None)
            .with_results(results.collect())
    }
}

impl Handler for DescribeUserScramCredentialsRequest {
    const REFUSED: Option<Refused<Self>> = Some(refused);
    const CHANGES: Option<Changes<Self>> = None;

    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn errors(response: &DescribeUserScramCredentialsResponse) -> impl Iterator<Item = i16> {
        once(response.error_code).chain(response.results.iter().map(|user| user.error_code))
    }
}

fn infos(credentials: &DescribedScram) -> Vec<CredentialInfo> {
    let info = |(mechanism, iterations): &(flowstone_controller::ScramMechanism, i32)| {
        CredentialInfo::default().with_mechanism(mechanism.number()).with_iterations(*iterations)
    };
    credentials.iter().map(info).collect()
}

fn refused(
    _: &DescribeUserScramCredentialsRequest,
    _: i16,
    refusal: &Refusal,
) -> DescribeUserScramCredentialsResponse {
    DescribeUserScramCredentialsResponse::default()
        .with_error_code(refusal.code as i16)
        .with_error_message(Some(string(refusal.text())))
}
