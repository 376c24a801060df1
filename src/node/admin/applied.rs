//! The routes for applied objects.

use axum::extract::{DefaultBodyLimit, Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::{get, post};
use axum::{Json, Router};

use super::{blocking, failure, run_blocking};
use crate::control::{Control, SharedControl};
use api::applied::{self, AppliedList, ApplyRequest, DeleteRequest, ListQuery, Outcome};
use plan::inputs::applied::prepare;

pub(super) fn routes() -> Router<SharedControl> {
    Router::new()
        .route(applied::PATH, get(list).post(apply))
        .route(applied::DELETE_PATH, post(delete))
        .route(
            applied::NODES_PATH,
            get(async |State(control)| {
                blocking(control, |control| control.applied().replication()).await.map(Json)
            }),
        )
        // JSON escapes enlarge the files.
        .layer(DefaultBodyLimit::max(2 * applied::BYTES_MAX))
}

async fn respond<T: Send + 'static>(
    control: SharedControl,
    action: impl FnOnce(&mut Control) -> anyhow::Result<T> + Send + 'static,
) -> Result<Json<T>, Response> {
    blocking(control, action)
        .await?
        .map(Json)
        .map_err(|why| failure(StatusCode::CONFLICT, format!("{why:#}")))
}

async fn list(
    State(control): State<SharedControl>,
    Query(query): Query<ListQuery>,
) -> Result<Json<AppliedList>, Response> {
    respond(control, move |control| control.applied().list(&query)).await
}

async fn apply(
    State(control): State<SharedControl>,
    Json(request): Json<ApplyRequest>,
) -> Result<Json<Vec<Outcome>>, Response> {
    let dry_run = request.dry_run;
    let objects = run_blocking(move || prepare(&request))
        .await?
        .map_err(|why| failure(StatusCode::BAD_REQUEST, why))?;
    respond(control, move |control| {
        control.update(|control| control.applied().apply(objects, dry_run))
    })
    .await
}

async fn delete(
    State(control): State<SharedControl>,
    Json(request): Json<DeleteRequest>,
) -> Result<Json<Vec<Outcome>>, Response> {
    respond(control, move |control| control.update(|control| control.applied().delete(request)))
        .await
}
