//! Reads and changes configs and modes. Their scope is the call's subject, which may be a context or empty.

use std::collections::BTreeSet;

use flowstone_types::AclOperation::{AlterConfigs, Delete, Describe};
use serde_json::json;

use crate::access::Question;
use crate::body::too_large;
use crate::decide::{Change, Deciding, Decision, Step, Stop};
use crate::json;
use crate::limits::SETTING_BYTES_MAX;
use crate::record::{self, Key, Record};
use crate::response::{ApiError, code};
use crate::settings::{Config, LEVEL, Mode, UNSUPPORTED, is_turned_on};
use crate::subject::{self, GLOBAL_SCOPE};
use crate::table::has_prefix;

impl Deciding<'_> {
    pub fn get_config(&self) -> Step<Decision> {
        let scope = &self.call.subject;
        self.require(Describe, scope)?;
        let config = self.shown_config(self.call.query.is("defaultToGlobal"));
        let message =
            || format!("Subject '{scope}' does not have subject-level compatibility configured");
        Ok(Decision::json(&config.ok_or_else(|| ApiError::new(code::NO_CONFIG, message()))?))
    }

    pub fn set_config(&self, update: &Config) -> Step<Decision> {
        let scope = &*self.call.subject;
        let old = self.table.configs.get(scope);
        self.require_setting(old.is_some())?;
        self.require_writable()?;
        let mut config = old.map_or_default(|it| (**it).clone());
        for (name, value) in update {
            let is_unsupported = UNSUPPORTED.contains(&&**name);
            if is_unsupported && is_turned_on(name, value) && config.get(name) != Some(value) {
                return Err(ApiError::unsupported(&format!("the config {name}")).into());
            }
            if value.is_null() || (is_unsupported && !is_turned_on(name, value)) {
                config.remove(name);
            } else {
                config.insert(name.clone(), value.clone());
            }
        }
        // Karapace cannot read a config without a level, and Confluent's registry would take it for BACKWARD.
        let inherited = self.table.configs_of(scope).level().0;
        let setting =
            config.entry(LEVEL).or_insert_with(|| inherited.into()).as_str().map(str::to_owned);
        if json::bytes(&config).len() > SETTING_BYTES_MAX {
            return Err(too_large("The config", SETTING_BYTES_MAX).into());
        }
        let mut shown = config.clone();
        shown.remove(LEVEL);
        shown.insert("compatibility".to_owned(), json!(setting));
        let change = Change { setting, ..self.change(AlterConfigs) };
        self.write(Decision::json(&shown), vec![record::config(scope, config)], change)
    }

    pub fn delete_config(&self) -> Step<Decision> {
        let scope = &*self.call.subject;
        self.require(AlterConfigs, scope)?;
        let old = self.shown_config(false).ok_or_else(|| ApiError::subject_not_found(scope))?;
        self.require_writable()?;
        let records = self.table.tombstones(&Key::Config(scope.into()));
        self.write(Decision::json(&old), records, self.change(AlterConfigs))
    }

    /// The scope's own config, or all that applies to it. It always has a level.
    fn shown_config(&self, inherits: bool) -> Option<Config> {
        let configs = self.table.configs_of(&self.call.subject);
        let own = self.table.configs.get(&*self.call.subject).map(|it| (**it).clone());
        let mut config = if inherits || self.is_global() { configs.merged() } else { own? };
        config.insert(LEVEL.to_owned(), configs.level().0.into());
        Some(config)
    }

    pub fn get_mode(&self) -> Step<Decision> {
        let scope = &self.call.subject;
        self.require(Describe, scope)?;
        let message = || format!("Subject '{scope}' does not have subject-level mode configured");
        let mode = self.shown_mode(self.call.query.is("defaultToGlobal"));
        Ok(mode_response(mode.ok_or_else(|| ApiError::new(code::NO_MODE, message()))?))
    }

    pub fn set_mode(&self, mode: Mode) -> Step<Decision> {
        let scope = &*self.call.subject;
        self.require_setting(self.table.modes.contains_key(scope))?;
        let begins_import = mode == Mode::Import && self.table.mode_of(scope) != Mode::Import;
        let mut records = if begins_import && !self.call.query.is("force") {
            self.clearing()?
        } else {
            Vec::new()
        };
        let setting = Some(mode.name().to_owned());
        let is_permanent = !records.is_empty();
        records.push(record::mode(scope, mode));
        self.write(
            mode_response(mode),
            records,
            Change { setting, is_permanent, ..self.change(AlterConfigs) },
        )
    }

    /// An import begins without versions. The records delete the soft-deleted versions of the scope permanently.
    fn clearing(&self) -> Step<Vec<Record>> {
        let scope = &*self.call.subject;
        let mut subjects =
            self.subjects_with_prefix(if scope == GLOBAL_SCOPE { ":*:" } else { scope })?;
        subjects.retain(|(subject, _)| self.is_context() || *subject == scope);
        if subjects.iter().any(|(_, versions)| versions.iter().any(|it| !it.is_deleted)) {
            let message =
                "Cannot import since found existing subjects. Delete them, or set force=true.";
            return Err(ApiError::not_permitted(message).into());
        }
        let names: BTreeSet<_> = subjects.iter().map(|(subject, _)| *subject).collect();
        self.may_each(Delete, &names)?;
        // The errors do not name the subjects, which may be hidden.
        let unnamed = |stop| match stop {
            Stop::Denied(question, ApiError { code, .. }) => {
                let message = "The user is not authorized: an import deletes the soft-deleted subjects permanently, \
                               which needs Delete on their topics. Set force=true to keep them.";
                Stop::Denied(question, ApiError::new(code, message))
            }
            Stop::Error(ApiError { code, .. }) => {
                let message = "One or more references exist to soft-deleted versions, which an import deletes \
                               permanently. Set force=true to keep them.";
                ApiError::new(code, message).into()
            }
            other => other,
        };
        let mut deleted = Vec::new();
        for (subject, versions) in subjects {
            self.require(Delete, subject).map_err(unnamed)?;
            for it in versions.iter().rev() {
                self.require_unreferenced(subject, it.number, true, |it| names.contains(it))
                    .map_err(unnamed)?;
                deleted.push((subject, it.number));
            }
        }
        Ok(if deleted.is_empty() { Vec::new() } else { self.purge(None, deleted) })
    }

    pub fn delete_mode(&self) -> Step<Decision> {
        let scope = &*self.call.subject;
        self.require(AlterConfigs, scope)?;
        self.work(0)?;
        let is_recursive = self.call.query.is("recursive") && self.is_context();
        let old =
            self.shown_mode(is_recursive).ok_or_else(|| ApiError::subject_not_found(scope))?;
        let mut scopes = vec![scope];
        if is_recursive {
            scopes.extend(
                self.table
                    .modes
                    .keys()
                    .map(|it| &**it)
                    .filter(|it| *it != scope && has_prefix(it, scope)),
            );
            if let Some(at) = self.may_each(AlterConfigs, &scopes)?.iter().position(|may| !may) {
                let message = "The user is not authorized: recursive=true needs AlterConfigs on the topic of each subject with a mode.";
                let question = Question::new(AlterConfigs, scopes[at]);
                return Err(Stop::Denied(question, ApiError::new(code::FORBIDDEN, message)));
            }
        }
        let records =
            scopes.into_iter().flat_map(|it| self.table.tombstones(&Key::Mode(it.into())));
        self.write(mode_response(old), records.collect(), self.change(AlterConfigs))
    }

    fn shown_mode(&self, inherits: bool) -> Option<Mode> {
        let scope = &*self.call.subject;
        if inherits || self.is_global() {
            Some(self.table.mode_of(scope))
        } else {
            self.table.modes.get(scope).copied()
        }
    }

    /// The checks before a config or mode is written. A full table still takes global settings, and changes of existing ones.
    fn require_setting(&self, exists: bool) -> Step<()> {
        self.require(AlterConfigs, &self.call.subject)?;
        self.work(0)?;
        if !exists && !self.is_global() {
            subject::check_scope(&self.call.subject)?;
            self.require_memory()?;
        }
        Ok(())
    }

    /// Whether the scope always has a config and a mode.
    fn is_global(&self) -> bool {
        matches!(&*self.call.subject, "" | GLOBAL_SCOPE)
    }

    fn is_context(&self) -> bool {
        subject::split(&self.call.subject).1.is_empty()
    }
}

fn mode_response(mode: Mode) -> Decision {
    Decision::json(&json!({"mode": mode.name()}))
}
