//! `warren dashboard`

use crate::client::ClientArgs;
use crate::commands::Run;
use crate::error::{Error, Exit, Result};
use crate::output;
use clap::Args;
use std::net::Ipv4Addr;
use std::process::Stdio;
use tokio::net::TcpListener;
use tokio::process::Command;
use warren_web::StartError;

/// Show the cluster and its rollouts in your browser
///
/// The dashboard uses your permissions, and stops when you press Ctrl-C. Only this machine can
/// reach it, and the printed link works once. To use it on your laptop, run `warren login` there
/// first.
///
/// To serve a dashboard to your team, see the setting `dashboard` of `warren up`.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren dashboard", "warren dashboard --no-browser"))]
pub struct Dashboard {
    /// Print the link without opening it
    #[arg(long)]
    no_browser: bool,
}

impl Run for Dashboard {
    async fn run(self, client: &ClientArgs) -> Result {
        let api = client.connect().await?.for_dashboard();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let dashboard = warren_web::Dashboard::personal();

        let link = dashboard.link(api).await.map_err(failed)?;
        let link = format!("http://{address}{link}");
        output::line(&link)?;

        let is_open = !self.no_browser && open(&link);
        output::say(if is_open { "Ctrl-C closes it" } else { "open the link; Ctrl-C closes it" });
        tokio::select! {
            () = dashboard.run(listener) => {}
            _ = tokio::signal::ctrl_c() => {}
        }
        Ok(())
    }
}

fn failed(error: StartError) -> Error {
    Error::new(Exit::Failed, error.message).hint(error.hint)
}

/// Opens a link in the browser of this machine. Returns whether there is one: most servers have
/// none.
fn open(link: &str) -> bool {
    let has_screen = |name: &&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let opener = if cfg!(target_os = "macos") {
        "open"
    } else if ["DISPLAY", "WAYLAND_DISPLAY"].iter().any(has_screen) {
        "xdg-open"
    } else {
        return false;
    };

    let mut browser = Command::new(opener);
    browser.arg(link).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    browser.spawn().is_ok()
}
