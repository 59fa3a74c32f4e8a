//! The metrics of a node.

use anyhow::Context as _;

use super::Node;
use crate::http;

impl Node {
    /// The value of the first series of a metric whose line contains all these `labels`, for
    /// example `service="web"`. A metric may have no labels.
    ///
    /// # Errors
    /// There is no such series.
    pub async fn metric(&self, name: &str, labels: &[&str]) -> anyhow::Result<f64> {
        let (_, page) = http::get(self.http_address()?, "/metrics").await?;
        let is_it = |line: &&str| {
            let rest = line.strip_prefix(name).unwrap_or_default();
            rest.starts_with(['{', ' ']) && labels.iter().all(|label| rest.contains(label))
        };
        let line = page.lines().find(is_it);
        let line = line.with_context(|| format!("no {name} with {labels:?}"))?;
        Ok(line.rsplit(' ').next().unwrap_or_default().parse()?)
    }
}
