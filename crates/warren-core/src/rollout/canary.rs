//! Canary: the new revision gets a growing traffic weight, step by step.

use crate::spec::{Step, UpdateSettings, expand};

/// The steps of a canary, with ramps expanded. `monitor` can extend the last step, in which the new
/// revision has all traffic. Gates alone, for example from an earlier blue-green strategy, come
/// before the default steps.
pub(super) fn steps(settings: &UpdateSettings) -> Vec<Step> {
    let mut steps = if settings.steps.iter().all(Step::is_weightless) {
        let default = UpdateSettings::default_steps(UpdateSettings::CANARY_WINDOW);
        settings.steps.iter().cloned().chain(default).collect()
    } else {
        expand(&settings.steps)
    };
    if let (Some(last), Some(monitor)) = (steps.last_mut(), settings.monitor) {
        last.hold = last.hold.max(monitor);
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::Weight;
    use std::time::Duration;

    #[test]
    fn gates_of_an_earlier_strategy_keep_the_default_weights() {
        let gate = Step::weight(Weight::ZERO, Duration::ZERO);
        let settings = UpdateSettings { steps: vec![gate], ..UpdateSettings::default() };
        let shares = steps(&settings).into_iter().map(|step| step.weight.unwrap().per_mille());
        assert_eq!(shares.collect::<Vec<_>>(), [0, 100, 250, 500, 1000]);
    }
}
