//! `weft-podman`: podman's network plugin, for both its netavark and CNI backends.
//!
//! It adds the container's name and labels to a CNI request. podman cannot inspect a container
//! while it sets up the network, so the labels come from the event log. If the log has lost the
//! container, a second process inspects it afterwards, and it is blocked until then. That process
//! also reports the results of the container's health check.

mod cgroup;
mod command;
mod health;
mod host_name;
mod labels;
mod routes;
mod start;
mod subnet_addresses;
mod watcher;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, Read as _, Write as _};
use std::net::IpAddr;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

use admin_client::Admin;
use anyhow::{Context as _, Result, bail, ensure};
use api::containers::{Container, PODMAN};
use cni::link::Netlink;
use cni::plugin::{self, Outcome};
use dns::upstream::ResolvConf;
use ipnetwork::IpNetwork;
use kernel::host::{container_dns, nft};
use plan::inputs::membership::{
    LIKE_BRIDGE, Membership, WITH_IPV6, declared_subnet, gateway_of, subnets_of,
};
use serde::Deserialize;
use serde_json::{Value, json};

use self::command::Podman;

pub(super) const PLUGIN: &str = "weft-podman";

const INPUT_LEN_MAX: u64 = 4 << 20;

/// Where podman finds the name servers that it adds to those of a CNI result.
const RESOLV_CONFS: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];

/// The servers that it adds if the host has only loopback addresses there.
const FALLBACK_SERVERS: &str = "nameserver 8.8.8.8\nnameserver 8.8.4.4\n";

/// The option that records whether a network's gateway answers queries, as it does without `--disable-dns`.
const GATEWAY_DNS: &str = "gateway_dns";

/// The settings that `weft containers setup podman` stores with the network.
#[derive(Debug, Deserialize)]
struct Options {
    podman: String,
    socket: String,
    network: String,
    /// The name servers of the network's `--dns`, separated by commas.
    #[serde(default)]
    name_servers: String,
}

pub(super) fn main() -> ExitCode {
    let arguments = Vec::from_iter(
        std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned()),
    );
    let is_cni = arguments.is_empty() && std::env::var_os("CNI_COMMAND").is_some();
    let outcome = if is_cni {
        cni()
    } else {
        netavark(&arguments).map(|output| Outcome { success: true, output })
    };
    let Outcome { success, output } = outcome.unwrap_or_else(|why| {
        let why = format!("{why:#}");
        let error = if is_cni {
            json!({ "cniVersion": "1.0.0", "code": 7, "msg": why })
        } else {
            json!({ "error": why })
        };
        Outcome { success: false, output: Some(error) }
    });
    let written = output.map_or(Ok(()), |output| serde_json::to_writer(io::stdout(), &output));
    if success && written.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn input() -> Result<Value> {
    let input: Value =
        serde_json::from_reader(io::stdin().take(INPUT_LEN_MAX)).context("invalid input")?;
    ensure!(input.is_object(), "the input is not a JSON object");
    Ok(input)
}

fn options(value: &Value) -> Result<Options> {
    Options::deserialize(value).context("create the network with `weft containers setup podman`")
}

fn cni() -> Result<Outcome> {
    let variable = |name: &str| std::env::var(name).unwrap_or_default();
    if variable("CNI_COMMAND") == "VERSION" {
        return Ok(plugin::run(|name| std::env::var_os(name), io::empty()));
    }
    let (mut config, arguments) = (input()?, variable("CNI_ARGS"));
    let name = arguments.split(';').find_map(|pair| pair.strip_prefix("K8S_POD_NAME="));
    let id = variable("CNI_CONTAINERID");
    let network = String::deserialize(&config["name"])?;
    let capabilities = config.get_mut("runtimeConfig").and_then(Value::as_object_mut);
    let aliases =
        capabilities.and_then(|capabilities| capabilities.remove("aliases")).unwrap_or_default();
    let aliases = Option::deserialize(&aliases[&network])?.unwrap_or_default();
    let container = Container {
        name: name.unwrap_or(&id).to_owned(),
        id,
        labels: None,
        membership: Some(Membership { network, aliases, ..Membership::default() }),
        interface: Some(variable("CNI_IFNAME")),
    };
    let outcome = call(&options(&config["args"]["podman"])?, container, config, |name| {
        std::env::var_os(name)
    })?;
    if let Some(servers) =
        outcome.output.as_ref().and_then(|output| output.pointer("/dns/nameservers"))
    {
        // This lasts until the watcher has removed them from `resolv.conf`. musl asks all servers at once, and
        // would accept the host's NXDOMAIN for a cluster name.
        redirect_dns(
            variable("CNI_NETNS").as_ref(),
            &variable("CNI_IFNAME"),
            &host_servers(),
            &Vec::deserialize(servers)?,
        )?;
    }
    Ok(outcome)
}

/// Sends a container's queries for `servers` to the name servers of the `cluster`.
fn redirect_dns(
    netns: &Path,
    interface: &str,
    servers: &[IpAddr],
    cluster: &[IpAddr],
) -> Result<()> {
    let index = Netlink::open_in(netns)?.link(interface)?.index;
    match cni::netns::run_in(netns, || container_dns::redirect(index, servers, cluster))? {
        // `weft status` reports that, and the container cannot reach those servers then.
        Err(nft::Error::Missing) => Ok(()),
        redirected => Ok(redirected?),
    }
}

/// Returns the name servers that podman takes from the host.
fn host_servers() -> Vec<IpAddr> {
    let servers_in = |text: &str| {
        let servers = ResolvConf::parse(text).servers.into_iter().map(|server| server.ip());
        Vec::from_iter(servers.filter(|server| !server.is_loopback()))
    };
    let texts = RESOLV_CONFS.into_iter().filter_map(|file| std::fs::read_to_string(file).ok());
    let servers = texts.map(|text| servers_in(&text)).find(|servers| !servers.is_empty());
    servers.unwrap_or_else(|| servers_in(FALLBACK_SERVERS))
}

/// Completes a network that was created without `weft containers setup`, as by Compose.
fn create(mut network: Value) -> Result<Value> {
    node::docker::options::check(&network["options"])?;
    if options(&network["options"]).is_err() {
        let admin = Admin::new(cni::config::DEFAULT_SOCKET);
        let options = &mut network["options"];
        options["podman"] = json!("podman");
        options["socket"] = json!(admin.socket());
        options["network"] = json!(start::network_name(&admin)?);
    }
    let declared = network["subnets"].as_array().into_iter().flatten();
    let ranges = declared.clone().filter_map(|it| lease_range(&it["lease_range"]));
    let subnets =
        declared.filter_map(|it| declared_subnet(it["subnet"].as_str()?, it["gateway"].as_str()));
    let subnets = Vec::from_iter(subnets.chain(ranges).map(|subnet| subnet.to_string()));
    network["options"]["subnets"] = json!(subnets.join(","));

    routes::of(&network)?;
    routes::metric(&network)?;
    // podman accepts name servers only together with its own DNS.
    network["options"]["name_servers"] = json!(name_servers(&network)?);
    network["network_dns_servers"] = Value::Null;

    // Weft assigns the addresses and resolves the names.
    (network["ipam_options"], network["subnets"]) = (Value::Null, Value::Null);
    network["options"][GATEWAY_DNS] = json!((network["dns_enabled"] == true).to_string());
    network["dns_enabled"] = json!(false);
    Ok(network)
}

/// Returns a network's name servers for [`Options::name_servers`], with those of `podman network update`.
fn name_servers(network: &Value) -> Result<String> {
    let stored = network["options"]["name_servers"].as_str().filter(|list| !list.is_empty());
    let listed = Option::<Vec<&str>>::deserialize(&network["network_dns_servers"])?;
    Ok(Vec::from_iter(stored.into_iter().chain(listed.into_iter().flatten())).join(","))
}

/// Returns the smallest prefix that has both ends of an `--ip-range`.
fn lease_range(range: &Value) -> Option<IpNetwork> {
    let first = IpAddr::deserialize(&range["start_ip"]).ok()?;
    let last = IpAddr::deserialize(&range["end_ip"]).ok()?;

    let mut prefixes = (0..=128).rev().filter_map(|len| IpNetwork::new(first, len).ok());
    let smallest = prefixes.find(|prefix| prefix.contains(last))?;
    IpNetwork::new(smallest.network(), smallest.prefix()).ok()
}

fn netavark(arguments: &[String]) -> Result<Option<Value>> {
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["info"] => {
            Ok(Some(json!({ "version": env!("CARGO_PKG_VERSION"), "api_version": "1.0.0" })))
        }
        ["create"] => create(input()?).map(Some),
        ["setup", netns] => attach("ADD", netns, &input()?).map(Some),
        ["teardown", netns] => attach("DEL", netns, &input()?).map(|_| None),
        ["watch", podman, socket, container, servers] => {
            let servers = servers.split_terminator(',').map(str::parse);
            let servers = servers.collect::<Result<Vec<_>, _>>()?;
            let container = serde_json::from_str(container)?;
            // The plugin has passed its environment on.
            let is_cni = std::env::var_os("CNI_COMMAND").is_some();
            let podman = serde_json::from_str(podman)?;
            watcher::run(&podman, &Admin::new(socket), container, &servers, is_cni).map(|()| None)
        }
        ["restore-dns", podman, socket, container, _] => {
            let podman = serde_json::from_str(podman)?;
            watcher::restore_dns(&podman, &Admin::new(socket), &serde_json::from_str(container)?)
                .map(|()| None)
        }
        _ => bail!("{PLUGIN} is run by podman; see `weft containers setup --help`"),
    }
}

/// Returns prefixes that stand for the families which a network enables. The setup's have all of the cluster's.
fn families(network: &Value) -> Vec<IpNetwork> {
    if network["driver"] == PLUGIN {
        return Vec::new();
    }

    let ipv6 = (network["ipv6_enabled"] == true).then_some(WITH_IPV6);
    ipv6.into_iter().chain([LIKE_BRIDGE]).collect()
}

/// Handles netavark's `setup` or `teardown` as a CNI command.
fn attach(command: &str, netns: &str, request: &Value) -> Result<Value> {
    let text = |path| {
        request.pointer(path).and_then(Value::as_str).with_context(|| format!("{path} is missing"))
    };
    let (id, interface) = (text("/container_id")?, text("/network_options/interface_name")?);
    let mut ports = Vec::new();
    for mapping in request["port_mappings"].as_array().into_iter().flatten() {
        let number = |name: &str| u16::deserialize(&mapping[name]).map(u32::from);
        let (host, container) = (number("host_port")?, number("container_port")?);
        for protocol in mapping["protocol"].as_str().unwrap_or_default().split(',') {
            ports.extend((0..number("range")?.max(1)).map(|ix| {
                json!({ "hostPort": host + ix, "containerPort": container + ix, "protocol": protocol, "hostIP": mapping["host_ip"] })
            }));
        }
    }
    let mut config = json!({ "cniVersion": "1.0.0", "type": PLUGIN, "runtimeConfig": { "portMappings": ports } });
    for (from, to) in [("static_ips", "ips"), ("static_mac", "mac")] {
        if !request["network_options"][from].is_null() {
            config["runtimeConfig"][to] = request["network_options"][from].clone();
        }
    }
    let variables = BTreeMap::from([
        ("CNI_COMMAND", command),
        ("CNI_CONTAINERID", id),
        ("CNI_NETNS", netns),
        ("CNI_IFNAME", interface),
        ("CNI_PATH", "/"),
    ]);
    let mut options = options(&request["network"]["options"])?;
    options.name_servers = name_servers(&request["network"])?;
    let declared = request["network"]["options"]["subnets"].as_str().unwrap_or_default();
    let declared = Vec::from_iter(declared.split(',').filter_map(|subnet| subnet.parse().ok()));
    let prefixes = [declared.clone(), families(&request["network"])].concat();
    let lacks_ipv6 = prefixes.contains(&LIKE_BRIDGE) && !prefixes.iter().any(IpNetwork::is_ipv6);
    let container = Container {
        id: id.to_owned(),
        name: text("/container_name")?.to_owned(),
        labels: None,
        membership: Some(Membership {
            network: text("/network/name")?.to_owned(),
            is_internal: request["network"]["internal"] == true,
            aliases: Option::deserialize(&request["network_options"]["aliases"])?
                .unwrap_or_default(),
            fixed: Option::deserialize(&request["network_options"]["static_ips"])?
                .unwrap_or_default(),
            subnets: prefixes,
            ..Membership::default()
        }),
        interface: Some(interface.to_owned()),
    };
    let Outcome { success, output } =
        call(&options, container, config, |name| variables.get(name).map(OsString::from))?;
    let result = output.unwrap_or_default();
    let [message, details] = ["msg", "details"].map(|key| result[key].as_str().unwrap_or_default());
    ensure!(success, "{}", format!("{message}: {details}").trim_end_matches([':', ' ']));

    let mut subnets = Vec::new();
    for ip in result["ips"].as_array().into_iter().flatten() {
        let real = IpNetwork::deserialize(&ip["address"])?;
        // podman would give it to the container's own name. The IPv4 address comes first.
        if real.is_ipv6() && lacks_ipv6 && !subnets.is_empty() {
            continue;
        }

        let own = subnet_addresses::wait_for(netns.as_ref(), interface, real.ip(), &declared)?;
        subnets.push(json!({ "ipnet": own.unwrap_or(real), "gateway": ip["gateway"] }));
    }
    if command == "ADD" {
        let network = &request["network"];
        routes::add(netns.as_ref(), interface, &routes::of(network)?)?;
        routes::rank_default(netns.as_ref(), interface, network, &result)?;

        let gateways = answering_gateways(network, declared);
        let cluster = Option::<Vec<_>>::deserialize(&result["dns"]["nameservers"])?;
        if let Some(cluster) = cluster.filter(|_| !gateways.is_empty()) {
            redirect_dns(netns.as_ref(), interface, &gateways, &cluster)?;
        }
    }

    Ok(json!({
        "dns_server_ips": result["dns"]["nameservers"],
        "dns_search_domains": result["dns"]["search"],
        "interfaces": { interface: { "mac_address": result["interfaces"][0]["mac"], "subnets": subnets } },
    }))
}

/// Returns the addresses at which a bridge with these `subnets` would have podman's name server.
fn answering_gateways(network: &Value, subnets: Vec<IpNetwork>) -> Vec<IpAddr> {
    if network["options"][GATEWAY_DNS] != "true" {
        return Vec::new();
    }

    let declared = Membership { subnets, ..Membership::default() };
    subnets_of(&declared).filter_map(gateway_of).collect()
}

fn call(
    options: &Options,
    container: Container,
    mut config: Value,
    variable: impl Fn(&str) -> Option<OsString>,
) -> Result<Outcome> {
    (config["name"], config["network"], config["socket"]) =
        (json!(PODMAN), json!(options.network), json!(options.socket));
    let is_add = variable("CNI_COMMAND").is_some_and(|command| command == "ADD");
    let is_delete = variable("CNI_COMMAND").is_some_and(|command| command == "DEL");

    // A reload restores the rules of bridges. Weft repairs its own, and a removal would reset the connections.
    let is_reload = command::is_reload();
    if is_reload && is_delete {
        return Ok(Outcome { success: true, output: None });
    }

    let podman = Podman::like_caller(&options.podman);
    let labels = is_add.then(|| labels::logged(&podman, &container)).flatten();
    config["args"] = json!({ "weft": Container { labels, ..container.clone() } });
    let run = || plugin::run(&variable, config.to_string().as_bytes());
    let outcome = if is_add { start::add_when_ready(options.socket.as_ref(), run) } else { run() };
    if outcome.success && (is_add || is_delete) && !is_reload {
        let task = if is_add { "watch" } else { "restore-dns" };
        let mut command = Command::new(std::env::current_exe()?);
        let podman = json!(podman).to_string();
        let arguments = [task, &podman, &options.socket, &json!(container).to_string()];
        command.arg0(PLUGIN).args(arguments).arg(&options.name_servers).process_group(0);
        // podman waits until the plugin's output is closed. `weft status` reports a failure.
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let child = command.spawn()?;

        if is_add && let Err(error) = cgroup::leave_session(child.id()) {
            eprintln!("weft: a logout may stop the reports of this container's health: {error}");
        }
    }
    Ok(outcome)
}

/// Replaces a mounted file's text with one that is not shorter, so that a reader never finds it empty.
fn overwrite(path: &str, text: &str) -> io::Result<()> {
    std::fs::OpenOptions::new().write(true).open(path)?.write_all(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ip_range_becomes_its_prefix_again() {
        let range = json!({ "start_ip": "172.22.1.129", "end_ip": "172.22.1.255" });
        assert_eq!(lease_range(&range), "172.22.1.128/25".parse().ok());
        assert_eq!(lease_range(&Value::Null), None);
    }
}
