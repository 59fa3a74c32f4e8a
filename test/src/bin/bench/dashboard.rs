//! Measures the dashboard: page sizes, load times, and the cost of many open pages.

use std::fs::DirEntry;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::{Request, Response};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use warren_test::cluster::{Node, Runtime};
use warren_test::http::{self, Client};
use warren_test::rollout::{Change, Settings, Web, steps};
use warren_test::{binary, say};
use warren_wire::v1::{DeploymentStrategy, RolloutPhase};

use crate::process::{cpu_seconds, pid, resident_mib};
use crate::{Figure, Unit, median, row};

/// The number of pages that are open at once.
const OPEN: usize = 200;
/// How many times each page is loaded.
const LOADS: usize = 20;
/// How long the CPU time is measured. Each page is read again every 5 s.
const WATCHED: Duration = Duration::from_secs(15);
/// The timeout for the first change of an open page.
const CHANGE_TIME_MAX: Duration = Duration::from_secs(60);
/// How long the rollout stays as it is. All measurements together take a minute.
const HELD_MS: u64 = 3_600_000;
/// The pages to load.
const PAGES: [(&str, &str); 2] = [("start page", ""), ("page of a rollout", "rollouts/web")];

pub(crate) async fn run() -> anyhow::Result<()> {
    sizes(binary::warren()?)?;
    let node = Node::start(Runtime::Process).await?;
    let web = Web::create(&node, Runtime::Process, "web", 3).await?;
    let steps = steps(&[(25, HELD_MS), (100, 0)]);
    let config = Settings { steps, ..Settings::default() };
    let strategy = DeploymentStrategy::Canary;
    web.update(&Change { version: "v2", strategy, config, ..Change::default() }).await?;
    web.reach(RolloutPhase::Holding).await?;

    let mut dashboard = node.dashboard()?;
    let visitor = Visitor::enter(&dashboard.link().await?).await?;
    for (name, page) in PAGES {
        let (mut bytes, mut times) = (0, Vec::new());
        for _ in 0..LOADS {
            let begun = Instant::now();
            bytes = visitor.load(page).await?;
            times.push(begun.elapsed().as_secs_f64() * 1_000.0);
        }
        #[expect(clippy::cast_precision_loss, reason = "a page has far less than 2^52 bytes")]
        let weight = Figure { value: bytes as f64, unit: Unit::Bytes };
        row(&format!("{name}, with stylesheet and script"), weight, None, "≤ 100 KB");
        let time = Figure { value: median(times), unit: Unit::Milliseconds };
        row(&format!("{name}, on a new connection"), time, None, "≤ 100 ms");
    }
    open_pages(&visitor, [("dashboard", dashboard.pid()?), ("node", pid(&node)?)]).await
}

/// Measures what open pages cost the two processes.
async fn open_pages(visitor: &Visitor, processes: [(&str, String); 2]) -> anyhow::Result<()> {
    let before = processes.iter().map(|(_, pid)| resident_mib(pid));
    let before = before.collect::<anyhow::Result<Vec<f64>>>()?;
    let pages = (0..OPEN).map(|number| visitor.follow(PAGES[number % PAGES.len()].1));
    let mut open = JoinSet::new();
    for mut page in try_join_all(pages).await? {
        // Like a browser, it reads whatever changes.
        open.spawn(async move { while let Some(Ok(_)) = page.frame().await {} });
    }
    let used = || {
        let used = processes.iter().map(|(_, pid)| cpu_seconds(pid));
        used.collect::<anyhow::Result<Vec<f64>>>()
    };
    let begun = used()?;
    sleep(WATCHED).await;
    let ended = used()?;
    ensure!(open.try_join_next().is_none(), "a page was closed");
    for (index, (name, pid)) in processes.iter().enumerate() {
        let value = 100.0 * (ended[index] - begun[index]) / WATCHED.as_secs_f64();
        let what = format!("{OPEN} open pages: CPU of one core, {name}");
        row(&what, Figure { value, unit: Unit::Percent }, None, "–");
        let value = resident_mib(pid)? - before[index];
        let what = format!("{OPEN} open pages: additional memory, {name}");
        row(&what, Figure { value, unit: Unit::Mebibytes }, None, "–");
    }
    Ok(())
}

/// Compares the size of the binary with its size without the compiled code of the dashboard.
fn sizes(binary: &Path) -> anyhow::Result<()> {
    #[expect(clippy::cast_precision_loss, reason = "a file's size is far below 2^52")]
    let mib =
        |bytes: u64| Figure { value: bytes as f64 / f64::from(1 << 20), unit: Unit::Mebibytes };
    let whole = std::fs::metadata(binary)?.len();
    let Some(own) = code_of_the_dashboard(binary)? else {
        say("the program was built elsewhere, so the dashboard's size is unknown");
        return Ok(());
    };
    let without = mib(whole.saturating_sub(own));
    row("size of the binary", mib(whole), Some(("without the dashboard", without)), "–");
    Ok(())
}

/// The bytes of code and data that cargo has compiled for `warren-web`. `None` if they are not
/// beside the binary.
fn code_of_the_dashboard(binary: &Path) -> anyhow::Result<Option<u64>> {
    let dir = binary.parent().context("a binary has a parent directory")?.join("deps");
    let is_library = |entry: &DirEntry| {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        name.starts_with("libwarren_web-") && name.ends_with(".rlib")
    };
    let libraries = std::fs::read_dir(dir).into_iter().flatten().flatten().filter(is_library);
    let newest = libraries.max_by_key(|entry| entry.metadata().and_then(|of| of.modified()).ok());
    let Some(newest) = newest else { return Ok(None) };
    let size = Command::new("size").arg("--totals").arg(newest.path()).output();
    let size = size.context("size (package binutils)")?;
    let table = String::from_utf8_lossy(&size.stdout).into_owned();
    // The columns are text, data and more.
    let totals = table.lines().find(|line| line.contains("(TOTALS)")).context("no totals")?;
    let columns = totals.split_whitespace().take(2).map(str::parse::<u64>);
    Ok(Some(columns.sum::<Result<u64, _>>()?))
}

/// A user who has opened the dashboard.
struct Visitor {
    address: SocketAddr,
    /// The base of the session's URLs.
    base: String,
    cookie: String,
}

impl Visitor {
    async fn enter(link: &str) -> anyhow::Result<Self> {
        let link = link.strip_prefix("http://").context("a link")?;
        let (address, path) = link.split_once('/').context("a path")?;
        let address: SocketAddr = address.parse()?;
        let request = Request::get(format!("/{path}")).body(http::no_body())?;
        let opened = Client::new(address).send(request).await?;
        let header = |name: &str| opened.headers().get(name).and_then(|value| value.to_str().ok());
        let cookie = header("set-cookie").and_then(|cookie| cookie.split(';').next());
        let (base, cookie) = (header("location").context("a page")?, cookie.context("a cookie")?);
        Ok(Self { address, base: base.to_owned(), cookie: cookie.to_owned() })
    }

    async fn ask(
        &self,
        client: &mut Client,
        path: &str,
        accept: &str,
    ) -> anyhow::Result<Response<Incoming>> {
        let request = Request::get(path).header("cookie", &self.cookie).header("accept", accept);
        let response = client.send(request.body(http::no_body())?).await?;
        ensure!(response.status() == 200, "{path}: {}", response.status());
        Ok(response)
    }

    /// Loads a page and its assets. Returns their total size in bytes.
    async fn load(&self, page: &str) -> anyhow::Result<usize> {
        let mut client = Client::new(self.address);
        let path = format!("{}{page}", self.base);
        let (_, text) = http::read(self.ask(&mut client, &path, "text/html").await?).await?;
        let mut bytes = text.len();
        for file in text.split('"').filter(|part| part.starts_with("/assets/")) {
            bytes += http::read(self.ask(&mut client, file, "*/*").await?).await?.1.len();
        }
        Ok(bytes)
    }

    /// Follows the changes of a page, as its script does. Returns after the first one.
    async fn follow(&self, page: &str) -> anyhow::Result<Incoming> {
        let path = format!("{}{page}", self.base);
        let response = self.ask(&mut Client::new(self.address), &path, "text/event-stream").await?;
        let mut changes = response.into_body();
        let first = timeout(CHANGE_TIME_MAX, changes.frame()).await;
        first.context("the page is silent")?.context("the page was closed")??;
        Ok(changes)
    }
}
