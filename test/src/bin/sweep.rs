//! Removes images that tests of this tree share, and testbeds of killed tests. `make test` runs it
//! at the end.

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    warren_test::testbed::sweep()?;
    warren_test::image::forget().await
}
