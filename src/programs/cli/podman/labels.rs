//! A container's labels, from podman's event log or its inspection.
//!
//! `podman kube play` gives a pod's labels to its containers, which it names `POD-NAME`, but not to the infra
//! container that has the network. The pod itself stays locked while its init containers run.

use std::collections::BTreeMap;

use anyhow::Result;
use api::containers::Container;
use serde::Deserialize;
use serde_json::{Deserializer, Value};

use super::command::Podman;

type Labels = BTreeMap<String, String>;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Creation {
    #[serde(rename = "ID")]
    id: String,
    #[serde(default)]
    name: String,
    #[serde(rename = "PodID", default)]
    pod: String,
    attributes: Option<Labels>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    names: Vec<String>,
    labels: Option<Labels>,
}

/// Returns the labels in the `create` events, if the log has them.
pub(super) fn logged(podman: &Podman, container: &Container) -> Option<Labels> {
    let own = creations(podman, &format!("container={}", container.id))?.pop()?;
    let mut labels = Labels::new();

    if !own.pod.is_empty() {
        let all = creations(podman, "type=container")?.into_iter();
        let mut members = all.filter(|other| other.pod == own.pod && other.id != own.id);
        let played = members.find(|member| is_played(&member.name, container));
        labels.extend(played.and_then(|member| member.attributes).unwrap_or_default());
    }

    labels.extend(own.attributes.unwrap_or_default());
    Some(labels)
}

fn creations(podman: &Podman, filter: &str) -> Option<Vec<Creation>> {
    let events = ["events", "--stream=false", "--format", "json"];
    let filters = ["--filter", "event=create", "--filter", filter];

    let output = podman.output(&[events, filters].concat()).ok()?;
    Deserializer::from_slice(&output).into_iter().collect::<Result<_, _>>().ok()
}

/// Returns the labels of a container that podman has described as `inspected`.
pub(super) fn current(podman: &Podman, container: &Container, inspected: &Value) -> Result<Labels> {
    let mut labels = Labels::new();

    if inspected["IsInfra"] == true {
        let filter = format!("pod={}", String::deserialize(&inspected["Pod"])?);
        let list = ["ps", "--all", "--sort", "created", "--filter", &filter, "--format", "json"];
        let mut members = Vec::<Listed>::deserialize(podman.query(&list)?)?.into_iter();
        let played = members.find(|it| it.names.iter().any(|name| is_played(name, container)));
        labels.extend(played.and_then(|member| member.labels).unwrap_or_default());
    }

    labels
        .extend(Option::<Labels>::deserialize(&inspected["Config"]["Labels"])?.unwrap_or_default());
    Ok(labels)
}

/// The network of a pod has the pod's name.
fn is_played(member: &str, infra: &Container) -> bool {
    member.strip_prefix(&infra.name).is_some_and(|rest| rest.starts_with('-'))
}
