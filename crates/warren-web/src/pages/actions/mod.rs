//! Rollout actions, each with a preview of its effect.

mod effects;

use crate::api::read;
use crate::caller::Permission;
use crate::failure::Failure;
use crate::form::{self, Confirmation, REASON};
use crate::frame;
use crate::visit::Visit;
use axum::Extension;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::Response;
use maud::{Html, html};
use warren_view::format::share;
use warren_wire::v1::{self, RolloutOutcome, RolloutPhase};

/// The field with the rollout that the form was rendered for. The cluster refuses the form if that
/// is no longer the latest, so that nobody approves a version they haven't seen.
const ROLLOUT: &str = "rollout";
/// The field with the step that the form was rendered for.
const STEP: &str = "step";
/// The field that says how far to promote a rollout.
const GOAL: &str = "goal";
/// The value of [`GOAL`] for the next step.
const NEXT: &str = "next";
/// The value of [`GOAL`] for all traffic.
const END: &str = "end";
/// The field with the version to return to.
const TO: &str = "to";

/// The phases in which a rollout can be promoted.
const PROMOTABLE: [RolloutPhase; 7] = [
    RolloutPhase::Scaling,
    RolloutPhase::Promoting,
    RolloutPhase::Shifting,
    RolloutPhase::Holding,
    RolloutPhase::Gating,
    RolloutPhase::Monitoring,
    RolloutPhase::Standby,
];

/// An action.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Action {
    Approve,
    Resume,
    Promote,
    Pause,
    Retry,
    RollBack,
}

impl Action {
    const ALL: [Self; 6] =
        [Self::Approve, Self::Resume, Self::Promote, Self::Pause, Self::Retry, Self::RollBack];

    /// Its name in URLs.
    const fn name(self) -> &'static str {
        match self {
            Self::Approve => "approve",
            Self::Resume => "resume",
            Self::Promote => "promote",
            Self::Pause => "pause",
            Self::Retry => "retry",
            Self::RollBack => "rollback",
        }
    }

    /// The text of its button.
    const fn verb(self) -> &'static str {
        match self {
            Self::Approve => "Approve",
            Self::Resume => "Resume",
            Self::Promote => "Promote",
            Self::Pause => "Pause",
            Self::Retry => "Retry",
            Self::RollBack => "Roll back",
        }
    }

    const fn permission(self) -> Permission {
        match self {
            Self::Approve => Permission::Approve,
            Self::Resume | Self::Promote | Self::Pause | Self::Retry => Permission::Deploy,
            Self::RollBack => Permission::Rollback,
        }
    }

    /// Whether the rollout allows it now.
    fn is_available(self, rollout: &v1::Rollout) -> bool {
        let phase = rollout.phase();
        let is_live = !rollout.has_ended();
        let is_rolling_back =
            matches!(phase, RolloutPhase::RollingBack | RolloutPhase::RollbackStalled);
        let is_accepted = matches!(
            phase,
            RolloutPhase::Standby | RolloutPhase::Finalizing | RolloutPhase::Probation
        );
        let is_undecided = is_live && !is_rolling_back && !is_accepted;
        let is_paused = !rollout.pauses.is_empty();
        let needs_approval = !rollout.approval_wanted.is_empty();

        match self {
            Self::Approve => is_undecided && needs_approval,
            Self::Resume => is_undecided && is_paused,
            Self::Promote => {
                // Don't offer to promote at a gate, where only an approval moves the rollout on.
                let waits_for_people =
                    is_paused || (phase == RolloutPhase::Gating && needs_approval);
                is_live && !waits_for_people && PROMOTABLE.contains(&phase)
            }
            Self::Pause => is_undecided && !is_paused,
            Self::Retry if is_live => is_undecided && (is_paused || !rollout.failures.is_empty()),
            Self::Retry => rollout.outcome() != RolloutOutcome::Completed,
            // A service's first rollout has no version to return to.
            Self::RollBack if rollout.from_version == 0 => false,
            // Some rollbacks shift traffic back gradually, and the user may want the rest at once.
            Self::RollBack if is_live && is_rolling_back => {
                effects::splits_traffic(rollout) && rollout.weight_per_mille() > 0
            }
            Self::RollBack => is_live || rollout.outcome() == RolloutOutcome::Completed,
        }
    }

    /// Sends the form's request. It depends only on the form, so a double click sends the same
    /// request twice.
    async fn send(self, visit: &Visit, service_id: String) -> Result<(), Failure> {
        let fields = &visit.fields;
        let mut rollouts = visit.api().rollouts();
        let reason = fields.get(REASON).to_owned();
        let rollout_id = fields.get(ROLLOUT).to_owned();

        match self {
            Self::Approve => {
                let step = Some(fields.number(STEP)?);
                let request =
                    v1::ApproveRolloutRequest { service_id, rollout_id, comment: reason, step };
                rollouts.approve_rollout(visit.change(request)?).await?;
            }
            Self::Resume => {
                let request = v1::ResumeRolloutRequest {
                    service_id,
                    rollout_id,
                    reason,
                    accept: form::accepted(visit),
                };
                rollouts.resume_rollout(visit.change(request)?).await?;
            }
            Self::Promote => {
                let (to_percent, full) = match fields.get(GOAL) {
                    NEXT => (None, false),
                    END => (None, true),
                    _ => (Some(fields.number(GOAL)?), false),
                };
                let step = Some(fields.number(STEP)?);
                let request = v1::PromoteRolloutRequest {
                    service_id,
                    rollout_id,
                    to_percent,
                    full,
                    reason,
                    step,
                    ..Default::default()
                };
                rollouts.promote_rollout(visit.change(request)?).await?;
            }
            Self::Pause => {
                let request = v1::PauseRolloutRequest { service_id, rollout_id, reason };
                rollouts.pause_rollout(visit.change(request)?).await?;
            }
            Self::Retry => {
                let request = v1::RetryRolloutRequest { service_id, rollout_id, reason };
                rollouts.retry_rollout(visit.change(request)?).await?;
            }
            Self::RollBack => {
                let request = v1::RollbackServiceRequest {
                    service_id,
                    rollout_id,
                    to_version: fields.number(TO)?,
                    reason,
                    accept: form::accepted(visit),
                    ..Default::default()
                };
                rollouts.rollback_service(visit.change(request)?).await?;
            }
        }
        Ok(())
    }

    fn confirmation(self, visit: &Visit, rollout: &v1::Rollout) -> Confirmation {
        let service = &rollout.service;
        let verb = self.verb();
        let rollback_version = visit.fields.number(TO).unwrap_or(rollout.from_version);
        let title = match self {
            Self::RollBack => format!("{verb} {service} to v{rollback_version}"),
            Self::Approve | Self::Resume | Self::Promote | Self::Pause | Self::Retry => {
                format!("{verb} the rollout of {service}")
            }
        };
        let effects = match self {
            Self::Approve => effects::of_approval(rollout),
            Self::Resume => effects::of_resuming(rollout),
            Self::Promote => effects::of_promotion(rollout),
            Self::Pause => effects::of_pause(rollout),
            Self::Retry => effects::of_retry(rollout),
            Self::RollBack => effects::of_rollback(rollout, rollback_version),
        };

        Confirmation {
            title,
            effects,
            verb,
            permission: self.permission(),
            has_reason: true,
            name_to_type: None,
            choices: self.choices(visit, rollout, rollback_version),
            back: format!("rollouts/{service}"),
        }
    }

    /// The form's fields other than the reason: the visitor's choice, and the rollout and step it
    /// applies to.
    fn choices(self, visit: &Visit, rollout: &v1::Rollout, to: u32) -> Html {
        if self == Self::RollBack {
            return html! {
                input type="hidden" name=(ROLLOUT) value=(rollout.id);
                input type="hidden" name=(TO) value=(to);
            };
        }
        html! {
            input type="hidden" name=(ROLLOUT) value=(rollout.id);
            input type="hidden" name=(STEP) value=(rollout.step);
            @if self == Self::Promote { (goals(visit, rollout)) }
        }
    }
}

/// Lets the visitor choose how far to promote a rollout.
fn goals(visit: &Visit, rollout: &v1::Rollout) -> Html {
    // `rollout.step` counts from 1, so it's also the index of the next step.
    let next_index = usize::try_from(rollout.step).unwrap_or(usize::MAX);
    let Some(next_step) = rollout.plan.get(next_index) else {
        return html! { input type="hidden" name=(GOAL) value=(NEXT); };
    };
    let next_label = next_step.weight_per_mille.map_or_else(|| "all tasks".to_owned(), share);

    // Offer steps only up to the first that needs an approval, so that a jump can't bypass it.
    let current_index = next_index.saturating_sub(1);
    let ungated_count =
        rollout.plan.iter().skip(current_index).take_while(|step| step.approve.is_none()).count();
    let later_steps =
        rollout.plan.iter().take(current_index + ungated_count + 1).skip(next_index + 1);
    let weights = later_steps.filter_map(|step| step.weight_per_mille);
    // The API takes whole percentages.
    let weights = weights.filter(|weight| weight % 10 == 0 && *weight < 1_000);

    let goal = visit.fields.get(GOAL);
    html! {
        label for=(GOAL) { "How far" }
        select #(GOAL) name=(GOAL) {
            option value=(NEXT) { "To the next step: " (next_label) }
            @for weight in weights {
                @let percent = (weight / 10).to_string();
                option value=(percent) selected[percent == goal] { "To " (percent) "%" }
            }
            option value=(END) selected[goal == END] { "To the end, without further steps" }
        }
    }
}

/// The buttons for everything that a rollout allows now.
pub(super) fn buttons(visit: &Visit, rollout: &v1::Rollout) -> Html {
    let available = Action::ALL.into_iter().filter(|action| action.is_available(rollout));
    html! {
        @for action in available {
            @let address = format!("rollouts/{}/{}", rollout.service, action.name());
            (form::action(visit, &address, action.verb(), action.permission()))
            " "
        }
    }
}

/// The button that returns to an earlier version of a service.
pub(super) fn rollback_button(visit: &Visit, service: &str, version: u32) -> Html {
    let action = Action::RollBack;
    let address = format!("rollouts/{service}/{}?{TO}={version}", action.name());
    form::action(visit, &address, &format!("Roll back to v{version}"), action.permission())
}

/// Shows the confirmation form.
pub(super) async fn show(
    Extension(visit): Extension<Visit>,
    Path((service, action)): Path<(String, String)>,
) -> Response {
    match load(&visit, service, &action).await {
        Ok((action, rollout)) => action.confirmation(&visit, &rollout).show(&visit),
        Err(failure) => frame::failure(&visit, &failure),
    }
}

/// Performs the action.
pub(super) async fn submit(
    Extension(visit): Extension<Visit>,
    Path((service, action)): Path<(String, String)>,
) -> Response {
    let (action, rollout) = match load(&visit, service.clone(), &action).await {
        Ok(found) => found,
        Err(failure) => return frame::failure(&visit, &failure),
    };
    let result = action.send(&visit, service).await;
    action.confirmation(&visit, &rollout).respond(&visit, result)
}

/// Finds the action with this name, and the current rollout of the service.
async fn load(
    visit: &Visit,
    service_id: String,
    name: &str,
) -> Result<(Action, v1::Rollout), Failure> {
    let action = Action::ALL.into_iter().find(|action| action.name() == name);
    let action = action.ok_or_else(|| {
        Failure::new(StatusCode::NOT_FOUND, format!("there is no action {name} for a rollout"))
    })?;
    let request = read(v1::GetRolloutRequest { service_id, ..Default::default() });
    let rollout = visit.api().rollouts().get_rollout(request).await?.into_inner().rollout;
    Ok((action, rollout.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::canary;
    use crate::sessions::Visitor;
    use crate::sessions::tests::visitor;
    use crate::tests::fake_cluster;
    use crate::visit::tests::{visit, visit_of};
    use crate::visit::{Fields, REQUEST};
    use std::sync::{Arc, Mutex};
    use std::time::Duration;
    use warren_wire::request::{Message, RequestId};

    /// The names of the actions that are offered for a rollout.
    fn offered(rollout: &v1::Rollout) -> Vec<&'static str> {
        let fitting = Action::ALL.into_iter().filter(|action| action.is_available(rollout));
        fitting.map(Action::name).collect()
    }

    #[test]
    fn only_applicable_actions_are_offered() {
        let phases: [(RolloutPhase, &[&str]); 13] = [
            (RolloutPhase::Queued, &["pause", "rollback"]),
            (RolloutPhase::Preparing, &["pause", "rollback"]),
            (RolloutPhase::Updating, &["pause", "rollback"]),
            (RolloutPhase::Scaling, &["promote", "pause", "rollback"]),
            (RolloutPhase::Promoting, &["promote", "pause", "rollback"]),
            (RolloutPhase::Shifting, &["promote", "pause", "rollback"]),
            (RolloutPhase::Holding, &["promote", "pause", "rollback"]),
            (RolloutPhase::Gating, &["promote", "pause", "rollback"]),
            (RolloutPhase::Monitoring, &["promote", "pause", "rollback"]),
            (RolloutPhase::Standby, &["promote", "rollback"]),
            (RolloutPhase::Finalizing, &["rollback"]),
            (RolloutPhase::RollingBack, &["rollback"]),
            (RolloutPhase::RollbackStalled, &["rollback"]),
        ];
        let of = |phase: RolloutPhase| v1::Rollout { phase: phase.into(), ..canary() };
        for (phase, expected) in phases {
            assert_eq!(offered(&of(phase)), expected, "{phase}");
        }
        let back = v1::Rollout { weight_per_mille: Some(0), ..of(RolloutPhase::RollingBack) };
        assert!(offered(&back).is_empty(), "all traffic is back");
        let paused = v1::Rollout { pauses: vec!["by ann: lunch".into()], ..canary() };
        assert_eq!(offered(&paused), ["resume", "retry", "rollback"]);
        let wanted = "step 2 needs 1 approval by approver, and has 0";
        let waiting = v1::Rollout { approval_wanted: wanted.into(), ..of(RolloutPhase::Gating) };
        assert_eq!(offered(&waiting), ["approve", "pause", "rollback"]);
        let first = v1::Rollout { from_version: 0, ..canary() };
        assert_eq!(offered(&first), ["promote", "pause"], "there is no version before it");
        let ended = |outcome: RolloutOutcome| v1::Rollout {
            outcome: outcome.into(),
            ..of(RolloutPhase::Finalizing)
        };
        assert_eq!(offered(&ended(RolloutOutcome::Completed)), ["rollback"]);
        assert_eq!(offered(&ended(RolloutOutcome::RolledBack)), ["retry"]);
    }

    #[test]
    fn each_button_links_to_its_form_or_names_the_role() {
        let operator = visit("rollouts/web", &["rollback"]);
        let shown = buttons(&operator, &canary()).into_string();
        let back = r#"<a class="button danger" href="rollouts/web/rollback">Roll back</a>"#;
        assert!(shown.contains(back), "{shown}");
        assert!(shown.contains(r#"disabled>Pause</button>"#), "{shown}");
        let to = rollback_button(&operator, "web", 3).into_string();
        assert!(to.contains(r#"href="rollouts/web/rollback?to=3">Roll back to v3<"#), "{to}");
    }

    #[test]
    fn promotion_offers_planned_weights_up_to_the_next_approval() {
        let ann = visit("rollouts/web/promote", &["deploy"]);
        let shown = |rollout: &v1::Rollout| goals(&ann, rollout).into_string();
        let mut rollout = v1::Rollout { step: 1, ..canary() };
        let text = shown(&rollout);
        for part in ["To the next step: 25%", r#"<option value="50">To 50%<"#, r#"value="end""#] {
            assert!(text.contains(part), "{part}: {text}");
        }
        rollout.plan[1].approve = Some(v1::ApprovalRule::default());
        assert!(!shown(&rollout).contains(r#"value="50""#), "the second step needs an approval");
        rollout.step = 4;
        assert!(shown(&rollout).contains(r#"type="hidden" name="goal" value="next""#));
    }

    #[test]
    fn form_is_bound_to_its_rollout_and_step() {
        let ann = |fields: &str| {
            let fields = Fields::parse(fields.as_bytes());
            Visit { fields, ..visit("rollouts/web/approve", &["approve"]) }
        };
        let question = Action::Approve.confirmation(&ann(""), &canary());
        let choices = question.choices.into_string();
        assert!(choices.contains(r#"name="rollout" value="r7""#), "{choices}");
        assert!(choices.contains(r#"name="step" value="2""#), "{choices}");

        let newer = v1::Rollout { id: "r8".into(), to_version: 3, ..canary() };
        let back = Action::RollBack.confirmation(&ann("to=5"), &newer);
        assert_eq!(back.title, "Roll back web to v5");
        let choices = back.choices.into_string();
        assert!(choices.contains(r#"name="to" value="5""#), "{choices}");
        assert!(choices.contains(r#"name="rollout" value="r8""#), "{choices}");
    }

    #[tokio::test]
    async fn a_second_click_repeats_the_request_although_the_rollout_has_moved_on() {
        let sent = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&sent);
        let api = fake_cluster::api(move |call, request| {
            let mut seen = seen.lock().unwrap();
            if call == "PromoteRollout" {
                seen.push(request.to_vec());
                return Ok(vec![Vec::new()]);
            }
            let step = if seen.is_empty() { 2 } else { 3 };
            let rollout = Some(v1::Rollout { step, ..canary() });
            Ok(vec![v1::GetRolloutResponse { rollout }.encode_to_vec()])
        });
        let ann = Visitor { api, ..visitor(&["deploy"], Duration::from_secs(60)) };
        let id = RequestId::generate().unwrap();
        let fields = format!("rollout=r7&step=2&goal=next&reason=quiet&{REQUEST}={id}");
        let fields = Fields::parse(fields.as_bytes());
        let visit = Visit { fields, ..visit_of(ann, "rollouts/web/promote") };
        for _ in 0..2 {
            let path = ("web".to_owned(), "promote".to_owned());
            let response = submit(Extension(visit.clone()), Path(path)).await;
            assert_eq!(response.status(), StatusCode::SEE_OTHER);
        }
        let expected = v1::PromoteRolloutRequest {
            service_id: "web".into(),
            rollout_id: "r7".into(),
            reason: "quiet".into(),
            step: Some(2),
            ..Default::default()
        };
        let expected = expected.encode_to_vec();
        assert_eq!(*sent.lock().unwrap(), [expected.clone(), expected]);
    }

    // req: E12
    #[tokio::test]
    async fn rollback_targets_the_version_chosen_in_the_history() {
        let sent = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&sent);
        let api = fake_cluster::api(move |call, request| {
            if call == "RollbackService" {
                seen.lock().unwrap().push(request.to_vec());
                return Ok(vec![Vec::new()]);
            }
            let rollout =
                Some(v1::Rollout { outcome: RolloutOutcome::Completed.into(), ..canary() });
            Ok(vec![v1::GetRolloutResponse { rollout }.encode_to_vec()])
        });
        let ann = Visitor { api, ..visitor(&["rollback"], Duration::from_secs(60)) };
        let id = RequestId::generate().unwrap();
        let fields = format!("to=5&reason=slow&{REQUEST}={id}");
        let fields = Fields::parse(fields.as_bytes());
        let visit = Visit { fields, ..visit_of(ann, "rollouts/web/rollback") };
        let path = ("web".to_owned(), "rollback".to_owned());
        let response = submit(Extension(visit), Path(path)).await;
        assert_eq!(response.status(), StatusCode::SEE_OTHER);
        let expected = v1::RollbackServiceRequest {
            service_id: "web".into(),
            to_version: 5,
            reason: "slow".into(),
            ..Default::default()
        };
        assert_eq!(*sent.lock().unwrap(), [expected.encode_to_vec()]);
    }
}
