//! Flags of `service update` that remove something.

use super::{is_same, parse};
use crate::error::{Error, Result};
use clap::Args;
use warren_core::spec::{
    IngressRoute, LabelKey, MetricName, Placement, Port, RuleSource, ServiceSpec, Template,
};

/// What an update removes. Removing something that does not exist is an error, so that typos are
/// noticed.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Removals")]
pub struct RemoveFlags {
    /// Remove an environment variable
    #[arg(long, value_name = "KEY")]
    env_rm: Vec<String>,
    /// Remove a port, and stop publishing it
    #[arg(long, value_name = "PORT[/PROTO]", value_parser = parse::port)]
    port_rm: Vec<Port>,
    /// Stop publishing this port of the nodes, or the range that starts with it; the tasks' port
    /// stays
    #[arg(long, value_name = "PORT", value_parser = parse::port_number)]
    publish_rm: Vec<u16>,
    /// Remove a route, by its hostname and path
    #[arg(long, value_name = "HOST[/PATH]")]
    route_rm: Vec<IngressRoute>,
    /// Remove the match rules for this header or cookie
    #[arg(long, value_name = "NAME")]
    match_rm: Vec<String>,
    /// Remove a mount, by its path in the container
    #[arg(long, value_name = "TARGET")]
    mount_rm: Vec<String>,
    /// Remove a label from the service
    #[arg(long, value_name = "KEY")]
    label_rm: Vec<LabelKey>,
    /// Remove a constraint, written as it was when added
    #[arg(long, value_name = "CONDITION")]
    constraint_rm: Vec<String>,
    /// Remove a metric and its thresholds from the analysis
    #[arg(long, value_name = "METRIC")]
    metric_rm: Vec<MetricName>,
    /// Remove a hook, by its URL
    #[arg(long, value_name = "URL")]
    hook_rm: Vec<String>,
}

impl RemoveFlags {
    /// Removes the named settings from `spec`.
    ///
    /// # Errors
    /// The service does not have a named setting.
    pub fn remove_from(&self, spec: &mut ServiceSpec) -> Result {
        self.remove_variables_and_labels(&mut spec.template)?;
        self.remove_ports(spec)?;
        self.remove_routing(spec)?;

        for target in &self.mount_rm {
            let found = remove_if(&mut spec.template.mounts, |mount| mount.target == *target);
            ensure_found("--mount-rm", target, found)?;
        }
        for key in &self.label_rm {
            ensure_found("--label-rm", key, spec.labels.remove(key).is_some())?;
        }

        self.remove_metrics_and_hooks(spec)?;
        self.remove_placement(&mut spec.placement)
    }

    fn remove_variables_and_labels(&self, template: &mut Template) -> Result {
        for key in &self.env_rm {
            ensure_found("--env-rm", key, template.env.remove(key).is_some())?;
        }
        Ok(())
    }

    fn remove_ports(&self, spec: &mut ServiceSpec) -> Result {
        let template = &mut spec.template;
        for port in &self.port_rm {
            let text = format!("{}/{}", port.container, port.protocol);
            remove_if(&mut spec.publish, |published| {
                let protocol = published.app_in(template).transport();
                let is_single = published.count == 1 && protocol == port.protocol;
                is_single && published.target_in(template) == Some(port.container)
            });
            let found = remove_if(&mut template.ports, |other| is_same(port, other));
            ensure_found("--port-rm", text, found)?;
        }

        for number in &self.publish_rm {
            let mut found = remove_if(&mut spec.publish, |published| published.port == *number);
            for port in template.ports.iter_mut().filter(|port| port.host == Some(*number)) {
                port.host = None;
                found = true;
            }
            ensure_found("--publish-rm", format!("published port {number}"), found)?;
        }
        Ok(())
    }

    fn remove_routing(&self, spec: &mut ServiceSpec) -> Result {
        for route in &self.route_rm {
            let found = remove_if(&mut spec.routes, |other| other.is_at(&route.host, &route.path));
            ensure_found("--route-rm", format!("route {}", route.host_and_path()), found)?;
        }
        for name in &self.match_rm {
            let found = remove_if(&mut spec.update.match_rules, |rule| match &rule.source {
                RuleSource::Header(header) => header.eq_ignore_ascii_case(name),
                RuleSource::Cookie(cookie) => cookie == name,
            });
            ensure_found("--match-rm", format!("match rule for {name}"), found)?;
        }
        Ok(())
    }

    fn remove_metrics_and_hooks(&self, spec: &mut ServiceSpec) -> Result {
        for name in &self.metric_rm {
            let found =
                remove_if(&mut spec.update.analysis.metrics.checks, |check| check.name == *name);
            ensure_found("--metric-rm", format!("metric {name}"), found)?;
        }
        for url in &self.hook_rm {
            let found = remove_if(&mut spec.update.hooks, |hook| hook.url.as_str() == url);
            ensure_found("--hook-rm", url, found)?;
        }
        Ok(())
    }

    fn remove_placement(&self, placement: &mut Placement) -> Result {
        for text in &self.constraint_rm {
            let bare = |text: &str| text.replace(' ', "");
            let found = remove_if(&mut placement.constraints, |other| {
                bare(&other.to_string()) == bare(text)
            });
            ensure_found("--constraint-rm", text, found)?;
        }
        Ok(())
    }
}

/// Removes the matching items, and returns whether there were any.
fn remove_if<T>(list: &mut Vec<T>, predicate: impl Fn(&T) -> bool) -> bool {
    let before = list.len();
    list.retain(|item| !predicate(item));
    list.len() < before
}

fn ensure_found(flag: &str, what: impl std::fmt::Display, is_found: bool) -> Result {
    if is_found {
        return Ok(());
    }
    Err(Error::usage(format!("{flag}: the service has no {what}"))
        .hint("warren service inspect shows what it has"))
}
