//! Fixture access, comparisons and a control plane that runs without privileges.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use flate2::read::GzDecoder;
use ipam::Ipam;
use node::control::{Control, Identity};
use overlay::node_id::NodeId;
use serde_json::Value;

/// The longest that a test waits for a response or a condition.
pub(crate) const DEADLINE: Duration = Duration::from_secs(60);

pub(crate) fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat/fixtures").join(name)
}

pub(crate) fn text(name: &str) -> String {
    fs::read_to_string(fixture(name)).unwrap()
}

pub(crate) fn json(name: &str) -> Value {
    read_json(&fixture(name))
}

pub(crate) fn read_json(path: &Path) -> Value {
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}

/// Returns the lines of a compressed file as an array.
pub(crate) fn json_lines_of_gzip(file: &[u8]) -> Value {
    let lines = BufReader::new(GzDecoder::new(file)).lines();
    lines.map(|line| serde_json::from_str::<Value>(&line.unwrap()).unwrap()).collect()
}

/// Copies a fixture into `dir` with mode 0600, which git does not preserve.
pub(crate) fn copy(name: &str, dir: &Path) -> PathBuf {
    let path = dir.join(Path::new(name).file_name().unwrap());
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

/// Like [`assert_covers_list`], for a list of 0.1.0 and for the entries that later releases added.
#[track_caller]
pub(crate) fn assert_covers_all_lists(name: &str, current: &BTreeSet<String>) {
    assert_covers_list(name, current);
    assert_covers_list(&format!("0.1.1/{name}"), current);
    crate::frozen::assert_additions(name, current);
}

/// Asserts that `current` has every field of `released`, with the same value. It may have more.
#[track_caller]
pub(crate) fn assert_covers_json(path: &str, released: &Value, current: &Value) {
    if let Some(difference) = difference(path, released, current) {
        panic!("{difference}");
    }
}

/// Describes the first field of `released` that `current` lacks or has with another value.
pub(crate) fn difference(path: &str, released: &Value, current: &Value) -> Option<String> {
    match (released, current) {
        (Value::Object(released), Value::Object(current)) => {
            released.iter().find_map(|(key, value)| match current.get(key) {
                Some(current) => difference(&format!("{path}.{key}"), value, current),
                None => Some(format!("{path}.{key} is missing")),
            })
        }
        (Value::Array(released), Value::Array(current)) if released.len() == current.len() => {
            let mut pairs = released.iter().zip(current).enumerate();
            pairs.find_map(|(index, (released, current))| {
                difference(&format!("{path}[{index}]"), released, current)
            })
        }
        _ => (released != current).then(|| format!("{path} was {released}, and is {current}")),
    }
}

/// Like [`assert_covers_json`], but compares only the types of the fields, and the version of the
/// format. A field that was null may have any type.
#[track_caller]
pub(crate) fn assert_covers_fields(name: &str, released: &Value, current: &Value) {
    for version in ["/version", "/format", "/0/version"] {
        assert_eq!(released.pointer(version), current.pointer(version), "{name}");
    }
    let keywords = ["kind", "protocol", "verdict", "test"];
    let current = json_fields(name, current, &keywords);
    let mut missing = json_fields(name, released, &keywords);
    missing.retain(|field| match field.strip_suffix(" null") {
        Some(path) => !current.iter().any(|other| other.starts_with(&format!("{path} "))),
        None => !current.contains(field),
    });
    assert!(missing.is_empty(), "fields are missing: {missing:#?}");
}

/// Replaces the values at these JSON pointers with the names of their types.
#[track_caller]
pub(crate) fn mask(value: &mut Value, pointers: &[&str]) {
    for pointer in pointers {
        let field = value.pointer_mut(pointer).unwrap_or_else(|| panic!("{pointer} is missing"));
        *field = format!("any {}", type_name(field)).into();
    }
}

fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// Lists the path and type of each field in `value`. A string under one of the keys in `keywords`
/// is listed with its value. Other values are omitted, because messages and times may change.
pub(crate) fn json_fields(path: &str, value: &Value, keywords: &[&str]) -> BTreeSet<String> {
    let is_keyword = path.rsplit_once('.').is_some_and(|(_, key)| keywords.contains(&key));
    let kind = match is_keyword && value.is_string() {
        true => value.to_string(),
        false => type_name(value).to_owned(),
    };
    let children: Vec<_> = match value {
        Value::Array(items) => items.iter().map(|item| (format!("{path}[]"), item)).collect(),
        Value::Object(fields) => {
            fields.iter().map(|(key, field)| (format!("{path}.{key}"), field)).collect()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Vec::new(),
    };
    let below = children.into_iter().flat_map(|(path, child)| json_fields(&path, child, keywords));
    below.chain([format!("{path} {kind}")]).collect()
}

/// Lists the metric families in `text` with their types, and the series with their label names.
pub(crate) fn metric_names(text: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for line in text.lines() {
        if let Some(family) = line.strip_prefix("# TYPE ") {
            found.insert(family.to_owned());
        } else if let Some((name, labels)) = line.split_once('{').filter(|_| !line.starts_with('#'))
        {
            let labels = labels.split("\",").filter_map(|label| Some(label.split_once('=')?.0));
            found.insert(format!("{name}{{{}}}", labels.collect::<Vec<_>>().join(",")));
        }
    }
    found
}

pub(crate) fn unhex(text: &str) -> Vec<u8> {
    let starts = (0..text.len()).step_by(2);
    starts.map(|start| u8::from_str_radix(&text[start..start + 2], 16).unwrap()).collect()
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
pub(crate) fn http<S: Read + Write>(stream: S, request: &str) -> (u16, String, BufReader<S>) {
    http_with(stream, request, "\r\n")
}

/// Sends `METHOD PATH` to a Unix socket, with `body` if there is one. Returns the JSON response.
#[track_caller]
pub(crate) fn call(socket: &Path, request: &str, body: Option<Value>) -> Value {
    let body = body.map(|body| body.to_string()).unwrap_or_default();
    let rest =
        format!("Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let stream = UnixStream::connect(socket).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    let (status, _, body) = http_with(stream, request, &rest);
    let body = io::read_to_string(body).unwrap();
    assert_eq!(status, 200, "{request}: {body}");
    serde_json::from_str(&body).unwrap()
}

/// Requests `path` from `host`. Returns the status and the body.
pub(crate) fn get(stream: TcpStream, host: &str, path: &str) -> (u16, String) {
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    let headers = format!("Host: {host}\r\nUser-Agent: compat\r\n\r\n");
    let (status, _, body) = http_with(stream, &format!("GET {path}"), &headers);
    (status, io::read_to_string(body).unwrap())
}

/// Like [`http`], with `rest` after the request line.
fn http_with<S: Read + Write>(
    mut stream: S,
    request: &str,
    rest: &str,
) -> (u16, String, BufReader<S>) {
    stream.write_all(format!("{request} HTTP/1.0\r\n{rest}").as_bytes()).unwrap();
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(reader.read_line(&mut head).unwrap(), 0, "{request}: incomplete response");
    }
    (head.split(' ').nth(1).unwrap().parse().unwrap(), head.to_lowercase(), reader)
}
