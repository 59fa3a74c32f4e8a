//! Which volumes go with an app. Their names must play no part in that.

use anyhow::ensure;
use warren_test::testbed;

use super::project::Project;
use super::{docker, fleet_with};

const PROJECT: &str = "
name: pics
services:
  web:
    image: IMAGE
    volumes: ['library:/a', 'adopted:/b', 'protected:/c', 'shared:/d', 'cache:/e', 'named:/f', 'retired:/g']
volumes:
  library: {external: true, name: pics_library}
  adopted: {}
  protected: {}
  shared: {}
  retired: {}
  cache: {}
  named: {name: thumbnails}
";

#[tokio::test]
async fn removal_only_deletes_what_the_app_owns() {
    let test = concat!(module_path!(), "::removal_only_deletes_what_the_app_owns");
    testbed::or_skip(test, Box::pin(run()).await);
}

async fn run() -> anyhow::Result<()> {
    let fleet = fleet_with(1, &[]).await?;
    let image = fleet.image().await?;
    let file = PROJECT.replace("IMAGE", &image);
    let project = Project::new(&fleet, &[("compose.yaml", &file)])?;
    let on_disk = || docker(&fleet, 0, &["volume", "ls", "--quiet"]);

    let refusal = project.command("warren deploy")?.output().await?;
    let advice = "warren volume create pics_library --node NODE";
    ensure!(String::from_utf8_lossy(&refusal.stdout).contains(advice), "{refusal:?}");
    ensure!(!refusal.status.success() && on_disk()?.trim().is_empty());

    project.expect(0, &advice.replace("NODE", "m1")).await?;
    docker(&fleet, 0, &["volume", "create", "pics_adopted"])?;
    project.expect(0, "warren volume create pics_adopted --node m1 --adopt").await?;
    project.expect(0, "warren deploy").await?;

    // This changes no spec, and must count all the same.
    let protected = "protected: {external: true, name: pics_protected}";
    project.write("compose.yaml", &file.replace("protected: {}", protected))?;
    project.expect(0, "warren deploy").await?;

    // So must one that the same release stops mounting.
    let retired = "retired: {external: true, name: pics_retired}";
    let file = file.replace("retired: {}", retired).replace(", 'retired:/g'", "");
    project.write("compose.yaml", &file)?;
    project.expect(0, "warren deploy --yes").await?;

    // Without a task, only its spec shows that this service needs the volume.
    let flags = format!("--image {image} --replicas 0 --mount source=pics_shared,target=/data");
    project.expect(0, &format!("warren service create other {flags}")).await?;

    project.says(0, "warren app rm pics --volumes --yes", "pics_library").await?;
    let kept = ["pics_adopted", "pics_library", "pics_protected", "pics_retired", "pics_shared"];
    let left = on_disk()?;
    ensure!(left.lines().eq(kept), "{left}");
    Ok(())
}
