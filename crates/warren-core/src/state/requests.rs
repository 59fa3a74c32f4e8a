//! Idempotent requests: their stored results, and the records that they changed.

use super::{Now, State};
use crate::command::request::Request;
use crate::command::{Applied, Command, Record, Rejection};
use crate::objects::service::Service;
use std::sync::Arc;

impl State {
    /// Applies `command`, unless `request` has been applied before.
    pub(super) fn apply_once(
        &mut self,
        now: Now,
        request: Request,
        command: Command,
    ) -> Result<Applied, Rejection> {
        if let Some(result) = self.outcome(&request) {
            return result;
        }

        let result = self.apply_and_audit(now, command);
        // If a command lost a race with another writer, its guard never becomes valid again. The
        // API reads the state again, and tries another command for the same request.
        if !matches!(result, Err(Rejection::Conflict { .. } | Rejection::Stale(_))) {
            self.stored.outcomes.keep(request, result.clone(), now.at);
        }
        result
    }

    /// The result of `request`. `None` if it hasn't been applied, or its result has expired.
    #[must_use]
    pub fn outcome(&self, request: &Request) -> Option<Result<Applied, Rejection>> {
        self.stored.outcomes.of(request)
    }

    /// The current record of what a command changed. `None` if the record is gone, or if the
    /// command changed nothing that has one. If a service has changed again since, its record still
    /// has the generation from `applied`. A writer that relies on this stale generation is then
    /// rejected.
    #[must_use]
    pub fn record_of(&self, applied: &Applied) -> Option<Record> {
        if let Some((id, generation)) = applied.service() {
            let service = self.service(id)?;
            let record = if service.generation == generation {
                Arc::clone(service)
            } else {
                Arc::new(Service { generation, ..service.as_ref().clone() })
            };
            return Some(Record::Service(record));
        }

        match applied {
            Applied::Node { id } => self.node(*id).cloned().map(Record::Node),
            Applied::File { kind, name } => {
                self.stored_file(*kind, name).cloned().map(Record::File)
            }
            Applied::Done
            | Applied::Service { .. }
            | Applied::Freeze { .. }
            | Applied::Revoked(_)
            | Applied::Transfer(_)
            | Applied::Run { .. }
            | Applied::Release { .. }
            | Applied::Tasks(_)
            | Applied::Queued { .. }
            | Applied::Rollout { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::request::RequestKey;
    use crate::objects::service::Actor;
    use crate::state::tests::Feed;

    fn once(number: u8, command: Command) -> Command {
        let request =
            Request { key: RequestKey([number; 16]), by: "ann".to_owned(), digest: [number; 16] };
        Command::Once { request, command: Box::new(command) }
    }

    #[test]
    fn duplicate_request_is_applied_and_audited_once() {
        let mut feed = Feed::cluster();
        let web = feed.create("web", 1);
        let restart = || once(1, Command::RestartService { service: web, by: Actor::named("ann") });
        let audited = feed.state.audit().count();
        let first = feed.apply(restart());
        assert!(matches!(first, Ok(Applied::Service { changed: true, .. })), "{first:?}");
        let by = Actor::named("bob");
        feed.apply(Command::ScaleService { service: web, expect: None, replicas: 5, by }).unwrap();
        assert_eq!(feed.apply(restart()), first);
        assert_eq!(feed.state.service(web).unwrap().round, 1);
        assert_eq!(feed.state.audit().count(), audited + 2);
        let other = Command::DeleteService { service: web, by: Actor::named("ann") };
        let first_key = RequestKey([1; 16]);
        let request = Request { key: first_key, by: "ann".to_owned(), digest: [2; 16] };
        let reused = feed.apply(Command::Once { request, command: Box::new(other) });
        assert_eq!(reused, Err(Rejection::RequestIdReused));
        // A retry returns the generation of the original write, so a guard based on it fails.
        let Some(Record::Service(shown)) = feed.state.record_of(&first.unwrap()) else { panic!() };
        assert!(shown.generation < feed.state.service(web).unwrap().generation);
    }

    #[test]
    fn rejections_are_stored_but_conflicts_are_not() {
        let mut feed = Feed::cluster();
        let web = feed.create("web", 1);
        let by = || Actor::named("ann");
        let freeze = |reason| Command::SetFreeze { service: None, reason, by: by(), seen: None };
        let thaw = || once(1, freeze(None));
        let refused = feed.apply(thaw()).unwrap_err();
        feed.apply(freeze(Some("holidays".to_owned()))).unwrap();
        assert_eq!(feed.apply(thaw()), Err(refused), "a late duplicate changes nothing");
        assert!(feed.state.freeze().is_some());
        let generation = feed.state.service(web).unwrap().generation;
        let scale = |expect| Command::ScaleService {
            service: web,
            expect: Some(expect),
            replicas: 3,
            by: by(),
        };
        let stale = crate::id::Generation(generation.0 + 7);
        assert!(matches!(feed.apply(once(2, scale(stale))), Err(Rejection::Conflict { .. })));
        feed.apply(once(2, scale(generation))).unwrap();
    }
}
