//! The routes for applied objects.

use api::applied::{self, AppliedList, ApplyRequest, ListQuery, Outcome};
use axum::extract::{DefaultBodyLimit, Query, State};
use axum::routing::get;
use axum::{Json, Router};
use plan::inputs::applied::prepare;

use super::handlers::{Failure, Result, blocking, read, run_blocking, update, write};
use crate::control::SharedControl;

pub(super) fn routes() -> Router<SharedControl> {
    let delete =
        write(|control, request| control.applied().delete(request).map_err(Failure::conflict));
    Router::new()
        .route(applied::PATH, get(list).post(apply))
        .route(applied::DELETE_PATH, delete)
        .route(applied::NODES_PATH, read(|control| control.applied().replication()))
        // JSON escapes enlarge the files.
        .layer(DefaultBodyLimit::max(2 * applied::BYTES_MAX))
}

async fn list(
    State(control): State<SharedControl>,
    Query(query): Query<ListQuery>,
) -> Result<Json<AppliedList>> {
    let list = blocking(control, move |control| control.applied().list(&query)).await?;
    list.map(Json).map_err(Failure::conflict)
}

async fn apply(
    State(control): State<SharedControl>,
    Json(request): Json<ApplyRequest>,
) -> Result<Json<Vec<Outcome>>> {
    let dry_run = request.dry_run;
    let objects = run_blocking(move || prepare(&request)).await?.map_err(Failure::bad_request)?;

    let outcomes =
        update(control, move |control| control.applied().apply(objects, dry_run)).await?;
    outcomes.map(Json).map_err(Failure::conflict)
}
