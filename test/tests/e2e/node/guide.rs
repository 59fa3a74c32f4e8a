//! Runs the console blocks of the guides verbatim and in order, on a real node.
//!
//! Where a page names the reader's images and files, the test substitutes its own; see
//! [`Tour::stands`].

use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use hickory_proto::rr::RecordType;
use hyper::Request;
use warren_test::acme::Acme;
use warren_test::cluster::{Node, Runtime};
use warren_test::dns::{self, Over};
use warren_test::http::{self, Client, Site};
use warren_test::tls::Certificate;
use warren_test::{binary, tree, wait};

use super::{on_each_runtime, resolve};
use crate::traffic::certificates::acme;

on_each_runtime!(getting_started_guide_works);

/// Commands to skip, because the test has already built and started Warren.
const BY_THE_TEST: [&str; 7] =
    ["make ", "git ", "install ", "warren up", "warren install", "warren down", "cd "];
/// The versions of the web server that `make example` builds.
const VERSIONS: [&str; 3] = ["v1", "v2", "v3"];
/// Commands that run until the reader interrupts them.
const ENDLESS: [&str; 4] = ["events -f", "rollout watch", "logs -f", "dashboard"];
/// A command that the reader runs once `rollout status` asks for it.
const WHEN_ASKED: &str = "rollout approve";
/// The hostname in the ingress guide.
const SITE: &str = "shop.example";
/// The output of `htpasswd -nB`, which ends with an empty line.
const HTPASSWD: &str = "ann:$2y$04$1Pl8tJwDJGLRThHLQKq4dOTJv1NuU0epg9f0SiND5y3szuLxSqPv6\n\n";
/// How long a name may take to resolve. Its version may have to wait until the previous one's tasks
/// have exited.
const NAMED: Duration = Duration::from_secs(120);
/// A manifest for pages that take one from their reader's repository.
const MANIFEST: &str = "\
name: web
replicas: 3
image: web:v1
ports: [{name: http, container: 8080}]
health: {http: {port: 8080, path: /health}, interval: 1s}
update: {min_ready: 1s, parallelism: 0, max_surge: 3}
";

/// The commands in a page's console blocks, without prompts and comments.
fn typed(page: &str) -> Vec<&str> {
    let blocks = page.split("```console\n").skip(1);
    let lines =
        blocks.filter_map(|block| block.split_once("```")).flat_map(|(block, _)| block.lines());
    let commands =
        lines.filter_map(|line| line.strip_prefix("$ ").or_else(|| line.strip_prefix("# ")));
    commands.map(|line| line.split_once("  # ").map_or(line, |(said, _)| said).trim_end()).collect()
}

/// Splits a line into words. Text in double quotes is one word.
fn words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    for (index, part) in line.split('"').enumerate() {
        if index % 2 == 1 {
            words.push(part.to_owned());
        } else {
            words.extend(part.split_whitespace().map(str::to_owned));
        }
    }
    words
}

/// A node on which a page is followed.
struct Tour {
    node: Node,
    /// The substitutions, longest first.
    stands: Vec<(String, String)>,
    followed: usize,
}

impl Tour {
    async fn begin(runtime: Runtime) -> anyhow::Result<Self> {
        Self::on(Node::start(runtime).await?, runtime).await
    }

    /// All hostnames resolve to this tour's node, which gets their certificates from `acme`.
    async fn with_https(acme: &Acme) -> anyhow::Result<Self> {
        let arguments = acme.arguments();
        let arguments = arguments.each_ref().map(String::as_str);
        let node = Node::start_with(Runtime::Process, &arguments).await?;

        acme.names.lead_to(&[node.entry()]);
        Self::on(node, Runtime::Process).await
    }

    async fn on(node: Node, runtime: Runtime) -> anyhow::Result<Self> {
        let path = |path: PathBuf| path.to_str().map(str::to_owned).context("the path is text");
        let mut stands = Vec::new();
        if runtime == Runtime::Process {
            for version in VERSIONS {
                let program = node.scratch(&format!("web-{version}"));
                std::fs::copy(binary::web()?, &program)?;
                // Each version is a different file, as after `make example`.
                let mut file = File::options().append(true).open(&program)?;
                file.write_all(version.as_bytes())?;
                let program = path(program)?;
                stands.push((format!("web:{version}"), program.clone()));
                stands.push((" /web".to_owned(), format!(" {program}")));
            }
        } else {
            for version in VERSIONS {
                stands.push((format!("web:{version}"), runtime.web_image(version).await?));
            }
        }
        let file = node.scratch("web.yaml");
        let mut manifest = MANIFEST.to_owned();
        for (name, own) in &stands {
            manifest = manifest.replace(name, own);
        }
        std::fs::write(&file, manifest)?;
        stands.push((" web.yaml".to_owned(), format!(" {}", path(file)?)));
        let examples = path(tree::root().join("docs/examples"))?;
        stands.push((" docs/examples".to_owned(), format!(" {examples}")));
        Ok(Self { node, stands, followed: 0 })
    }

    /// The file that stands in for `web.yaml`.
    fn file(&self) -> PathBuf {
        self.node.scratch("web.yaml")
    }

    async fn follow(&mut self, page: &str) -> anyhow::Result<()> {
        for said in typed(page) {
            self.do_as(said).await.with_context(|| format!("the page says: {said}"))?;
        }
        Ok(())
    }

    async fn do_as(&mut self, said: &str) -> anyhow::Result<()> {
        if BY_THE_TEST.iter().any(|begin| said.starts_with(begin)) {
            return Ok(());
        }
        self.followed += 1;
        if let Some(question) = said.strip_prefix("dig ") {
            return self.dig(question).await;
        }
        if let Some(request) = said.strip_prefix("curl ") {
            return self.curl(request).await;
        }
        if let Some((source, command)) = said.split_once(" | warren ") {
            return self.pipe(source, command).await;
        }
        let Some(command) = said.strip_prefix("warren ") else {
            bail!("this test cannot run that command")
        };
        let mut own = command.to_owned();
        for (name, stand) in &self.stands {
            own = own.replace(name, stand);
        }
        // In quotes, `>` is part of a word.
        let is_word = |(before, _): &(&str, &str)| before.matches('"').count() % 2 == 1;
        let (own, into) = match own.split_once(" > ").filter(|parts| !is_word(parts)) {
            Some((own, file)) => (own.to_owned(), Some(file.to_owned())),
            None => (own, None),
        };
        let mut words = words(&own);
        if command.starts_with("service rm") {
            words.push("--yes".to_owned());
        }
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        if ENDLESS.iter().any(|begin| command.starts_with(begin)) {
            self.node.glimpse(&words).await?;
        } else if command.starts_with(WHEN_ASKED) {
            let typed = async || self.node.ok(&words).await;
            wait::until("an approval is asked for", NAMED, typed).await?;
        } else if command.starts_with("service update") && command.contains("--dry-run") {
            let said = self.node.command(&words).await?;
            ensure!(said.code == Some(8), "a preview without changes: {said:#?}");
        } else if command.contains("--fault") {
            // A simulation's outcome is its result, not a failure.
            let said = self.node.command(&words).await?;
            ensure!(matches!(said.code, Some(0 | 6)), "{said:#?}");
        } else {
            let out = self.node.ok(&words).await?;
            if let Some(file) = into {
                std::fs::write(file, out)?;
            }
        }
        Ok(())
    }

    /// Runs a command with the input that `source` would produce.
    async fn pipe(&self, source: &str, command: &str) -> anyhow::Result<()> {
        let input = match source {
            "cat fullchain.pem privkey.pem" => Certificate::create(&[SITE], 2999)?.secret(),
            "htpasswd -nB ann" => HTPASSWD.into(),
            _ => bail!("no input is known for `{source}`"),
        };
        let words: Vec<&str> = command.split_whitespace().collect();
        let done = self.node.command_with_input(&words, &input).await?;
        ensure!(done.code == Some(0), "{done:#?}");
        Ok(())
    }

    /// Fetches a page from a service. Test nodes listen on their own addresses instead of
    /// `localhost`.
    async fn curl(&self, typed: &str) -> anyhow::Result<()> {
        let words = words(typed);
        let place = words.last().and_then(|url| url.strip_prefix("http://localhost"));
        let (port, path) = place.and_then(|place| place.split_once('/')).context("another URL")?;
        let port = if port.is_empty() { 80 } else { port.trim_start_matches(':').parse()? };
        let headers: Vec<_> = words.iter().filter_map(|word| word.split_once(": ")).collect();
        let address = self.node.published(port);
        let host = headers.iter().find(|(name, _)| *name == "Host");
        let site = host.map_or_else(|| address.into(), |(_, host)| Site::http(address, host));
        wait::until(&format!("{address} responds"), NAMED, async || {
            let mut request = Request::get(format!("/{path}"));
            for (name, value) in &headers {
                request = request.header(*name, *value);
            }
            let mut client = Client::new(site.clone());
            let response = client.send(request.body(http::no_body())?).await?;
            let (status, text) = http::read(response).await?;
            ensure!(status == 200, "{status}: {text}");
            Ok(())
        })
        .await
    }

    /// Sends the page's DNS query to the node, retrying until it's answered.
    async fn dig(&self, question: &str) -> anyhow::Result<()> {
        let words: Vec<&str> =
            question.split_whitespace().filter(|word| *word != "+short").collect();
        let ["@127.0.0.1", "-p", "7453", of @ ..] = &words[..] else { bail!("another server") };
        let kind = match of {
            [_] => RecordType::A,
            ["SRV", _] => RecordType::SRV,
            _ => bail!("another question: {of:?}"),
        };
        let name = of.last().context("a name")?;
        let server = self.node.dns_address()?;
        wait::until(&format!("{name} leads somewhere"), NAMED, async || {
            let response = dns::ask(server, name, kind, Over::Udp).await?;
            ensure!(!response.answers.is_empty(), "{response:?}");
            Ok(())
        })
        .await
    }
}

fn page(path: &str) -> anyhow::Result<String> {
    std::fs::read_to_string(tree::root().join(path)).with_context(|| path.to_owned())
}

/// The first YAML block in a part of a page, with the test's images.
fn yaml_in(part: &str, tour: &Tour) -> anyhow::Result<String> {
    let (_, rest) = part.split_once("```yaml\n").context("a YAML block")?;
    let (block, _) = rest.split_once("```").context("its end")?;

    let mut block = block.to_owned();
    for (name, own) in &tour.stands {
        block = block.replace(name, own);
    }
    Ok(block)
}

async fn getting_started_guide_works(runtime: Runtime) -> anyhow::Result<()> {
    let mut tour = Tour::begin(runtime).await?;
    let guide = page("docs/guides/getting-started.md")?;
    let (start, rest) = guide.split_once("## Deploy a compose project").context("a project")?;
    let (project, rest) = rest.split_once("## Create a service").context("a service")?;
    let (by_hand, rest) = rest.split_once("## Keep services in files").context("a manifest")?;
    tour.follow(start).await?;

    if runtime == Runtime::Docker {
        let path = tour.node.scratch("compose.yaml");
        std::fs::write(&path, yaml_in(project, &tour)?)?;
        tour.stands.push(("deploy".to_owned(), format!("deploy -f {}", path.display())));
        tour.follow(project).await?;
        tour.stands.pop();
    }

    tour.follow(by_hand).await?;
    // The command exited as soon as the old version had all traffic. The new version's tasks are
    // kept for longer.
    wait::until("the canary is rolled back", NAMED, async || {
        let history = tour.node.json(&["service", "history", "web"]).await?;
        ensure!(history["rollouts"][0]["outcome"] == "rolled-back", "{history:#}");
        Ok(())
    })
    .await?;
    resolve(&tour.node, "web.warren.", 5).await?;

    std::fs::write(tour.file(), yaml_in(rest, &tour)?)?;
    tour.follow(rest).await?;
    ensure!(tour.followed > 18, "the guide has lost its commands: {}", tour.followed);
    Ok(())
}

#[tokio::test]
async fn traffic_guide_works() {
    let mut tour = Tour::begin(Runtime::Process).await.unwrap();
    tour.follow(&page("docs/guides/traffic.md").unwrap()).await.unwrap();
    assert_eq!(tour.followed, 13, "the guide has lost its commands");
}

#[tokio::test]
async fn ingress_guide_works() {
    let Some(acme) = acme("ingress_guide_works").await.unwrap() else { return };
    let mut tour = Tour::with_https(&acme).await.unwrap();
    tour.follow(&page("docs/guides/ingress.md").unwrap()).await.unwrap();
    assert_eq!(tour.followed, 12, "the guide has lost its commands");
}

#[tokio::test]
async fn dashboard_guide_works() {
    let Some(acme) = acme("dashboard_guide_works").await.unwrap() else { return };
    let mut tour = Tour::with_https(&acme).await.unwrap();
    tour.do_as("warren apply -f web.yaml").await.unwrap();

    tour.followed = 0;
    tour.follow(&page("docs/guides/dashboard.md").unwrap()).await.unwrap();
    assert_eq!(tour.followed, 4, "the guide has lost its commands");
}

// req: B47
#[tokio::test]
async fn strategies_guide_works() {
    let page = "docs/guides/deployment-strategies.md";
    follow_with_a_service(page, &[], 12).await.unwrap();
}

#[tokio::test]
async fn analysis_guide_works() {
    follow_with_a_service("docs/guides/analysis.md", &[], 3).await.unwrap();
}

#[tokio::test]
async fn language_models_guide_works() {
    let mut tour = Tour::begin(Runtime::Process).await.unwrap();
    tour.follow(&page("docs/guides/llm.md").unwrap()).await.unwrap();
    assert_eq!(tour.followed, 1, "the guide has lost its command");
}

// req: B23, B51, D30, E12
#[tokio::test]
async fn runbooks_work() {
    let begun = "service update web --image web:v2 --strategy canary --detach";
    let runbooks = "docs/guides/operational-runbooks.md";
    follow_with_a_service(runbooks, &[begun], 6).await.unwrap();
}

#[tokio::test]
async fn chaos_runbook_works() {
    follow_with_a_service("docs/guides/chaos-runbook.md", &[], 3).await.unwrap();
}

/// Follows a page that assumes an existing service `web`, after some further setup.
async fn follow_with_a_service(path: &str, before: &[&str], least: usize) -> anyhow::Result<()> {
    let mut tour = Tour::begin(Runtime::Process).await?;
    tour.do_as("warren apply -f web.yaml").await?;
    // A rollback can only return to the first version once it has been accepted.
    tour.node.ok(&["rollout", "watch", "web", "--timeout", "60s"]).await?;
    for command in before {
        tour.do_as(&format!("warren {command}")).await?;
    }
    tour.followed = 0;
    tour.follow(&page(path)?).await?;
    ensure!(tour.followed >= least, "{path} has lost its commands: {}", tour.followed);
    Ok(())
}
