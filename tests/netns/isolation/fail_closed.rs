//! Startup with a source of objects that is large or unreadable, or with a port that is taken.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::symlink;

use rustix::mount::{UnmountFlags, mount_bind, unmount};
use vswitch::verdict::Reason;

use super::{BUSY, QUIET, SERVER, at, cluster, problems};
use crate::common::service::{tcp, udp_socket};
use crate::common::{TestLab, eventually};

const POLICY: &str = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, \
                      metadata: {name: closed, namespace: lab}, spec: {podSelector: {matchLabels: {app: quiet}}}}";

fn has_policy(lab: &TestLab) -> bool {
    !lab.admin("n1").unwrap().policy_list().unwrap().is_empty()
}

#[track_caller]
fn assert_quiet_pod_is_closed(lab: &TestLab, reason: Reason) {
    let socket = udp_socket(&lab.namespace(BUSY).unwrap(), at(lab, QUIET)).unwrap();
    socket.set_nonblocking(true).unwrap();
    eventually(reason.as_str(), || socket.send(b"?").is_ok() && lab.dropped("n1", reason) > 0);
    assert!(socket.recv(&mut [0; 99]).is_err());
}

#[test]
fn policies_survive_a_restart_with_many_or_unreadable_files() {
    let mut lab = cluster("many-files", "");
    lab.stop("n2").unwrap();
    lab.stop("n1").unwrap();
    let target = lab.dir().join("policy");
    symlink(&target, lab.manifests().join("policy.yaml")).unwrap();
    for n in 0..12_000 {
        fs::write(lab.manifests().join(format!("{n}.yaml")), "").unwrap();
    }
    lab.launch("n1").unwrap();
    let admin = lab.admin("n1").unwrap();
    eventually("the daemon answers", || admin.status().is_ok());
    assert_quiet_pod_is_closed(&lab, Reason::PolicyPending);
    let text = problems(&lab, "n1");
    assert!(text.contains("policy.yaml") && text.contains("pod traffic is denied"), "{text}");
    assert!(!admin.status().unwrap().ready);

    fs::write(target, POLICY).unwrap();
    lab.wait_until_ready("n1").unwrap();
    assert_quiet_pod_is_closed(&lab, Reason::PolicyDeniedIngress);
    tcp(&lab.namespace(QUIET).unwrap(), at(&lab, BUSY)).unwrap();
    lab.finish();
}

#[test]
fn no_pod_starts_while_its_policy_may_be_in_an_unreadable_file() {
    let mut lab = cluster("new-unreadable", "");
    let target = lab.dir().join("policy");
    symlink(&target, lab.manifests().join("policy.yaml")).unwrap();
    eventually("the file is reported", || problems(&lab, "n1").contains("policy.yaml"));

    let refusal = format!("{:#}", lab.add_pod("n1").unwrap_err());
    assert!(refusal.contains("policy.yaml"), "{refusal}");
    let mut command = lab.command("n1", env!("CARGO_BIN_EXE_weft")).unwrap();
    command.args(["port", "add", "guest0", "02:00:00:00:00:07", "--socket"]);
    let output = command.arg(lab.admin("n1").unwrap().socket()).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("policy.yaml"), "{output:?}");
    tcp(&lab.namespace(BUSY).unwrap(), at(&lab, SERVER)).unwrap();

    fs::write(target, POLICY).unwrap();
    eventually("the file is read", || !problems(&lab, "n1").contains("policy.yaml"));
    lab.add_pod("n1").unwrap();
    assert_quiet_pod_is_closed(&lab, Reason::PolicyDeniedIngress);
    lab.finish();
}

#[test]
fn an_emptied_file_keeps_its_policy_also_through_a_restart() {
    let mut lab = cluster("emptied", "");
    let file = lab.manifests().join("policy.yaml");
    fs::write(&file, POLICY).unwrap();
    eventually("the policy applies", || has_policy(&lab));

    fs::write(&file, "").unwrap();
    eventually("the file is reported", || problems(&lab, "n1").contains("rejected"));
    lab.stop("n1").unwrap();
    lab.start("n1").unwrap();
    assert_quiet_pod_is_closed(&lab, Reason::PolicyDeniedIngress);

    fs::write(&file, "# Disabled.").unwrap();
    eventually("a comment deletes the policy", || !has_policy(&lab));
    lab.finish();
}

#[test]
fn failing_open_deletes_an_emptied_file_and_admits_pods_beside_an_unreadable_one() {
    let mut lab = cluster("fail-open", "[manifests]\nfail_open = true\n");
    let file = lab.manifests().join("policy.yaml");
    fs::write(&file, POLICY).unwrap();
    eventually("the policy applies", || has_policy(&lab));
    fs::write(&file, "").unwrap();
    eventually("the policy is deleted", || !has_policy(&lab));

    let link = lab.manifests().join("dangling.yaml");
    symlink(lab.dir().join("absent"), &link).unwrap();
    eventually("the setting is reported", || problems(&lab, "n1").contains("`fail_open`"));
    lab.add_pod("n1").unwrap();

    fs::remove_file(link).unwrap();
    lab.finish();
}

#[test]
fn an_unmounted_directory_deletes_no_policy() {
    let mut lab = cluster("unmounted", "");
    lab.stop("n2").unwrap();
    lab.stop("n1").unwrap();
    let share = lab.dir().join("share");
    fs::rename(lab.manifests(), &share).unwrap();
    fs::create_dir(lab.manifests()).unwrap();
    fs::write(share.join("policy.yaml"), POLICY).unwrap();

    mount_bind(&share, lab.manifests()).unwrap();
    lab.start("n1").unwrap();
    assert_quiet_pod_is_closed(&lab, Reason::PolicyDeniedIngress);

    unmount(lab.manifests(), UnmountFlags::DETACH).unwrap();
    eventually("the mount is missed", || problems(&lab, "n1").contains("no longer mounted"));
    assert_quiet_pod_is_closed(&lab, Reason::PolicyDeniedIngress);

    lab.stop("n1").unwrap();
    lab.launch("n1").unwrap();
    eventually("the daemon answers", || lab.admin("n1").unwrap().status().is_ok());
    assert_quiet_pod_is_closed(&lab, Reason::PolicyPending);
    assert!(problems(&lab, "n1").contains("no longer mounted"));

    fs::write(lab.manifests().join("policy.yaml"), POLICY).unwrap();
    lab.wait_until_ready("n1").unwrap();
    lab.finish();
}

#[test]
fn a_configured_directory_that_has_never_existed_is_reported() {
    let mut lab = cluster("no-manifests", "");
    let share = lab.dir().join("share");
    fs::rename(lab.manifests(), &share).unwrap();

    let node = lab.add_node().unwrap();
    let is_reported = || problems(&lab, &node).contains("manifests does not exist, so none of");
    eventually("the new node reports the directory", is_reported);

    fs::rename(share, lab.manifests()).unwrap();
    eventually("the problem ends", || !is_reported());
    lab.finish();
}

#[test]
fn taken_metrics_port_is_reported_and_retried() {
    let mut lab = cluster("metrics-taken", "");
    lab.stop("n1").unwrap();
    let holder =
        lab.namespace("n1").unwrap().run(|| TcpListener::bind("127.0.0.1:9144")).unwrap().unwrap();
    lab.start("n1").unwrap();
    let quiet = lab.namespace(QUIET).unwrap();
    eventually("pods have a network", || tcp(&quiet, at(&lab, SERVER)).is_ok());
    assert!(problems(&lab, "n1").contains("127.0.0.1:9144"));
    drop(holder);
    assert_eq!(crate::ports::get(&lab, "n1", "/healthz").0, 200);
    assert!(!problems(&lab, "n1").contains("9144"));
    lab.finish();
}
