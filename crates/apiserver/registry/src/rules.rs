//! Evaluates rules in the Common Expression Language: those of custom definitions, and the validation of expressions in
//! definitions, admission policies and webhooks.
//!
//! Evaluation runs on separate threads, with a limit of concurrent evaluations and a cost limit for each, so that a
//! costly rule delays only writes of objects with rules. Compiled rules are kept while their resource is served.
//! Not here: the language (crates/api/cel), the other parts of a schema (apimachinery).

use std::sync::{Arc, OnceLock, Weak};

use admission::policies;
use apimachinery::Value;
use apimachinery::kinds::Resource;
use apimachinery::status::{FieldError, Status};
use apimachinery::structural::{definition, object};
use apimachinery::version::Release;
use apirequest::blocking::BlockingPool;
use cel::rules::{CompatibleRules, RuleSet};
use parking_lot::Mutex;

use crate::strategy::Extension;
use crate::{Part, Write};

/// Limit of concurrent validations of definitions. Objects do not wait for them, because one can take seconds.
const DEFINITIONS_MAX: usize = 2;
/// Limit of the work for keywords on the thread that serves requests: the breadth of the schema times the size of the
/// object.
const WORK_MAX: u64 = 1 << 27;

/// `None`: the schema has no rules.
type Compiled = Arc<OnceLock<Option<RuleSet>>>;

pub(crate) struct Rules {
    compiled: Mutex<Vec<(Weak<Resource>, Compiled)>>,
    pool: BlockingPool,
    definition_pool: BlockingPool,
    /// New expressions may use only what this release of Kubernetes has.
    oldest: Release,
}

impl Rules {
    pub(crate) fn new(pool: BlockingPool, oldest: Release) -> Rules {
        Rules {
            compiled: Mutex::default(),
            pool,
            oldest,
            definition_pool: BlockingPool::new(DEFINITIONS_MAX),
        }
    }

    /// Calls `validate` with the resource, the new and the old object. If the schema of a custom resource makes this
    /// costly, a blocking thread does it.
    pub(crate) async fn validate_keywords(
        &self,
        resource: &Arc<Resource>,
        new: &Value,
        old: &Value,
        validate: impl FnOnce(&Resource, &Value, &Value) -> Vec<FieldError> + Send + 'static,
    ) -> Result<Vec<FieldError>, Status> {
        let work = resource.custom.as_ref().map_or(0, |custom| custom.work(new));
        if work <= WORK_MAX {
            return Ok(validate(resource, new, old));
        }
        let (resource, new, old) = (resource.clone(), new.clone(), old.clone());
        self.pool.run(move || validate(&resource, &new, &old)).await
    }

    /// Adds the violations of a custom object, in the client's version, to `errors`. Violations that the write did not
    /// cause become warnings.
    pub(crate) async fn validate_object(
        &self,
        write: &Write<'_>,
        new: &Value,
        old: Option<&Value>,
        errors: &mut Vec<FieldError>,
    ) -> Result<(), Status> {
        let resource = write.resource;
        let Some(custom) = &resource.custom else { return Ok(()) };
        let compiled = self.compiled(resource);
        if compiled.get().is_some_and(Option::is_none) {
            return Ok(());
        }
        if !custom.schema().has_rules() {
            compiled.get_or_init(|| None);
            return Ok(());
        }
        if let Some(not_checked) = object::blocks_rules(errors) {
            errors.push(not_checked);
            return Ok(());
        }
        let (custom, new, old) = (custom.clone(), new.clone(), old.cloned());
        let found = self.pool.run(move || {
            let schema = custom.schema();
            let rules = compiled.get_or_init(|| RuleSet::new(schema, true)).as_ref();
            let verdict = rules.map(|rules| match &old {
                Some(old) => rules.update(schema, &new, old),
                None => rules.create(schema, &new),
            });
            verdict.unwrap_or_default()
        });
        let verdict = found.await?;
        errors.extend(verdict.errors);
        if let Some(notes) = write.notes {
            verdict.warnings.into_iter().for_each(|warning| notes.warn(warning));
        }
        Ok(())
    }

    /// Errors in the expressions of a CustomResourceDefinition, an admission policy or a webhook; other objects have
    /// none.
    pub(crate) async fn validate_definition(
        &self,
        stored: &Resource,
        part: Part,
        new: &Value,
        old: Option<&Value>,
    ) -> Result<Vec<FieldError>, Status> {
        let extension = Extension::of(stored);
        let configures_admission = extension == Extension::AdmissionExpressions && part == Part::Main;
        if extension != Extension::CustomResourceDefinition && !configures_admission {
            return Ok(Vec::new());
        }
        let (new, old, oldest) = (new.clone(), old.cloned(), self.oldest);
        if configures_admission {
            let plural = stored.plural.clone();
            return self
                .pool
                .run(move || policies::validate_definition(oldest, &plural, &new, old.as_ref()))
                .await;
        }
        self.definition_pool
            .run(move || match (part, &old) {
                (Part::Status, _) => definition::update_status(&new),
                (_, Some(old)) => definition::update(&new, old, &CompatibleRules(oldest)),
                (_, None) => definition::create(&new, &CompatibleRules(oldest)),
            })
            .await
    }

    fn compiled(&self, resource: &Arc<Resource>) -> Compiled {
        let mut all = self.compiled.lock();
        let known = all.iter().find(|(of, _)| std::ptr::eq(of.as_ptr(), Arc::as_ptr(resource)));
        if let Some((_, compiled)) = known {
            return compiled.clone();
        }
        all.retain(|(of, _)| of.strong_count() > 0);
        let compiled = Compiled::default();
        all.push((Arc::downgrade(resource), compiled.clone()));
        compiled
    }
}
