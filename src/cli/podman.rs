//! `weft-podman`: podman's network plugin, for both its netavark and CNI backends.
//!
//! It adds the container's name and labels to a CNI request. podman cannot inspect a container
//! while it sets up the network, so the labels come from the event log. If the log has lost the
//! container, a second process inspects it afterwards, and it is blocked until then.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, Read as _};
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use cni::plugin::{self, Outcome};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::admin::client::Admin;
use crate::api::containers::Container;

pub(super) const PLUGIN: &str = "weft-podman";

const INPUT_LEN_MAX: u64 = 4 << 20;

/// The settings that `weft containers setup podman` stores with the network.
#[derive(Debug, Deserialize)]
struct Options {
    podman: String,
    socket: String,
    network: String,
}

pub(super) fn main() -> ExitCode {
    let arguments =
        Vec::from_iter(std::env::args_os().skip(1).map(|it| it.to_string_lossy().into_owned()));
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
    let (config, arguments) = (input()?, variable("CNI_ARGS"));
    let name = arguments.split(';').find_map(|pair| pair.strip_prefix("K8S_POD_NAME="));
    let id = variable("CNI_CONTAINERID");
    call(&options(&config["args"]["podman"])?, (&id, name.unwrap_or(&id)), config, |name| {
        std::env::var_os(name)
    })
}

fn netavark(arguments: &[String]) -> Result<Option<Value>> {
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["info"] => {
            Ok(Some(json!({ "version": env!("CARGO_PKG_VERSION"), "api_version": "1.0.0" })))
        }
        ["create"] => {
            input().and_then(|network| options(&network["options"]).map(|_| Some(network)))
        }
        ["setup", netns] => attach("ADD", netns, &input()?).map(Some),
        ["teardown", netns] => attach("DEL", netns, &input()?).map(|_| None),
        ["identify", podman, socket, id, name] => {
            let labels = query(
                podman,
                &["container", "inspect", "--format", "{{json .Config.Labels}}", id],
            )?;
            let labels = Some(Option::deserialize(labels)?.unwrap_or_default());
            Admin::new(socket)
                .identify(&Container { id: id.to_owned(), name: name.to_owned(), labels })
                .map(|()| None)
        }
        _ => bail!("{PLUGIN} is run by podman; see `weft containers setup --help`"),
    }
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
    let options = options(&request["network"]["options"])?;
    let Outcome { success, output } =
        call(&options, (id, text("/container_name")?), config, |name| {
            variables.get(name).map(OsString::from)
        })?;
    let result = output.unwrap_or_default();
    let [message, details] = ["msg", "details"].map(|key| result[key].as_str().unwrap_or_default());
    ensure!(success, "{}", format!("{message}: {details}").trim_end_matches([':', ' ']));
    let subnets = result["ips"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|ip| json!({ "ipnet": ip["address"], "gateway": ip["gateway"] }));
    Ok(json!({
        "dns_server_ips": result["dns"]["nameservers"],
        "dns_search_domains": result["dns"]["search"],
        "interfaces": { interface: { "mac_address": result["interfaces"][0]["mac"], "subnets": Vec::from_iter(subnets) } },
    }))
}

fn call(
    options: &Options,
    (id, name): (&str, &str),
    mut config: Value,
    variable: impl Fn(&str) -> Option<OsString>,
) -> Result<Outcome> {
    // A name of its own keeps another runtime's GC from releasing these attachments.
    (config["name"], config["network"], config["socket"]) =
        (json!("podman"), json!(options.network), json!(options.socket));
    let is_add = variable("CNI_COMMAND").is_some_and(|it| it == "ADD");
    let labels = is_add.then(|| logged_labels(&options.podman, id)).flatten();
    let needs_inspection = is_add && labels.is_none();
    config["args"] =
        json!({ "weft": Container { id: id.to_owned(), name: name.to_owned(), labels } });
    let outcome = plugin::run(variable, config.to_string().as_bytes());
    if needs_inspection && outcome.success {
        let mut command = Command::new(std::env::current_exe()?);
        std::os::unix::process::CommandExt::arg0(&mut command, PLUGIN).args([
            "identify",
            &options.podman,
            &options.socket,
            id,
            name,
        ]);
        // podman waits until the plugin's output is closed. `weft status` reports a failure.
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    }
    Ok(outcome)
}

/// Returns the labels in the container's `create` event, if the log has it.
fn logged_labels(podman: &str, id: &str) -> Option<BTreeMap<String, String>> {
    let filter = format!("container={id}");
    let event = query(
        podman,
        &[
            "events",
            "--stream=false",
            "--filter",
            &filter,
            "--filter",
            "event=create",
            "--format",
            "json",
        ],
    )
    .ok()?;
    Some(Option::deserialize(&event["Attributes"]).ok()?.unwrap_or_default())
}

fn query(podman: &str, arguments: &[&str]) -> Result<Value> {
    let output = Command::new(podman).args(arguments).stdin(Stdio::null()).output()?;
    Ok(serde_json::from_slice(&output.stdout)?)
}
