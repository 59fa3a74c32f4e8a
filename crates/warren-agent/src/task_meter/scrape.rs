//! The `scrape` source: the metrics that a task serves itself.

use super::{Values, add};
use futures::future::join_all;
use std::net::{Ipv4Addr, SocketAddr};
use warren_core::analysis::checks::{Exposition, Scrape, Series, TaskMetrics};
use warren_core::spec::Port;
use warren_drivers::scrape::scrape;

/// Runs all `scrapes` against the task with this address and these ports, and adds the results to
/// `metrics`.
pub(crate) async fn read(
    scrapes: &[Scrape],
    address: Ipv4Addr,
    ports: &[Port],
    metrics: &mut TaskMetrics,
) {
    let pages = scrapes.iter().map(|page| read_page(page, address, ports));
    for page in join_all(pages).await {
        let page = page.and_then(|page| reject_duplicates(page, metrics));
        add(&mut metrics.values, &mut metrics.problems.scrape, page);
    }
}

async fn read_page(page: &Scrape, address: Ipv4Addr, ports: &[Port]) -> Values {
    let Scrape { target, names } = page;
    let port = target.port_of(ports).ok_or(
        "the service has no TCP port: name the port of its metrics, as in the source scrape=9100",
    )?;
    let mut exposition = Exposition::new(names);
    let address = SocketAddr::from((address, port));
    let scraped = scrape(address, &target.path, |piece| exposition.read(piece)).await;
    let found = scraped.and_then(|()| exposition.finish());
    found.map_err(|problem| format!("metrics at {address}{}: {problem}", target.path))
}

/// All of a task's scrape targets share one set of series, so the leader couldn't distinguish two
/// with the same name and labels.
fn reject_duplicates(page: Vec<(Series, f64)>, metrics: &TaskMetrics) -> Values {
    let is_known = |series: &Series| metrics.values.iter().any(|(known, _)| known == series);
    match page.iter().find(|(series, _)| is_known(series)) {
        Some((series, _)) => Err(format!(
            "the task serves {} on two endpoints: rename one of them, or give it another label",
            series.name
        )),
        None => Ok(page),
    }
}
