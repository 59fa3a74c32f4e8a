//! Validation of the update settings as a whole.

use crate::spec::{FieldError, HOOKS_MAX, UpdateSettings, profile, step, traffic_rule};

/// The names of two fields of which at least one must be above 0.
const BOTH_LIMITS: &str = "update.max_surge and update.max_unavailable";
/// The names of two fields of which the first must not be shorter than the second.
const BOTH_DEADLINES: &str = "update.progress_deadline and update.healthy_deadline";

impl UpdateSettings {
    /// Checks how the settings fit together.
    ///
    /// # Errors
    /// The first field that conflicts with the others.
    pub(crate) fn check(&self) -> Result<(), FieldError> {
        if self.max_surge.is_zero() && self.max_unavailable.is_zero() {
            return Err(FieldError::new(
                BOTH_LIMITS,
                "both are 0, so no task could ever be replaced: allow one more (max surge 1) or one less (max \
                 unavailable 1)",
            ));
        }
        self.check_deadlines()?;

        self.analysis.metrics.check().map_err(|error| error.within("analysis"))?;
        // Check a profile's unchanged steps against its own metrics. Their thresholds name those,
        // and the service may have replaced them.
        let preset = self.profile.map(profile).filter(|preset| preset.steps == self.steps);
        let analysis = preset.as_ref().map_or(&self.analysis, |preset| &preset.analysis);
        step::check(&self.steps, &analysis.metrics).map_err(|error| error.within("canary"))?;

        traffic_rule::check(&self.match_rules, self.mirror)
            .map_err(|error| error.within("update"))?;
        if let Some(rule) = &self.approve {
            rule.check().map_err(|error| error.within("update.approve"))?;
        }

        if self.hooks.len() > HOOKS_MAX {
            return Err(FieldError::new("update.hooks", format!("more than {HOOKS_MAX} hooks")));
        }
        for (i, hook) in self.hooks.iter().enumerate() {
            hook.check().map_err(|error| error.within(&format!("update.hooks[{i}]")))?;
        }
        Ok(())
    }

    /// Checks that a rollout cannot exceed its progress deadline while a task still has time to
    /// become ready.
    fn check_deadlines(&self) -> Result<(), FieldError> {
        if self.progress_deadline >= self.healthy_deadline {
            return Ok(());
        }

        let healthy = self.healthy_deadline.as_secs_f64();
        let progress = self.progress_deadline.as_secs_f64();
        let problem = format!(
            "a rollout fails after {progress}s without progress, and a task has {healthy}s to become ready: make the \
             first at least as long (the progress deadline), or the second shorter (the healthy deadline)"
        );
        Err(FieldError::new(BOTH_DEADLINES, problem))
    }
}
