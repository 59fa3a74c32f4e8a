//! The terminal in full-screen mode.

use crate::error::Result;
use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event};
use tokio::sync::mpsc;

/// How many events may wait. Nobody types faster than the screen is drawn.
const EVENTS_WAITING: usize = 64;

/// The whole screen and the keyboard. Dropping the value restores the terminal. A panic does this
/// too, before it prints its message.
pub struct Terminal {
    /// What the program draws on.
    pub screen: DefaultTerminal,
    /// Key presses and resize events. The stream ends when the terminal goes away.
    pub events: mpsc::Receiver<Event>,
}

impl Terminal {
    /// Clears the screen and enters raw mode.
    ///
    /// # Errors
    /// The terminal does not allow it.
    pub fn take() -> Result<Self> {
        let screen = ratatui::try_init().inspect_err(|_| ratatui::restore())?;
        let (sender, events) = mpsc::channel(EVENTS_WAITING);
        // This needs a separate thread, because a read cannot be cancelled and must not keep the
        // process alive.
        std::thread::spawn(move || {
            while let Ok(event) = event::read() {
                if sender.blocking_send(event).is_err() {
                    return;
                }
            }
        });
        Ok(Self { screen, events })
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // After a panic, this would move the cursor over the message.
        if !std::thread::panicking() {
            ratatui::restore();
        }
    }
}
