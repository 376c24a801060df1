//! The routes for the links to other clusters.

use api::links::{self, ImportObjects, LinkCommand};
use axum::extract::{Query, State};
use axum::routing::get;
use axum::{Json, Router};
use serde::Deserialize;
use serde_json::json;

use super::handlers::{Failure, Result, blocking, read, write};
use crate::control::{Control, SharedControl};

pub(super) fn routes() -> Router<SharedControl> {
    Router::new()
        .route(links::PATH, read(|control| control.links().status()).merge(write(change)))
        .route(links::SERVICES_PATH, read(|control| control.links().services()))
        .route(links::OBJECTS_PATH, get(objects))
}

#[derive(Deserialize)]
struct Known {
    unless: Option<u64>,
}

async fn objects(
    State(control): State<SharedControl>,
    Query(Known { unless }): Query<Known>,
) -> Result<Json<ImportObjects>> {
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

fn change(control: &mut Control, command: LinkCommand) -> Result<String> {
    let mut links = control.links();
    let result = match command {
        LinkCommand::Invite(request) => links.invite(&request),
        LinkCommand::Accept(request, invitation) => links.accept(&request, &invitation),
        LinkCommand::Gateways(name, gateways) => {
            links.set_gateways(&name, &gateways).map(|()| name)
        }
        LinkCommand::Remove(name) => links.remove(&name).map(|()| name),
    };
    result.map_err(Failure::conflict)
}
