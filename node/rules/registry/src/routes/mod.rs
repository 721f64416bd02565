//! The routes of the REST API, one group in each file.

mod compatibility;
mod delete;
mod lists;
mod lookup;
mod read;
mod register;
mod settings;

use flowstone_formats::Format;
use serde_json::json;

use crate::call::Route;
use crate::decide::{Deciding, Decision, Step};

impl Deciding<'_> {
    pub fn route(&self) -> Step<Decision> {
        let constant = |value| Ok(Decision::json(&value).immutable(true));
        match &self.call.route {
            Route::Root => constant(json!({})),
            Route::ClusterId => {
                let clusters = json!({
                    "kafka-cluster": self.situation.cluster_id,
                    "schema-registry-cluster": "schema-registry",
                });
                constant(json!({"id": "", "scope": {"path": [], "clusters": clusters}}))
            }
            Route::ServerVersion => {
                constant(json!({"version": self.situation.server_version, "commitId": "flowstone"}))
            }
            Route::Types => constant(json!(Format::ALL.map(Format::name))),
            Route::Id(id) => self.get_id(*id, false),
            Route::IdText(id) => self.get_id(*id, true),
            Route::IdSubjects(id) => self.list_holders(*id, false),
            Route::IdVersions(id) => self.list_holders(*id, true),
            Route::Guid(guid) => self.get_guid(*guid),
            Route::GuidIds(guid) => self.list_ids(*guid),
            Route::Schemas => self.list_schemas(),
            Route::Subjects => self.list_subjects(),
            Route::Contexts => self.list_contexts(),
            Route::Versions => self.list_versions(),
            Route::Version(number) => self.get_version(*number, false),
            Route::VersionText(number) => self.get_version(*number, true),
            Route::Referrers(number) => self.list_referrers(*number),
            Route::WithMetadata => self.get_with_metadata(),
            Route::LookUp(posted) => self.look_up(posted),
            Route::Register(posted) => self.register(posted),
            Route::Compatibility(posted, number) => self.check_compatibility(posted, *number),
            Route::DeleteSubject => self.delete_subject(),
            Route::DeleteVersion(number) => self.delete_version(*number),
            Route::DeleteContext => self.delete_context(),
            Route::Config => self.get_config(),
            Route::SetConfig(update) => self.set_config(update),
            Route::DeleteConfig => self.delete_config(),
            Route::Mode => self.get_mode(),
            Route::SetMode(mode) => self.set_mode(*mode),
            Route::DeleteMode => self.delete_mode(),
        }
    }
}
