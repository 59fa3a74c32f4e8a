//! `warren service diff`

use super::inspect::version;
use super::passwords::redact_passwords;
use crate::client::{Client, ClientArgs, read_spec, request, service_error};
use crate::commands::Run;
use crate::error::Result;
use crate::output::{self, OutputArgs};
use clap::Args;
use serde::Serialize;
use warren_core::spec::ServiceSpec;
use warren_manifest::readable;
pub use warren_view::diff::DiffLine;
use warren_view::diff::{changed, compare};
use warren_wire::v1;

/// Compare two versions of a service
///
/// A version contains what the tasks run. Other settings, such as published ports, apply to all
/// versions. To see what a file would change in them, use `warren apply --dry-run`.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren service diff web v2", "warren service diff web v2 v3"))]
pub struct Diff {
    /// Name or ID of the service
    name: String,
    /// First version, as in 2 or v2
    #[arg(value_parser = version)]
    from: u32,
    /// Second version [default: the current one]
    #[arg(value_parser = version)]
    to: Option<u32>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct Comparison {
    from: v1::Version,
    to: v1::Version,
    lines: Vec<DiffLine>,
}

impl Run for Diff {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let from = get_version(&client, &self.name, self.from).await?;
        let to = get_version(&client, &self.name, self.to.unwrap_or_default()).await?;
        let lines = compare(&lines(&from)?, &lines(&to)?);
        let comparison = Comparison { from, to, lines };
        output::print(self.output.output, &comparison, page)
    }
}

async fn get_version(client: &Client, name: &str, version: u32) -> Result<v1::Version> {
    let message = v1::GetServiceVersionRequest { service_id: name.to_owned(), version };
    let response =
        client.services().get_service_version(request(message)).await.map_err(service_error)?;
    Ok(response.into_inner().version.unwrap_or_default())
}

/// The manifest of a version as lines, with the digest of its image.
fn lines(version: &v1::Version) -> Result<Vec<String>> {
    let template = version.template.clone().unwrap_or_default();
    let pinned = template.pinned.clone();
    let spec = read_spec(Some(v1::ServiceSpec { name: "version".to_owned(), ..template }))?;
    let text = output::yaml(&readable(&spec))?;

    // A version has neither a name nor a number of tasks.
    let is_service_setting =
        |line: &&str| line.starts_with("name:") || line.starts_with("replicas:");
    let mut lines: Vec<String> =
        text.lines().filter(|line| !is_service_setting(line)).map(str::to_owned).collect();
    if !pinned.is_empty() {
        let at = lines.iter().position(|line| line.starts_with("image:")).map_or(0, |at| at + 1);
        lines.insert(at, format!("digest: {pinned}"));
    }
    Ok(lines)
}

/// The settings that differ between the manifests of two specs, each with all of its lines.
/// Variables that look like passwords are redacted, because plans end up in CI logs.
///
/// # Errors
/// A spec cannot be written as YAML.
pub fn changes(old: Option<&ServiceSpec>, new: &ServiceSpec) -> Result<Vec<DiffLine>> {
    let new = readable(&redact_passwords(new, old));
    let old = old.map(|old| readable(&redact_passwords(old, None)));
    document_changes(old.as_ref(), &new)
}

/// Like [`changes`], for any two documents.
///
/// # Errors
/// One of them has no YAML form.
pub fn document_changes<T: Serialize>(old: Option<&T>, new: &T) -> Result<Vec<DiffLine>> {
    let lines = |document: &T| -> Result<Vec<String>> {
        Ok(output::yaml(document)?.lines().map(str::to_owned).collect())
    };
    let old = old.map(lines).transpose()?.unwrap_or_default();
    Ok(changed(&compare(&old, &lines(new)?)))
}

/// The lines as text, each with its sign.
pub fn text(lines: &[DiffLine]) -> String {
    lines.iter().map(|line| format!("{} {}\n", line.sign, line.text)).collect()
}

fn page(comparison: &Comparison) -> String {
    let from = comparison.from.number;
    let to = comparison.to.number;
    if comparison.lines.iter().all(|line| line.sign == ' ') {
        return format!("v{from} and v{to} run the same\n");
    }
    format!("--- v{from}\n+++ v{to}\n{}", text(&comparison.lines))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version_with(number: u32, change: impl FnOnce(&mut v1::ServiceSpec)) -> v1::Version {
        let mut template = v1::ServiceSpec {
            image: "web:v1".into(),
            pinned: "sha256:11".into(),
            args: vec!["--fast".into()],
            ..Default::default()
        };
        template.env.insert("A".into(), "1".into());
        change(&mut template);
        v1::Version { number, template: Some(template), ..Default::default() }
    }

    fn of(from: v1::Version, to: v1::Version) -> String {
        let lines = compare(&lines(&from).unwrap(), &lines(&to).unwrap());
        page(&Comparison { from, to, lines })
    }

    #[test]
    fn diff_marks_changes_and_keeps_context() {
        let new = version_with(3, |template| {
            template.image = "web:v2".into();
            template.pinned = "sha256:22".into();
            template.env.insert("B".into(), "x".into());
        });
        assert_eq!(
            of(version_with(2, |_| {}), new),
            "\
--- v2
+++ v3
- image: web:v1
- digest: sha256:11
+ image: web:v2
+ digest: sha256:22
  args:
  - --fast
  env:
    A: \"1\"
+   B: x
"
        );
        assert_eq!(
            of(version_with(2, |_| {}), version_with(5, |_| {})),
            "v2 and v5 run the same\n"
        );
    }
    #[test]
    fn diff_shows_only_changed_settings_in_full() {
        use warren_core::spec::Mode;
        let mut old = ServiceSpec::new("web".parse().unwrap(), "web:v1".parse().unwrap());
        old.template.env = [("A", "1"), ("B", "2")].map(|(k, v)| (k.into(), v.into())).into();
        old.template.args = vec!["--fast".into()];
        assert_eq!(changes(Some(&old), &old).unwrap(), []);
        let mut new = old.clone();
        new.mode = Mode::Replicated { replicas: 3 };
        new.template.env.insert("B".into(), "3".into());
        assert_eq!(
            text(&changes(Some(&old), &new).unwrap()),
            "\
- replicas: 1
+ replicas: 3
  env:
    A: \"1\"
-   B: \"2\"
+   B: \"3\"
"
        );
        assert!(text(&changes(None, &new).unwrap()).starts_with("+ name: web\n+ image: web:v1\n"));
    }
}
