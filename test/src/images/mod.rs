//! Images of real software: PostgreSQL, Redis, nginx, a Django shop, Node and a musl client.
//!
//! Each has a recipe in `test/data/images`, whose `build` script unpacks Debian's packages into
//! layers and caches them in the target directory. A test [loads](Image::load) an image into an
//! engine, or pushes it to a [`Registry`].

mod cosign;
mod registry;

pub use cosign::{Cosign, Format};
pub use registry::Registry;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use bollard::Docker;
use serde_json::{Value, json};
use tokio::process::Command;

use crate::testbed::{NotHere, tool};
use crate::{binary, image, tree};

const PATH: &str = "PATH=/usr/local/bin:/usr/sbin:/usr/bin";

/// An image whose layers are on disk.
pub struct Image {
    /// The repository and the tag, as in `shop:v1`.
    name: String,
    /// Uncompressed tar files, lowest first. Each is named after its SHA-256 digest.
    layers: Vec<PathBuf>,
    /// The OCI image configuration, as JSON.
    config: String,
}

impl Image {
    /// Builds `RECIPE:TAG`, such as `shop:v1`, where `RECIPE` is a directory in `test/data/images`.
    /// The tag only sets the environment variable `VERSION`, so all tags share their layers. The
    /// first build of a recipe takes a few seconds and downloads packages, so call this before
    /// entering a testbed.
    ///
    /// # Errors
    /// [`NotHere`] without root or APT. Any other error contains the output of the build.
    pub async fn build(name: &str) -> anyhow::Result<Self> {
        let (recipe, tag) = name.split_once(':').context("write RECIPE:TAG")?;
        ["apt-get", "musl-gcc", "openssl"].into_iter().try_for_each(tool::find)?;
        ensure!(nix::unistd::geteuid().is_root(), NotHere("building images needs root".into()));
        let recipes = tree::root().join("test/data/images");
        let cache = binary::profile_dir()?.with_file_name("test-images");
        let built = Command::new(recipes.join("build")).arg(recipe).arg(cache).output().await?;
        ensure!(built.status.success(), "{name}: {}", String::from_utf8_lossy(&built.stderr));
        let layers: Vec<_> = String::from_utf8(built.stdout)?.lines().map(PathBuf::from).collect();

        let file = recipes.join(recipe).join("config.json");
        let mut config: Value = serde_json::from_slice(&std::fs::read(file)?)?;
        let mut env = config["Env"].as_array().cloned().unwrap_or_default();
        env.extend([json!(PATH), json!(format!("VERSION={tag}"))]);
        config["Env"] = env.into();
        let digests: Vec<String> = layers.iter().map(digest).collect();
        Ok(Self { name: name.to_owned(), layers, config: image::config(&config, &digests) })
    }

    /// The example server as `acme/web:TAG`, with its only layer in `directory`.
    ///
    /// # Errors
    /// The server can't be built.
    pub fn web(tag: &str, directory: &Path) -> anyhow::Result<Self> {
        let (layer, config) = image::web_parts(&std::fs::read(binary::web()?)?, tag, None);
        let file = directory.join(image::sha256(&layer));
        std::fs::write(&file, layer)?;
        Ok(Self { name: format!("acme/web:{tag}"), layers: vec![file], config })
    }

    /// Loads the image into an engine, like `docker load`. Use the engine of a testbed, because
    /// nothing removes the image again.
    ///
    /// # Errors
    /// The engine rejects the image.
    pub async fn load(&self, docker: &Docker) -> anyhow::Result<()> {
        let layers = self.layers.iter().map(std::fs::read).collect::<Result<Vec<_>, _>>()?;
        image::load(docker, &self.name, &self.config, &layers).await
    }
}

fn digest(layer: impl AsRef<Path>) -> String {
    format!("sha256:{}", layer.as_ref().file_stem().unwrap_or_default().display())
}
