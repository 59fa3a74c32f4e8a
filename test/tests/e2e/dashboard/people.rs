//! The people who use the dashboard: one with a mouse, one with only a keyboard, and one without
//! JavaScript.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use warren_test::browser::{Browser, LOOKS, keys};
use warren_test::cluster::Node;
use warren_test::cluster::dashboard::Dashboard;
use warren_test::wait;

/// The timeout for expected page content, some of which depends on a rollout.
const SEEN_TIME_MAX: Duration = Duration::from_secs(90);

/// How a person operates the pages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Way {
    /// With a mouse.
    Mouse,
    /// With only a keyboard.
    Keyboard,
    /// With a mouse but no JavaScript, so a page only changes when it's reloaded.
    NoScripts,
}

/// A person who has opened the dashboard and uses its links and forms.
pub(super) struct Person {
    pub(super) way: Way,
    pub(super) browser: Browser,
    /// The link that opened the dashboard.
    pub(super) link: String,
    /// The base of the session's URLs.
    pub(super) home: String,
    _dashboard: Dashboard,
}

impl Person {
    /// Opens a dashboard for this browser.
    pub(super) async fn arrive(browser: Browser, way: Way, node: &Node) -> anyhow::Result<Self> {
        let mut dashboard = node.dashboard()?;
        let link = dashboard.link().await?;
        browser.look(LOOKS[0]).await?;
        browser.open(&link).await?;
        let home = browser.address().await?;
        if way == Way::NoScripts {
            browser.allow_scripts(false).await?;
            browser.open(&home).await?;
        }
        Ok(Self { way, browser, link, home, _dashboard: dashboard })
    }

    /// Waits until the page contains this text, and returns its full text.
    pub(super) async fn sees(&self, words: &str) -> anyhow::Result<String> {
        self.reads(&format!("the page shows {words:?}"), |text| text.contains(words)).await
    }

    /// Waits until the page's text matches, and returns it. Without JavaScript, this reloads the
    /// page.
    pub(super) async fn reads(
        &self,
        what: &str,
        is_wanted: impl Fn(&str) -> bool,
    ) -> anyhow::Result<String> {
        wait::until(&format!("{:?}: {what}", self.way), SEEN_TIME_MAX, async || {
            let text = self.browser.text().await?;
            if self.way == Way::NoScripts && !is_wanted(&text) {
                self.browser.click("Refresh").await?;
            }
            ensure!(is_wanted(&text), "{text}");
            Ok(text)
        })
        .await
    }

    /// Follows the link or presses the button with this name. It must navigate to another page.
    pub(super) async fn choose(&self, name: &str) -> anyhow::Result<()> {
        if self.way != Way::Keyboard {
            return self.browser.click(name).await.with_context(|| format!("{:?}", self.way));
        }
        self.browser.tab_to(name).await?;
        self.press_enter().await
    }

    /// Types text into the field with this label.
    pub(super) async fn fill(&self, label: &str, text: &str) -> anyhow::Result<()> {
        if self.way != Way::Keyboard {
            return self.browser.fill(label, text).await;
        }
        self.browser.tab_to(label).await?;
        self.browser.press(text).await
    }

    /// Searches the current page. Keyboard users focus the field with a shortcut.
    pub(super) async fn search(&self, text: &str) -> anyhow::Result<()> {
        if self.way != Way::Keyboard {
            self.fill("Search", text).await?;
            return self.choose("Show").await;
        }
        self.browser.press("/").await?;
        self.browser.press(text).await?;
        self.press_enter().await
    }

    /// Opens the rollout page of `web`, the only service. Keyboard users get there with shortcuts.
    pub(super) async fn open_rollout(&self) -> anyhow::Result<()> {
        if self.way == Way::Keyboard {
            self.browser.press("gr").await?;
            self.sees("Other services").await?;
            self.browser.press("j").await?;
            self.press_enter().await?;
        } else {
            self.choose("Rollouts").await?;
            self.choose("web").await?;
        }
        self.sees("Timeline").await.map(drop)
    }

    /// Moves the focus past the menu with the page's skip link.
    pub(super) async fn skip_menu(&self) -> anyhow::Result<()> {
        self.browser.tab_to("Skip to the content").await?;
        self.browser.press(keys::ENTER).await?;
        wait::until("the content has the focus", SEEN_TIME_MAX, async || {
            let place = self.browser.script("return document.activeElement.id").await?;
            ensure!(place == "main", "{place} has it");
            Ok(())
        })
        .await
    }

    /// Presses Enter, and waits for the page that this opens.
    async fn press_enter(&self) -> anyhow::Result<()> {
        let before = self.browser.address().await?;
        self.browser.press(keys::ENTER).await?;
        wait::until("Enter opens another page", SEEN_TIME_MAX, async || {
            ensure!(self.browser.address().await? != before, "it is still {before}");
            Ok(())
        })
        .await
    }
}
