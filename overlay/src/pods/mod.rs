//! The cluster's pods and their nodes, as learned through gossip.
//!
//! Each node advertises its own pods. A [`PodMap`] is an immutable snapshot of all known pods, like
//! [`SubnetMap`](crate::subnet::SubnetMap). It shares unchanged data with the previous snapshot, so
//! adding one pod to 30 000 takes microseconds.

mod map;
pub mod saved;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::map::{PodEntry, PodMap};
use crate::gossip::pod_len;

/// Maximum number of pods that a node advertises. `[switch] ports_max` allows up to 65 535, so a
/// node may have more; those are rejected with an error that names them.
pub const PODS_PER_NODE_MAX: usize = 1024;

/// Maximum addresses per pod: one per family and interface, for up to four interfaces.
pub const ADDRESSES_MAX: usize = 8;

/// Maximum labels per pod.
pub const LABELS_MAX: usize = 32;

/// Maximum encoded size of a pod in bytes, including names, addresses and labels. A pod always fits
/// in one datagram.
pub const POD_LEN_MAX: usize = 960;

/// Longest namespace and label value: a DNS label (RFC 1123 §2.1).
const LABEL_LEN_MAX: usize = 63;

/// Longest pod name and label key prefix: a DNS name (RFC 1123 §2.1).
const NAME_LEN_MAX: usize = 253;

/// Longest unique id of a pod. Kubernetes' have 36 characters.
const UID_LEN_MAX: usize = 64;

/// A pod as advertised to other nodes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Pod {
    /// Its Kubernetes namespace; empty if the runtime supplied none.
    pub namespace: String,
    /// Its name, or else its container id or host device name.
    pub name: String,
    /// Its UID, if the runtime supplied one.
    pub uid: Option<String>,
    /// Its addresses.
    pub addresses: Vec<IpAddr>,
    /// Its labels, with Kubernetes' rules for keys and values.
    pub labels: BTreeMap<String, String>,
    /// Whether it uses the host network, and so shares the node's address.
    pub host_network: bool,
}

/// A local pod to advertise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalPod {
    /// The pod.
    pub pod: Pod,
    /// Time since the pod was created.
    pub age: Duration,
}

/// The reason that a pod cannot be advertised.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot advertise pod {pod}: {why}")]
pub struct PodError {
    /// Its namespace and name.
    pub pod: String,
    /// The violation and the expected value.
    pub why: String,
}

impl Pod {
    /// Returns `namespace/name`, or only the name if there is no namespace.
    pub fn title(&self) -> String {
        let name: String = self.name.chars().take(NAME_LEN_MAX).collect();
        if self.namespace.is_empty() { name } else { format!("{}/{name}", self.namespace) }
    }

    /// Checks names, labels and lengths.
    ///
    /// # Errors
    /// Returns the first violation.
    pub fn check(&self) -> Result<(), PodError> {
        self.find_fault().map_or(Ok(()), |why| Err(PodError { pod: self.title(), why }))
    }

    fn find_fault(&self) -> Option<String> {
        let Self { namespace, name, uid, addresses, labels, host_network: _ } = self;
        if !namespace.is_empty() && !is_dns_label(namespace) {
            return Some(format!(
                "its namespace {namespace:.80?} is not a DNS label: expected 1 to 63 lower-case letters, digits and `-`"
            ));
        }
        if !is_object_name(name) {
            return Some(format!(
                "its name {name:.80?} is invalid: expected 1 to 253 letters, digits, `-`, `_` and `.`"
            ));
        }
        if let Some(uid) = uid
            && (uid.len() > UID_LEN_MAX || !is_object_name(uid))
        {
            return Some(format!(
                "its uid {uid:.80?} is invalid: expected 1 to 64 letters, digits and `-`"
            ));
        }
        if addresses.len() > ADDRESSES_MAX {
            return Some(format!(
                "it has {} addresses; the limit is {ADDRESSES_MAX}",
                addresses.len()
            ));
        }
        if let Some(address) = addresses.iter().find(|address| !is_unicast(**address)) {
            return Some(format!("{address} cannot be a pod's address"));
        }
        if labels.len() > LABELS_MAX {
            return Some(format!("it has {} labels; the limit is {LABELS_MAX}", labels.len()));
        }
        if let Some(why) = labels.iter().find_map(|(key, value)| label_fault(key, value)) {
            return Some(why);
        }
        let len = pod_len(self);
        (len > POD_LEN_MAX).then(|| {
            format!("it takes {len} bytes; the limit is {POD_LEN_MAX}: use fewer or shorter labels")
        })
    }
}

/// Validates a label against the Kubernetes rules ("Labels and Selectors", syntax and character
/// set) and returns the violation, if any.
pub fn label_fault(key: &str, value: &str) -> Option<String> {
    let (prefix, name) = match key.split_once('/') {
        Some((prefix, name)) => (Some(prefix), name),
        None => (None, key),
    };
    if prefix.is_some_and(|prefix| !is_dns_name(prefix)) || !is_label_text(name) {
        return Some(format!(
            "label key {key:.80?} is invalid: expected 1 to 63 letters, digits, `-`, `_` and `.`, \
             alphanumeric at both ends, with an optional DNS name and `/` as prefix"
        ));
    }
    (!value.is_empty() && !is_label_text(value)).then(|| {
        format!(
            "label {key:.80} has the value {value:.80?}: expected up to 63 letters, digits, `-`, \
             `_` and `.`, alphanumeric at both ends"
        )
    })
}

fn is_label_text(text: &str) -> bool {
    let alphanumeric = |byte: Option<u8>| byte.is_some_and(|byte| byte.is_ascii_alphanumeric());
    text.len() <= LABEL_LEN_MAX
        && alphanumeric(text.bytes().next())
        && alphanumeric(text.bytes().last())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// Returns whether `text` is a Kubernetes DNS label (RFC 1123 §2.1, in lower case).
fn is_dns_label(text: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    (1..=LABEL_LEN_MAX).contains(&text.len())
        && text.bytes().all(|byte| plain(byte) || byte == b'-')
        && text.bytes().next().is_some_and(plain)
        && text.bytes().last().is_some_and(plain)
}

fn is_dns_name(text: &str) -> bool {
    text.len() <= NAME_LEN_MAX && text.split('.').all(is_dns_label)
}

/// Returns whether `text` can name a pod, container or device: a DNS name or an id.
fn is_object_name(text: &str) -> bool {
    (1..=NAME_LEN_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte))
}

fn is_unicast(address: IpAddr) -> bool {
    let broadcast = address == IpAddr::from([255, 255, 255, 255]);
    !address.is_unspecified() && !address.is_multicast() && !address.is_loopback() && !broadcast
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn pod(name: &str, address: &str) -> Pod {
        Pod {
            namespace: "default".to_owned(),
            name: name.to_owned(),
            uid: None,
            addresses: vec![address.parse().unwrap()],
            labels: [("app".to_owned(), name.to_owned())].into(),
            host_network: false,
        }
    }

    #[test]
    fn valid_kubernetes_pods_are_accepted() {
        let mut web = pod("web-7d4b9c-x2x", "10.244.1.2");
        assert_eq!(web.check(), Ok(()));
        for (key, value) in [
            ("a", ""),
            ("app.kubernetes.io/name", "Web_1.0"),
            ("pod-template-hash", "7d4b9c"),
            ("a.b-c_d", "x"),
        ] {
            assert_eq!(label_fault(key, value), None);
            web.labels.insert(key.to_owned(), value.to_owned());
        }
        assert_eq!(web.check(), Ok(()));
        // Without a name from the runtime, the container id is used.
        let bare = Pod { namespace: String::new(), name: "f".repeat(64), ..web };
        assert_eq!(bare.check(), Ok(()));
    }

    #[test]
    fn invalid_pods_are_rejected_by_name() {
        type Spoil = fn(&mut Pod);
        let cases: [(&str, Spoil); 12] = [
            ("namespace", |pod| pod.namespace = "Default".to_owned()),
            ("namespace", |pod| pod.namespace = "a".repeat(64)),
            ("name", |pod| pod.name.clear()),
            ("name", |pod| pod.name = "a\u{1b}[2J".to_owned()),
            ("uid", |pod| pod.uid = Some("u".repeat(65))),
            ("9 addresses", |pod| pod.addresses = vec![pod.addresses[0]; 9]),
            ("224.0.0.1", |pod| pod.addresses = vec![[224, 0, 0, 1].into()]),
            ("label key", |pod| drop(pod.labels.insert("-a".to_owned(), String::new()))),
            ("label key", |pod| drop(pod.labels.insert("/a".to_owned(), String::new()))),
            ("has the value", |pod| drop(pod.labels.insert("a".to_owned(), "a b".to_owned()))),
            ("33 labels", |pod| {
                pod.labels = (0..33).map(|n| (format!("l{n}"), String::new())).collect();
            }),
            ("bytes", |pod| {
                pod.labels = (0..20).map(|n| (format!("l{n}"), "v".repeat(60))).collect();
            }),
        ];
        for (part, spoil) in cases {
            let mut pod = pod("web", "10.244.1.2");
            spoil(&mut pod);
            let error = pod.check().unwrap_err();
            assert_eq!(error.pod, pod.title());
            assert!(error.why.contains(part), "{part} in {error}");
        }
    }
}
