//! Readiness probes, from Pods, workload templates and Service annotations.

use std::time::Duration;

use super::meta::DEFAULT_NAMESPACE;
use super::tree::{Node, Value};
use super::{Document, Title, documents, guess, is_workload, shorten};
use crate::cluster::{Labels, ObjectName};

/// The Service annotation that holds a `readinessProbe` for the selected pods.
const ANNOTATION: &str = "weft.io/readiness-probe";

const FIELDS: [&str; 8] = [
    "tcpSocket",
    "httpGet",
    "grpc",
    "initialDelaySeconds",
    "periodSeconds",
    "timeoutSeconds",
    "successThreshold",
    "failureThreshold",
];

/// A probe, and the pods that it applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeRule {
    /// The object that declares it.
    pub source: Title,
    /// The probe, or why it cannot run. Its pods then fail it.
    pub probe: Result<Probe, String>,
    namespace: String,
    pods: Pods,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Pods {
    Named(String),
    Labelled(Labels),
}

/// A supported `readinessProbe`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Probe {
    /// The TCP port.
    pub port: u16,
    /// What it does on that port.
    pub action: Action,
    /// `initialDelaySeconds`.
    pub initial_delay: Duration,
    /// `periodSeconds`.
    pub period: Duration,
    /// `timeoutSeconds`.
    pub timeout: Duration,
    /// `successThreshold`.
    pub successes: u16,
    /// `failureThreshold`.
    pub failures: u16,
}

/// The kinds of probe.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// `tcpSocket`.
    Connect,
    /// `httpGet`.
    Get(HttpGet),
    /// `grpc`, with the name of its service.
    Grpc(String),
}

/// The request of an `httpGet` probe.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HttpGet {
    /// Whether `scheme` is `HTTPS`.
    pub is_tls: bool,
    /// The path, which starts with a slash.
    pub path: String,
    /// `httpHeaders`.
    pub headers: Vec<(String, String)>,
}

impl ProbeRule {
    /// Whether the rule applies to a pod.
    pub fn selects(&self, pod: &ObjectName, labels: &Labels) -> bool {
        *pod.namespace == self.namespace
            && match &self.pods {
                Pods::Named(name) => *pod.name == *name,
                Pods::Labelled(wanted) => !wanted.is_empty() && labels.contains_all(wanted),
            }
    }
}

/// Returns the probes that a manifest file declares.
pub fn probes(text: &str) -> Vec<ProbeRule> {
    // Most files have none, and need not be parsed again.
    if !text.contains("readinessProbe") && !text.contains(ANNOTATION) {
        return Vec::new();
    }
    documents(text).iter().filter_map(|Document(node)| rules(node)).flatten().collect()
}

fn at<'n>(node: &'n Node, path: &[&str]) -> Option<&'n Node> {
    path.iter()
        .try_fold(node, |node, name| node.field(name))
        .filter(|node| node.value != Value::Null)
}

fn text<'n>(node: &'n Node, path: &[&str]) -> Option<&'n str> {
    at(node, path)?.as_text().filter(|text| !text.is_empty())
}

fn list<'n>(node: &'n Node, name: &str) -> &'n [Node] {
    if let Some(Value::List(items)) = node.field(name).map(|node| &node.value) {
        items
    } else {
        &[]
    }
}

fn labelled(node: Option<&Node>) -> Pods {
    let entries =
        if let Some(Value::Map(all)) = node.map(|node| &node.value) { &all[..] } else { &[] };
    let pairs =
        entries.iter().map(|entry| (entry.key.as_str(), entry.value.as_text().unwrap_or_default()));
    Pods::Labelled(pairs.collect())
}

fn rules(object: &Node) -> Option<Vec<ProbeRule>> {
    let (group, kind) = (guess::group_of(text(object, &["apiVersion"])?), text(object, &["kind"])?);
    let namespace = text(object, &["metadata", "namespace"]).unwrap_or(DEFAULT_NAMESPACE);
    let name = text(object, &["metadata", "name"])?;
    let of_containers = |pod: &Node| {
        let containers = list(at(pod, &["spec"])?, "containers").iter();
        let probes = containers.filter_map(|container| {
            Some(read(at(container, &["readinessProbe"])?, list(container, "ports")))
        });
        Some(Vec::from_iter(probes))
    };
    let (pods, probes) = match (group, kind) {
        ("", "Pod") => (Pods::Named(name.to_owned()), of_containers(object)?),
        ("", "Service") => {
            let probe = match &documents(text(object, &["metadata", "annotations", ANNOTATION])?)[..]
            {
                [Document(probe)] => read(probe, &[]),
                _ => Err(format!("{ANNOTATION} must be one YAML or JSON object")),
            };
            (labelled(at(object, &["spec", "selector"])), vec![probe])
        }
        _ if is_workload(group, kind) => {
            let job = at(object, &["spec", "jobTemplate"]).unwrap_or(object);
            let template = at(job, &["spec", "template"])?;
            (labelled(at(template, &["metadata", "labels"])), of_containers(template)?)
        }
        _ => return None,
    };
    let rule = |probe: Result<Probe, String>| ProbeRule {
        source: Title::new(kind, namespace, name),
        probe: probe.map_err(|why| {
            format!("the readiness probe cannot run, so its pods are not ready: {why}")
        }),
        namespace: namespace.to_owned(),
        pods: pods.clone(),
    };
    Some(probes.into_iter().map(rule).collect())
}

/// Reads a number, where 0 selects the default as in Kubernetes.
fn number(node: &Node, name: &str, default: u16) -> Result<u16, String> {
    let Some(found) = at(node, &[name]) else { return Ok(default) };
    let number = if let Value::Whole(it) = found.value { u16::try_from(it).ok() } else { None };
    let number = number.ok_or_else(|| format!("{name} must be a number from 0 to 65535"))?;
    Ok(if number == 0 { default } else { number })
}

/// Reads a probe. `ports` are those of its container.
fn read(probe: &Node, ports: &[Node]) -> Result<Probe, String> {
    const KINDS: &str = "use one of tcpSocket, httpGet and grpc, or a HEALTHCHECK";
    let Value::Map(fields) = &probe.value else { return Err(KINDS.to_owned()) };
    if let Some(other) = fields.iter().find(|field| !FIELDS.contains(&field.key.as_str())) {
        return Err(format!("{} is not supported; {KINDS}", shorten(&other.key)));
    }
    let (node, action) = match ["tcpSocket", "httpGet", "grpc"].map(|kind| at(probe, &[kind])) {
        [Some(tcp), None, None] => (tcp, Action::Connect),
        [None, Some(http), None] => (http, Action::Get(http_get(http)?)),
        [None, None, Some(grpc)] => {
            (grpc, Action::Grpc(text(grpc, &["service"]).unwrap_or_default().to_owned()))
        }
        _ => return Err(KINDS.to_owned()),
    };
    if text(node, &["host"]).is_some() {
        return Err("host is not supported; remove it to probe the pod's address".to_owned());
    }
    let port = match text(node, &["port"]) {
        None => number(node, "port", 0)?,
        name => {
            let named = ports.iter().find(|port| text(port, &["name"]) == name);
            named.map_or(Ok(0), |port| number(port, "containerPort", 0))?
        }
    };
    if port == 0 {
        return Err("port must be a number, or the name of one of the container's ports".to_owned());
    }
    let seconds = |name, default| {
        number(probe, name, default).map(|seconds| Duration::from_secs(seconds.into()))
    };
    Ok(Probe {
        port,
        action,
        initial_delay: seconds("initialDelaySeconds", 0)?,
        period: seconds("periodSeconds", 10)?,
        timeout: seconds("timeoutSeconds", 1)?,
        successes: number(probe, "successThreshold", 1)?,
        failures: number(probe, "failureThreshold", 3)?,
    })
}

fn http_get(node: &Node) -> Result<HttpGet, String> {
    let is_tls = match text(node, &["scheme"]) {
        None | Some("HTTP") => false,
        Some("HTTPS") => true,
        Some(_) => return Err("scheme must be HTTP or HTTPS".to_owned()),
    };

    let path = text(node, &["path"]).unwrap_or_default();
    let header = |header| {
        ["name", "value"].map(|key| text(header, &[key]).unwrap_or_default().to_owned()).into()
    };
    Ok(HttpGet {
        is_tls,
        path: format!("/{}", path.strip_prefix('/').unwrap_or(path)),
        headers: list(node, "httpHeaders").iter().map(header).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_deployment(probe: &str) -> ProbeRule {
        let text = format!(
            "{{apiVersion: apps/v1, kind: Deployment, metadata: {{name: web}}, spec: {{template: \
             {{metadata: {{labels: {{app: web}}}}, spec: {{containers: [{{readinessProbe: {probe}, \
             ports: [{{name: http, containerPort: 8080}}]}}]}}}}}}}}"
        );
        probes(&text).remove(0)
    }

    #[test]
    fn a_template_selects_by_its_labels_and_resolves_port_names() {
        let rule = of_deployment("{httpGet: {port: http, path: up}, periodSeconds: 2}");
        let labels = [("app", "web"), ("tier", "a")].into_iter().collect();
        assert!(rule.selects(&ObjectName::new("default", "any"), &labels));
        assert!(!rule.selects(&ObjectName::new("other", "any"), &labels));
        assert!(!rule.selects(&ObjectName::new("default", "web"), &Labels::default()));
        let Probe { port, action, period, failures, .. } = rule.probe.unwrap();
        assert_eq!((port, period.as_secs(), failures), (8080, 2, 3));
        let get = HttpGet { is_tls: false, path: "/up".into(), headers: Vec::new() };
        assert_eq!(action, Action::Get(get));
    }

    #[test]
    fn https_and_grpc_probes_are_run() {
        let action = |probe| of_deployment(probe).probe.unwrap().action;
        let https = action("{httpGet: {port: 1, scheme: HTTPS}}");
        assert!(matches!(https, Action::Get(HttpGet { is_tls: true, .. })));
        assert_eq!(action("{grpc: {port: 1, service: shop}}"), Action::Grpc("shop".into()));
    }

    #[test]
    fn unsupported_probes_are_reported() {
        for (probe, why) in [
            ("{exec: {command: [ls]}}", "exec is not supported"),
            ("{httpGet: {port: 1, host: a.test}}", "host is not supported"),
            ("{tcpSocket: {port: none}}", "port must be"),
            ("{tcpSocket: {port: 1}, periodSeconds: -1}", "periodSeconds"),
        ] {
            assert!(of_deployment(probe).probe.unwrap_err().contains(why), "{probe}");
        }
    }
}
