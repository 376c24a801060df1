//! The routes for the links to other clusters.

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::get;
use axum::{Json, Router};
use serde::Deserialize;
use serde_json::json;

use super::{blocking, failure};
use crate::control::{Control, SharedControl};
use api::links::{self, ImportObjects, LinkCommand};

pub(super) fn routes() -> Router<SharedControl> {
    let status = async |State(control)| {
        blocking(control, |control| control.links().status()).await.map(Json)
    };
    let services = async |State(control)| {
        blocking(control, |control| control.links().services()).await.map(Json)
    };
    Router::new()
        .route(links::PATH, get(status).post(change))
        .route(links::SERVICES_PATH, get(services))
        .route(links::OBJECTS_PATH, get(objects))
}

#[derive(Deserialize)]
struct Known {
    unless: Option<u64>,
}

async fn objects(
    State(control): State<SharedControl>,
    Query(Known { unless }): Query<Known>,
) -> Result<Json<ImportObjects>, Response> {
    let (version, imports) =
        blocking(control, move |control| control.links().imports_unless(unless)).await?;
    let manifests = imports.iter().filter_map(|import| {
        let items =
            Vec::from_iter([import.service_object()?].into_iter().chain(import.slice_objects()));
        let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
        Some((format!("import/{}", import.service.id), list.to_string()))
    });
    Ok(Json(ImportObjects { version, files: manifests.collect() }))
}

async fn change(
    State(control): State<SharedControl>,
    Json(command): Json<LinkCommand>,
) -> Result<Json<String>, Response> {
    let run = move |control: &mut Control| match command {
        LinkCommand::Invite(request) => control.links().invite(&request),
        LinkCommand::Accept(request, invitation) => control.links().accept(&request, &invitation),
        LinkCommand::Gateways(name, gateways) => {
            control.links().set_gateways(&name, &gateways).map(|()| name)
        }
        LinkCommand::Remove(name) => control.links().remove(&name).map(|()| name),
    };
    let result = blocking(control, |control| control.update(run)).await?;
    result.map(Json).map_err(|why| failure(StatusCode::CONFLICT, format!("{why:#}")))
}
