//! The requests that Warren sends to hooks.

use hmac::{Hmac, KeyInit as _, Mac};
use serde::Serialize;
use sha2::Sha256;
use std::time::{Duration, SystemTime};
use warren_core::objects::hook_call::HookCall;
use warren_core::rollout::{Outcome, Phase, RolloutEvent, TimelineEntry};
use warren_core::spec::HookFormat;
use warren_core::time::WallTime;

/// A POST request to a hook.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    /// The headers, with lowercase names.
    pub headers: Vec<(&'static str, String)>,
    /// The body, in JSON.
    pub body: Vec<u8>,
}

/// The JSON payload. Users' software parses it, so fields may be added but never changed.
#[derive(Serialize)]
struct Payload<'a> {
    /// The call's ID, which stays the same across retries.
    id: String,
    /// The hook point, such as `pre_rollout`.
    event: String,
    rollout: String,
    attempt: u32,
    service: &'a str,
    service_id: String,
    /// Absent in a first deployment.
    from_version: Option<String>,
    to_version: String,
    image: String,
    /// The digest of the image. Absent if it is unknown.
    digest: Option<String>,
    strategy: String,
    phase: String,
    /// The step, counting from 1, or 0 if the rollout has no steps.
    step: u32,
    /// The new revision's traffic weight, in percent.
    weight: f32,
    /// What happened, in one word.
    action: String,
    /// What happened, as human-readable text.
    text: String,
    /// The title of an incident, as in `web v2: aborted`.
    title: String,
    /// How urgent it is: `critical`, `warning` or `info`.
    severity: &'static str,
    /// What caused a rollback, as in `health_check`.
    trigger: Option<String>,
    /// Why the rollout was paused, rolled back or ended.
    reason: Option<&'a str>,
    actor: &'a str,
    /// RFC 3339, UTC.
    at: String,
    at_unix_ms: u64,
}

impl Message {
    /// Creates the request for `call`.
    #[must_use]
    pub fn of(call: &HookCall) -> Self {
        let body = match call.hook.format {
            HookFormat::Json => json(&Payload::of(call)),
            HookFormat::Slack => json(&serde_json::json!({ "text": slack_text(call) })),
        };

        let mut headers = vec![
            ("content-type", "application/json".to_owned()),
            ("user-agent", concat!("warren/", env!("CARGO_PKG_VERSION")).to_owned()),
            ("x-warren-event", call.hook.on.to_string()),
            ("idempotency-key", call.id.to_string()),
        ];
        if let Some(key) = &call.hook.key {
            headers.push(("x-warren-signature", signature(key.0.as_bytes(), &body)));
        }
        Self { headers, body }
    }
}

/// Serializes a payload. This can't fail, since it's only strings and numbers.
fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).unwrap_or_default()
}

/// The signature of `body`: `sha256=` followed by the hex-encoded HMAC-SHA-256.
fn signature(key: &[u8], body: &[u8]) -> String {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes a key of any length");
    mac.update(body);
    format!("sha256={}", hex::encode(mac.finalize().into_bytes()))
}

impl<'a> Payload<'a> {
    fn of(call: &'a HookCall) -> Self {
        let (trigger, reason) = trigger_and_reason(&call.moment.what);
        Self {
            id: call.id.to_string(),
            event: call.hook.on.to_string(),
            rollout: call.rollout.to_string(),
            attempt: call.attempt,
            service: call.name.as_str(),
            service_id: call.service.to_string(),
            from_version: call.from.map(|from| from.to_string()),
            to_version: call.to.to_string(),
            image: call.image.to_string(),
            digest: call.pinned.as_ref().map(ToString::to_string),
            strategy: call.strategy.to_string(),
            phase: call.phase.to_string(),
            step: call.step,
            weight: f32::from(call.weight.per_mille()) / 10.0,
            action: call.moment.what.code(),
            text: call.moment.what.text(call.from, call.to),
            title: format!("{} {}: {}", call.name, call.to, call.moment.what.code()),
            severity: severity(&call.moment),
            trigger,
            reason,
            actor: &call.moment.by.name,
            at: rfc3339(call.moment.wall),
            at_unix_ms: call.moment.wall.0,
        }
    }
}

/// How urgent an event is for people who did not cause it.
fn severity(entry: &TimelineEntry) -> &'static str {
    if entry.by.is_person() {
        return "info";
    }

    let is_critical = matches!(
        entry.what,
        RolloutEvent::Aborted { .. }
            | RolloutEvent::Entered { phase: Phase::RollbackStalled, .. }
            | RolloutEvent::Ended { outcome: Outcome::Failed, .. }
    );
    if is_critical {
        return "critical";
    }

    let is_warning = matches!(
        entry.what,
        RolloutEvent::Paused { .. }
            | RolloutEvent::SlotFailed { .. }
            | RolloutEvent::HookFailed { .. }
            | RolloutEvent::Alerted { .. }
    );
    if is_warning { "warning" } else { "info" }
}

fn trigger_and_reason(what: &RolloutEvent) -> (Option<String>, Option<&str>) {
    match what {
        RolloutEvent::Aborted { trigger, reason, .. } => (Some(trigger.to_string()), Some(reason)),
        RolloutEvent::Paused { reason, .. } | RolloutEvent::Ended { reason, .. } => {
            (None, Some(reason))
        }
        RolloutEvent::Resumed { reason }
        | RolloutEvent::Promoted { reason, .. }
        | RolloutEvent::Retried { reason, .. } => (None, (!reason.is_empty()).then_some(reason)),
        RolloutEvent::SlotFailed { why, .. }
        | RolloutEvent::HookFailed { why, .. }
        | RolloutEvent::Unqueued { why, .. } => (None, Some(why)),
        RolloutEvent::Waived { reason, .. }
        | RolloutEvent::Analysed { text: reason }
        | RolloutEvent::Alerted { text: reason } => (None, Some(reason)),
        RolloutEvent::Started
        | RolloutEvent::Entered { .. }
        | RolloutEvent::Shifted { .. }
        | RolloutEvent::Approved { .. }
        | RolloutEvent::HooksCalled { .. }
        | RolloutEvent::SettingsKept { .. }
        | RolloutEvent::StoodIn
        | RolloutEvent::Disturbed { .. }
        | RolloutEvent::Accepted => (None, None),
    }
}

fn rfc3339(at: WallTime) -> String {
    let at = SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(at.0));
    // The formatter supports years up to 9999.
    let last = Duration::from_secs(253_402_300_799);
    let at = at.filter(|at| *at < SystemTime::UNIX_EPOCH + last);
    at.map_or_else(String::new, |at| humantime::format_rfc3339_millis(at).to_string())
}

/// The message for Slack: one line with the service, the revisions and the event. `&`, `<` and `>`
/// are escaped, as they have a special meaning in Slack.
fn slack_text(call: &HookCall) -> String {
    let from = call.from.map_or_else(String::new, |from| format!("{from} → "));
    let HookCall { name, to, image, rollout, strategy, .. } = call;
    let what = call.moment.what.text(call.from, call.to);
    let by =
        if call.moment.by.is_person() { format!(", by {}", call.moment.by) } else { String::new() };

    let text = format!("{name} {from}{to} ({image}, {strategy}, {rollout}{by}): {what}");
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signatures_are_those_of_rfc_4231() {
        let jefe = signature(b"Jefe", b"what do ya want for nothing?");
        let wanted = "sha256=5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843";
        assert_eq!(jefe, wanted);
    }

    #[test]
    fn times_are_rfc_3339() {
        assert_eq!(rfc3339(WallTime(1_000)), "1970-01-01T00:00:01.000Z");
        assert_eq!(rfc3339(WallTime(u64::MAX)), "");
    }
}
