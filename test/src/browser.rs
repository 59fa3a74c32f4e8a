//! Headless Chromium, driven through WebDriver, so that tests can read, click and type as users do.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http_body_util::{BodyExt as _, Full};
use hyper::Request;
use hyper::body::Bytes;
use hyper::http::request::Builder;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::http::{self, Client};
use crate::program::Program;
use crate::{pool, sweep, wait};

/// The command timeout. The slowest command starts the browser, on a machine that's also running
/// other tests.
const COMMAND_TIME_MAX: Duration = Duration::from_secs(60);
/// The timeout for expected page content, some of which depends on a rollout.
const SEEN_TIME_MAX: Duration = Duration::from_secs(90);
/// More controls than any page has. After this many, the focus must be cycling.
const CONTROLS_MAX: usize = 100;
/// The key that identifies an element in WebDriver responses.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";
/// Returns the name of the focused control.
const FOCUSED: &str = "
    const control = document.activeElement;
    if (control === document.body) return '';
    const label = control.labels?.length > 0 ? control.labels[0] : control;
    return (control.getAttribute('aria-label') ?? label.textContent).trim();
";

/// WebDriver's codes for non-character keys.
pub mod keys {
    /// Moves the focus to the next control.
    pub const TAB: &str = "\u{e004}";
    /// Follows a link, or presses a button.
    pub const ENTER: &str = "\u{e007}";
}

/// A preferred color scheme and a screen size.
#[derive(Clone, Copy, Debug)]
pub struct Look {
    /// Its name, for use in file names.
    pub name: &'static str,
    /// Whether the visitor prefers dark mode.
    pub is_dark: bool,
    /// The screen's width and height.
    pub size: (u32, u32),
}

/// A desktop in light mode, a desktop in dark mode, and a phone.
pub const LOOKS: [Look; 3] = [
    Look { name: "light", is_dark: false, size: (1_280, 860) },
    Look { name: "dark", is_dark: true, size: (1_000, 640) },
    Look { name: "narrow", is_dark: false, size: (390, 800) },
];

/// A browser with one window. Dropping the value closes it.
pub struct Browser {
    driver: SocketAddr,
    session: String,
    dir: TempDir,
    program: Program,
}

impl Browser {
    /// Starts a browser with a fresh profile. An inner `None` means that `chromedriver` (Debian's
    /// `chromium-driver`) isn't installed.
    ///
    /// # Errors
    /// The browser does not start in time. The message contains its log.
    pub async fn start() -> anyhow::Result<Option<Self>> {
        let dir = tempfile::Builder::new().prefix("warren-test-").tempdir()?;
        let driver = pool::lasting();
        let mut command = Command::new("chromedriver");
        command.arg(format!("--port={}", driver.port())).env("HOME", dir.path());
        let program = Program::start_if_installed(&mut command, &dir.path().join("log"));
        let Some(program) = program.context("chromedriver starts")? else { return Ok(None) };
        let mut browser = Self { driver, session: String::new(), dir, program };
        wait::until("chromedriver is up", COMMAND_TIME_MAX, async || {
            browser.send(Request::get("/status"), "").await
        })
        .await?;
        browser.session = browser.begin().await.with_context(|| browser.log())?;
        Ok(Some(browser))
    }

    async fn begin(&self) -> anyhow::Result<String> {
        let arguments = [
            "--headless=new".to_owned(),
            // Chromium won't run as root with its sandbox enabled. It only opens this test's pages.
            "--no-sandbox".to_owned(),
            "--disable-gpu".to_owned(),
            // Containers have little shared memory.
            "--disable-dev-shm-usage".to_owned(),
            "--no-proxy-server".to_owned(),
            "--hide-scrollbars".to_owned(),
            "--lang=en-GB".to_owned(),
            format!("--user-data-dir={}", self.dir.path().join("profile").display()),
        ];
        let wanted = json!({
            // Tests wait for page content, not for the last image to load.
            "pageLoadStrategy": "eager",
            "goog:chromeOptions": { "args": arguments },
        });
        let wanted = json!({ "capabilities": { "alwaysMatch": wanted } }).to_string();
        let begun = self.send(Request::post("/session"), &wanted).await?;
        Ok(begun["sessionId"].as_str().context("a session")?.to_owned())
    }

    /// Navigates to a URL.
    ///
    /// # Errors
    /// The page is unreachable.
    pub async fn open(&self, address: &str) -> anyhow::Result<()> {
        self.command("url", &json!({ "url": address })).await.map(drop)
    }

    /// The current page's URL.
    ///
    /// # Errors
    /// The browser does not respond.
    pub async fn address(&self) -> anyhow::Result<String> {
        let address = self.script("return location.href").await?;
        Ok(address.as_str().context("an address")?.to_owned())
    }

    /// The page's visible text.
    ///
    /// # Errors
    /// There is no page.
    pub async fn text(&self) -> anyhow::Result<String> {
        let text = self.script("return document.body.innerText").await?;
        Ok(text.as_str().context("a text")?.to_owned())
    }

    /// Waits until the page contains this text, and returns its full text.
    ///
    /// # Errors
    /// It does not show them in time.
    pub async fn sees(&self, words: &str) -> anyhow::Result<String> {
        wait::until(&format!("the page shows {words:?}"), SEEN_TIME_MAX, async || {
            let text = self.text().await?;
            ensure!(text.contains(words), "{text}");
            Ok(text)
        })
        .await
    }

    /// Clicks the link or button with this text as soon as it appears.
    ///
    /// # Errors
    /// There is none in time, or something covers it.
    pub async fn click(&self, text: &str) -> anyhow::Result<()> {
        let is_control = "self::a or self::button or self::summary";
        let control = format!("//*[{is_control}][not(@disabled)][normalize-space()=\"{text}\"]");
        wait::until(&format!("{text:?} can be clicked"), SEEN_TIME_MAX, async || {
            let control = self.find(&control).await?;
            self.command(&format!("element/{control}/click"), &json!({})).await.map(drop)
        })
        .await
    }

    /// Types text into the field with this label, replacing its content.
    ///
    /// # Errors
    /// There is no such field, or it takes no text.
    pub async fn fill(&self, label: &str, text: &str) -> anyhow::Result<()> {
        let field = format!("//*[@id=//label[normalize-space()=\"{label}\"]/@for]");
        let field = self.find(&field).await.with_context(|| format!("the field {label:?}"))?;
        self.command(&format!("element/{field}/clear"), &json!({})).await?;
        self.command(&format!("element/{field}/value"), &json!({ "text": text })).await.map(drop)
    }

    /// Presses keys in sequence. Non-character keys are in [`keys`].
    ///
    /// # Errors
    /// The browser does not respond.
    pub async fn press(&self, keys: &str) -> anyhow::Result<()> {
        let strokes = keys.chars().flat_map(|key| {
            ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key.to_string() }))
        });
        let strokes: Vec<Value> = strokes.collect();
        let keyboard = json!({ "type": "key", "id": "keyboard", "actions": strokes });
        self.command("actions", &json!({ "actions": [keyboard] })).await.map(drop)
    }

    /// The accessible name of the focused control, or an empty string if nothing has the focus.
    ///
    /// # Errors
    /// The browser does not respond.
    pub async fn focused(&self) -> anyhow::Result<String> {
        let name = self.script(FOCUSED).await?;
        Ok(name.as_str().context("a name")?.to_owned())
    }

    /// Presses the Tab key until the control with this name has the focus.
    ///
    /// # Errors
    /// The keyboard does not lead there. The message names the controls on the way.
    pub async fn tab_to(&self, name: &str) -> anyhow::Result<()> {
        let mut passed = Vec::new();
        while passed.len() < CONTROLS_MAX {
            let focused = self.focused().await?;
            if focused == name {
                return Ok(());
            }
            passed.push(focused);
            self.press(keys::TAB).await?;
        }
        bail!("Tab does not lead to {name:?}, but to {passed:?}")
    }

    /// Runs a script in the page and returns its result. This works even with JavaScript disabled.
    ///
    /// # Errors
    /// The script fails.
    pub async fn script(&self, text: &str) -> anyhow::Result<Value> {
        self.command("execute/sync", &json!({ "script": text, "args": [] })).await
    }

    /// Enables or disables JavaScript for subsequent pages.
    ///
    /// # Errors
    /// The browser does not respond.
    pub async fn allow_scripts(&self, are_allowed: bool) -> anyhow::Result<()> {
        let disabled = json!({ "value": !are_allowed });
        self.devtools("Emulation.setScriptExecutionDisabled", disabled).await.map(drop)
    }

    /// Emulates another screen for this page and subsequent ones.
    ///
    /// # Errors
    /// The browser does not respond.
    pub async fn look(&self, look: Look) -> anyhow::Result<()> {
        let scheme = if look.is_dark { "dark" } else { "light" };
        let colours = json!({ "name": "prefers-color-scheme", "value": scheme });
        self.devtools("Emulation.setEmulatedMedia", json!({ "features": [colours] })).await?;
        let (width, height) = look.size;
        let screen =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.devtools("Emulation.setDeviceMetricsOverride", screen).await.map(drop)
    }

    /// A PNG screenshot of the viewport or the whole page.
    ///
    /// # Errors
    /// The browser does not respond.
    pub async fn picture(&self, is_whole: bool) -> anyhow::Result<Vec<u8>> {
        let how = if is_whole {
            let size = "const page = document.documentElement;
                return { x: 0, y: 0, width: page.clientWidth, height: page.scrollHeight, scale: 1 }";
            json!({ "captureBeyondViewport": true, "clip": self.script(size).await? })
        } else {
            json!({})
        };
        let picture = self.devtools("Page.captureScreenshot", how).await?;
        Ok(STANDARD.decode(picture["data"].as_str().context("a picture")?)?)
    }

    /// Sends a Chrome DevTools Protocol command, for what WebDriver can't do.
    async fn devtools(&self, command: &str, parameters: Value) -> anyhow::Result<Value> {
        self.command("goog/cdp/execute", &json!({ "cmd": command, "params": parameters })).await
    }

    /// The WebDriver reference of the element at this XPath.
    async fn find(&self, path: &str) -> anyhow::Result<String> {
        let found = self.command("element", &json!({ "using": "xpath", "value": path })).await?;
        Ok(found[ELEMENT].as_str().context("an element")?.to_owned())
    }

    async fn command(&self, path: &str, body: &Value) -> anyhow::Result<Value> {
        let request = Request::post(format!("/session/{}/{path}", self.session));
        self.send(request, &body.to_string()).await
    }

    async fn send(&self, request: Builder, body: &str) -> anyhow::Result<Value> {
        let body = Full::new(Bytes::copy_from_slice(body.as_bytes())).boxed_unsync();
        let request = request.header("content-type", "application/json").body(body)?;
        let path = request.uri().path().to_owned();
        let response = Client::new(self.driver).send_within(request, COMMAND_TIME_MAX).await;
        let (status, text) = http::read(response.with_context(|| path.clone())?).await?;
        let mut response: Value = serde_json::from_str(&text)?;
        let value = response["value"].take();
        ensure!(status == 200, "{path}: {}", value["message"].as_str().unwrap_or(&text));
        Ok(value)
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = self.program.0.kill();
        let _ = self.program.0.wait();
        // The driver has no time to close the browser, so find that by the profile path in its
        // arguments.
        sweep::processes_below(self.dir.path());
    }
}
