//! Whether a new revision is worse than the stable one: request counts, the statistical judge, and
//! metric checks.

pub mod checks;
pub mod judge;
pub mod live_traffic;
pub(crate) mod promql;
pub mod request_counts;
