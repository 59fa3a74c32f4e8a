//! Saves or restores the volumes of a release, before any of its steps.

use super::ReleasePlanner;
use crate::objects::app::{Progress, Transition};
use crate::objects::data_step::DataProgress;
use crate::plan::transfers::awaited_by_release;

impl ReleasePlanner<'_, '_> {
    /// `None` once the steps may begin.
    pub(super) fn copy_data(&mut self, hold: Option<&str>) -> Option<Vec<Transition>> {
        if let Some(failure) = self.data_failure() {
            return Some(vec![failure]);
        }

        let release = self.release;
        let (name, open) = release.data.iter().find(|(_, step)| step.is_open())?;

        let transfer =
            awaited_by_release(self.planner.state, &self.app.name).map(|reason| reason.to_string());
        let why = match transfer.as_deref().or(hold) {
            Some(why) => why.to_owned(),
            None if open.progress == DataProgress::Pending => {
                return Some(vec![Transition::CopyData]);
            }
            None => format!("waiting for the copy of volume {name}"),
        };

        for step in release.steps.iter().filter(|step| step.progress != Progress::Unchanged) {
            self.wait(step, why.clone());
        }
        Some(Vec::new())
    }

    fn data_failure(&self) -> Option<Transition> {
        let verb = if self.release.restores.is_some() { "restored" } else { "saved first" };
        for (name, step) in self.release.data.iter().filter(|(_, step)| step.is_required) {
            if let DataProgress::Skipped(why) = &step.progress {
                let user = self
                    .release
                    .steps
                    .iter()
                    .position(|step| step.member.spec.template.may_mount(name));
                return Some(Transition::Fail(
                    user.unwrap_or(0),
                    format!("volume {name} wasn't {verb}: {why}"),
                ));
            }
        }
        None
    }
}
