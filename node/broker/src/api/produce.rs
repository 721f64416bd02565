//! Produce (key 0). node/shard has the handler.

use super::handler::{Call, Changes, Fetching, Handler, Questions, Refused, Serve};
use flowstone_shard::connections::replies::Pending;
use flowstone_shard::handlers::{produce, produce_errors, produce_registry};
use flowstone_types::AclOperation;
use flowstone_wire::messages::{ProduceRequest, ProduceResponse};

impl Serve for ProduceRequest {
    async fn serve(request: Self, call: Call<'_>, _: Fetching<'_>) -> Pending {
        produce::serve(request, call.on_shard()).await
    }
}

impl Handler for ProduceRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    fn questions<'a>(request: &'a Self, ask: &mut Questions<'a>) {
        if produce_registry::find(request).is_some() {
            return ask.cluster(AclOperation::ClusterAction);
        }
        if let Some(id) = request.transactional_id.as_ref().filter(|id| !id.is_empty()) {
            ask.transactional_id(AclOperation::Write, id);
        }
        for topic in &request.topic_data {
            ask.topic_or_id(AclOperation::Write, &topic.name, topic.topic_id);
        }
    }

    fn errors(response: &ProduceResponse) -> impl Iterator<Item = i16> {
        produce_errors::errors(response)
    }
}
