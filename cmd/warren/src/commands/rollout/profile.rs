//! `warren rollout profile`

use crate::client::{Client, ClientArgs, read_spec, request, suggest};
use crate::commands::Run;
use crate::error::{Error, Exit, Result};
use crate::output::{self, Format, OutputArgs};
use clap::{Args, Subcommand};
use warren_wire::v1;

/// Show rollout profiles (named sets of rollout settings)
#[derive(Subcommand, Debug)]
pub enum Profile {
    #[command(visible_alias = "list")]
    Ls(Ls),
    Show(Show),
}

run_subcommand!(Profile: Ls, Show);

/// List profiles
///
/// To use a profile, run `warren service update web --set update.profile=NAME`.
#[derive(Args, Debug)]
pub struct Ls {
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Ls {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let profiles = profiles(&client).await?;
        output::print(self.output.output, &profiles, |profiles| {
            let rows = profiles.iter().map(|profile| {
                let update = profile.settings.as_ref().and_then(|all| all.update.as_ref());
                let strategy = update.map(|update| update.strategy.clone()).unwrap_or_default();
                vec![profile.name.clone(), strategy, profile.about.clone()]
            });
            output::table(&["NAME", "STRATEGY", "ABOUT"], rows)
        })
    }
}

/// Print a profile as YAML for a manifest
///
/// The output has every setting that differs from the defaults. You can paste it into a manifest
/// and change it there. If you do not want to change it, `update: {profile: NAME}` in the manifest
/// does the same.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren rollout profile show progressive >> web.yaml"))]
pub struct Show {
    /// Name of the profile
    profile: String,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Show {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let profiles = profiles(&client).await?;

        let found = profiles.iter().find(|profile| profile.name == self.profile);
        let Some(profile) = found else {
            let names: Vec<&str> = profiles.iter().map(|profile| profile.name.as_str()).collect();
            let refused = Error::new(Exit::NotFound, format!("no profile {:?}", self.profile));
            return Err(match suggest(&self.profile, names.iter().copied()) {
                Some(name) => refused.hint(format!("did you mean {name}?")),
                None => refused.hint(format!("there are {}", names.join(", "))),
            });
        };

        match self.output.output {
            Format::Table | Format::Yaml => output::raw(blocks(profile)?),
            Format::Json => output::line(output::json(profile)?),
        }
    }
}

fn blocks(profile: &v1::Profile) -> Result<String> {
    let settings = profile.settings.clone().unwrap_or_default();
    // Only a whole spec can be exported, so fill in placeholders.
    let placeholder =
        v1::ServiceSpec { name: "any".to_owned(), image: "any".to_owned(), ..settings };
    let mut spec = read_spec(Some(placeholder))?;
    spec.update.profile = None;

    let mut sections = warren_manifest::export(&spec);
    sections["update"]["strategy"] = spec.update.strategy.to_string().into();
    let keys = ["update", "canary", "analysis"].map(|key| (key, sections[key].take()));
    let sections: serde_json::Value =
        keys.into_iter().filter(|(_, keys)| !keys.is_null()).collect();

    let sections = output::yaml(&sections)?;
    Ok(format!("# {}: {}\n{sections}", profile.name, profile.about))
}

/// All profiles of the cluster.
async fn profiles(client: &Client) -> Result<Vec<v1::Profile>> {
    let response = client.services().list_profiles(request(v1::ListProfilesRequest {})).await?;
    Ok(response.into_inner().profiles)
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_core::spec::{ProfileName, RolloutSections, UpdateSettings, profile};
    use warren_manifest::ManifestFile;
    use warren_wire::convert::spec::render;

    #[test]
    fn printed_profile_can_be_pasted_into_a_manifest() {
        let settings = profile(ProfileName::Progressive);
        let shown = v1::Profile {
            name: "progressive".into(),
            about: "ever larger shares".into(),
            settings: Some(render(&RolloutSections::from(settings.clone()))),
        };
        let text = blocks(&shown).unwrap();
        assert!(text.starts_with("# progressive: ever larger shares\nupdate:\n"), "{text}");
        let manifest =
            format!("name: web\nimage: web:v1\nports: [{{name: http, container: 80}}]\n{text}");
        let (_, spec) = ManifestFile::parse("f", manifest.as_bytes()).unwrap().services.remove(0);
        assert_eq!(spec.update, UpdateSettings { profile: None, ..settings }, "{text}");
    }
}
