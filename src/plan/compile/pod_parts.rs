//! Containers that exceed the limits of one gossip record. No I/O.
//!
//! The record's format is released and cannot grow. A large container is therefore advertised as
//! several records with its name, which readers join once all have arrived. A node of an earlier
//! release uses the youngest record, which has the first addresses and the shortest labels.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use conf::cluster::Labels;
use overlay::pods::{ADDRESSES_MAX, LocalPod, Pod, PodEntry, PodError, PodMap};

use crate::inputs::membership::{HOST, short_digest};

/// The label of each record. Its value is `DIGEST-COUNT-NUMBER`.
pub const PART: &str = "weft.io/part";

/// Maximum number of records per container, which hold about 20 kB of labels.
const PARTS_MAX: usize = 32;

/// How much older than the first record the others appear.
const SENIORITY: Duration = Duration::from_secs(60);

/// Returns the records that advertise a pod.
pub fn split(local: LocalPod) -> Result<Vec<LocalPod>, PodError> {
    let checked = local.pod.check();
    if checked.is_ok() || !local.pod.labels.contains_key(Labels::CONTAINER) {
        return checked.map(|()| vec![local]);
    }
    let LocalPod { pod, age } = local;
    let version = short_digest(&format!("{pod:?}"));
    let mark = |count: usize, number: usize| format!("{version}-{count:02}-{number:02}");
    let mut labels = Vec::from_iter(&pod.labels);
    // The first record gets as many labels as possible, and the host comes last.
    labels.sort_by_key(|(key, value)| (*key == HOST, key.len() + value.len()));
    let mut labels = labels.into_iter().peekable();
    let mut addresses = pod.addresses.chunks(ADDRESSES_MAX).peekable();
    let mut parts = Vec::new();
    while labels.peek().is_some() || addresses.peek().is_some() {
        if parts.len() == PARTS_MAX {
            let why = "its labels and aliases exceed about 20 kB".to_owned();
            return Err(PodError { pod: pod.title(), why });
        }
        let mut part = Pod {
            uid: if parts.is_empty() { pod.uid.clone() } else { Some(parts.len().to_string()) },
            addresses: addresses.next().unwrap_or_default().to_vec(),
            labels: [(PART.to_owned(), mark(0, 0))].into(),
            ..pod.clone()
        };
        part.check()?;
        while let Some((key, value)) = labels.peek().copied() {
            part.labels.insert(key.clone(), value.clone());
            if part.check().is_err() {
                part.labels.remove(key);
                break;
            }
            labels.next();
        }
        parts.push(LocalPod {
            pod: part,
            age: if parts.is_empty() { age } else { age + SENIORITY },
        });
    }
    let count = parts.len();
    for (number, part) in parts.iter_mut().enumerate() {
        part.pod.labels.insert(PART.to_owned(), mark(count, number));
    }
    Ok(parts)
}

/// Returns the pod that `entry` begins, or `None` if it continues another or parts are missing.
pub fn whole<'a>(map: &PodMap, entry: &'a PodEntry) -> Option<Cow<'a, Pod>> {
    let first = &*entry.pod;
    if !first.labels.contains_key(PART) {
        return Some(Cow::Borrowed(first));
    }
    let named = map.by_name(&first.namespace, &first.name).filter(|part| part.node == entry.node);
    join(first, named.map(|part| &*part.pod)).map(Cow::Owned)
}

fn join<'a>(first: &Pod, others: impl Iterator<Item = &'a Pod>) -> Option<Pod> {
    let series = first.labels.get(PART)?.strip_suffix("-00")?;
    let count: usize = series.rsplit_once('-')?.1.parse().ok()?;
    let parts = BTreeMap::from_iter(others.filter_map(|pod| Some((pod.labels.get(PART)?, pod))));
    let mut pod = first.clone();
    for number in 1..count {
        let part = parts.get(&format!("{series}-{number:02}"))?;
        pod.addresses.extend(&part.addresses);
        pod.labels.extend(part.labels.clone());
    }
    pod.labels.remove(PART);
    Some(pod)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn container(labels: usize, addresses: u8) -> LocalPod {
        let labels = (0..labels).map(|ix| (format!("org.example.label-{ix}"), "v".repeat(ix % 60)));
        let pod = Pod {
            namespace: "default".to_owned(),
            name: "web".to_owned(),
            uid: Some("f".repeat(64)),
            addresses: (0..addresses).map(|ix| [10, 244, 1, ix + 2].into()).collect(),
            labels: labels.chain([(Labels::CONTAINER.to_owned(), "true".to_owned())]).collect(),
            host_network: false,
        };
        LocalPod { pod, age: Duration::ZERO }
    }

    #[test]
    fn parts_fit_gossip_and_join_only_when_complete() {
        assert_eq!(split(container(5, 2)).unwrap(), [container(5, 2)]);
        for large in [container(40, 1), container(1, 20), container(300, 9)] {
            let parts = split(large.clone()).unwrap();
            let pods = || parts.iter().map(|part| &part.pod);
            assert!(pods().all(|pod| pod.check().is_ok()));
            assert_eq!(join(&parts[0].pod, pods().rev()), Some(large.pod));
            assert_eq!(join(&parts[0].pod, pods().take(parts.len() - 1)), None);
            assert_eq!(join(&parts[1].pod, pods()), None);
        }
    }

    #[test]
    fn too_many_labels_are_named_as_the_cause() {
        assert!(split(container(2000, 1)).unwrap_err().why.contains("labels"));
    }
}
