//! `warren image`

use crate::client::{ClientArgs, change, request};
use crate::commands::Run;
use crate::commands::policy::{Policy, Verify};
use crate::error::Result;
use crate::output::{self, OutputArgs};
use crate::push::{push, pushed_name};
use clap::{Args, Subcommand};
use std::path::PathBuf;
use warren_wire::v1;

/// Store images in the cluster, and decide which ones may run
#[derive(Subcommand, Debug)]
pub enum Image {
    Push(Push),
    #[command(visible_alias = "list")]
    Ls(Ls),
    Rm(Rm),
    Verify(Verify),
    #[command(subcommand)]
    Policy(Policy),
}

run_subcommand!(Image: Push, Ls, Rm, Verify, Policy);

/// Send an image from the local Docker engine to the cluster, and print its name there
///
/// Only the layers that the cluster lacks are sent. The managers store them, so nodes that join
/// later get them too. Warren keeps an image while a kept version of a service runs it, and
/// otherwise for 7 days. If the managers run out of space, a push deletes the oldest versions of
/// the same app or repository.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren image push web:v2", "warren image push web:v2 --from web.tar"))]
pub struct Push {
    /// Image in the local engine; in the cluster, it's called warren.internal/IMAGE
    image: String,
    /// Read the image from an archive of `docker save` instead
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
}

impl Run for Push {
    async fn run(self, client: &ClientArgs) -> Result {
        let name = pushed_name(&self.image);
        push(&client.connect().await?, &self.image, &name, self.from.as_deref()).await?;
        output::line(name)
    }
}

/// List pushed images
#[derive(Args, Debug)]
pub struct Ls {
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Ls {
    async fn run(self, client: &ClientArgs) -> Result {
        let list = client
            .connect()
            .await?
            .images()
            .list_all_images(request(v1::ListImagesRequest::default()))
            .await?;
        output::print(self.output.output, &list.into_inner().images, |images| {
            let rows = images.iter().cloned().map(|image| {
                let id = format!("{:.12}", image.id.trim_start_matches("sha256:"));
                let size = if image.missing {
                    "missing: push it again".to_owned()
                } else {
                    output::size(image.bytes)
                };
                let at = output::moment(image.pushed_unix_ms);
                vec![image.name, id, image.platform, size, at, image.by, image.services.join(", ")]
            });
            output::table(&["NAME", "ID", "PLATFORM", "SIZE", "PUSHED AT", "BY", "USED BY"], rows)
        })
    }
}

/// Delete a pushed image, unless it runs, or the previous version or a snapshot needs it
#[derive(Args, Debug)]
#[command(after_help = examples!("warren image rm web:v1"))]
pub struct Rm {
    /// Name of the image, with or without warren.internal/
    name: String,
}

impl Run for Rm {
    async fn run(self, client: &ClientArgs) -> Result {
        let name = pushed_name(&self.name);
        let request = change(v1::DeleteImageRequest { name: name.clone() })?;
        client.connect().await?.images().delete_image(request).await?;
        output::say(format_args!("deleted {name}"));
        Ok(())
    }
}
