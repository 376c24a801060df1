//! Readiness probes, from Pods, workload templates and Service annotations.

use std::time::Duration;

use super::meta::DEFAULT_NAMESPACE;
use super::tree::{Node, Value};
use super::{Document, Title, documents, guess, is_workload, shorten};
use crate::cluster::{Labels, ObjectName};

/// The Service annotation that holds a `readinessProbe` for the selected pods.
const ANNOTATION: &str = "weft.io/readiness-probe";

const FIELDS: [&str; 7] = [
    "tcpSocket",
    "httpGet",
    "initialDelaySeconds",
    "periodSeconds",
    "timeoutSeconds",
    "successThreshold",
    "failureThreshold",
];

/// A probe, and the pods that it applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProbeRule {
    /// The object that declares it.
    pub source: Title,
    /// The probe, or a warning that it is not run.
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
#[non_exhaustive]
pub struct Probe {
    /// The TCP port.
    pub port: u16,
    /// The path of an `httpGet` probe, or `None` for `tcpSocket`.
    pub path: Option<String>,
    /// `httpHeaders`.
    pub headers: Vec<(String, String)>,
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
        probe: probe.map_err(|why| format!("the readiness probe is not run: {why}")),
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
    const KINDS: &str = "use either tcpSocket or httpGet";
    let Value::Map(fields) = &probe.value else { return Err(KINDS.to_owned()) };
    if let Some(other) = fields.iter().find(|field| !FIELDS.contains(&field.key.as_str())) {
        return Err(format!("{} is not supported; {KINDS}", shorten(&other.key)));
    }
    let (action, path) = match (at(probe, &["tcpSocket"]), at(probe, &["httpGet"])) {
        (Some(tcp), None) => (tcp, None),
        (None, Some(http)) => (http, Some(text(http, &["path"]).unwrap_or_default())),
        (None, None) | (Some(_), Some(_)) => return Err(KINDS.to_owned()),
    };
    if text(action, &["host"]).is_some()
        || text(action, &["scheme"]).is_some_and(|scheme| scheme != "HTTP")
    {
        return Err("host and HTTPS are not supported; use tcpSocket without host".to_owned());
    }
    let port = match text(action, &["port"]) {
        None => number(action, "port", 0)?,
        name => {
            let named = ports.iter().find(|port| text(port, &["name"]) == name);
            named.map_or(Ok(0), |port| number(port, "containerPort", 0))?
        }
    };
    if port == 0 {
        return Err("port must be a number, or the name of one of the container's ports".to_owned());
    }
    let header = |header| {
        ["name", "value"].map(|key| text(header, &[key]).unwrap_or_default().to_owned()).into()
    };
    let seconds = |name, default| {
        number(probe, name, default).map(|seconds| Duration::from_secs(seconds.into()))
    };
    Ok(Probe {
        port,
        path: path.map(|path| format!("/{}", path.strip_prefix('/').unwrap_or(path))),
        headers: list(action, "httpHeaders").iter().map(header).collect(),
        initial_delay: seconds("initialDelaySeconds", 0)?,
        period: seconds("periodSeconds", 10)?,
        timeout: seconds("timeoutSeconds", 1)?,
        successes: number(probe, "successThreshold", 1)?,
        failures: number(probe, "failureThreshold", 3)?,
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
        let Probe { port, path, period, failures, .. } = rule.probe.unwrap();
        assert_eq!((port, path.unwrap(), period.as_secs(), failures), (8080, "/up".into(), 2, 3));
    }

    #[test]
    fn unsupported_probes_are_reported() {
        for (probe, why) in [
            ("{exec: {command: [ls]}}", "exec is not supported"),
            ("{httpGet: {port: 1, scheme: HTTPS}}", "HTTPS"),
            ("{tcpSocket: {port: none}}", "port must be"),
            ("{tcpSocket: {port: 1}, periodSeconds: -1}", "periodSeconds"),
        ] {
            assert!(of_deployment(probe).probe.unwrap_err().contains(why), "{probe}");
        }
    }
}
