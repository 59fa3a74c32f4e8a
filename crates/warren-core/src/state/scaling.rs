//! Changes the number of tasks of an autoscaled service (ADR-036).

use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::id::ServiceId;
use crate::objects::event::ServiceChange;
use crate::objects::scaling::{Cause, Decision, ScaleChange};
use crate::objects::service::{Actor, Service};
use crate::spec::{Mode, REPLICAS_MAX};

impl State {
    pub(super) fn autoscale(
        &mut self,
        now: Now,
        id: ServiceId,
        change: ScaleChange,
    ) -> Result<Applied, Rejection> {
        let service = self.writable(id, None)?;
        let (Some(limits), Some(count)) = (&service.spec.autoscale, service.spec.mode.replicas())
        else {
            let name = &service.spec.name;
            return Err(Rejection::NotNow(format!("{name} has no `autoscale`: leave --for out")));
        };

        let limits = limits.min..=limits.max;
        let scaling = &mut service.scaling;
        let (to, reason) = match change {
            ScaleChange::Fixed { replicas, span, by } => {
                Rejection::limit("replicas", replicas as usize, REPLICAS_MAX as usize)?;
                scaling.fixed_until = Some(now.at.after(span));
                service.set_replicas(replicas);

                let change = ServiceChange::Scaled { from: count, to: replicas };
                return self.service_changed(now, id, by, change);
            }
            ScaleChange::Released if scaling.fixed_until.is_some_and(|until| until <= now.at) => {
                scaling.fixed_until = None;
                (count.clamp(*limits.start(), *limits.end()), "the fixed count has expired".into())
            }
            ScaleChange::Decided(Decision { from, to, cause, reason })
                if from == count && limits.contains(&to) && scaling.fixed_until.is_none() =>
            {
                match cause {
                    Cause::Load => scaling.memory_floor = scaling.memory_floor.min(to),
                    Cause::Memory => scaling.memory_floor = to,
                    Cause::MemoryIgnored => {
                        scaling.memory_floor = 0;
                        scaling.ignores_memory_of = Some(service.current);
                    }
                }
                (to, reason)
            }
            ScaleChange::Released | ScaleChange::Decided(_) => {
                return Err(Rejection::Stale(format!("{id} was scaled in the meantime")));
            }
        };

        // The generation stays, so that the autoscaler never makes somebody's update conflict.
        service.set_replicas(to);
        let change = ServiceChange::Autoscaled { from: count, to, reason };
        self.record_service(now, id, Actor::warren(), change);
        Ok(Applied::Done)
    }
}

impl Service {
    pub(super) fn set_replicas(&mut self, replicas: u32) {
        self.spec.mode = Mode::Replicated { replicas };
        self.failures.retain(|(_, slot), _| slot.0 <= replicas);
    }
}
