//! Simulated container that calls the CNI plugin as a runtime would.

use std::io::Write;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use cni::link::Netlink;
use lab::{Lab, Namespace, socket};
use serde_json::{Value, json};

use super::traffic::End;

/// A container's network attachment.
#[derive(Clone)]
pub struct Container {
    pub id: String,
    pub ifname: String,
    pub namespace: Namespace,
    /// The node's namespace.
    pub on: Namespace,
    pub program: PathBuf,
    pub socket: PathBuf,
}

impl Container {
    /// Creates a container's network namespace on a node.
    #[track_caller]
    pub fn new(lab: &Lab, node: &str, id: &str) -> Self {
        Self {
            id: id.to_owned(),
            ifname: "eth0".to_owned(),
            // The lab cleans up this directory.
            namespace: Namespace::create(lab.dir().join("ns").join(id)).unwrap(),
            on: lab.namespace(node).unwrap(),
            program: lab.dir().join("bin/weft-cni"),
            socket: socket(lab.dir(), node),
        }
    }

    pub fn with_interface(self, ifname: &str) -> Self {
        Self { ifname: ifname.to_owned(), ..self }
    }

    pub fn netns(&self) -> String {
        self.namespace.path().display().to_string()
    }

    /// Removes the container's network namespace.
    #[track_caller]
    pub fn remove(&self) {
        self.namespace.remove().unwrap();
    }

    pub fn has_interface(&self, name: &str) -> bool {
        let mut netlink = Netlink::open_in(self.namespace.path()).unwrap();
        netlink.find_link(name).unwrap().is_some()
    }

    /// Lists the interface names on the container's node.
    pub fn interfaces_of_node(&self) -> Vec<String> {
        let links = Netlink::open_in(self.on.path()).unwrap().links().unwrap();
        links.into_iter().map(|link| link.name).collect()
    }

    /// Skips the test unless the kernel has the modules for `"device": "veth"`.
    pub fn require_veth(&self) {
        let mut config = self.config();
        config["device"] = json!("veth");
        let refusal = self.call("ADD", &config).err().map(|error| text(&error));
        self.del();
        if let Some(why) = refusal.filter(|why| why.contains("takes the module")) {
            super::skip(super::Missing::KernelFeature, &why);
        }
    }

    /// Returns a traffic endpoint with the addresses from a CNI result.
    pub fn end(&self, result: &Value) -> End {
        End {
            name: self.id.clone(),
            namespace: self.namespace.clone(),
            addresses: addresses(result),
        }
    }

    pub fn config(&self) -> Value {
        json!({ "cniVersion": "1.1.0", "name": "weft", "type": "weft-cni", "socket": self.socket })
    }

    #[track_caller]
    pub fn add(&self) -> Value {
        let added = self.call("ADD", &self.config());
        added.unwrap_or_else(|error| panic!("ADD of {}: {error}", self.id))
    }

    #[track_caller]
    pub fn del(&self) {
        let deleted = self.call("DEL", &self.config());
        let said = deleted.unwrap_or_else(|error| panic!("DEL of {}: {error}", self.id));
        assert_eq!(said, Value::Null);
    }

    pub fn check(&self, promised: &Value) -> Result<Value, Value> {
        let mut config = self.config();
        config["prevResult"] = promised.clone();
        self.call("CHECK", &config)
    }

    pub fn call(&self, verb: &str, config: &Value) -> Result<Value, Value> {
        call(self.command(verb), config)
    }

    pub fn command(&self, verb: &str) -> Command {
        self.command_under(&[], verb)
    }

    /// Runs the plugin under a wrapper program.
    pub fn command_under(&self, wrapper: &[String], verb: &str) -> Command {
        let mut command = match wrapper.split_first() {
            Some((program, arguments)) => {
                let mut command = Command::new(crate::common::find(program).unwrap());
                command.args(arguments).arg(&self.program);
                command
            }
            None => Command::new(&self.program),
        };
        command
            .env_clear()
            .env("CNI_COMMAND", verb)
            .env("CNI_CONTAINERID", &self.id)
            .env("CNI_NETNS", self.namespace.path())
            .env("CNI_IFNAME", &self.ifname)
            .env("CNI_PATH", "/opt/cni/bin")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        self.on.start_inside(&mut command, false).unwrap();
        command
    }
}

/// Parses the plugin's JSON result or error. A result may be empty.
#[track_caller]
pub fn call(mut command: Command, config: &Value) -> Result<Value, Value> {
    let mut child = command.spawn().unwrap();
    let sent = child.stdin.take().unwrap().write_all(config.to_string().as_bytes());
    let output = child.wait_with_output().unwrap();
    if let Err(error) = sent {
        // The plugin may exit without reading its input: on an invalid environment, or when killed.
        assert_eq!(error.kind(), std::io::ErrorKind::BrokenPipe);
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(stderr, "", "the plugin must write only to stdout");
    let answer = match output.stdout.is_empty() {
        true => Value::Null,
        false => serde_json::from_slice(&output.stdout).unwrap(),
    };
    if output.status.success() { Ok(answer) } else { Err(answer) }
}

pub fn addresses(result: &Value) -> Vec<IpAddr> {
    let ips = result["ips"].as_array().unwrap_or_else(|| panic!("no addresses in {result}"));
    let parse = |ip: &Value| ip["address"].as_str()?.split('/').next()?.parse().ok();
    ips.iter().map(|ip| parse(ip).unwrap_or_else(|| panic!("{ip}"))).collect()
}

/// Message and details of an error.
pub fn text(error: &Value) -> String {
    let part = |name: &str| error[name].as_str().unwrap_or_default();
    format!("{}: {}", part("msg"), part("details"))
}
