//! Measures metrics once for the stable version of a service, to catch a mistake in a query before
//! it holds up a rollout.

use super::{Api, lookup};
use crate::access::Principal;
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use warren_core::State;
use warren_core::analysis::checks::{
    Measurement, MetricQuery, Rule, Sample, Scrape, Source, TaskMetrics, TaskQuery, TaskWindow,
    Track, Window, assess, check_names, rules,
};
use warren_core::autoscale::NO_ROLLOUT;
use warren_core::command::Witnessed;
use warren_core::id::{NodeId, RevisionNumber, TaskId};
use warren_core::objects::service::Service;
use warren_core::objects::task::Task;
use warren_core::spec::{
    Analysis, FailureAction, FieldError, MetricCheck, MetricSettings, MetricSource, ServiceSpec,
    StepAnalysis, TemplateUse, UpdateSettings, profile,
};
use warren_core::time::ClusterTime;
use warren_core::units::Weight;
use warren_outbound::metric_server::MetricResponse;
use warren_wire::convert::text;
use warren_wire::status::{ApiError, Code};
use warren_wire::v1::{self, MetricVerdict};

/// The interval between two scrapes of a task. Rates are computed from the difference.
const SCRAPE_INTERVAL: Duration = Duration::from_secs(2);

/// The field of an update that has the metrics.
const FIELD: &str = "spec.analysis";
/// What to do if only the new version knows a metric.
const NEW_METRIC_HINT: &str = "if only the new version has this metric, add it with the next update, or write `on_error: continue` for it";

impl Api {
    /// Refuses an update that adds a metric which cannot be measured for the stable version.
    /// Metrics that the service had before are not measured, so that a server outage doesn't block
    /// updates. The same holds for optional metrics.
    pub(super) async fn try_new_metrics(
        &self,
        state: &State,
        service: &Service,
        spec: &ServiceSpec,
    ) -> Result<(), ApiError> {
        let Some(stable) = service.stable else { return Ok(()) };
        if spec.update == service.spec.update {
            return Ok(());
        }

        let old_rules = rules_of(state, &service.spec).unwrap_or_default();
        let is_known =
            |rule: &Rule| old_rules.iter().any(|old| is_same_metric(&old.check, &rule.check));
        let mut rules = rules_of(state, spec)?;
        // Also skip what can't be measured under the old spec: the running tasks may have no port
        // yet.
        rules.retain(|rule| {
            !is_optional(rule, &spec.update) && !is_known(rule) && rule.is_measured(&service.spec)
        });

        if let Some((node, task)) = self.ready_task(state, service, stable)
            && let Some(scrapes) = scrapes(service, &rules)
        {
            // Ignore an unresponsive node, which says nothing about the metrics.
            if let Ok(scrape) = self.node_access.read_metrics(node, task, &scrapes).await {
                check_names(&rules, &scrape).map_err(refuse)?;
            }
        }

        rules.retain(|rule| rule.check.source.is_server());
        let samples = self.query_servers(state, service, stable, &rules).await;
        for (rule, sample) in rules.iter().zip(samples) {
            if let Sample::Error(why) = sample {
                return Err(refuse(format!("{}: {why}", rule.check.name)));
            }
        }
        Ok(())
    }

    /// Authorizes and audits each secret that `spec` will send to a server that doesn't get it from
    /// `current` already.
    pub(super) async fn authorize_new_secrets(
        &self,
        principal: &Principal,
        state: &State,
        current: Option<&ServiceSpec>,
        spec: &ServiceSpec,
    ) -> Result<(), ApiError> {
        let checks = |spec: &ServiceSpec| {
            let checks = state.with_templates(spec).map(|update| update.analysis.metrics.checks);
            checks.into_iter().flatten().chain(spec.scale_check()).collect::<Vec<_>>()
        };

        let known = current.map(checks).unwrap_or_default();
        let mut new = checks(spec);
        new.retain(|new| {
            !known.iter().any(|old| old.source == new.source && old.secret == new.secret)
        });
        self.authorize_secrets(principal, state, &new).await
    }

    /// Authorizes and audits the secrets of `checks`, which their servers will learn.
    pub(super) async fn authorize_secrets(
        &self,
        principal: &Principal,
        state: &State,
        checks: &[MetricCheck],
    ) -> Result<(), ApiError> {
        for check in checks {
            let Some(secret) = &check.secret else { continue };
            self.may_use_secrets(principal, state, [secret])?;

            // Viewers read the audit log, and the URL's path may hold a credential.
            let source = check.source.to_string();
            let origin: Vec<_> = source.split(['/', '?']).take(3).collect();
            let detail = format!("sent to {}", origin.join("/"));
            self.audit(principal.actor(), Witnessed::SecretUse, secret.to_string(), detail).await?;
        }
        Ok(())
    }

    /// Measures the metrics of a template once.
    pub(super) async fn test_template(
        &self,
        principal: Principal,
        request: v1::TestAnalysisTemplateRequest,
    ) -> Result<v1::TestAnalysisTemplateResponse, ApiError> {
        let template = super::analysis_templates::parse(request.template)?;
        let args = request.args.into_iter().map(|(name, value)| Ok((text("args", &name)?, value)));
        let args = args.collect::<Result<_, FieldError>>()?;
        let checks = template.checks_for(&TemplateUse { name: template.name.clone(), args })?;
        let settings = MetricSettings { checks, ..MetricSettings::default() };
        let rules = rules(&settings, &StepAnalysis::Off);

        let state = self.linearizable_read().await?.state;
        let service = lookup::service(&state, &request.service_id)?;
        let name = &service.spec.name;
        let Some(stable) = service.stable else {
            let why = format!("service {name} has no stable version yet, which could be measured");
            return Err(ApiError::new(Code::FailedPrecondition, why));
        };

        let (window, last_scrape) = self.scrape_twice(&state, &service, stable, &rules).await?;
        self.authorize_secrets(&principal, &state, &settings.checks).await?;
        let mut responses = self.query_servers(&state, &service, stable, &rules).await.into_iter();

        let metrics = rules.iter().map(|rule| {
            if let Some(why) = service.spec.obstacle_to(&rule.check.source) {
                let error = Sample::Error(format!("{} {why}", rule.check.name));
                return render_result(rule, Some(&error));
            }
            let sample = match &rule.check.source {
                // There is one response per server rule, in order. Such a rule never has an
                // obstacle, so the return above skips none.
                MetricSource::Prometheus(_) | MetricSource::Webhook(_) => responses.next(),
                MetricSource::Scrape(_) => {
                    if let Some(scrape) = &last_scrape
                        && let Err(why) = check_names(std::slice::from_ref(rule), scrape)
                    {
                        Some(Sample::Error(why))
                    } else {
                        let until = ClusterTime::START.after(SCRAPE_INTERVAL);
                        let scrape_span = Window { until, length: rule.measuring.window };
                        Some(window.measure(&rule.check.query, Track::Stable, scrape_span))
                    }
                }
                MetricSource::Proxy | MetricSource::Container | MetricSource::Gpu => None,
            };
            render_result(rule, sample.as_ref())
        });
        Ok(v1::TestAnalysisTemplateResponse { metrics: metrics.collect() })
    }

    /// Scrapes a stable task twice. Returns all values, and those of the last scrape.
    async fn scrape_twice(
        &self,
        state: &State,
        service: &Service,
        stable: RevisionNumber,
        rules: &[Rule],
    ) -> Result<(TaskWindow, Option<TaskMetrics>), ApiError> {
        let mut window = TaskWindow::default();
        let mut last_scrape = None;
        let Some(scrapes) = scrapes(service, rules) else { return Ok((window, last_scrape)) };
        let (node, task) = self.ready_task(state, service, stable).ok_or_else(|| {
            let why = format!("service {} has no ready task to measure", service.spec.name);
            ApiError::new(Code::FailedPrecondition, why)
        })?;

        let second_scrape_at = ClusterTime::START.after(SCRAPE_INTERVAL);
        for at in [ClusterTime::START, second_scrape_at] {
            if at == second_scrape_at {
                sleep(SCRAPE_INTERVAL).await;
            }
            let scrape = self.node_access.read_metrics(node, task, &scrapes).await?;
            window.add(Track::Stable, scrape.clone(), at, SCRAPE_INTERVAL);
            last_scrape = Some(scrape);
        }
        Ok((window, last_scrape))
    }

    /// Queries the servers of these metrics, and returns one result per metric that has a server.
    /// An error contains the server's message, which only callers who may deploy can read.
    async fn query_servers(
        &self,
        state: &State,
        service: &Service,
        stable: RevisionNumber,
        rules: &[Rule],
    ) -> Vec<Sample> {
        let queries = rules.iter().filter(|rule| rule.check.source.is_server()).map(|rule| {
            let Rule { check, measuring, .. } = rule;
            let query = MetricQuery {
                rollout: NO_ROLLOUT,
                service: service.spec.name.clone(),
                revision: stable,
                track: Track::Stable,
                weight: Weight::ZERO,
                source: check.source.clone(),
                query: check.query.clone(),
                secret: check.secret.clone(),
                window: measuring.window,
            };
            self.manager.metric_client.query(state, query)
        });
        let queries: Vec<_> = queries.collect();
        join_all(queries).await.into_iter().map(MetricResponse::into_detailed_sample).collect()
    }

    /// A ready task of the stable version, and its node.
    fn ready_task(
        &self,
        state: &State,
        service: &Service,
        stable: RevisionNumber,
    ) -> Option<(NodeId, TaskId)> {
        let published = self.manager.published.borrow().clone()?;
        let is_ready = |task: &&Arc<Task>| {
            task.revision == stable && task.is_routable() && published.observed.is_ready(task.id)
        };
        state.tasks_of(service.id).find(is_ready).map(|task| (task.node, task.id))
    }
}

/// Whether the running version may lack a metric: its own `on_error` says so, or it comes from a
/// profile that does. The defaults of a profile say nothing about the metrics that a user adds.
fn is_optional(rule: &Rule, update: &UpdateSettings) -> bool {
    let of_profile = update.profile.map(|name| profile(name).analysis.metrics.checks);
    let is_of_profile =
        of_profile.unwrap_or_default().iter().any(|check| is_same_metric(check, &rule.check));
    let is_own = rule.check.measuring.on_error.is_some();
    rule.measuring.on_error == FailureAction::Continue && (is_own || is_of_profile)
}

fn is_same_metric(one: &MetricCheck, other: &MetricCheck) -> bool {
    one.source == other.source && one.query == other.query
}

/// What rollouts of a service measure, with the metrics of its templates.
fn rules_of(state: &State, spec: &ServiceSpec) -> Result<Vec<Rule>, ApiError> {
    if spec.update.for_rollout().analysis.mode == Analysis::Off {
        return Ok(Vec::new());
    }
    Ok(rules(&state.with_templates(spec)?.analysis.metrics, &StepAnalysis::Off))
}

/// The scrape targets of these metrics. `None` if none of them is scraped.
fn scrapes(service: &Service, rules: &[Rule]) -> Option<Vec<Scrape>> {
    let query = TaskQuery::of(&service.spec, rules)?;
    Some(query.scrapes).filter(|scrapes| !scrapes.is_empty())
}

fn refuse(why: String) -> ApiError {
    ApiError::field(FIELD, why).hint(NEW_METRIC_HINT)
}

fn render_result(rule: &Rule, sample: Option<&Sample>) -> v1::TestedMetric {
    let name = rule.check.name.to_string();
    let Some(sample) = sample else {
        let text = "Warren measures it itself during rollouts".to_owned();
        return v1::TestedMetric { name, result: MetricVerdict::Unspecified.into(), text };
    };
    let Measurement { verdict, text, .. } =
        assess(&rule.check.limits, &rule.measuring, sample, None);
    v1::TestedMetric { name, result: MetricVerdict::from(verdict).into(), text }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_core::spec::{MetricCheck, MetricName, ProfileName};

    #[test]
    fn profile_defaults_do_not_make_user_metrics_optional() {
        for name in [ProfileName::Default, ProfileName::Llm, ProfileName::Bluegreen5m] {
            let mut update = profile(name);
            let own = MetricName::parse("waiting").unwrap();
            let source = MetricSource::Prometheus(None);
            let mut check = MetricCheck::new(own, source, "jobs_wating".to_owned());
            update.analysis.metrics.checks.push(check.clone());
            check.measuring.on_error = Some(FailureAction::Continue);
            check.query = "jobs_new".to_owned();
            update.analysis.metrics.checks.push(check);
            let rules = rules(&update.analysis.metrics, &StepAnalysis::Off);
            let needed = rules.iter().filter(|rule| !is_optional(rule, &update));
            let needed: Vec<_> = needed.map(|rule| rule.check.query.as_str()).collect();
            assert_eq!(needed, ["jobs_wating"], "{name}");
        }
    }
}
