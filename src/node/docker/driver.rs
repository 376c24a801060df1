//! Docker's remote network and IPAM driver protocols.
//!
//! Docker requests each family's address separately and without naming the endpoint. The network
//! driver adds the address of a family that Docker has not requested.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, UdpSocket};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use axum::body::Bytes;
use axum::extract::State;
use axum::routing::post;
use axum::{Json, Router};
use ipnetwork::{IpNetwork, Ipv6Network};
use serde::Deserialize;
use serde_json::{Value, json};
use vswitch::mac::Mac;

use super::engine::Engine;
use super::fixed_addresses::FixedAddresses;
use super::{options, pools, reuse, sandbox};
use crate::control::{Candidates, DockerEndpoint, Joined, PortRequest, SharedControl, docker_peer};

/// How long a starting container waits for the node. Docker gives up on a call after 30 s.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(20);

/// Docker insists on an IPv6 address with `enable_ipv6`. In a cluster without IPv6, containers get one
/// in the discard prefix (RFC 6666), or their fixed one, and no route for it. Each has its own, because Docker resolves
/// names to them.
const PLACEHOLDERS: IpNetwork = IpNetwork::V6(
    Ipv6Network::new_checked(Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 0), 64)
        .expect("64 is a prefix length"),
);

/// The name of this IPAM driver's address space.
const SPACE: &str = "weft";

/// The route that lists the ports for [`super::loopback`].
pub(super) const LOOPBACK_PORTS: &str = "/Weft.LoopbackPorts";

/// The route that lists the containers for [`super::stand_in`].
pub(super) const INTERCEPTIONS: &str = "/Weft.Interceptions";

pub(super) const REVOKE: &str = "/NetworkDriver.RevokeExternalConnectivity";

const GATEWAY: &str = "com.docker.network.gateway";

#[derive(Debug, Clone, Copy)]
pub(super) enum Call {
    Activate,
    Capabilities,
    CreateNetwork,
    DeleteNetwork,
    CreateEndpoint,
    Join,
    Publish,
    /// The last call before a container starts.
    Describe,
    Revoke,
    DeleteEndpoint,
    AddressSpaces,
    RequestPool,
    RequestAddress,
    /// One of the relay's own calls.
    LoopbackPorts,
    /// The other one.
    Interceptions,
    Ignored,
}

pub(super) const CALLS: [(&str, Call); 19] = [
    (INTERCEPTIONS, Call::Interceptions),
    (LOOPBACK_PORTS, Call::LoopbackPorts),
    ("/Plugin.Activate", Call::Activate),
    ("/NetworkDriver.GetCapabilities", Call::Capabilities),
    ("/NetworkDriver.CreateNetwork", Call::CreateNetwork),
    ("/NetworkDriver.CreateEndpoint", Call::CreateEndpoint),
    ("/NetworkDriver.Join", Call::Join),
    ("/NetworkDriver.ProgramExternalConnectivity", Call::Publish),
    (REVOKE, Call::Revoke),
    ("/NetworkDriver.DeleteEndpoint", Call::DeleteEndpoint),
    ("/NetworkDriver.Leave", Call::Ignored),
    ("/NetworkDriver.DeleteNetwork", Call::DeleteNetwork),
    ("/NetworkDriver.EndpointOperInfo", Call::Describe),
    ("/IpamDriver.GetCapabilities", Call::Ignored),
    ("/IpamDriver.GetDefaultAddressSpaces", Call::AddressSpaces),
    ("/IpamDriver.RequestPool", Call::RequestPool),
    ("/IpamDriver.RequestAddress", Call::RequestAddress),
    // An address is released with its endpoint.
    ("/IpamDriver.ReleaseAddress", Call::Ignored),
    ("/IpamDriver.ReleasePool", Call::Ignored),
];

impl Call {
    /// Returns the response, if it is constant and the daemon may miss the call.
    pub(super) fn response_without_daemon(self) -> Option<Value> {
        match self {
            Self::Activate => Some(json!({ "Implements": ["NetworkDriver", "IpamDriver"] })),
            Self::Capabilities => Some(json!({ "Scope": "local", "ConnectivityScope": "global" })),
            Self::AddressSpaces => Some(
                json!({ "LocalDefaultAddressSpace": SPACE, "GlobalDefaultAddressSpace": SPACE }),
            ),
            Self::Describe
            | Self::Revoke
            | Self::DeleteEndpoint
            | Self::DeleteNetwork
            | Self::Ignored => Some(json!({})),
            Self::CreateNetwork
            | Self::CreateEndpoint
            | Self::Join
            | Self::Publish
            | Self::LoopbackPorts
            | Self::Interceptions
            | Self::RequestPool
            | Self::RequestAddress => None,
        }
    }
}

pub(crate) fn routes() -> Router<SharedControl> {
    CALLS.into_iter().fold(Router::new(), |router, (path, call)| {
        let handler = move |State(control), body: Bytes| async move {
            let response = respond(&control, call, &body).await;
            Json(response.unwrap_or_else(|why| json!({ error_field(path): format!("{why:#}") })))
        };
        router.route(path, post(handler))
    })
}

/// The two protocols name the error differently.
pub(super) fn error_field(path: &str) -> &'static str {
    if path.starts_with("/Ipam") { "Error" } else { "Err" }
}

pub(super) fn parse(body: &[u8]) -> serde_json::Result<Value> {
    if body.is_empty() { Ok(Value::Null) } else { serde_json::from_slice(body) }
}

async fn respond(control: &SharedControl, call: Call, body: &[u8]) -> Result<Value> {
    let request = &parse(body)?;
    match call {
        Call::CreateEndpoint => return create_endpoint(control, request).await,
        Call::Join => return join(control, request).await,
        Call::RequestPool => return request_pool(control, request).await,
        Call::RequestAddress => return request_address(control, request).await,
        Call::LoopbackPorts => {
            let failure = text(request).map(str::to_owned);
            let ports = control.with(move |control| control.docker().loopback_ports(failure));
            return Ok(json!(ports.await?));
        }
        Call::Interceptions => {
            return Ok(json!(control.with(|control| control.docker().interceptions()).await?));
        }
        Call::CreateNetwork => create_network(control, request).await?,
        Call::DeleteNetwork => {
            let network = id(request, "NetworkID")?;
            control.update(move |control| control.docker().forget_network(&network)).await?;
        }
        Call::Publish => {
            let (endpoint, ports) = (id(request, "EndpointID")?, ports(request)?);
            // Docker makes this call for the network that it has chosen for the default route.
            let published = control.update(move |control| {
                control.docker().route_through(&endpoint)?;
                control.docker().publish(&endpoint, &ports)
            });
            published.await??;
        }
        Call::Describe => sandbox::completed(control, &id(request, "EndpointID")?).await?,
        Call::Revoke => {
            let endpoint = id(request, "EndpointID")?;
            control.update(move |control| control.docker().revoke(&endpoint)).await??;
        }
        Call::DeleteEndpoint => {
            let endpoint = id(request, "EndpointID")?;
            control.update(move |control| control.endpoints().delete(&endpoint)).await??;
        }
        Call::Activate | Call::Capabilities | Call::AddressSpaces | Call::Ignored => {}
    }
    Ok(call.response_without_daemon().unwrap_or_else(|| json!({})))
}

async fn create_network(control: &SharedControl, request: &Value) -> Result<()> {
    ensure!(
        text(&request["IPv4Data"][0]["AddressSpace"])
            .is_none_or(|space| [SPACE, "null"].contains(&space)),
        "Weft must also assign the addresses: add `ipam: {{driver: weft}}` to the network, or pass `--ipam-driver weft`"
    );
    let given = &request["Options"]["com.docker.network.generic"];
    options::check(given)?;
    ensure!(
        request["Options"]["com.docker.network.enable_ipv4"] != false,
        "Weft does not support `enable_ipv4: false`: remove it. Containers have an address in each pod range"
    );
    if let Some(name) = text(&given[options::BRIDGE_NAME]).map(str::to_owned)
        && let Some(problem) = control.with(move |control| control.rule_for_bridge(&name)).await?
    {
        bail!(problem);
    }

    let socket = text(&given["engine"]).map(str::to_owned);
    let known = control.with(move |control| match socket {
        Some(socket) => control.docker().set_engine_socket(&socket),
        None => control.docker().engine_socket().map(drop),
    });
    known.await?
}

async fn request_pool(control: &SharedControl, request: &Value) -> Result<Value> {
    let declared: Option<IpNetwork> = text(&request["Pool"]).map(str::parse).transpose()?;
    let pool = match declared {
        Some(declared) => declared,
        None if request["V6"] == true => ipv6_range(control).await?.unwrap_or(PLACEHOLDERS),
        None => pools::automatic(control).await?,
    };

    // Docker would request an address for the gateway otherwise. `Join` names the real one.
    let gateway = match declared {
        Some(declared) => declared,
        None => IpNetwork::new(pools::mark(pool), pool.prefix())?,
    };
    Ok(json!({ "PoolID": pool, "Pool": pool, "Data": { GATEWAY: gateway } }))
}

async fn ipv6_range(control: &SharedControl) -> Result<Option<IpNetwork>> {
    control.with(|control| control.docker().ipv6_range()).await
}

async fn request_address(control: &SharedControl, request: &Value) -> Result<Value> {
    let wanted: Option<IpAddr> = text(&request["Address"]).map(str::parse).transpose()?;
    let is_ipv4 = text(&request["PoolID"]).is_none_or(|pool| !pool.contains(':'));
    await_node(control).await?;
    // The gateway is never used, so it may have any address.
    if let Some(gateway) = wanted
        && request["Options"]["RequestAddressType"] == GATEWAY
    {
        return Ok(json!({ "Address": IpNetwork::from(gateway) }));
    }
    if !is_ipv4 && ipv6_range(control).await?.is_none() {
        return Ok(json!({ "Address": IpNetwork::from(wanted.unwrap_or_else(placeholder)) }));
    }
    let mut candidates = Candidates::Listed { stopped: BTreeSet::new(), new: BTreeSet::new() };
    if control.with(|control| control.docker().expects_restart()).await? {
        candidates = Engine::of(control).await?.candidates().await.unwrap_or_else(|why| {
            tracing::debug!("a container may get another one's former address: {why:#}");
            Candidates::Unknown
        });
    }
    let offered = control
        .update(move |control| control.endpoints().offer_address(wanted, is_ipv4, &candidates))
        .await??;
    Ok(json!({ "Address": IpNetwork::from(offered) }))
}

/// Returns a random address in [`PLACEHOLDERS`].
fn placeholder() -> IpAddr {
    let prefix = Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 0).to_bits();
    Ipv6Addr::from_bits(prefix | u128::from(rand::random::<u64>())).into()
}

async fn create_endpoint(control: &SharedControl, request: &Value) -> Result<Value> {
    let (network, endpoint) = (id(request, "NetworkID")?, id(request, "EndpointID")?);
    let (interface, ports) = (&request["Interface"], ports(request)?);
    let given = ["Address", "AddressIPv6"].into_iter().filter_map(|key| text(&interface[key]));
    let mut given =
        given.map(|address| Ok(address.parse::<IpNetwork>()?.ip())).collect::<Result<Vec<_>>>()?;
    let has_ipv6 = ipv6_range(control).await?.is_some();
    given.retain(|address| address.is_ipv4() || (has_ipv6 && !PLACEHOLDERS.contains(*address)));
    let mac = text(&interface["MacAddress"])
        .map(|text| {
            text.parse::<Mac>().ok().filter(|mac| mac.is_unicast()).context("invalid MAC address")
        })
        .transpose()?;
    await_node(control).await?;
    check_addresses(control, &ports).await?;

    let wanted = (given.clone(), mac.map(|mac| ipam::Mac(mac.0)));
    let created = control
        .update(move |control| control.endpoints().create((&network, &endpoint), wanted, ports));
    let DockerEndpoint { mac: own, mut addresses, .. } = created.await??;
    // Docker rejects a value that it has supplied itself.
    addresses.retain(|address| !given.contains(address));
    let [v4, v6] = by_family(&addresses).map(|address| address.map(IpNetwork::from));
    let mac = mac.is_none().then(|| Mac(own.0).to_string());
    Ok(json!({ "Interface": { "Address": v4, "AddressIPv6": v6, "MacAddress": mac } }))
}

/// Checks that ports are published at addresses that the host has, or would have with bridges.
async fn check_addresses(control: &SharedControl, ports: &[PortRequest]) -> Result<()> {
    for address in BTreeSet::from_iter(ports.iter().filter_map(|port| port.first.host_ip)) {
        let Err(error) = UdpSocket::bind((address, 0)) else { continue };

        match Engine::of(control).await?.gateways().await {
            Ok(gateways) => {
                ensure!(gateways.contains(&address), "cannot publish on {address}: {error}");
            }
            // A starting Engine restarts only containers that have passed this check before.
            Err(why) => tracing::info!("publishing on {address}, which the host lacks: {why:#}"),
        }
    }
    Ok(())
}

async fn join(control: &SharedControl, request: &Value) -> Result<Value> {
    let (network, endpoint) = (id(request, "NetworkID")?, id(request, "EndpointID")?);
    let sandbox = PathBuf::from(text(&request["SandboxKey"]).context("SandboxKey is missing")?);
    let engine = Engine::of(control).await?;
    let container = engine.identify(&network, &endpoint).await;
    // The comparison with the Engine tries again.
    if container.is_ok()
        && let Err(why) = engine.pass_on_root(control).await
    {
        tracing::debug!("cannot find the files of Docker's containers: {why:#}");
    }

    // The container starts nevertheless, and the comparison with the Engine unblocks it later.
    let container = container.inspect_err(|why| {
        tracing::info!(
            endpoint,
            "a Docker container is blocked until its labels are known: {why:#}"
        );
    });
    let own = container.as_ref().ok().map(|found| found.id.as_str());
    reuse::clear_doubts(control, &endpoint, own).await?;

    let name = json!({ "SrcName": docker_peer(&endpoint), "DstPrefix": "eth" });
    let joined = control.update({
        let endpoint = endpoint.clone();
        let sandbox = sandbox.clone();
        move |control| control.endpoints().join(&endpoint, sandbox, container.ok().as_ref())
    });
    let Joined { gateways, is_first, mac, fixed } = joined.await??;
    let fixed = FixedAddresses { sandbox: sandbox.clone(), mac, addresses: fixed };
    fixed.hold(control, endpoint.clone()).await?;
    sandbox::prepared(control, &endpoint, &sandbox).await?;

    // The container has host addresses, so each gateway needs an on-link route (type 1), but only one.
    let routes = gateways
        .iter()
        .filter(|_| is_first)
        .map(|gateway| json!({ "Destination": IpNetwork::from(*gateway), "RouteType": 1 }));
    let [v4, v6] = by_family(&gateways);
    Ok(json!({
        "InterfaceName": name,
        "Gateway": v4,
        "GatewayIPv6": v6,
        "StaticRoutes": Vec::from_iter(routes),
        // Without a gateway, Docker would also attach the container to `docker_gwbridge`.
        "DisableGatewayService": gateways.is_empty(),
    }))
}

/// Waits until the node takes containers. Docker does not retry a container whose start fails at boot.
///
/// It starts them one by one and answers nobody meanwhile, so those that follow a failure do not wait again.
async fn await_node(control: &SharedControl) -> Result<()> {
    let gave_up = control.with(|control| control.docker().gave_up()).await?;
    let has_waited = gave_up.is_some_and(|at| at.elapsed() < START_TIMEOUT);

    let deadline = Instant::now() + START_TIMEOUT;
    while let Err(why) = control.with(|control| control.docker().check_ready()).await? {
        let is_late = Instant::now() >= deadline;
        if is_late {
            control.with(|control| control.docker().give_up(Instant::now())).await?;
        }
        if is_late || has_waited {
            return Err(why.context("weftd is not ready"));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

/// Docker sends an empty string for a value that is not set.
fn text(value: &Value) -> Option<&str> {
    value.as_str().filter(|text| !text.is_empty())
}

/// IDs become part of interface names and of Engine URLs, so only the usual form is accepted.
fn id(request: &Value, name: &str) -> Result<String> {
    let id = text(&request[name])
        .filter(|id| id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit()));
    id.map(str::to_owned).with_context(|| format!("invalid {name}"))
}

fn by_family(addresses: &[IpAddr]) -> [Option<IpAddr>; 2] {
    [true, false].map(|is_v4| addresses.iter().copied().find(|address| address.is_ipv4() == is_v4))
}

/// Reads the ports of `docker run -p`.
fn ports(request: &Value) -> Result<Vec<PortRequest>> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Binding {
        proto: u8,
        port: u16,
        #[serde(rename = "HostIP", default)]
        host_ip: String,
        host_port: u16,
        #[serde(default)]
        host_port_end: u16,
    }
    let port = |Binding { proto, port, host_ip, host_port, host_port_end }| {
        let host_ip = (!host_ip.is_empty()).then(|| host_ip.parse()).transpose()?;
        let first = ipam::HostPort { protocol: proto, host_port, container_port: port, host_ip };
        Ok(PortRequest { first, last: host_port_end.max(host_port) })
    };
    let bindings =
        Option::<Vec<Binding>>::deserialize(&request["Options"]["com.docker.network.portmap"])?;
    bindings.into_iter().flatten().map(port).collect()
}
