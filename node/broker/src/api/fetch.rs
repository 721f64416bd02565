//! Fetch (key 1). node/shard has the handler.

use super::handler::{Call, Changes, Fetching, Handler, Questions, Refused, Serve};
use flowstone_shard::connections::replies::Pending;
use flowstone_shard::handlers::fetch;
use flowstone_wire::messages::{FetchRequest, FetchResponse};

impl Serve for FetchRequest {
    async fn serve(request: Self, call: Call<'_>, fetching: Fetching<'_>) -> Pending {
        fetch::serve(request, call.on_shard(), fetching).await
    }
}

impl Handler for FetchRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions(_: &Self, _: &mut Questions<'_>) {
        // The session knows the partitions, so `fetch::read` has the questions answered.
    }

    fn errors(response: &FetchResponse) -> impl Iterator<Item = i16> {
        fetch::errors(response)
    }
}
