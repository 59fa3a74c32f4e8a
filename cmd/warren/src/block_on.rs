//! Runs the asynchronous part of a command.

use crate::error::{Error, Result};
use tokio::runtime::Builder;

/// Runs `work` on this thread. Connections have a separate thread, so that they stay alive while a
/// pager does not read the output.
///
/// # Errors
/// Returns the error of `work`.
pub fn block_on(work: impl Future<Output = Result>) -> Result {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.map_err(Error::from)?;
    let outcome = runtime.block_on(work);
    // A lookup of a manager's address cannot be cancelled. Do not wait for it.
    runtime.shutdown_background();
    outcome
}
