//! Knowing the digest of another app's pushed layer gives a scoped token nothing.

use anyhow::ensure;
use flate2::Compression;
use flate2::write::GzEncoder;
use sha2::{Digest as _, Sha256};
use std::io::Write as _;
use tonic::Code;
use warren_core::objects::image::Digest;
use warren_test::cluster::{Node, Runtime};
use warren_wire::v1::{self, images_client::ImagesClient};

use super::deployers::Person;

const CONFIG: &[u8] = br#"{"os": "secret"}"#;

fn digest() -> String {
    Digest::of(Sha256::digest(CONFIG).into()).to_string()
}

async fn upload(person: &Person) -> anyhow::Result<()> {
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(CONFIG)?;
    let part =
        v1::UploadBlobRequest { digest: digest(), data: gzip.finish()?, image: String::new() };
    let parts = futures::stream::iter([part]);
    ImagesClient::new(person.channel.clone()).upload_blob(person.asks(parts)).await?;
    Ok(())
}

async fn finds(person: &Person) -> anyhow::Result<bool> {
    let request = person.asks(v1::FindBlobsRequest { digests: vec![digest()] });
    let found = ImagesClient::new(person.channel.clone()).find_blobs(request).await?;
    Ok(found.into_inner().missing.is_empty())
}

#[tokio::test]
async fn scoped_token_only_finds_the_blobs_that_it_has_sent() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    let bank = Person::with_flags(&node, "bank", &["--role=deployer", "--app=bank"]).await?;
    let shop = Person::with_flags(&node, "shop", &["--role=deployer", "--app=shop"]).await?;

    upload(&bank).await?;
    ensure!(finds(&bank).await? && !finds(&shop).await?);

    let name = "warren.internal/shop/loot".to_owned();
    let request = shop.asks(v1::PushImageRequest { name, config: digest() });
    let pushed = ImagesClient::new(shop.channel.clone()).push_image(request).await;
    ensure!(pushed.as_ref().is_err_and(|status| status.code() == Code::NotFound), "{pushed:?}");

    upload(&shop).await?;
    ensure!(finds(&shop).await?);
    Ok(())
}
