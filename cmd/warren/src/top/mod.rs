//! `warren top`: the first pages of the dashboard in a terminal, with the same keys and words.
//!
//! | module | purpose |
//! |---|---|
//! | `terminal` | takes the terminal, reads its keys, and restores it in any case |
//! | `page` | what there is to see, and what it reads from the cluster |
//! | `model` | what is on the screen, and what changes it |
//! | `screen` | draws the model |
//! | `attention`, `usage`, `rollouts`, `rollout` | the pages as text |
//! | `sheet` | makes text fit a terminal |

mod attention;
mod model;
mod page;
mod rollout;
mod rollouts;
mod screen;
mod sheet;
mod terminal;
mod usage;

use crate::client::Client;
use crate::error::Result;
use crate::output;
use futures::StreamExt;
use model::Model;
use ratatui::crossterm::event::Event;
use std::time::Duration;
use terminal::Terminal;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::interval;
use warren_view::format::now_unix_ms;

/// How often the screen is redrawn without an update, so that countdowns advance.
const TICK: Duration = Duration::from_secs(1);

/// Shows pages until the user quits.
///
/// # Errors
/// The terminal cannot be used. Problems with the cluster are on the screen.
pub async fn run(client: &Client) -> Result {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut terminal = Terminal::take()?;
    tokio::select! {
        ended = show(client, &mut terminal) => ended,
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}

async fn show(client: &Client, terminal: &mut Terminal) -> Result {
    let mut model = Model::new(output::wants_colours());
    let mut tick = interval(TICK);
    while !model.should_quit {
        let page = model.page.clone();
        let mut polls = page.follow(client);

        while model.page == page && !model.should_quit {
            model.now_ms = now_unix_ms();
            let mut cursor_max = 0;
            terminal.screen.draw(|frame| cursor_max = screen::draw(frame, &model))?;
            model.cursor = model.cursor.min(cursor_max);

            tokio::select! {
                event = terminal.events.recv() => match event {
                    Some(Event::Key(key)) => model.press(key),
                    // The terminal was resized.
                    Some(_) => {}
                    None => model.should_quit = true,
                },
                Some(result) = polls.next() => model.update(result, now_unix_ms()),
                _ = tick.tick() => {}
            }
        }
    }
    Ok(())
}
