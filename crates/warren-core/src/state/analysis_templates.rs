//! The analysis templates of the cluster, and the services that use them.

use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::objects::event::{AnalysisTemplateChange, EventKind};
use crate::objects::service::Actor;
use crate::spec::{
    ANALYSIS_TEMPLATES_MAX, AnalysisTemplate, FieldError, MetricName, MetricSettings, ServiceSpec,
    UpdateSettings,
};
use imbl::OrdMap;
use std::sync::Arc;

/// All templates, by name.
type Templates = OrdMap<MetricName, Arc<AnalysisTemplate>>;

impl State {
    /// All analysis templates, by name.
    pub fn analysis_templates(&self) -> impl Iterator<Item = &Arc<AnalysisTemplate>> {
        self.stored.analysis_templates.values()
    }

    /// One analysis template.
    #[must_use]
    pub fn analysis_template(&self, name: &MetricName) -> Option<&Arc<AnalysisTemplate>> {
        self.stored.analysis_templates.get(name)
    }

    /// The services that use an analysis template, including those whose queued update does.
    #[must_use]
    pub fn users_of_template(&self, name: &MetricName) -> Vec<&ServiceSpec> {
        let uses = |spec: &&ServiceSpec| {
            spec.update.analysis.metrics.templates.iter().any(|used| used.name == *name)
        };
        let services = self.services().filter(|service| !service.deleting);
        let specs = services.filter_map(|service| {
            let queued = service.queued.iter().map(|queued| &queued.spec);
            std::iter::once(&service.spec).chain(queued).find(uses)
        });
        specs.collect()
    }

    /// The update settings of a service, with its templates expanded into their metrics.
    ///
    /// # Errors
    /// A template does not exist, or its metrics do not fit the service.
    pub fn with_templates(&self, spec: &ServiceSpec) -> Result<UpdateSettings, Rejection> {
        let expanded = expand(&self.stored.analysis_templates, &spec.update);
        expanded.map_err(|error| Rejection::Unfit(format!("analysis.{error}")))
    }

    /// Expands the templates into their metrics. They were validated when the service was changed.
    pub(super) fn expand_templates(&self, update: &mut UpdateSettings) {
        if let Ok(expanded) = expand(&self.stored.analysis_templates, update) {
            *update = expanded;
        }
    }

    pub(super) fn change_analysis_template(
        &mut self,
        now: Now,
        name: MetricName,
        template: Option<AnalysisTemplate>,
        by: Actor,
    ) -> Result<Applied, Rejection> {
        let existing = self.analysis_template(&name);
        let change = match (existing, &template) {
            (None, None) => return Err(Rejection::NoAnalysisTemplate(name)),
            (Some(existing), Some(template)) if **existing == *template => {
                return Ok(Applied::Done);
            }
            (None, Some(_)) => AnalysisTemplateChange::Created,
            (Some(_), Some(_)) => AnalysisTemplateChange::Changed,
            (Some(_), None) => AnalysisTemplateChange::Deleted,
        };

        let mut templates = self.stored.analysis_templates.clone();
        match template {
            Some(template) => templates.insert(name.clone(), Arc::new(template)),
            None => templates.remove(&name),
        };
        Rejection::limit("analysis templates", templates.len(), ANALYSIS_TEMPLATES_MAX)?;

        // Refuse a change that breaks a service's settings, or its next rollout would lose its
        // thresholds.
        for spec in self.users_of_template(&name) {
            if let Err(error) = expand(&templates, &spec.update) {
                return Err(Rejection::AnalysisTemplateInUse {
                    name,
                    service: spec.name.clone(),
                    why: error.to_string(),
                });
            }
        }

        self.stored.analysis_templates = templates;
        self.record(now, EventKind::AnalysisTemplate { name, by, change });
        Ok(Applied::Done)
    }
}

/// The settings with `templates` expanded into their metrics. The service's own metrics take
/// precedence.
fn expand(templates: &Templates, update: &UpdateSettings) -> Result<UpdateSettings, FieldError> {
    let metrics = &update.analysis.metrics;
    if metrics.templates.is_empty() {
        return Ok(update.clone());
    }

    let mut expanded = MetricSettings { templates: Vec::new(), ..metrics.clone() };
    for (i, reference) in metrics.templates.iter().enumerate() {
        let field = format!("templates[{i}]");
        let template = templates.get(&reference.name).ok_or_else(|| {
            let problem = format!("there is no analysis template {}", reference.name);
            FieldError::new(field.clone(), problem)
        })?;

        let checks = template.checks_for(reference).map_err(|error| error.within(&field))?;
        for check in checks {
            if expanded.named(&check.name).is_none() {
                expanded.checks.push(check);
            }
        }
    }

    let mut update = update.clone();
    update.analysis.metrics = expanded;
    update.check().map_err(|error| {
        FieldError::new("templates", format!("they do not fit the other settings: {error}"))
    })?;
    Ok(update)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Command;
    use crate::spec::{MetricCheck, TemplateUse};
    use crate::state::tests::Feed;
    use std::collections::BTreeMap;

    fn name(text: &str) -> MetricName {
        MetricName::parse(text).unwrap()
    }

    fn change(template: Option<AnalysisTemplate>) -> Command {
        let (name, template) = (name("jobs"), template.map(Box::new));
        Command::ChangeAnalysisTemplate { name, template, by: Actor::named("ann") }
    }

    /// A template with these metrics, whose queries need the name of a queue.
    fn jobs(metrics: &[&str]) -> AnalysisTemplate {
        let query = "sum(jobs_waiting{queue=\"{{args.queue}}\"})";
        let check =
            |metric: &&str| MetricCheck::new(name(metric), "scrape".parse().unwrap(), query.into());
        let args = BTreeMap::from([(name("queue"), String::new())]);
        AnalysisTemplate { name: name("jobs"), args, checks: metrics.iter().map(check).collect() }
    }

    /// A service that uses the template, and rolls back if 100 jobs wait.
    fn service() -> ServiceSpec {
        let mut spec = crate::spec::tests::service("web", 3);
        let args = BTreeMap::from([(name("queue"), "mail".to_owned())]);
        let metrics = &mut spec.update.analysis.metrics;
        metrics.templates = vec![TemplateUse { name: name("jobs"), args }];
        metrics.triggers = vec![crate::spec::RollbackTrigger {
            when: "waiting > 100".parse().unwrap(),
            window: crate::spec::RollbackTrigger::WINDOW,
            action: crate::spec::TriggerAction::Gradual,
        }];
        spec
    }

    #[test]
    fn template_change_that_breaks_a_service_is_rejected() {
        let mut feed = Feed::cluster();
        assert!(matches!(feed.apply(change(None)), Err(Rejection::NoAnalysisTemplate(_))));
        let by = Actor::named("ann");
        let create = Command::CreateService { spec: Box::new(service()), by };
        let refused = feed.apply(create.clone()).unwrap_err().to_string();
        assert!(refused.contains("no analysis template jobs"), "{refused}");
        feed.apply(change(Some(jobs(&["waiting", "failed"])))).unwrap();
        feed.apply(create).unwrap();

        let web = feed.state.services().next().unwrap();
        let live = web.rollout.clone().unwrap();
        let metrics = &live.settings.analysis.metrics;
        assert_eq!(metrics.checks.len(), 2);
        assert_eq!(metrics.checks[0].query, "sum(jobs_waiting{queue=\"mail\"})");
        let kept = &web.spec.update.analysis.metrics;
        assert_eq!(
            (kept.checks.len(), kept.templates.len()),
            (0, 1),
            "the next one expands it again"
        );

        feed.apply(change(Some(jobs(&["waiting"])))).unwrap();
        for needed in [None, Some(jobs(&["failed"]))] {
            let refused = feed.apply(change(needed)).unwrap_err();
            assert!(matches!(refused, Rejection::AnalysisTemplateInUse { .. }), "{refused}");
        }
        let user = feed.state.services().next().unwrap().id;
        feed.apply(Command::DeleteService { service: user, by: Actor::named("ann") }).unwrap();
        feed.apply(change(None)).unwrap();
        assert_eq!(feed.state.analysis_templates().count(), 0);
    }

    #[test]
    fn a_cluster_has_a_limited_number_of_templates() {
        let mut feed = Feed::cluster();
        let mut create = |i: usize| {
            let name = name(&format!("jobs_{i}"));
            let template = Box::new(AnalysisTemplate { name: name.clone(), ..jobs(&["waiting"]) });
            let (template, by) = (Some(template), Actor::named("ann"));
            feed.apply(Command::ChangeAnalysisTemplate { name, template, by })
        };
        (0..ANALYSIS_TEMPLATES_MAX).for_each(|i| drop(create(i).unwrap()));
        let refused = create(ANALYSIS_TEMPLATES_MAX).unwrap_err();
        assert!(matches!(refused, Rejection::TooMany { .. }), "{refused}");
    }
}
