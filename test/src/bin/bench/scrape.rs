//! Measures how long a node takes to scrape a task's metrics.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Instant;

use anyhow::{anyhow, ensure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use warren_core::analysis::checks::Exposition;
use warren_drivers::scrape::scrape;

use crate::{Figure, Unit, median, row};

const RUNS: usize = 100;
/// The series that a query needs.
const NEEDED: usize = 10;

pub(crate) async fn run() -> anyhow::Result<()> {
    // A typical application, and a large database.
    for (series, aim) in [(1_000, "≤ 1 ms"), (50_000, "≤ 50 ms")] {
        let (address, _server) = serve(page(series)).await?;
        let mut runs = Vec::new();
        for _ in 0..RUNS {
            let start = Instant::now();
            read(address).await?;
            runs.push(start.elapsed().as_secs_f64() * 1000.0);
        }
        let took = Figure { value: median(runs), unit: Unit::Milliseconds };
        row(&format!("metrics of a task read, {series} series"), took, None, aim);
    }
    Ok(())
}

fn page(series: usize) -> String {
    let mut page = String::new();
    for number in 0..series {
        let name = if number < NEEDED { "jobs_total" } else { "request_seconds_bucket" };
        let _ = writeln!(page, "{name}{{method=\"GET\",path=\"/items/{number}\",le=\"0.25\"}} 1");
    }
    page
}

/// Serves the page for every request, for as long as the returned server lives.
async fn serve(page: String) -> anyhow::Result<(SocketAddr, JoinSet<anyhow::Result<()>>)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = listener.local_addr()?;
    let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{page}", page.len());
    let mut server: JoinSet<anyhow::Result<()>> = JoinSet::new();
    server.spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await?;
            ensure!(stream.read(&mut [0; 1024]).await? > 0, "it asks");
            stream.write_all(response.as_bytes()).await?;
        }
    });
    Ok((address, server))
}

async fn read(address: SocketAddr) -> anyhow::Result<()> {
    let names = BTreeSet::from(["jobs_total".to_owned()]);
    let mut exposition = Exposition::new(&names);
    let scraped = scrape(address, "/metrics", |piece| exposition.read(piece)).await;
    let found = scraped.and_then(|()| exposition.finish()).map_err(|problem| anyhow!(problem))?;
    ensure!(found.len() == NEEDED, "{} series were found", found.len());
    Ok(())
}
