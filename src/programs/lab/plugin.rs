//! CNI plugin invocation for lab pods, mimicking a container runtime.

use std::fs;
use std::io::Write;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use api::faults::Member;
use ipnetwork::IpNetwork;
use serde::Deserialize;
use serde_json::{Value, json};
use vswitch::mac::Mac;

use super::daemon;
use super::namespace::Namespace;
use super::state::PodState;

/// The interface in every pod.
pub(super) const INTERFACE: &str = "eth0";

/// The CNI specification version to use.
const CNI_VERSION: &str = "1.0.0";

/// The parameters of a plugin call for one pod.
#[derive(Debug)]
pub(super) struct Call<'a> {
    lab: &'a Path,
    /// The node's network namespace, in which the plugin runs.
    on: Namespace,
    node: &'a str,
    pod: &'a PodState,
    namespace: &'a Namespace,
}

/// The result of ADD.
#[derive(Debug)]
pub(super) struct Attachment {
    pub(super) addresses: Vec<IpAddr>,
    pub(super) mac: Option<Mac>,
    /// The complete CNI result, passed back as `prevResult`.
    raw: Value,
}

impl<'a> Call<'a> {
    pub(super) fn new(
        lab: &'a Path,
        on: Namespace,
        node: &'a str,
        pod: &'a PodState,
        namespace: &'a Namespace,
    ) -> Self {
        Self { lab, on, node, pod, namespace }
    }

    /// Runs ADD and validates the result against the specification.
    pub(super) fn add(&self) -> Result<Attachment> {
        let mut config = self.config(&Value::Null)?;
        if !self.pod.addresses.is_empty() {
            config["args"]["cni"]["ips"] = json!(self.pod.addresses);
        }

        let text = self.run_for(INTERFACE, "ADD", &config)?;
        let attachment = parse(&text, &self.namespace.path().to_string_lossy())
            .with_context(|| format!("invalid CNI result: {text}"))?;
        fs::write(self.cache_path(), attachment.raw.to_string())?;
        Ok(attachment)
    }

    /// Runs CHECK with the cached result of ADD.
    pub(super) fn check(&self) -> Result<()> {
        let cached = fs::read(self.cache_path()).context("reading the cached ADD result")?;
        self.run("CHECK", &serde_json::from_slice(&cached)?).map(drop)
    }

    /// Runs DEL and removes the cached result.
    pub(super) fn del(&self) -> Result<()> {
        let cached = match fs::read(self.cache_path()) {
            Ok(bytes) => serde_json::from_slice(&bytes)?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Value::Null,
            Err(error) => return Err(error.into()),
        };
        let segments = self.segments()?;
        for segment in segments.lines() {
            self.run_for(segment, "DEL", &self.config(&Value::Null)?)?;
        }
        if !segments.is_empty() {
            fs::remove_file(self.segments_path())?;
            fs::write(members_path(self.lab, self.node, &self.pod.name), "[]")?;
        }
        self.run("DEL", &cached)?;
        if !cached.is_null() {
            fs::remove_file(self.cache_path())?;
        }
        Ok(())
    }

    /// Runs ADD for an interface in an L2 segment.
    pub(super) fn join(&self, segment: &str, addresses: &[IpNetwork]) -> Result<()> {
        let mut config = self.config(&Value::Null)?;
        (config["segment"], config["args"]["cni"]["ips"]) = (json!(segment), json!(addresses));
        let result: CniResult = serde_json::from_str(&self.run_for(segment, "ADD", &config)?)?;

        let [ResultInterface { mac: Some(mac), .. }, device] = &result.interfaces[..] else {
            bail!("the daemon has not named the devices of the segment {segment}");
        };
        let mut all = members(self.lab, self.node, &self.pod.name)?;
        all.push(Member { mac: mac.parse()?, device: device.name.clone() });
        fs::write(members_path(self.lab, self.node, &self.pod.name), serde_json::to_vec(&all)?)?;

        Ok(fs::write(self.segments_path(), format!("{}{segment}\n", self.segments()?))?)
    }

    /// Returns the segments that the pod has joined, one per line.
    pub(super) fn segments(&self) -> Result<String> {
        match fs::read_to_string(self.segments_path()) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(String::new()),
            text => Ok(text?),
        }
    }

    fn segments_path(&self) -> PathBuf {
        daemon::dir(self.lab, self.node).join(format!("{}.segments", self.pod.name))
    }

    fn run(&self, verb: &str, previous: &Value) -> Result<String> {
        self.run_for(INTERFACE, verb, &self.config(previous)?)
    }

    fn run_for(&self, interface: &str, verb: &str, config: &Value) -> Result<String> {
        let mut command = Command::new(self.lab.join("bin/weft-cni"));
        command
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .env("CNI_COMMAND", verb)
            .env("CNI_CONTAINERID", &self.pod.container_id)
            .env("CNI_NETNS", self.namespace.path())
            .env("CNI_IFNAME", interface)
            .env("CNI_PATH", self.lab.join("bin"))
            .env(
                "CNI_ARGS",
                format!(
                    "IgnoreUnknown=1;K8S_POD_NAMESPACE={};K8S_POD_NAME={}",
                    self.pod.namespace, self.pod.name
                ),
            )
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        self.on.start_inside(&mut command, false)?;
        let mut child = command.spawn().context("starting weft-cni")?;
        if let Some(mut stdin) = child.stdin.take() {
            stdin.write_all(config.to_string().as_bytes()).context("writing to weft-cni")?;
        }
        let output = child.wait_with_output()?;
        let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            let answer: Value = serde_json::from_str(&text).unwrap_or_default();
            bail!(Refusal {
                message: format!("weft-cni {verb}: {}", explain(&text, stderr.trim())),
                is_temporary: answer["code"] == cni::error::Code::TRY_AGAIN_LATER.0,
            });
        }
        Ok(text)
    }

    /// Derives the plugin's configuration from the node's conflist, as a runtime does: the plugin's
    /// entry plus the list's name and version.
    fn config(&self, previous: &Value) -> Result<Value> {
        let list = match fs::read(self.list_path()) {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .with_context(|| format!("{} is not valid JSON", self.list_path().display()))?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => json!({
                "cniVersion": CNI_VERSION,
                "name": "weft",
                "plugins": [{ "type": "weft-cni", "socket": daemon::socket(self.lab, self.node) }],
            }),
            Err(error) => return Err(error.into()),
        };
        let mut config = list["plugins"][0].clone();
        ensure!(
            config["type"] == "weft-cni",
            "the first plugin of the list is not weft-cni: {list}"
        );
        config["cniVersion"] = list["cniVersion"].clone();
        config["name"] = list["name"].clone();
        let mut labels = self.pod.labels.clone();
        labels.entry("app".to_owned()).or_insert_with(|| "lab".to_owned());
        labels.insert("lab/pod".to_owned(), self.pod.name.clone());
        let labels = labels.iter().map(|(key, value)| json!({ "key": key, "value": value }));
        config["args"]["cni"]["labels"] = labels.collect();
        if !previous.is_null() {
            config["prevResult"] = previous.clone();
        }
        Ok(config)
    }

    fn list_path(&self) -> PathBuf {
        daemon::dir(self.lab, self.node).join("cni/10-weft.conflist")
    }

    fn cache_path(&self) -> PathBuf {
        daemon::dir(self.lab, self.node).join(format!("{}.result.json", self.pod.name))
    }
}

/// Returns a pod's interfaces in L2 segments.
pub(super) fn members(lab: &Path, node: &str, pod: &str) -> Result<Vec<Member>> {
    match fs::read(members_path(lab, node, pod)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        bytes => Ok(serde_json::from_slice(&bytes?)?),
    }
}

fn members_path(lab: &Path, node: &str, pod: &str) -> PathBuf {
    daemon::dir(lab, node).join(format!("{pod}.members.json"))
}

/// The parts of a CNI result (specification 1.0.0, section 5) that a runtime relies on.
#[derive(Debug, Deserialize)]
struct CniResult {
    interfaces: Vec<ResultInterface>,
    #[serde(default)]
    ips: Vec<ResultIp>,
}

#[derive(Debug, Deserialize)]
struct ResultInterface {
    name: String,
    #[serde(default)]
    mac: Option<String>,
    #[serde(default)]
    sandbox: Option<String>,
}

#[derive(Debug, Deserialize)]
struct ResultIp {
    address: IpNetwork,
    interface: Option<usize>,
}

fn parse(text: &str, sandbox: &str) -> Result<Attachment> {
    let raw: Value = serde_json::from_str(text)?;
    let result: CniResult = serde_json::from_value(raw.clone())?;
    let ix = result.interfaces.iter().position(|interface| {
        interface.name == INTERFACE && interface.sandbox.as_deref() == Some(sandbox)
    });
    let ix = ix.with_context(|| format!("no interface {INTERFACE} in {sandbox}"))?;
    ensure!(!result.ips.is_empty(), "no address");
    ensure!(
        result.ips.iter().all(|ip| ip.interface == Some(ix)),
        "an address is not on interface {INTERFACE}"
    );
    let mac = result.interfaces[ix].mac.as_deref().map(str::parse).transpose();
    Ok(Attachment {
        addresses: result.ips.iter().map(|ip| ip.address.ip()).collect(),
        mac: mac.map_err(|_| anyhow::anyhow!("invalid MAC address"))?,
        raw,
    })
}

/// The plugin has failed.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct Refusal {
    message: String,
    /// Whether its code is "try again later" (specification 1.0.0, section 5).
    is_temporary: bool,
}

pub(super) fn is_retryable(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Refusal>().is_some_and(|refusal| refusal.is_temporary)
}

/// The plugin's error (specification 1.0.0, section 5) as one line, or whatever it wrote instead.
fn explain(stdout: &str, stderr: &str) -> String {
    let error: Value = serde_json::from_str(stdout).unwrap_or_default();
    let part = |name: &str| error[name].as_str().unwrap_or_default().to_owned();
    match (part("msg"), part("details")) {
        (msg, _) if msg.is_empty() => format!("{stdout} {stderr}").trim().to_owned(),
        (msg, details) if details.is_empty() => format!("{msg} (code {})", error["code"]),
        (msg, details) => format!("{msg}: {details} (code {})", error["code"]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_must_describe_this_pod() {
        let text = r#"{"cniVersion":"1.0.0",
            "interfaces":[{"name":"eth0","mac":"0a:58:0a:f4:01:02","sandbox":"/ns/a"}],
            "ips":[{"address":"10.244.1.2/32","gateway":"10.244.1.1","interface":0}]}"#;
        let attachment = parse(text, "/ns/a").unwrap();
        assert_eq!(attachment.addresses, [IpAddr::from([10, 244, 1, 2])]);
        assert_eq!(attachment.mac.unwrap().to_string(), "0a:58:0a:f4:01:02");
        assert!(parse(text, "/ns/b").is_err());
        assert!(parse(&text.replace("\"interface\":0", "\"interface\":1"), "/ns/a").is_err());
        assert!(parse(r#"{"interfaces":[],"ips":[]}"#, "/ns/a").is_err());
        assert!(parse("", "/ns/a").is_err());
    }

    #[test]
    fn error_is_formatted_as_one_line() {
        let text =
            r#"{"cniVersion":"1.0.0","code":101,"msg":"no address is free","details":"254 used"}"#;
        assert_eq!(explain(text, ""), "no address is free: 254 used (code 101)");
        assert_eq!(explain("", "panicked"), "panicked");
    }
}
