//! The dashboard in real browsers. Three people follow the same rollouts: one with a mouse, one
//! with only a keyboard, and one without JavaScript. All scenes share one cluster, because rollouts
//! take most of the time.
//!
//! `make screenshots` runs only this test, and also writes the guide's screenshots.

mod people;
mod scenes;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::json;
use warren_test::browser::{Browser, LOOKS};
use warren_test::cluster::{Node, Runtime};
use warren_test::load::PortLoad;
use warren_test::rollout::Web;
use warren_test::tree;

use self::people::{Person, Way};

/// The port that the service publishes.
const PORT: u16 = 18_080;
/// Where the guides keep their screenshots.
const DIR: &str = "docs/guides/pictures";
/// The maximum size of a guide's screenshot. Every clone of the repository downloads every version
/// of it.
const BYTES_MAX: usize = 150_000;
/// A script that finds accessibility problems in a page.
const FAULTS: &str = include_str!("faults.js");
/// The variable that `make screenshots` sets to request the guide's screenshots.
const WANTED: &str = "WARREN_PICTURES";

/// A cluster with the service `web`, and the people who look at its dashboard.
struct Stage {
    mouse: Person,
    keyboard: Person,
    no_scripts: Person,
    web: Web,
    node: Node,
    /// The visitors of the service.
    _load: PortLoad,
}

// req: A4, A29, C1, D32, E12, E22, E29
#[tokio::test]
async fn people_follow_and_steer_rollouts_in_a_browser() {
    let started = tokio::try_join!(Browser::start(), Browser::start(), Browser::start());
    let (Some(first), Some(second), Some(third)) = started.unwrap() else {
        let name = "people_follow_and_steer_rollouts_in_a_browser";
        return warren_test::skip(name, "there is no chromedriver (package chromium-driver)");
    };
    let mut stage = Stage::set([first, second, third]).await.unwrap();
    if let Err(error) = scenes::play(&mut stage).await {
        let dir = directory().unwrap();
        for Person { way, browser, .. } in stage.people() {
            let picture = browser.picture(true).await.unwrap_or_default();
            std::fs::write(dir.join(format!("failed-{way:?}.png")), picture).unwrap();
        }
        panic!("{error:?}\nThe pages looked like failed-*.png in {}", dir.display());
    }
}

impl Stage {
    async fn set([first, second, third]: [Browser; 3]) -> anyhow::Result<Self> {
        let node = Node::start(Runtime::Process).await?;
        node.ok(&["cluster", "update", "--name", "production"]).await?;
        let web = Web::create_published(&node, Runtime::Process, "web", 2, PORT).await?;
        let load = PortLoad::start("web", &[node.published(PORT)], 0, Duration::ZERO).await?;
        let mouse = Person::arrive(first, Way::Mouse, &node).await?;
        let keyboard = Person::arrive(second, Way::Keyboard, &node).await?;
        let no_scripts = Person::arrive(third, Way::NoScripts, &node).await?;
        Ok(Self { mouse, keyboard, no_scripts, web, node, _load: load })
    }

    /// All three. The one without JavaScript comes last: the others have already waited, so one
    /// refresh is enough.
    fn people(&self) -> [&Person; 3] {
        [&self.mouse, &self.keyboard, &self.no_scripts]
    }

    /// Opens a dashboard page by its URL.
    async fn visit(&self, page: &str) -> anyhow::Result<()> {
        self.mouse.browser.open(&format!("{}{page}", self.mouse.home)).await
    }

    /// Checks the current page at every screen size, and saves screenshots for reviewers. The guide
    /// uses the one named `in_guide`.
    async fn show(&self, name: &str, in_guide: Option<&str>) -> anyhow::Result<()> {
        let (dir, browser) = (directory()?, &self.mouse.browser);
        for look in LOOKS {
            browser.look(look).await?;
            let faults = browser.script(FAULTS).await?;
            ensure!(faults == json!([]), "{name} on the {} screen: {faults:#}", look.name);
            let picture = browser.picture(true).await?;
            std::fs::write(dir.join(format!("{name}-{}.png", look.name)), picture)?;
            if in_guide == Some(look.name) && std::env::var_os(WANTED).is_some() {
                let picture = browser.picture(false).await?;
                ensure!(picture.len() <= BYTES_MAX, "{name} has {} bytes", picture.len());
                let dir = tree::root().join(DIR);
                std::fs::create_dir_all(&dir)?;
                std::fs::write(dir.join(format!("{name}.png")), picture)?;
            }
        }
        browser.look(LOOKS[0]).await
    }
}

/// The directory of screenshots for reviewers.
fn directory() -> anyhow::Result<PathBuf> {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("dashboard");
    std::fs::create_dir_all(&dir).with_context(|| dir.display().to_string())?;
    Ok(dir)
}
