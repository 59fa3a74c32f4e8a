//! `warren service create`

use crate::client::{ClientArgs, change};
use crate::commands::Run;
use crate::commands::accept::AcceptArgs;
use crate::commands::service::shared_volumes;
use crate::error::{Error, Result};
use crate::flags::SpecFlags;
use crate::output;
use crate::progress::{self, Goal, WaitArgs};
use clap::Args;
use std::io::IsTerminal as _;
use warren_core::spec::{ServiceName, ServiceSpec};
use warren_wire::{convert, v1};

/// Create a service and wait until it runs
///
/// Scripts get the service's ID on standard output. With `--restart never`, a service without ports
/// or checks is a one-off command, such as a migration: Warren waits for it to exit, prints its
/// output, and fails if it does.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren service create web --image web:v1 --replicas 3 --port http=8080 --publish 80:http",
    "warren service create cache --image redis:7 --mount type=volume,source=cache,target=/data"
))]
pub struct Create {
    /// Name of the service: 1 to 63 of a-z, 0-9 and '-'
    name: ServiceName,
    /// Do not check that the image exists
    #[arg(long)]
    skip_resolve: bool,
    #[command(flatten)]
    spec: SpecFlags,
    #[command(flatten)]
    accept: AcceptArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

impl Run for Create {
    async fn run(self, client: &ClientArgs) -> Result {
        let (spec, note) = self.spec()?;
        let client = client.connect().await?;
        let mut message = v1::CreateServiceRequest {
            spec: Some(spec),
            skip_resolve: self.skip_resolve,
            accept: self.accept.names(),
        };
        let call = async |message| Ok(client.services().create_service(change(message)?).await?);
        let response = self.accept.send(&mut message, call).await?;
        let service = response.into_inner().service.unwrap_or_default();

        if !std::io::stdout().is_terminal() {
            output::ignore_broken_pipe(output::line(&service.id))?;
        }
        if let Some(note) = note {
            output::say(note);
        }
        if let Some(warning) = shared_volumes::warning(None, Some(&service)) {
            output::say(warning);
        }

        let wait = self.wait.awaiting_certificates();
        progress::wait(&client, self.name.as_str(), Goal::of(&service), &wait).await
    }
}

impl Create {
    /// The spec of the new service, and a note about its published ports.
    fn spec(&self) -> Result<(v1::ServiceSpec, Option<String>)> {
        let Some(image) = self.spec.image() else {
            return Err(Error::usage("--image is missing")
                .hint(format!("warren service create {} --image IMAGE", self.name)));
        };
        let mut spec = ServiceSpec::new(self.name.clone(), image.clone());
        self.spec.apply_to(&mut spec)?;
        // The manager fills in the defaults, which may be newer than this client's.
        Ok((
            convert::spec::render(&warren_manifest::without_defaults(&spec)),
            self.spec.note(&spec),
        ))
    }
}
