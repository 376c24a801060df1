//! The calls between nodes, for health, the flow log and `weft check`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::thread;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::read::ZlibDecoder;
use flate2::write::ZlibEncoder;
use serde_json::{Value, from_value, json};

use crate::common::within;
use crate::frozen;
use crate::member::Member;
use crate::node::Node;
use crate::support::{self, DEADLINE, assert_covers_fields, assert_covers_json, json_fields, mask};

const PART_LEN: usize = 660;

fn send(member: &Member, id: u64, message: &Value) {
    member.send(format!("call {}", json!([id, message])));
}

/// Returns the number of a call and its next message.
fn receive(member: &Member) -> Option<(u64, Value)> {
    Some(serde_json::from_str(member.receive()?.strip_prefix("call ")?).unwrap())
}

/// Sends each kind of request, and compares the fields of the responses.
pub(super) fn call_the_daemon(member: &Member) {
    let mut id = 0;
    let mut call = |request: Value| {
        id += 1;
        call(member, id, &request)
    };
    let mut responses = json!({});
    responses["Health"] = within(DEADLINE, || {
        let health = call(json!("Health"));
        // The loss is null until the first path probe has ended.
        if health["Ok"]["links"]["n2"]["loss"].is_number() { Ok(health) } else { Err(health) }
    });
    responses["Flows"] = call(json!({"Flows": {"edges": true}}));
    responses["Unknown"] = call(json!("Unknown"));

    // The node is its own successor in the ring.
    responses["Attach"] = call(json!({"Check": [7, "Attach"]}));
    let server = responses["Attach"]["Ok"].clone();
    responses["Serve"] = call(json!({"Check": [7, {"Serve": server}]}));
    let node_port = json!([responses["Serve"]["Ok"]["node_port"], server["addresses"][0]]);
    let targets = json!({
        "pods": server["addresses"], "has_policy": false, "node_port": node_port, "egress": null,
    });
    responses["Probe"] = call(json!({"Check": [7, {"Probe": targets}]}));
    responses["Finish"] = call(json!({"Check": [7, "Finish"]}));

    // These depend on timers and on the host.
    for step in ["Health", "Finish"] {
        responses[step]["Ok"]["problems"].as_array_mut().unwrap().clear();
        responses[step]["Ok"]["notes"].as_array_mut().unwrap().clear();
    }
    let released = frozen::counterpart("call-responses.json", &responses);
    assert_covers_fields("call-responses.json", &released, &responses);
}

fn call(member: &Member, id: u64, request: &Value) -> Value {
    let fetch = |message: Value, index: u64| {
        within(DEADLINE, || {
            send(member, id, &message);
            let mut messages = std::iter::from_fn(|| receive(member));
            let part = messages.find(|(of, next)| *of == id && next["Part"]["index"] == index);
            part.map(|(_, mut part)| part["Part"].take()).ok_or("the part has not arrived")
        })
    };
    let mut parts = vec![fetch(json!({"Call": request}), 0)];
    let count = parts[0]["count"].as_u64().unwrap();
    parts.extend((1..count).map(|index| fetch(json!({"Fetch": [index]}), index)));
    send(member, id, &json!("Done"));

    let data = parts.iter().map(|part| STANDARD.decode(part["data"].as_str().unwrap()).unwrap());
    let packed = Vec::from_iter(data.flatten());
    serde_json::from_reader(ZlibDecoder::new(&packed[..])).unwrap()
}

/// Makes the daemon send each kind of request, and answers with the release's responses.
pub(super) fn answer_the_daemon(node: &Node, member: &Member) {
    let mut callee = Callee {
        member,
        responses: frozen::json("call-responses.json"),
        requests: json!({}),
        packed: BTreeMap::new(),
    };
    let nodes = callee.serve_during(node, "GET /v1/cluster/nodes", None);
    let log = callee.serve_during(node, "POST /v1/cluster/flow-log", Some(json!({"edges": true})));
    let findings = callee.serve_during(node, "POST /v1/check", Some(json!({"nodes": ["n2"]})));

    let Callee { responses, mut requests, .. } = callee;
    mask(&mut requests, &["/Attach/Check/0", "/Serve/Check/0", "/Probe/Check/0"]);
    mask(&mut requests, &["/Finish/Check/0"]);
    frozen::assert_json("call-requests.json", &requests);

    assert_covers_json("health", &responses["Health"]["Ok"], &nodes[1]["health"]);
    assert_covers_json("coverage", &responses["Flows"]["Ok"]["coverage"], &log["nodes"]["n2"]);
    let fields: BTreeSet<_> = json_fields("findings", &findings, &["test", "outcome"]);
    frozen::assert_lines("check-fields.txt", &fields);
}

struct Callee<'a> {
    member: &'a Member,
    /// The responses and the requests by their kind.
    responses: Value,
    requests: Value,
    /// The response of each call.
    packed: BTreeMap<u64, Vec<u8>>,
}

impl Callee<'_> {
    /// Answers calls until the daemon has responded to `request`, and returns that response.
    fn serve_during(&mut self, node: &Node, request: &str, body: Option<Value>) -> Value {
        let admin = node.lab.admin("n1").unwrap();
        thread::scope(|scope| {
            let client = scope.spawn(|| support::call(admin.socket(), request, body));
            while !client.is_finished() {
                if let Some((id, message)) = receive(self.member) {
                    self.handle(id, message);
                }
            }
            client.join().unwrap()
        })
    }

    fn handle(&mut self, id: u64, mut message: Value) {
        if let Some(request) = message.get_mut("Call").map(Value::take) {
            let kind = kind_of(request.pointer("/Check/1").unwrap_or(&request));
            let mut encoder = ZlibEncoder::new(Vec::new(), Compression::default());
            write!(encoder, "{}", self.responses[&kind]).unwrap();
            self.packed.insert(id, encoder.finish().unwrap());
            self.requests[kind] = request;
            self.send_part(id, 0);
        } else if let Some(indexes) = message.get_mut("Fetch").map(Value::take) {
            let indexes: Vec<usize> = from_value(indexes).unwrap();
            indexes.into_iter().for_each(|index| self.send_part(id, index));
        } else {
            // A repeated request of the test may have been answered twice.
            assert!(message == "Done" || !self.packed.contains_key(&id), "{message}");
        }
    }

    fn send_part(&self, id: u64, index: usize) {
        let parts = Vec::from_iter(self.packed[&id].chunks(PART_LEN));
        let data = STANDARD.encode(parts[index]);
        send(
            self.member,
            id,
            &json!({"Part": {"index": index, "count": parts.len(), "data": data}}),
        );
    }
}

/// Returns the name of an enum's variant.
fn kind_of(variant: &Value) -> String {
    let name = variant.as_str().or_else(|| Some(variant.as_object()?.keys().next()?));
    name.unwrap().to_owned()
}
