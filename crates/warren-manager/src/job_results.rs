//! Which runs say whether a job works. `warren status`, notifications and metrics have to agree on that.

use warren_core::objects::run::Run;
use warren_core::objects::service::Service;

/// The run with which a job has failed since its last success, if it's still relevant.
pub(crate) fn failing_run(service: &Service) -> Option<&Run> {
    let run = service.runs.failing()?;
    is_relevant(service, run).then_some(run)
}

/// Whether a run still says something about its job. Without a schedule, nothing would ever clear the failure of a
/// version that's gone, such as the migration of a release that was rolled back.
pub(crate) fn is_relevant(service: &Service, run: &Run) -> bool {
    run.revision == service.current || service.spec.job.schedule.is_some()
}
