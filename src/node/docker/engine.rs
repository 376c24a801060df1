//! Queries to the Docker Engine's API.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use api::containers::{Container, Health};
use cni::rpc::{Client, ClientError};
use ipnetwork::IpNetwork;
use plan::inputs::membership::{
    LIKE_BRIDGE, Membership, WITH_IPV6, declared_subnet, gateway_of, spared_labels,
};
use serde::Deserialize;
use serde_json::Value;
use tokio::net::UnixStream;

use super::{options, pools};
use crate::control::{BRIDGE_LABEL, Candidates, SharedControl, now_unix_s};

/// Timeout of a query. A starting Engine does not respond while it restarts containers.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout of a container's start, which calls the driver several times.
const START_TIMEOUT: Duration = Duration::from_mins(2);

/// For how many seconds a created container is expected to start.
const NEW_S: u64 = 60;

/// Maximum number of a network's `aux_addresses` that are kept free.
const SPARED_MAX: usize = 64;

/// A container's names in each of its networks, in lower case.
pub(super) type Aliases = BTreeMap<String, Vec<String>>;

/// A container's options for resolving names.
#[derive(Debug)]
pub(super) struct NameSettings {
    /// Whether it was started with `--dns`.
    pub(super) has_own_servers: bool,
    /// The container that each alias of `--link` stands for, by the alias in lower case.
    pub(super) links: BTreeMap<String, String>,
}

pub(super) struct Engine(Client);

/// A container in the Engine's list.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Listed {
    pub(super) id: String,
    pub(super) names: Vec<String>,
    labels: Option<BTreeMap<String, String>>,
    created: u64,
    state: String,
    status: String,
    network_settings: Value,
    #[serde(default)]
    host_config: Value,
}

impl Listed {
    pub(super) fn health(&self) -> Health {
        match self.status.rsplit_once(" (").map(|(_, detail)| detail) {
            Some("unhealthy)") => Health::Unhealthy,
            Some("health: starting)") => Health::Starting,
            Some("Paused)") => Health::Paused,
            Some(_) | None => Health::Healthy,
        }
    }

    /// Whether the container is in a network of another driver. Weft's addresses have no subnet.
    pub(super) fn is_bridged(&self) -> bool {
        self.bridges().next().is_some()
    }

    /// Returns the names of its networks of other drivers.
    pub(super) fn bridges(&self) -> impl Iterator<Item = &String> {
        let networks = self.network_settings["Networks"].as_object().into_iter().flatten();
        let bridges =
            networks.filter(|(_, network)| matches!(network["IPPrefixLen"].as_u64(), Some(1..32)));
        bridges.map(|(name, _)| name)
    }

    pub(super) fn networks(&self) -> impl Iterator<Item = &String> {
        self.network_settings["Networks"].as_object().into_iter().flatten().map(|(name, _)| name)
    }

    /// Returns a text that changes whenever its aliases may.
    pub(super) fn revision(&self) -> String {
        let networks = &self.network_settings["Networks"];
        let endpoints = self.networks().map(|name| networks[name]["EndpointID"].to_string());
        self.names.concat() + &String::from_iter(endpoints)
    }

    /// Whether it uses the network namespace of `owner`.
    fn is_sidecar_of(&self, owner: &Self) -> bool {
        let mode = self.host_config["NetworkMode"].as_str().unwrap_or_default();
        mode.strip_prefix("container:")
            .is_some_and(|name| name == owner.id || owner.names.contains(&format!("/{name}")))
    }

    pub(super) fn has_endpoint(&self, endpoint: &str) -> bool {
        find_endpoint(&self.network_settings["Networks"], endpoint).is_some()
    }
}

impl Engine {
    pub(super) async fn of(control: &SharedControl) -> Result<Self> {
        let socket = control.with(|control| control.docker().engine_socket()).await??;
        Ok(Self(Client::new(socket).with_answer_timeout(TIMEOUT)))
    }

    /// Returns null for an object that does not exist.
    async fn get(&self, path: &str) -> Result<Value> {
        match self.0.get(path).await {
            Ok(value) => Ok(value),
            Err(ClientError::Refused { status: 404, .. }) => Ok(Value::Null),
            // The client's own message is about weftd.
            Err(_) => bail!("Docker does not answer {path} on {}", self.0.socket().display()),
        }
    }

    /// Passes Docker's data directory to the control plane, unless that has it.
    pub(super) async fn pass_on_root(&self, control: &SharedControl) -> Result<()> {
        if control.with(|control| control.docker().knows_root()).await? {
            return Ok(());
        }

        let root = PathBuf::deserialize(&self.get("/info").await?["DockerRootDir"])?;
        control.with(|control| control.docker().set_root(root)).await
    }

    pub(super) async fn major_version(&self) -> Result<u32> {
        let version = String::deserialize(&self.get("/version").await?["Version"])?;
        let (major, _) = version.split_once('.').context("Docker has no version number")?;
        Ok(major.parse()?)
    }

    pub(super) async fn running(&self) -> Result<Vec<Listed>> {
        Ok(Vec::deserialize(self.get("/containers/json").await?)?)
    }

    async fn all(&self) -> Result<Vec<Listed>> {
        Ok(Vec::deserialize(self.get("/containers/json?all=1").await?)?)
    }

    pub(super) async fn candidates(&self) -> Result<Candidates> {
        let mut stopped = BTreeSet::new();
        let mut new = BTreeSet::new();
        for Listed { names, state, created, .. } in self.all().await? {
            let names = names.iter().map(|name| name.trim_start_matches('/').to_ascii_lowercase());
            if state == "created" && now_unix_s() < created + NEW_S {
                new.extend(names.clone());
            }
            if ["created", "exited", "restarting"].contains(&state.as_str()) {
                stopped.extend(names);
            }
        }
        Ok(Candidates::Listed { stopped, new })
    }

    /// Returns the gateways of the subnets that networks declare.
    pub(super) async fn gateways(&self) -> Result<Vec<IpAddr>> {
        let networks = Vec::<Value>::deserialize(self.get("/networks").await?)?;
        let subnets = networks.iter().flat_map(subnets_of);
        Ok(subnets.filter_map(|subnet| gateway_of(&subnet)).collect())
    }

    pub(super) async fn is_listening(&self) -> bool {
        UnixStream::connect(self.0.socket()).await.is_ok()
    }

    /// Returns the IDs of the containers that should be running, whose last start has missed the node, and that
    /// are in a network of one of the `drivers`. Those that share another one's namespace come last.
    pub(super) async fn failed_restarts(&self, drivers: &BTreeSet<String>) -> Result<Vec<String>> {
        let networks = self.get("/networks").await?;
        let has_driver = |network: &&Value| drivers.iter().any(|name| network["Driver"] == **name);
        let own = networks.as_array().into_iter().flatten().filter(has_driver);
        let own = Vec::from_iter(own.filter_map(|network| network["Name"].as_str()));

        let all = self.all().await?;
        let is_member = |listed: &&Listed| {
            own.iter().any(|name| listed.network_settings["Networks"].get(name).is_some())
        };
        let members = Vec::from_iter(all.iter().filter(is_member));
        let sidecars = all.iter().filter(|it| members.iter().any(|owner| it.is_sidecar_of(owner)));
        let candidates = Vec::from_iter(members.iter().copied().chain(sidecars));

        let mut failed = Vec::new();
        for listed in candidates {
            if listed.state != "exited" {
                continue;
            }

            let container = self.get(&format!("/containers/{}/json", listed.id)).await?;
            let policy = container["HostConfig"]["RestartPolicy"]["Name"].as_str();
            let error = container["State"]["Error"].as_str().unwrap_or_default();
            if matches!(policy, Some("always" | "unless-stopped" | "on-failure"))
                && is_of_absent_node(error)
            {
                failed.push(listed.id.clone());
            }
        }
        Ok(failed)
    }

    pub(super) async fn start(&self, id: &str) -> Result<()> {
        let client = self.0.clone().with_answer_timeout(START_TIMEOUT);
        match client.post(&format!("/containers/{id}/start"), &()).await {
            // With 304, someone else has started it.
            Ok(()) | Err(ClientError::Refused { status: 304, .. }) => Ok(()),
            Err(ClientError::Refused { message, .. }) => bail!(message),
            Err(_) => bail!("Docker does not answer on {}", self.0.socket().display()),
        }
    }

    pub(super) async fn name_settings(&self, id: &str) -> Result<NameSettings> {
        let container = self.get(&format!("/containers/{id}/json")).await?;
        let servers = container["HostConfig"]["Dns"].as_array();

        let networks = container["NetworkSettings"]["Networks"].as_object().into_iter().flatten();
        let links = networks.filter_map(|(_, settings)| settings["Links"].as_array()).flatten();
        let links = links.filter_map(|link| {
            let (target, alias) = link.as_str()?.split_once(':')?;
            let alias = alias.rsplit('/').next()?.to_ascii_lowercase();
            Some((alias, target.trim_start_matches('/').to_owned()))
        });

        Ok(NameSettings {
            has_own_servers: servers.is_some_and(|servers| !servers.is_empty()),
            links: links.collect(),
        })
    }

    /// Finds an endpoint's container, without its aliases. This works during `Join`, when
    /// [`Engine::inspect`] would deadlock.
    pub(super) async fn identify(&self, network: &str, endpoint: &str) -> Result<Container> {
        let network = self.get(&format!("/networks/{network}")).await?;
        let name = find_endpoint(&network["Containers"], endpoint)
            .and_then(|entry| entry["Name"].as_str());
        let name = name.context("the network does not list the endpoint")?;
        let all = self.all().await?;
        let found = all.into_iter().find(|listed| listed.names.contains(&format!("/{name}")));
        let Listed { id, labels, network_settings, .. } =
            found.context("the container is not listed")?;
        let settings = &network_settings["Networks"][network["Name"].as_str().unwrap_or_default()];
        Ok(Container {
            id,
            name: name.to_owned(),
            labels: Some(with_network(labels, &network)),
            membership: Some(membership(&network, settings, Vec::new())?),
            interface: None,
        })
    }

    pub(super) async fn aliases(&self, id: &str) -> Result<Aliases> {
        let container = self.get(&format!("/containers/{id}/json")).await?;
        let own = container["Name"].as_str().map(|name| name.trim_start_matches('/'));

        let mut all = Aliases::new();
        for (network, settings) in
            container["NetworkSettings"]["Networks"].as_object().into_iter().flatten()
        {
            let names = aliases_in(settings).chain(own).map(str::to_ascii_lowercase);
            all.insert(network.clone(), names.collect());
        }
        Ok(all)
    }

    /// Returns a container with its aliases, or `None` if it no longer has the endpoint.
    pub(super) async fn inspect(&self, id: &str, endpoint: &str) -> Result<Option<Container>> {
        let container = self.get(&format!("/containers/{id}/json")).await?;
        let Some(settings) = find_endpoint(&container["NetworkSettings"]["Networks"], endpoint)
        else {
            return Ok(None);
        };
        let network = self
            .get(&format!("/networks/{}", String::deserialize(&settings["NetworkID"])?))
            .await?;
        let labels = Option::deserialize(&container["Config"]["Labels"])?;

        let aliases = aliases_in(settings).map(str::to_owned).collect();
        Ok(Some(Container {
            id: id.to_owned(),
            name: String::deserialize(&container["Name"])?.trim_start_matches('/').to_owned(),
            labels: Some(with_network(labels, &network)),
            membership: Some(membership(&network, settings, aliases)?),
            interface: None,
        }))
    }
}

/// Whether a start has failed because the driver was missing or not ready, or a namespace's owner was down for
/// that. After any other error, the user may have stopped the container, which Docker does not reveal.
fn is_of_absent_node(error: &str) -> bool {
    let signs =
        ["weftd", "plugin", "Post \"http", "resolve driver", "get driver", "cannot join network"];
    signs.iter().any(|sign| error.contains(sign))
}

/// Docker 25 moved the generated names to the second list.
fn aliases_in(settings: &Value) -> impl Iterator<Item = &str> {
    let lists = ["Aliases", "DNSNames"].into_iter().filter_map(|key| settings[key].as_array());
    lists.flatten().filter_map(Value::as_str)
}

fn find_endpoint<'a>(map: &'a Value, endpoint: &str) -> Option<&'a Value> {
    map.as_object()?.values().find(|entry| entry["EndpointID"] == endpoint)
}

/// Adds the `aux_addresses` of a network, and the name of its bridge, to a container's labels.
fn with_network(
    labels: Option<BTreeMap<String, String>>,
    network: &Value,
) -> BTreeMap<String, String> {
    let pools = network["IPAM"]["Config"].as_array().into_iter().flatten();
    let named = pools.filter_map(|pool| pool["AuxiliaryAddresses"].as_object()).flatten();
    let addresses = named.filter_map(|(_, address)| address.as_str()?.parse().ok());

    let mut labels = labels.unwrap_or_default();
    labels.extend(spared_labels(addresses.take(SPARED_MAX)));

    let bridge = network["Options"][options::BRIDGE_NAME].as_str();
    labels.extend(bridge.map(|name| (BRIDGE_LABEL.to_owned(), name.to_owned())));
    labels
}

fn is_of_setup(network: &Value) -> bool {
    network["Options"]["engine"].is_string()
}

/// Returns the subnets that the user has declared. The others are pod ranges of the network's first day.
fn subnets_of(network: &Value) -> impl Iterator<Item = IpNetwork> {
    let pools = network["IPAM"]["Config"].as_array().into_iter().flatten();
    let subnets = pools.filter_map(|pool| {
        // Docker 20.10 shows an IPv6 gateway with a prefix length.
        let gateway = pool["Gateway"].as_str().and_then(|text| text.split('/').next());
        declared_subnet(pool["Subnet"].as_str()?, gateway)
    });
    subnets.filter(|subnet| !is_of_setup(network) && subnet.ip() != pools::mark(*subnet))
}

/// `settings` are those of the container's endpoint in the network.
fn membership(network: &Value, settings: &Value, aliases: Vec<String>) -> Result<Membership> {
    let name = network["Name"].as_str().context("the network is gone")?;
    let fixed = ["IPv4Address", "IPv6Address"]
        .into_iter()
        .filter_map(|key| settings["IPAMConfig"][key].as_str()?.parse().ok());
    let pools = network["IPAM"]["Config"].as_array().into_iter().flatten();
    let ranges = pools.filter_map(|pool| declared_subnet(pool["IPRange"].as_str()?, None));
    let families = [LIKE_BRIDGE, WITH_IPV6].into_iter().filter(|_| !is_of_setup(network));

    // A file may keep its IPv6 subnet for the day that `enable_ipv6` is set.
    let has_ipv6 = network["EnableIPv6"] == true;
    let mut subnets = Vec::from_iter(subnets_of(network).chain(ranges).chain(families));
    subnets.retain(|subnet| subnet.is_ipv4() || has_ipv6);

    Ok(Membership {
        network: name.to_owned(),
        is_internal: network["Internal"] == true,
        aliases,
        addresses: Vec::new(),
        fixed: fixed.filter(|address: &IpAddr| address.is_ipv4() || has_ipv6).collect(),
        subnets,
    })
}
