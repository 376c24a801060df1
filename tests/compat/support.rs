//! Fixture access, comparisons and a control plane that runs without privileges.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead as _, BufReader, Read, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ipam::Ipam;
use overlay::node_id::NodeId;
use serde_json::Value;
use weft::control::{Control, Identity};

pub(crate) fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat/fixtures").join(name)
}

pub(crate) fn text(name: &str) -> String {
    fs::read_to_string(fixture(name)).unwrap()
}

pub(crate) fn json(name: &str) -> Value {
    serde_json::from_str(&text(name)).unwrap()
}

/// Copies a fixture into `dir` with mode 0600, which git does not preserve.
pub(crate) fn copy(name: &str, dir: &Path) -> PathBuf {
    let path = dir.join(name);
    fs::copy(fixture(name), &path).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    path
}

/// Asserts that `current` contains every line of the fixture `name`.
#[track_caller]
pub(crate) fn assert_covers_list(name: &str, current: &BTreeSet<String>) {
    let released = text(name);
    assert!(!released.is_empty(), "{name} is empty");
    let missing: Vec<_> = released.lines().filter(|line| !current.contains(*line)).collect();
    assert!(missing.is_empty(), "entries of {name} are no longer supported: {missing:#?}");
}

/// Asserts that `current` has every field of `released`, with the same value. It may have more.
#[track_caller]
pub(crate) fn assert_covers_json(path: &str, released: &Value, current: &Value) {
    match (released, current) {
        (Value::Object(released), Value::Object(current)) => {
            for (key, value) in released {
                let path = format!("{path}.{key}");
                assert!(current.contains_key(key), "{path} is missing");
                assert_covers_json(&path, value, &current[key]);
            }
        }
        (Value::Array(released), Value::Array(current)) if released.len() == current.len() => {
            for (index, (released, current)) in released.iter().zip(current).enumerate() {
                assert_covers_json(&format!("{path}[{index}]"), released, current);
            }
        }
        _ => assert_eq!(released, current, "{path}"),
    }
}

/// A test key. The bytes differ from each other because a key file rejects trivial keys.
pub(crate) fn key(number: u8) -> [u8; 32] {
    std::array::from_fn(|index| u8::try_from(index).unwrap().wrapping_mul(37) ^ number)
}

/// A configuration whose files are all in `dir`.
pub(crate) fn config_in(dir: &Path) -> conf::NodeConfig {
    let mut config = conf::NodeConfig::new("fixture", Vec::new());
    config.paths.state = dir.to_owned();
    config.paths.run = dir.to_owned();
    config
}

/// A control plane without devices or sockets.
pub(crate) fn control(dir: &Path, boot_id: &str) -> Control {
    let identity = Identity { id: NodeId([1; 16]), name: "n1".into(), boot_id: boot_id.into() };
    let ipam = Ipam::open(&dir.join("pods.json")).unwrap();
    Control::new(Arc::new(config_in(dir)), identity, ipam).unwrap()
}

/// Sends `METHOD PATH`. Returns the status, the lower-case headers and a reader for the body.
pub(crate) fn http<S: Read + Write>(mut stream: S, request: &str) -> (u16, String, BufReader<S>) {
    stream.write_all(format!("{request} HTTP/1.0\r\n\r\n").as_bytes()).unwrap();
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(reader.read_line(&mut head).unwrap(), 0, "{request}: incomplete response");
    }
    (head.split(' ').nth(1).unwrap().parse().unwrap(), head.to_lowercase(), reader)
}
