//! The workload of a pod: the name and the labels that it shares with its replicas and successors.

use std::collections::BTreeSet;
use std::sync::Arc;

use objects::cluster::{ClusterState, Labels, ObjectName, PodView};

use crate::model::{Kind, Party};

/// Maximum number of labels that a workload keeps.
pub(crate) const LABELS_MAX: usize = 16;

/// The pods of all Jobs have this label. Its value changes with each run, so a workload has `*` instead.
pub(crate) const JOB_LABEL: &str = "job-name";

/// The length of the random end of a generated name.
const SUFFIX_LEN: usize = 5;

/// The labels that name an application, its installation and its part, each in the order of preference.
const APPLICATION: [&str; 8] = [
    "app.kubernetes.io/name",
    "app",
    "k8s-app",
    "name",
    "run",
    COMPOSE[0],
    "cnpg.io/cluster",
    "cluster-name",
];
const INSTANCE: [&str; 2] = ["app.kubernetes.io/instance", "release"];
const PART: [&str; 6] =
    ["app.kubernetes.io/component", "component", "role", "tier", COMPOSE[1], "spark-role"];

/// The last words of the labels that change with each pod, run or release.
const CHANGING: [&str; 24] = [
    "hash",
    "uid",
    "index",
    "generation",
    "revision",
    "version",
    "chart",
    "sha",
    "commit",
    "checksum",
    "date",
    "timestamp",
    "pod-name",
    "job-name",
    "build",
    "rev",
    "managed-by",
    "run_id",
    "run-id",
    "try_number",
    "airflow-worker",
    "spark-app-selector",
    "spark-exec-id",
    "argoproj.io/workflow",
];

/// The prefixes of the labels that come from a node or a lab.
const INCIDENTAL: [&str; 2] = ["topology.", "lab/pod"];

const COMPOSE: [&str; 2] = ["com.docker.compose.project", "com.docker.compose.service"];
/// The naming labels that images have too, such as those based on Red Hat's UBI.
const OF_IMAGES: [&str; 3] = ["name", "release", "run"];

/// Returns the workloads of the current pods that policies can select.
pub fn workloads(state: &ClusterState) -> BTreeSet<Party> {
    let pods = state.pods_with_linked().filter(|pod| !pod.host_network);
    pods.map(|pod| of_pod(&pod.id, &pod.labels)).collect()
}

/// Returns a running pod of the workload that the flow log calls `name`.
pub fn pod_of_workload<'s>(
    state: &'s ClusterState,
    namespace: &str,
    name: &str,
) -> Option<&'s Arc<PodView>> {
    let mut running = state.pods().filter(|pod| !pod.addresses.is_empty() && !pod.is_finished());
    running.find(|pod| &*pod.id.namespace == namespace && of_pod(&pod.id, &pod.labels).name == name)
}

pub(crate) fn of_pod(id: &ObjectName, labels: &Labels) -> Party {
    let is_container = labels.get(Labels::CONTAINER).is_some();
    let labels = if is_container { &of_container(labels) } else { labels };
    let identifying = labels.pairs().iter().filter(|(key, _)| is_identifying(key));
    let further = labels.pairs().iter().filter(|(key, _)| !is_identifying(key) && is_stable(key));
    let job = labels.get(JOB_LABEL).map(|_| (JOB_LABEL.into(), "*".into()));
    let name = controller(&id.name, labels)
        .filter(|_| !is_container)
        .map(str::to_owned)
        .or_else(|| application(labels));
    Party {
        namespace: id.namespace.to_string(),
        labels: identifying.cloned().chain(job).chain(further.cloned()).take(LABELS_MAX).collect(),
        ..Party::new(Kind::Workload, name.unwrap_or_else(|| id.name.to_string()))
    }
}

/// Keeps the labels that name a container. The others come from its image or configure other
/// programs, even with passwords.
fn of_container(labels: &Labels) -> Labels {
    let is_of_compose = COMPOSE.iter().all(|key| labels.get(key).is_some());
    let names_it = |key: &str| match is_of_compose {
        true => COMPOSE.contains(&key),
        false => is_identifying(key) && !OF_IMAGES.contains(&key),
    };
    labels.iter().map(|(key, value)| (&**key, &**value)).filter(|(key, _)| names_it(key)).collect()
}

pub(crate) fn is_identifying(key: &str) -> bool {
    APPLICATION.contains(&key) || INSTANCE.contains(&key) || PART.contains(&key)
}

fn is_stable(key: &str) -> bool {
    let ends_with = |word: &&str| {
        key.strip_suffix(word).is_some_and(|rest| !rest.ends_with(char::is_alphanumeric))
    };
    !(CHANGING.iter().any(ends_with)
        || INCIDENTAL.iter().any(|prefix| key.starts_with(prefix))
        || key.contains("weft.io/"))
}

/// Recovers the name of a controller, such as a Deployment or a CronJob, from what it has generated.
fn controller<'a>(pod: &'a str, labels: &'a Labels) -> Option<&'a str> {
    if let Some(job) = first_of(labels, &["batch.kubernetes.io/job-name", JOB_LABEL]) {
        // A CronJob appends the scheduled time in minutes, and `generateName` a random suffix.
        let is_of_run =
            |end: &str| is_generated(end) || (end.len() >= 8 && end.parse::<u64>().is_ok());
        return Some(
            job.rsplit_once('-').filter(|(_, end)| is_of_run(end)).map_or(job, |(stem, _)| stem),
        );
    }
    if let Some(hash) = first_of(labels, &["pod-template-hash", "rollouts-pod-template-hash"]) {
        let whole = pod.rsplit_once(&format!("-{hash}"));
        // Kubernetes shortens a long name before it appends the suffix.
        let stem = pod.get(..pod.len().checked_sub(SUFFIX_LEN)?)?;
        let shortened = stem.rsplit_once('-').filter(|(_, rest)| hash.starts_with(rest));
        return whole.or(shortened).map(|(deployment, _)| deployment);
    }
    let (set, suffix) = pod.rsplit_once('-')?;
    (labels.get("controller-revision-hash").is_some() || is_generated(suffix)).then_some(set)
}

/// Whether it looks like the random end of a pod's name, which has no vowels.
fn is_generated(suffix: &str) -> bool {
    suffix.len() == SUFFIX_LEN
        && suffix.chars().all(|letter| "bcdfghjklmnpqrstvwxz2456789".contains(letter))
        && !["httpd", "https", "mssql", "pgsql"].contains(&suffix)
}

fn application(labels: &Labels) -> Option<String> {
    let mut words =
        Vec::from_iter([&APPLICATION[..], &PART].iter().filter_map(|keys| first_of(labels, keys)));
    words.dedup();
    (!words.is_empty()).then(|| words.join("-"))
}

fn first_of<'l>(labels: &'l Labels, keys: &[&str]) -> Option<&'l str> {
    keys.iter()
        .filter_map(|key| labels.get(key))
        .map(|value| &**value)
        .find(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{labels, workload};

    #[test]
    fn generated_names_and_labels_are_removed() {
        let compose = "com.docker.compose.project=blog com.docker.compose.service=db";
        for (pod, generated, name, stable) in [
            (
                "my-web-5d8f7c9b4-x2x7k",
                "pod-template-hash=5d8f7c9b4 helm.sh/chart=web-1.2 version=v1",
                "my-web",
                "app=web fluid=yes",
            ),
            (
                "db-0",
                "controller-revision-hash=db-7b statefulset.kubernetes.io/pod-name=db-0 apps.kubernetes.io/pod-index=0",
                "db",
                "a=b",
            ),
            (
                "agent-x2x7k",
                "controller-revision-hash=7b pod-template-generation=3",
                "agent",
                "k8s-app=logs",
            ),
            (
                "backup-29071440-x2x7k",
                "job-name=backup-29071440 batch.kubernetes.io/controller-uid=1",
                "backup",
                "",
            ),
            ("report-49bjp-x2x7k", "job-name=report-49bjp skaffold.dev/run-id=1", "report", ""),
            ("migrate-2-x2x7k", "job-name=migrate-2", "migrate-2", ""),
            (
                "blog-db-1",
                "com.docker.compose.container-number=1 weft.io/container=true name=MinIO release=7",
                "blog-db",
                compose,
            ),
            (
                "eager-wing",
                "weft.io/container=true name=ubi widget.password=x",
                "client",
                "role=client",
            ),
            ("es-data-5dv9s", "", "es-data", "component=elasticsearch"),
            ("shortened-5dx2x7k", "pod-template-hash=5d8f7c9b4", "shortened", "app=web"),
            ("my-httpd", "", "my-httpd", ""),
            ("auth-1", "", "auth-primary", "cnpg.io/cluster=auth role=primary"),
            ("pi-driver", "spark-app-selector=spark-563e68", "driver", "spark-role=driver"),
            ("alone", "", "alone", ""),
        ] {
            let party =
                of_pod(&ObjectName::new("shop", pod), &labels(&format!("{generated} {stable}")));
            let job = if generated.starts_with("job-name") { "job-name=*" } else { "" };
            assert_eq!(party, workload(name, &format!("{job} {stable}")));
        }
    }
}
