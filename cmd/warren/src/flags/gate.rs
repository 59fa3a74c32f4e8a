//! Flags for the approvals and hooks of a rollout.

use super::{parse, set};
use crate::error::{Error, Result};
use clap::Args;
use std::path::{Path, PathBuf};
use std::time::Duration;
use warren_core::spec::{
    ApprovalRule, HOOK_KEY_BYTES_MAX, Hook, HookKey, HookPoint, HookUrl, RoleName, Step, Strategy,
    UpdateSettings,
};
use warren_core::units::Weight;

/// Approvals and hooks of a rollout.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Approvals and hooks")]
pub struct GateFlags {
    /// Roles that may approve a rollout before anything changes
    #[arg(long, value_name = "ROLES", value_delimiter = ',')]
    approve_roles: Vec<RoleName>,
    /// Number of people who must approve; 0 for no approval [default: 1 with --approve-roles, else
    /// 0]
    #[arg(long, value_name = "N")]
    approve_min: Option<u32>,
    /// Let blue-green wait for an approval before it switches the traffic. Until then, test the new
    /// version as green.NAME
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true,
        default_missing_value = "true")]
    approve_switch: Option<bool>,
    /// URL to call during a rollout (repeatable): pre_rollout, per_step, pre_promote and
    /// post_promote wait for a 2xx response, rollback and event only notify
    #[arg(long, value_name = "ON=URL", value_parser = hook)]
    hook: Vec<Hook>,
    /// File with the key that signs calls to these hooks; without --hook, calls to every hook
    #[arg(long, value_name = "FILE")]
    hook_key_file: Option<PathBuf>,
}

/// Parses `ON=URL`; `-` may stand for `_`.
///
/// # Errors
/// The value is invalid. The message says what to write instead.
fn hook(text: &str) -> Result<Hook, String> {
    let Some((on, url)) = text.split_once('=') else {
        return Err(format!("{text:?} does not say when: write ON=URL, as in event=https://…"));
    };
    let on: HookPoint = on.replace('-', "_").parse()?;
    Ok(Hook::new(on, HookUrl::parse(url)?))
}

impl GateFlags {
    /// Applies the given flags to `settings`. An existing hook with the same event and URL keeps
    /// its settings.
    ///
    /// # Errors
    /// The key file cannot be read, there is no hook to sign for, or the strategy has no switch to
    /// approve.
    pub fn apply_to(&self, settings: &mut UpdateSettings) -> Result {
        self.apply_approval(&mut settings.approve)?;
        self.apply_switch_approval(settings)?;

        let hooks = &mut settings.hooks;
        let is_same_hook = |hook: &Hook, other: &Hook| hook.on == other.on && hook.url == other.url;
        for flag_hook in &self.hook {
            if !hooks.iter().any(|existing| is_same_hook(existing, flag_hook)) {
                hooks.push(flag_hook.clone());
            }
        }

        if let Some(path) = &self.hook_key_file {
            let key = read_key(path)?;
            if hooks.is_empty() {
                return Err(Error::usage("--hook-key-file: there is no hook to sign for")
                    .hint("add one with --hook ON=URL"));
            }
            // The key is for the hooks given with --hook, or for every hook if none is given.
            for hook in hooks {
                if self.hook.is_empty()
                    || self.hook.iter().any(|flag_hook| is_same_hook(hook, flag_hook))
                {
                    hook.key = Some(key.clone());
                }
            }
        }
        Ok(())
    }

    /// The steps of blue-green that have no traffic are gates before the switch. The last one asks
    /// for the approval.
    fn apply_switch_approval(&self, settings: &mut UpdateSettings) -> Result {
        let Some(needs_approval) = self.approve_switch else { return Ok(()) };
        let strategy = settings.strategy;
        if strategy != Strategy::BlueGreen {
            let why = format!(
                "--approve-switch: only blue-green switches all traffic at once, and the strategy is {strategy}"
            );
            let hint = "add --strategy blue-green, or leave --approve-switch out";
            return Err(Error::usage(why).hint(hint));
        }

        let steps = &mut settings.steps;
        let approve = needs_approval.then_some(ApprovalRule { roles: Vec::new(), min: 1 });
        steps
            .retain(|step| step.ramp.is_none() && matches!(step.weight, None | Some(Weight::ZERO)));
        match steps.last_mut() {
            Some(gate) => gate.approve = approve,
            None if needs_approval => {
                steps.push(Step { approve, ..Step::weight(Weight::ZERO, Duration::ZERO) });
            }
            None => {}
        }
        Ok(())
    }

    fn apply_approval(&self, rule: &mut Option<ApprovalRule>) -> Result {
        let refuse = |why: &str, hint: &str| Err(Error::usage(why).hint(hint));
        match (self.approve_roles.as_slice(), self.approve_min) {
            ([], None) => return Ok(()),
            ([], Some(0)) if rule.is_none() => {
                let why = "--approve-min 0: this rollout needs no approval anyway";
                return refuse(why, "leave it out, or name who approves with --approve-roles");
            }
            ([], Some(0)) => {
                *rule = None;
                return Ok(());
            }
            (_, Some(0)) => {
                let why = "--approve-min 0 contradicts --approve-roles";
                return refuse(why, "leave one of them out, or write 1 or more");
            }
            (_, None | Some(_)) => {}
        }

        let mut new_rule = rule.take().unwrap_or(ApprovalRule { roles: Vec::new(), min: 1 });
        if !self.approve_roles.is_empty() {
            new_rule.roles.clone_from(&self.approve_roles);
        }
        if new_rule.roles.is_empty() {
            let why = "--approve-min needs the roles that may approve";
            return refuse(why, "add --approve-roles, as in --approve-roles release-captain");
        }
        set(&mut new_rule.min, self.approve_min);
        *rule = Some(new_rule);
        Ok(())
    }
}

/// The key in a file, without the newline at its end.
fn read_key(path: &Path) -> Result<HookKey> {
    let refuse = |why: String| Error::usage(format!("--hook-key-file {}: {why}", path.display()));
    // Two more bytes for the line ending.
    let text = parse::file(path, HOOK_KEY_BYTES_MAX + 2).map_err(refuse)?;
    let key = text.trim_end_matches(['\r', '\n']);
    if key.is_empty() || key.len() > HOOK_KEY_BYTES_MAX {
        return Err(refuse(format!("write 1 to {HOOK_KEY_BYTES_MAX} bytes into it")));
    }
    Ok(HookKey(key.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_flags(flags: &GateFlags, mut settings: UpdateSettings) -> UpdateSettings {
        flags.apply_to(&mut settings).unwrap();
        settings
    }

    #[test]
    fn roles_default_to_one_approver_and_zero_disables_approval() {
        let roles = vec![RoleName::parse("approver").unwrap()];
        let flags = GateFlags { approve_roles: roles.clone(), ..Default::default() };
        let settings = with_flags(&flags, UpdateSettings::default());
        assert_eq!(settings.approve, Some(ApprovalRule { roles: roles.clone(), min: 1 }));
        let two = GateFlags { approve_min: Some(2), ..Default::default() };
        let both = with_flags(&two, settings.clone()).approve;
        assert_eq!(both, Some(ApprovalRule { roles, min: 2 }), "the roles stay");
        let nobody = GateFlags { approve_min: Some(0), ..Default::default() };
        assert_eq!(with_flags(&nobody, settings).approve, None);
        let refused = |flags: &GateFlags| {
            flags.apply_to(&mut UpdateSettings::default()).unwrap_err().to_string()
        };
        assert!(refused(&nobody).contains("needs no approval anyway"));
        assert!(refused(&two).contains("add --approve-roles"));
        let both = GateFlags { approve_min: Some(0), ..flags };
        assert!(refused(&both).contains("leave one of them out"));
    }

    #[test]
    fn repeated_hook_keeps_its_key() {
        let key = Some(HookKey("***".into()));
        let there = Hook { key: key.clone(), ..hook("event=http://a/x").unwrap() };
        let settings = UpdateSettings { hooks: vec![there], ..Default::default() };
        let named = ["event=http://a/x", "pre-rollout=http://b"].map(|text| hook(text).unwrap());
        let flags = GateFlags { hook: named.into(), ..GateFlags::default() };
        let hooks = with_flags(&flags, settings).hooks;
        let seen: Vec<_> = hooks.iter().map(|hook| (hook.on, hook.key.clone())).collect();
        assert_eq!(seen, [(HookPoint::Event, key), (HookPoint::PreRollout, None)]);
    }

    #[test]
    fn key_file_applies_to_the_given_hooks() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        std::fs::write(&path, "secret\n").unwrap();
        let hooks = vec![hook("event=http://a").unwrap()];
        let settings = UpdateSettings { hooks, ..Default::default() };
        let named = vec![hook("rollback=http://b").unwrap()];
        let flags = GateFlags { hook: named, hook_key_file: Some(path), ..Default::default() };
        let hooks = with_flags(&flags, settings).hooks;
        let keys: Vec<_> = hooks.iter().map(|hook| hook.key.clone()).collect();
        assert_eq!(keys, [None, Some(HookKey("secret".into()))]);
        let alone = GateFlags { hook: Vec::new(), ..flags };
        let refused = alone.apply_to(&mut UpdateSettings::default()).unwrap_err();
        assert!(refused.to_string().contains("--hook ON=URL"), "{refused}");
    }

    #[test]
    fn hook_without_event_or_url_is_rejected() {
        for (text, says) in
            [("http://a", "ON=URL"), ("event", "ON=URL"), ("event=ftp://a", "https://HOST")]
        {
            assert!(hook(text).unwrap_err().contains(says), "{text}");
        }
    }
}
