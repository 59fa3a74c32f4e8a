//! Puts the node ahead of its tasks, as far as it's allowed to.

use warren_drivers::priority;

/// Gives this process CPU and OOM priority over tasks. Call it before starting any threads, which
/// inherit it, as does the data plane.
pub fn raise_priority() {
    if let Err(error) = priority::raise_cpu_priority() {
        tracing::info!(%error, "cannot raise the node's cpu priority, so busy tasks may slow it down");
    }
    if let Err(error) = priority::avoid_oom_killer() {
        tracing::info!(%error, "cannot lower the node's oom score, so tasks get a higher one instead");
    }
}
