//! Finds the restored topics whose records name schemas that the cluster's registry lacks under the same ids.

use flowstone_batch::{Limits, batches, records};
use flowstone_client::Network;
use flowstone_client::mirror::{REGISTRY_OWNER, SCHEMAS};
use flowstone_mirror::Subjects;
use flowstone_plan::{Difference, Subject};

use super::Target;
use super::check::Plan;
use crate::{CommandError, Segments, abridged};

impl<N: Network> Target<'_, N> {
    /// A row that needs consent for each such topic.
    pub(super) async fn wrong_schemas(
        &mut self,
        plans: &[Plan<'_>],
    ) -> Result<Vec<Difference>, CommandError> {
        let manifest = self.manifest;
        let newest = manifest.topics.iter().rfind(|(_, topic)| topic.name == SCHEMAS);
        let gets_schemas = plans.iter().any(|it| it.name == SCHEMAS);
        let is_needed = !gets_schemas && plans.iter().any(Plan::takes_records);
        let Some((generation, original)) = newest.filter(|_| is_needed) else {
            return Ok(Vec::new());
        };
        self.retry(async |cluster| cluster.refresh(None).await).await?;
        if !self.cluster.topics().contains_key(SCHEMAS)
            || self.has_original(original, SCHEMAS).await?
            || self.has_same_offsets(original).await.unwrap_or(false)
        {
            return Ok(Vec::new());
        }
        let ours = self.subjects_in_backup(*generation).await;
        let theirs = match self.retry(async |cluster| Subjects::read(cluster).await).await {
            Err(error) if error.may_pass() => return Err(error.into()),
            theirs => theirs.unwrap_or_default(),
        };
        let differing = ours.topics_that_differ(&theirs);
        let differs = |it: &&Plan<'_>| it.takes_records() && differing.contains(&*it.topic.name);
        let names: Vec<String> =
            plans.iter().filter(differs).map(|it| it.name.to_owned()).collect();
        if !names.is_empty() {
            self.host.warn(format!(
                "this cluster already has {SCHEMAS}, whose ids name other schemas. Consumers would misread these topics: {}. To restore the schemas, stop the producers, set the config {REGISTRY_OWNER}=false of {SCHEMAS}, delete that topic, and restore it too",
                abridged(&names)
            ));
        }
        let why = "the cluster's registry has other schemas";
        Ok(names.iter().map(|name| Difference::unknown(name, Subject::All, why)).collect())
    }

    /// It leaves out what cannot be read: a damaged `_schemas` must not prevent the restore of other topics.
    async fn subjects_in_backup(&self, generation: u32) -> Subjects {
        let mut subjects = Subjects::default();
        let mut segments = Segments::new(self.archive, self.manifest);
        let limits = Limits::default();
        for key in self.manifest.keys_of(generation) {
            segments.add(key, 0);
            while let Some(segment) = segments.read(key).await {
                let all = segment.map_or_default(|it| it.batches);
                for (_, _, batch) in batches(&all).map_while(Result::ok) {
                    let batch = all.slice_ref(batch);
                    for record in
                        records(&batch, &limits).into_iter().flatten().map_while(Result::ok)
                    {
                        subjects.add(&record.key.unwrap_or_default(), record.value.as_deref());
                    }
                }
            }
        }
        subjects
    }
}
