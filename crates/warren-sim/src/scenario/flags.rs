//! The arguments and flags of one scenario command.

use std::str::FromStr;
use warren_core::spec::{
    ApprovalRule, Hook, HookUrl, Image, Mode, RoleName, RuleSource, ServiceSpec, Step,
    StepAnalysis, TrafficRule, UpdateSettings, profile,
};

use super::span;

/// The flags without a value.
const SWITCHES: [&str; 3] = ["analyze", "gradual", "full"];

/// The arguments and flags after the command's name.
pub(super) struct Flags<'a> {
    pub(super) args: Vec<&'a str>,
    flags: Vec<(&'a str, &'a str)>,
}

/// Splits a line into words. Text in double quotes is one word.
pub(super) fn split(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    for (index, part) in line.split('"').enumerate() {
        if index % 2 == 1 {
            words.push(part.to_owned());
        } else {
            words.extend(part.split_whitespace().map(str::to_owned));
        }
    }
    words
}

impl<'a> Flags<'a> {
    pub(super) fn read(words: &[&'a str]) -> Result<Self, String> {
        let mut read = Self { args: Vec::new(), flags: Vec::new() };
        let mut rest = words.iter();
        while let Some(word) = rest.next() {
            match word.strip_prefix("--") {
                None => read.args.push(word),
                Some(flag) if SWITCHES.contains(&flag) => read.flags.push((flag, "")),
                Some(flag) => {
                    let value = rest.next().ok_or_else(|| format!("--{flag} needs a value"))?;
                    read.flags.push((flag, value));
                }
            }
        }
        Ok(read)
    }

    pub(super) fn arg(&self, at: usize) -> Result<&'a str, String> {
        self.args.get(at).copied().ok_or_else(|| "an argument is missing".to_owned())
    }

    pub(super) fn number<N: FromStr>(&self, at: usize) -> Result<N, String> {
        number(self.arg(at)?)
    }

    pub(super) fn has(&self, flag: &str) -> bool {
        self.flags.iter().any(|(name, _)| *name == flag)
    }

    pub(super) fn value(&self, flag: &str) -> Option<&'a str> {
        self.flags.iter().find(|(name, _)| *name == flag).map(|(_, value)| *value)
    }

    pub(super) fn parsed<T: FromStr>(&self, flag: &str) -> Result<Option<T>, String> {
        let read = |value: &str| value.parse().map_err(|_| format!("--{flag} cannot be {value:?}"));
        self.value(flag).map(read).transpose()
    }

    /// Applies the flags to a specification, the profile first.
    pub(super) fn apply(&self, spec: &mut ServiceSpec) -> Result<(), String> {
        if let Some(image) = self.value("image") {
            spec.template.image = Image::parse(image).map_err(|error| error.to_string())?;
        }
        if let Some(replicas) = self.parsed("replicas")? {
            spec.mode = Mode::Replicated { replicas };
        }
        spec.advance = self.parsed("advance")?.unwrap_or(spec.advance);
        if let Some(attempts) = self.parsed("restart-attempts")? {
            spec.restart.attempts = attempts;
        }
        if let Some(max) = self.parsed("max-per-node")? {
            spec.placement.max_per_node = Some(max);
        }
        if let Some(constraint) = self.parsed("constraint")? {
            spec.placement.constraints = vec![constraint];
        }
        if let Some(cpus) = self.parsed("reserve-cpus")? {
            spec.template.resources.reserve_cpus = Some(cpus);
        }
        if let Some(variable) = self.value("env") {
            let (name, value) = variable.split_once('=').ok_or("write it as in LOG=debug")?;
            spec.template.env.insert(name.to_owned(), value.to_owned());
        }
        if let Some(port) = self.value("publish") {
            spec.publish = vec![port.parse()?];
        }

        if let Some(name) = self.parsed("profile")? {
            spec.update = profile(name);
        }
        for (flag, value) in &self.flags {
            apply_update_flag(&mut spec.update, flag, value)?;
        }

        // These apply to the steps that the profile and the other flags have produced.
        if let Some(window) = self.value("canary-window").map(span).transpose()? {
            if spec.update.steps.is_empty() {
                spec.update.steps = UpdateSettings::default_steps(window);
            }
            for step in &mut spec.update.steps {
                step.hold = window;
            }
        }
        if self.has("analyze") {
            for step in &mut spec.update.steps {
                step.analyze = StepAnalysis::On;
            }
        }
        Ok(())
    }
}

fn apply_update_flag(update: &mut UpdateSettings, flag: &str, value: &str) -> Result<(), String> {
    match flag {
        "strategy" => update.strategy = value.parse()?,
        "canary-steps" => update.steps = value.split(',').map(step).collect::<Result<_, _>>()?,
        "parallelism" => update.parallelism = number(value)?,
        "max-surge" => update.max_surge = value.parse()?,
        "max-unavailable" => update.max_unavailable = value.parse()?,
        "max-failure-percent" => {
            update.max_failure_percent = number(value)?;
        }
        "delay" => update.delay = span(value)?,
        "min-ready" => update.min_ready = span(value)?,
        "healthy-deadline" => update.healthy_deadline = span(value)?,
        "progress-deadline" => update.progress_deadline = span(value)?,
        "monitor" => update.monitor = Some(span(value)?),
        "probation" => update.probation = Some(span(value)?),
        "standby" => update.standby = span(value)?,
        "scale-down-delay" => update.scale_down_delay = span(value)?,
        "drain" => update.drain = span(value)?,
        "order" => update.order = value.parse()?,
        "failure-action" => update.failure_action = value.parse()?,
        "on-update" => update.on_update = value.parse()?,
        "analysis" => update.analysis.mode = value.parse()?,
        "fail-if" => update.analysis.metrics.fail_if(value.parse()?)?,
        "baseline" => update.analysis.metrics.baseline = value.parse()?,
        "sticky" => update.sticky = value.parse()?,
        "match-header" => {
            let (name, value) = value.split_once('=').ok_or("write it as in x-canary=true")?;
            let source = RuleSource::header(name)?;
            update.match_rules.push(TrafficRule { source, value: value.parse()? });
        }
        "approve" => update.approve = Some(ApprovalRule { roles: Vec::new(), min: number(value)? }),
        "hook" => {
            let (on, url) =
                value.split_once('=').ok_or("write it as in pre_promote=http://ci/gate")?;
            update.hooks.push(Hook::new(on.parse()?, HookUrl::parse(url)?));
        }
        "image" | "advance" | "replicas" | "restart-attempts" | "profile" | "canary-window"
        | "analyze" | "cause" | "expect" | "accept" | "max-per-node" | "publish" | "constraint"
        | "reserve-cpus" | "env" => {}
        flag => return Err(format!("there is no flag --{flag}")),
    }
    Ok(())
}

fn number<N: FromStr>(text: &str) -> Result<N, String> {
    text.parse().map_err(|_| format!("{text:?} is not a number"))
}

/// Parses a canary step: `25`, or `25:2m` with a hold time, or `25:2m:captain` with an approval by
/// that role, or by `anyone`.
fn step(text: &str) -> Result<Step, String> {
    let mut parts = text.split(':');
    let share = parts.next().unwrap_or_default().parse()?;
    let hold = parts.next().map_or(Ok(UpdateSettings::CANARY_WINDOW), span)?;
    let role = parts.next().map(RoleName::parse).transpose().map_err(|error| error.to_string())?;
    let approve = role.map(|role| {
        let roles = if role.as_str() == "anyone" { Vec::new() } else { vec![role] };
        ApprovalRule { roles, min: 1 }
    });
    Ok(Step { approve, ..Step::weight(share, hold) })
}
