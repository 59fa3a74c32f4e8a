//! The image policy of `docs/guides/signed-images.md`, against cosign and a real registry.

use anyhow::{Context as _, ensure};
use warren_test::fleet::Fleet;
use warren_test::images::{Cosign, Format, Image, Registry};
use warren_test::testbed::{self, HUB};

use super::project::Project;
use super::{example, fleet_with};

const REFUSED: i32 = 1;

/// A cluster that follows the guide's policy, with its registry and its key.
pub(super) struct Guarded {
    pub(super) registry: Option<Registry>,
    pub(super) cosign: Cosign,
    pub(super) project: Project,
    pub(super) fleet: Fleet,
}

impl Guarded {
    pub(super) async fn start() -> anyhow::Result<Self> {
        let cosign = Cosign::new().await?;
        let fleet = fleet_with(1, &[]).await?;
        let registry = Some(Registry::start().await?);
        Registry::store_login(fleet.node(0), None).await?;
        let policy = example("signed-images.md", "yml")?.replace(
            "registry.example/acme/**",
            &format!("{HUB}:5000/acme/**\n    plain_http: true"),
        );
        let key = std::fs::read_to_string(cosign.public_key())?;
        let project = Project::new(&fleet, &[("policy.yaml", &policy), ("cosign.pub", &key)])?;
        project.expect(0, "warren apply -f policy.yaml").await?;
        Ok(Self { registry, cosign, project, fleet })
    }

    pub(super) fn push(&self, tag: &str) -> anyhow::Result<String> {
        self.registry()?.push(&Image::web(tag, &self.project.path(""))?)
    }

    /// Pushes an image that passes.
    pub(super) async fn release(&self, tag: &str, format: Format) -> anyhow::Result<String> {
        let image = self.push(tag)?;
        self.cosign.attest_scan(&image, format, 0, "HIGH").await?;
        self.cosign.sign(&image, format).await?;
        Ok(image)
    }

    fn registry(&self) -> anyhow::Result<&Registry> {
        self.registry.as_ref().context("the registry has stopped")
    }

    async fn refuses(&self, image: &str, why: &str) -> anyhow::Result<()> {
        self.project.says(REFUSED, &format!("warren service update web --image {image}"), why).await
    }

    async fn runs(&self, version: &str) -> anyhow::Result<()> {
        let said = self.project.expect(0, "warren service exec web -- /web env VERSION").await?;
        ensure!(said.trim() == version, "{said}");
        Ok(())
    }

    /// Takes one image from unsigned to passing, by way of each reason for a refusal.
    async fn earn(&self, tag: &str, format: Format, stranger: &Cosign) -> anyhow::Result<()> {
        let (image, cosign) = (self.push(tag)?, &self.cosign);
        self.refuses(&image, "it isn't signed").await?;
        stranger.sign(&image, format).await?;
        self.refuses(&image, "isn't from a key of the rule").await?;
        cosign.attest_scan(&image, format, 30, "LOW").await?;
        self.refuses(&image, "it has an attestation, but no signature").await?;
        cosign.sign(&image, format).await?;
        self.refuses(&image, "which is older than 168h").await?;
        cosign.attest_scan(&image, format, 2, "CRITICAL").await?;
        self.refuses(&image, "found CVE-2014-0160 (CRITICAL)").await?;
        cosign.attest_scan(&image, format, 1, "HIGH").await?;
        self.project.says(0, &format!("warren image verify {image}"), "passes: signed by key").await
    }

    /// Copies the signatures of `tag` to a new image.
    async fn forge(&self, tag: &str, suffix: &str) -> anyhow::Result<()> {
        let (registry, forged) = (self.registry()?, format!("forged-{tag}"));
        let image = self.push(&forged)?;
        let place =
            |tag| anyhow::Ok(format!("sha256-{}{suffix}", registry.digest_of("acme/web", tag)?));
        registry.tag("acme/web", &place(tag)?, &place(&forged)?)?;
        self.project
            .says(REFUSED, &format!("warren image verify {image}"), "is for another image")
            .await?;
        self.refuses(&image, "doesn't pass the image policy").await
    }
}

#[tokio::test]
async fn only_signed_and_scanned_images_run() {
    let test = concat!(module_path!(), "::only_signed_and_scanned_images_run");
    testbed::or_skip(test, Box::pin(signed_images()).await);
}

async fn signed_images() -> anyhow::Result<()> {
    let mut cluster = Guarded::start().await?;
    let (project, stranger) = (&cluster.project, Cosign::new().await?);
    let image = cluster.release("v1", Format::Bundle).await?;
    let web = |tag: &str| image.replace(":v1", &format!(":{tag}"));
    project.expect(0, &format!("warren service create web --image {image} --min-ready 0s")).await?;
    cluster.earn("v2", Format::Tags, &stranger).await?;
    cluster.earn("v3", Format::Bundle, &stranger).await?;
    cluster.forge("v2", ".sig").await?;
    cluster.forge("v3", "").await?;
    cluster.refuses(&format!("{} --skip-resolve", web("v2")), "isn't pinned to a digest").await?;
    let unsigned = cluster.push("unsigned")?;
    project
        .says(
            REFUSED,
            &format!("warren service create once --mode job --image {unsigned}"),
            "image policy",
        )
        .await?;
    project
        .says(REFUSED, &format!("warren service create other --image {unsigned}"), "image policy")
        .await?;
    ensure!(
        project.json("warren service inspect web").await?["service"]["version"] == 1,
        "a refusal changed it"
    );

    // The tag moves after the check, but nodes run the digest that was checked.
    project.expect(0, &format!("warren service update web --image {}", web("v2"))).await?;
    cluster.registry()?.tag("acme/web", "unsigned", "v2")?;
    project.expect(0, "warren service restart web").await?;
    cluster.runs("v2").await?;

    // A later scan revokes a pass.
    cluster.cosign.attest_scan(&web("v3"), Format::Bundle, 0, "CRITICAL").await?;
    project.says(REFUSED, &format!("warren image verify {}", web("v3")), "CRITICAL").await?;
    cluster.refuses(&web("v3"), "CRITICAL").await?;

    cluster.registry = None;
    project.expect(0, "warren service restart web").await?;
    project.expect(0, "warren service rollback web --to 1").await?;
    cluster.runs("v1").await?;
    project.says(REFUSED, "warren image policy check", "cannot check").await?;
    project.write("policy.yaml", "default: deny\n")?;
    project.expect(0, "warren apply -f policy.yaml").await?;
    project.says(0, "warren why web", "no rule matches").await?;
    cluster.runs("v1").await
}
