//! The page router.

mod actions;
mod app_rollback;
mod apps;
mod attention;
mod audit;
mod data;
mod events;
mod export;
mod history;
mod jobs;
mod last_lines;
mod log_text;
mod logs;
mod newest;
mod node;
mod node_actions;
mod nodes;
mod past_rollout;
mod rollout;
mod rollouts;
mod routes;
mod search;
mod service;
mod service_actions;
mod services;
mod trends;
mod version_diff;
mod volumes;

use crate::failure::Failure;
use crate::frame;
use crate::visit::Visit;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::get;
use axum::{Extension, Router};

/// All pages.
pub(crate) fn all() -> Router {
    Router::new()
        .route("/", get(attention::show))
        .route("/apps", get(apps::list))
        .route("/apps/{app}", get(apps::show))
        .route("/apps/{app}/rollback", get(app_rollback::show).post(app_rollback::submit))
        .route("/jobs", get(jobs::list))
        .route("/jobs/{job}", get(jobs::show))
        .route("/rollouts", get(rollouts::show))
        .route("/rollouts/{service}", get(rollout::show))
        .route("/rollouts/{service}/{action}", get(actions::show).post(actions::submit))
        .route("/services", get(services::show))
        .route("/services/{service}", get(service::show))
        .route(
            "/services/{service}/{action}",
            get(service_actions::show).post(service_actions::submit),
        )
        .route("/history/{service}", get(history::show))
        .route("/history/{service}/diff", get(version_diff::show))
        .route("/history/{service}/{rollout}", get(past_rollout::show))
        .route("/history/{service}/{rollout}/export.md", get(export::markdown))
        .route("/history/{service}/{rollout}/export.json", get(export::json))
        .route("/nodes", get(nodes::show))
        .route("/nodes/{node}", get(node::show))
        .route("/nodes/{node}/{action}", get(node_actions::show).post(node_actions::submit))
        .route("/routes", get(routes::show))
        .route("/data", get(data::show))
        .route("/events", get(events::show))
        .route("/audit", get(audit::show))
        .route("/logs/{service}", get(logs::show))
        .fallback(not_found)
}

async fn not_found(Extension(visit): Extension<Visit>) -> Response {
    let why = format!("the dashboard has no page {}", visit.here);
    frame::failure(&visit, &Failure::new(StatusCode::NOT_FOUND, why))
}
