//! Docker's remote network and IPAM driver protocols, and the queries that identify a container.
//!
//! The IPAM driver serves IPv4. Docker requests each family separately and without naming the
//! endpoint, while Weft allocates both together, so the network driver adds the IPv6 address.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use axum::body::Bytes;
use axum::extract::State;
use axum::routing::post;
use axum::{Json, Router};
use cni::rpc::Client;
use ipam::HostPort;
use ipnetwork::{IpNetwork, Ipv4Network};
use serde::Deserialize;
use serde_json::{Value, json};
use vswitch::mac::Mac;

use crate::api::containers::Container;
use crate::control::{DockerEndpoint, SharedControl, docker_peer};

/// Timeout of a query. A starting Docker Engine does not respond while it restarts containers.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(1);

const SETUP: &str = "create the network with `weft containers setup docker`";

#[derive(Debug, Clone, Copy)]
enum Call {
    Activate,
    Capabilities,
    CreateNetwork,
    CreateEndpoint,
    Join,
    DeleteEndpoint,
    AddressSpaces,
    RequestPool,
    RequestAddress,
    Ignored,
}

pub(super) fn routes() -> Router<SharedControl> {
    let calls = [
        ("/Plugin.Activate", Call::Activate),
        ("/NetworkDriver.GetCapabilities", Call::Capabilities),
        ("/NetworkDriver.CreateNetwork", Call::CreateNetwork),
        ("/NetworkDriver.CreateEndpoint", Call::CreateEndpoint),
        ("/NetworkDriver.Join", Call::Join),
        ("/NetworkDriver.DeleteEndpoint", Call::DeleteEndpoint),
        ("/NetworkDriver.Leave", Call::Ignored),
        ("/NetworkDriver.DeleteNetwork", Call::Ignored),
        ("/NetworkDriver.EndpointOperInfo", Call::Ignored),
        ("/IpamDriver.GetCapabilities", Call::Ignored),
        ("/IpamDriver.GetDefaultAddressSpaces", Call::AddressSpaces),
        ("/IpamDriver.RequestPool", Call::RequestPool),
        ("/IpamDriver.RequestAddress", Call::RequestAddress),
        // An address is released with its endpoint.
        ("/IpamDriver.ReleaseAddress", Call::Ignored),
        ("/IpamDriver.ReleasePool", Call::Ignored),
    ];
    calls.into_iter().fold(Router::new(), |router, (path, call)| {
        let handler = move |State(control), body: Bytes| async move {
            let field = if path.starts_with("/Ipam") { "Error" } else { "Err" };
            let response = respond(control, call, &body).await;
            Json(response.unwrap_or_else(|why| json!({ field: format!("{why:#}") })))
        };
        router.route(path, post(handler))
    })
}

async fn respond(control: SharedControl, call: Call, body: &[u8]) -> Result<Value> {
    let request: Value = if body.is_empty() { Value::Null } else { serde_json::from_slice(body)? };
    let id = |name: &str| {
        let id = request[name]
            .as_str()
            .filter(|id| id.len() == 64 && id.bytes().all(|it| it.is_ascii_hexdigit()));
        id.map(str::to_owned).with_context(|| format!("invalid {name}"))
    };
    match call {
        Call::Activate => return Ok(json!({ "Implements": ["NetworkDriver", "IpamDriver"] })),
        Call::Capabilities => {
            return Ok(json!({ "Scope": "local", "ConnectivityScope": "global" }));
        }
        Call::CreateNetwork => {
            let socket = request["Options"]["com.docker.network.generic"]["engine"].as_str();
            let socket = socket.context(SETUP)?.to_owned();
            control.with(move |control| control.set_docker_socket(&socket)).await??;
        }
        Call::CreateEndpoint => {
            let (network, endpoint, given) =
                (id("NetworkID")?, id("EndpointID")?, &request["Interface"]);
            let text = |name: &str| given[name].as_str().filter(|it| !it.is_empty());
            ensure!(text("AddressIPv6").is_none(), "{SETUP}");
            let address = text("Address").map(str::parse::<IpNetwork>).transpose()?;
            let address = address.map(|it| it.ip());
            let mac = text("MacAddress")
                .map(|it| {
                    it.parse::<Mac>()
                        .ok()
                        .filter(|mac| mac.is_unicast())
                        .context("invalid MAC address")
                })
                .transpose()?;
            let ports = published(&request["Options"]["com.docker.network.portmap"])?;
            let created = control.with(move |control| {
                control.create_docker_endpoint(
                    (&network, &endpoint),
                    address,
                    mac.map(|it| it.0),
                    ports,
                )
            });
            let DockerEndpoint { mac: own, addresses, .. } = created.await??;
            let [v4, v6] = by_family(&addresses).map(|it| it.map(IpNetwork::from));
            // Docker rejects a value that it has supplied itself.
            let v4 = v4.filter(|_| address.is_none());
            let mac = mac.is_none().then(|| Mac(own.0).to_string());
            return Ok(
                json!({ "Interface": { "Address": v4, "AddressIPv6": v6, "MacAddress": mac } }),
            );
        }
        Call::Join => {
            let (network, endpoint) = (id("NetworkID")?, id("EndpointID")?);
            if let Err(why) = identify(&control, &network, &endpoint).await {
                tracing::info!(
                    endpoint,
                    "a Docker container is blocked until its labels are known: {why:#}"
                );
            }
            let name = json!({ "SrcName": docker_peer(&endpoint), "DstPrefix": "eth" });
            let gateways =
                control.with(move |control| control.docker_endpoint(&endpoint)).await??.gateways;
            let routes = Vec::from_iter(
                gateways
                    .iter()
                    .map(|it| json!({ "Destination": IpNetwork::from(*it), "RouteType": 1 })),
            );
            let [v4, v6] = by_family(&gateways);
            return Ok(
                json!({ "InterfaceName": name, "Gateway": v4, "GatewayIPv6": v6, "StaticRoutes": routes }),
            );
        }
        Call::DeleteEndpoint => {
            let endpoint = id("EndpointID")?;
            control.with(move |control| control.delete_docker_endpoint(&endpoint)).await??;
        }
        Call::AddressSpaces => {
            let spaces = ["LocalDefaultAddressSpace", "GlobalDefaultAddressSpace"];
            return Ok(spaces.into_iter().map(|space| (space, "weft")).collect());
        }
        Call::RequestPool => {
            // Docker would repeat a request without a subnet forever, because the node's subnet
            // overlaps a route of the host.
            let pool = request["Pool"].as_str().and_then(|it| it.parse::<Ipv4Network>().ok());
            let pool = pool.context(SETUP)?;
            let gateway = IpNetwork::from(IpAddr::from(pool.nth(1).context(SETUP)?));
            let data = json!({ "com.docker.network.gateway": gateway });
            return Ok(json!({ "PoolID": pool, "Pool": pool, "Data": data }));
        }
        Call::RequestAddress => {
            let wanted = request["Address"].as_str().filter(|it| !it.is_empty());
            let wanted = wanted.map(str::parse).transpose()?;
            let offered =
                control.with(move |control| control.offer_docker_address(wanted)).await??;
            return Ok(json!({ "Address": IpNetwork::from(offered) }));
        }
        Call::Ignored => {}
    }
    Ok(json!({}))
}

fn by_family(addresses: &[IpAddr]) -> [Option<IpAddr>; 2] {
    [true, false].map(|is_v4| addresses.iter().copied().find(|it| it.is_ipv4() == is_v4))
}

/// Reads the ports of `docker run -p`, and chooses those that are left open.
fn published(ports: &Value) -> Result<Vec<HostPort>> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Binding {
        proto: u8,
        port: u16,
        #[serde(rename = "HostIP", default)]
        host_ip: String,
        host_port: u16,
    }
    let port = |Binding { proto, port, host_ip, host_port }| {
        let host_ip = (!host_ip.is_empty()).then(|| host_ip.parse()).transpose()?;
        let host_port = match host_port {
            0 => TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0))?.local_addr()?.port(),
            given => given,
        };
        Ok(HostPort { protocol: proto, host_port, container_port: port, host_ip })
    };
    Option::<Vec<Binding>>::deserialize(ports)?.into_iter().flatten().map(port).collect()
}

/// Finds an endpoint's container. Inspecting the container itself would deadlock during `Join`.
async fn identify(control: &SharedControl, network: &str, endpoint: &str) -> Result<()> {
    let socket = control.with(|control| control.docker_socket()).await??;
    let engine = Client::new(socket).with_answer_timeout(ENGINE_TIMEOUT);
    let get = async |path: String| {
        engine.get::<Value>(&path).await.ok().with_context(|| {
            format!("Docker does not answer {path} on {}", engine.socket().display())
        })
    };
    let network = get(format!("/networks/{network}")).await?;
    let mut members = network["Containers"].as_object().into_iter().flat_map(|all| all.values());
    let name = members.find(|it| it["EndpointID"] == endpoint).and_then(|it| it["Name"].as_str());
    let name = name.context("the network does not list the endpoint")?;
    let (all, listed) =
        (get("/containers/json?all=1".to_owned()).await?, json!(format!("/{name}")));
    let found = all
        .as_array()
        .into_iter()
        .flatten()
        .find(|it| it["Names"].as_array().is_some_and(|names| names.contains(&listed)));
    let labels = Option::<BTreeMap<_, _>>::deserialize(
        &found.context("the container is not listed")?["Labels"],
    )?;
    let container = Container {
        id: endpoint.to_owned(),
        name: name.to_owned(),
        labels: Some(labels.unwrap_or_default()),
    };
    Ok(control.with(move |control| control.identify(&container)).await??)
}

/// Keeps querying Docker for the containers that could not be identified when they started.
pub(crate) async fn identify_containers(control: SharedControl) -> Result<()> {
    loop {
        tokio::time::sleep(ENGINE_TIMEOUT).await;
        for (network, endpoint) in control.with(|control| control.unidentified_endpoints()).await? {
            if let Err(why) = identify(&control, &network, &endpoint).await {
                tracing::debug!(endpoint, "cannot identify a Docker container: {why:#}");
            }
        }
    }
}
