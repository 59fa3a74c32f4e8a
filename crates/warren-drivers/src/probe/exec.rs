//! The probe that passes if a command inside the container exits with 0.

use crate::probe::{REASON_BYTES_MAX, Target};
use crate::runtime::{ExecControl, ExecSpec};
use futures::StreamExt;

/// Leaves the command's handle in `started`, so that the caller can kill it after a timeout.
pub(super) async fn check(
    target: Target<'_>,
    command: &[String],
    started: &mut Option<Box<dyn ExecControl>>,
) -> Result<(), String> {
    let spec = ExecSpec { command: command.to_vec(), ..ExecSpec::default() };
    let session =
        target.runtime.exec(target.container, spec).await.map_err(|error| error.to_string())?;

    let control = started.insert(session.control);

    let mut output = session.output;
    let mut excerpt = Vec::new();
    while let Some(chunk) = output.next().await {
        let chunk = chunk.map_err(|error| error.to_string())?;
        let room = REASON_BYTES_MAX.saturating_sub(excerpt.len());
        excerpt.extend_from_slice(&chunk.bytes[..room.min(chunk.bytes.len())]);
    }

    match control.wait().await.map_err(|error| error.to_string())? {
        0 => Ok(()),
        code => {
            let excerpt = String::from_utf8_lossy(&excerpt);
            let excerpt = excerpt.trim();
            let colon = if excerpt.is_empty() { "" } else { ": " };
            Err(format!("the command exited with {code}{colon}{excerpt}"))
        }
    }
}
