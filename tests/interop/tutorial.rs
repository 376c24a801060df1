//! `docs/containers.md` with the real runtimes, in a private mount namespace.

use std::path::Path;

use lab::{LabConfig, sandbox};

use crate::common::manual::shell;
use crate::common::{IP, IPTABLES, Missing, NFT, TestLab, require_labs, require_programs, skip};
use crate::containers::{PODMAN, add_musl_resolver, make_rootfs};

/// Follows the tutorial and then `tutorial/checks.sh`. podman is installed under `prefix`.
fn follow(name: &str, prefix: &Path, backend: &str, extra: &str) {
    require_labs();
    require_programs(&PODMAN);
    require_programs(&[
        IP,
        IPTABLES,
        NFT,
        ("pgrep", "procps"),
        ("pkill", "procps"),
        ("dockerd", "docker.io"),
        ("dnsmasq", "dnsmasq-base"),
        ("curl", "curl"),
        ("dig", "bind9-dnsutils"),
        ("nsenter", "util-linux"),
    ]);
    if !sandbox::is_privileged() {
        skip(Missing::Privilege, "the runtimes need root");
    }
    if !prefix.join("bin/podman").exists() {
        skip(
            Missing::Program,
            &format!("no podman in {}; `.ci/run interop` installs it", prefix.display()),
        );
    }
    let mounts = || std::fs::read_link("/proc/thread-self/ns/mnt").unwrap();
    let before = mounts();
    sandbox::enter_own().unwrap();
    assert_ne!(mounts(), before, "the following mounts must not reach the host");
    for directory in ["/run", "/var/lib"] {
        cni::netns::mount_tmpfs(directory.as_ref()).unwrap();
    }
    let mut lab = TestLab::up(LabConfig {
        nodes: 3,
        pods_per_node: 0,
        extra: extra.to_owned(),
        ..LabConfig::new(name)
    });
    make_rootfs(&lab.dir().join("rootfs"), "page");
    add_musl_resolver(&lab.dir().join("rootfs"));
    let (setup, checks) = (include_str!("tutorial/setup.sh"), include_str!("tutorial/checks.sh"));
    let variables = format!("lab={:?} prefix={prefix:?} backend={backend}", lab.dir());
    let output =
        shell(&lab, &format!("{variables}\n{setup}\n{}\n{checks}", crate::compose::examples().1));
    assert!(output.contains("ingress/web created\nstored on n1, n2, n3"), "{output}");
    // The script has replaced this daemon.
    lab.kill("n2").unwrap();
    lab.start("n2").unwrap();
    lab.finish();
}

#[test]
fn the_tutorial_works_with_podman_4() {
    follow("podman4", "/usr".as_ref(), "cni", "");
}

#[test]
fn the_tutorial_works_with_podman_5() {
    let prefix = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/tools/podman5");
    follow("podman5", &prefix, "netavark", "[fast_path]\nmode = \"auto\"\n");
}
