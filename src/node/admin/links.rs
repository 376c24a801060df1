//! The routes for the links to other clusters.

use std::net::IpAddr;

use anyhow::Context as _;
use api::links::{self, GatewaySpec, ImportObjects, LinkCommand};
use axum::extract::{Query, State};
use axum::routing::get;
use axum::{Json, Router};
use clusterset::gateway_names;
use serde::Deserialize;
use serde_json::json;

use super::handlers::{Failure, Result, blocking, read, update};
use crate::control::{Control, SharedControl, resolve_gateway};

pub(super) fn routes() -> Router<SharedControl> {
    Router::new()
        .route(links::PATH, read(|control| control.links().status()).post(resolve_and_change))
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

async fn resolve_and_change(
    State(control): State<SharedControl>,
    Json(mut command): Json<LinkCommand>,
) -> Result<Json<String>> {
    let underlay = blocking(control.clone(), |control| control.links().underlay_address()).await?;
    let gateways = match &mut command {
        LinkCommand::Invite(request) | LinkCommand::Accept(request, _) => &mut request.gateways[..],
        LinkCommand::Gateways(_, gateways) => &mut gateways[..],
        LinkCommand::Remove(_) => &mut [],
    };
    for gateway in gateways {
        resolve(gateway, underlay).await.map_err(Failure::conflict)?;
    }

    update(control, move |control| change(control, command)).await?.map(Json)
}

/// Gives a gateway that has a name its address.
async fn resolve(gateway: &mut GatewaySpec, underlay: Option<IpAddr>) -> anyhow::Result<()> {
    let Some(host) = &gateway.host else { return Ok(()) };
    gateway_names::check(host).map_err(anyhow::Error::msg)?;

    let underlay = underlay.context("this node has no underlay address: see `weft status`")?;
    let address = resolve_gateway(host, underlay).await;
    gateway.address = Some(address.with_context(|| format!("cannot resolve {host}"))?);
    Ok(())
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
