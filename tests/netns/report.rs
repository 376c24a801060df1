//! `weft report`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::read_to_string;
use std::os::unix::fs::MetadataExt as _;

use lab::{Lab, LabConfig};

use crate::common::links::apply;
use crate::common::manual::shell;
use crate::common::{IP, NFT, TestLab, require_labs, require_programs, wait_for_problem};

/// Returns the files of a new archive by their names.
fn report(lab: &Lab, name: &str) -> BTreeMap<String, String> {
    let path = lab.dir().join(name);
    shell(
        lab,
        &format!(
            "weft report --node n1 {0}; if weft report --node n1 {0}; then exit 1; fi",
            path.display()
        ),
    );
    assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(File::open(path).unwrap()));
    let entries = archive.entries().unwrap().map(Result::unwrap);
    entries
        .map(|entry| {
            (
                entry.path().map(|path| path.file_name().unwrap().display().to_string()).unwrap(),
                read_to_string(entry).unwrap(),
            )
        })
        .collect()
}

#[test]
fn the_archive_has_the_state_of_the_node_and_no_secret() {
    require_labs();
    require_programs(&[IP, NFT, ("sysctl", "procps")]);
    let extra = "[encryption]\nmode = 'require' # hunter2\n".to_owned();
    let mut lab = TestLab::up(LabConfig { nodes: 1, extra, ..LabConfig::new("report") });
    let secret = |name, data| {
        format!(
            "---\napiVersion: v1\nkind: Secret\nmetadata: {{name: {name}}}\ntype: kubernetes.io/tls\n{data}\n"
        )
    };
    apply(&lab, "n1", &secret("valid", "stringData: {tls.crt: hunter2, tls.key: hunter2}"));
    let invalid = [
        ("a", "data: {tls.crt: hunter2!, tls.key: hunter2!}"),
        ("b", "data: hunter2"),
        ("c", "data: {tls.key: \"hunter2}"),
    ];
    fs::write(
        lab.manifests().join("invalid.yaml"),
        invalid.map(|(name, data)| secret(name, data)).concat(),
    )
    .unwrap();
    wait_for_problem(&lab, "n1", "objects are rejected");
    let keys = shell(&lab, "weft link invite --node n1 --name east")
        + &fs::read_to_string(lab.key_file("n1")).unwrap();
    let secrets = Vec::from_iter(
        keys.split_whitespace().filter(|word| word.len() > 40).chain(["hunter2", "aHVudGVyMg"]),
    );
    assert_eq!(secrets.len(), 4, "{keys}");

    let running = report(&lab, "running.tar.gz");
    assert!(!running["errors.txt"].contains(".json"), "{}", running["errors.txt"]);
    assert!(running["log.json"].contains("weftd started"));
    lab.stop("n1").unwrap();
    let stopped = report(&lab, "stopped.tar.gz");
    assert!(stopped["errors.txt"].starts_with("status.json"));
    for files in [running, stopped] {
        for (name, part) in [
            ("settings.json", "\"require\""),
            ("routes.txt", "192.168.77.254"),
            ("sysctls.txt", "net.ipv4.conf.eth0.rp_filter"),
            ("nftables.txt", "table inet weft"),
        ] {
            assert!(files[name].contains(part), "{name}: {}", files[name]);
        }
        for (name, text) in &files {
            assert!(!secrets.iter().any(|secret| text.contains(secret)), "{name}: {text}");
        }
    }
    lab.finish();
}
