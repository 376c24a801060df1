//! The replicated table of release 0.1.3: what node 1 received while it synchronized with node 2.
//!
//! The recording has the format of those in [`crate::gossip`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use overlay::entries::{Contribution, Entries, Entry, Key};
use overlay::gossip::{Gossip, Refused};
use overlay::node_id::NodeId;
use serde_json::json;

use crate::gossip::{self, TICK_MS, skip_identity, skip_varint};
use crate::support::{text, unhex};

/// The position of `Extended` among the message kinds, and the tag of its field for the table.
const EXTENDED: u8 = 10;
const NOTE_TAG: u16 = 2;

/// The kinds of note, in wire order.
const NOTES: [&str; 6] = ["Root", "Sums", "List", "Want", "Part", "Direct"];

/// The version that the recorded nodes advertise.
const SOFTWARE: &str = "weft/0.1.1";

const DIRECT_MESSAGE: &str = "direct message";

/// The objects that `node` has written, which are too many for one list. Node 2 also has a value
/// that needs several parts, and a deletion.
fn objects(node: u8) -> Entries {
    let mut objects = Entries::default();
    let mut write = |name: &str, value: Option<String>| {
        let key = Key::Object(format!("Service/n{node}/{name}"));
        let previous = objects.get(&key).map(|entry| &**entry);
        objects.merge(Arc::new(Entry::after(previous, key, value, NodeId([node; 16]))));
    };
    for number in 0..50 {
        write(&number.to_string(), Some(format!("value {number}")));
    }
    if node == 2 {
        write("0", Some("long ".repeat(250)));
        write("1", None);
    }
    objects
}

fn start(node: u8, now: Instant) -> Gossip {
    let mut gossip = gossip::start(node, SOFTWARE, false, now);
    gossip.join(gossip::address(3 - node), now);
    let own = Contribution {
        objects: objects(node),
        attributes: json!({ "segment_port": node }).to_string(),
        was_synced: true,
        ..Contribution::default()
    };
    gossip.contribute(&own, now);
    gossip
}

/// The digest that peers compare. It covers the encoding of every object.
fn digest(gossip: &Gossip) -> String {
    format!(
        "{:016x}
",
        gossip.replica().unwrap().entries.objects_digest()
    )
}

/// The kinds of note in a datagram, decoded independently of the code under test.
pub(crate) fn notes(datagram: &[u8]) -> Vec<&'static str> {
    let message = gossip::open(datagram);
    let Some((1, body)) = message.split_first() else { return Vec::new() };
    let [EXTENDED, count, fields @ ..] = skip_varint(skip_identity(body)) else {
        return Vec::new();
    };
    let (mut rest, mut found) = (fields, Vec::new());
    for _ in 0..*count {
        let (tag, len) = (take_varint(&mut rest), take_varint(&mut rest));
        let value = rest.split_off(..len.into()).unwrap();
        found.extend((tag == NOTE_TAG).then(|| NOTES[usize::from(value[0])]));
    }
    found
}

fn take_varint(bytes: &mut &[u8]) -> u16 {
    let digits = bytes.split_off(..bytes.len() - skip_varint(bytes).len()).unwrap();
    digits.iter().rev().fold(0, |value, digit| value << 7 | u16::from(digit & 0x7f))
}

#[test]
fn the_table_is_understood_completely() {
    let started = Instant::now();
    let mut node = start(1, started);
    let (mut received, mut next_tick_ms) = (BTreeSet::new(), 0);
    for line in text("0.1.3/table.txt").lines() {
        let fields: Vec<_> = line.split(' ').collect();
        let ms = fields[0].parse().unwrap();
        while next_tick_ms < ms {
            gossip::tick(&mut node, started + Duration::from_millis(next_tick_ms));
            next_tick_ms += TICK_MS;
        }
        let datagram = unhex(fields[2]);
        received.extend(notes(&datagram));
        let now = started + Duration::from_millis(ms);
        node.handle_datagram(fields[1].parse().unwrap(), &datagram, now);
    }

    assert_eq!(received, NOTES.into());
    // Replies are unsolicited if this version asks at other times than the release did.
    let mut refused = node.counters().refused.clone();
    refused.remove(&Refused::Unsolicited);
    assert!(refused.is_empty(), "{refused:?}");
    let entries = &node.replica().unwrap().entries;
    for entry in objects(2).iter() {
        assert_eq!(entries.get(entry.key()), Some(entry));
    }
    let attributes = entries.get(&Key::Node(NodeId([2; 16]))).unwrap();
    assert_eq!(attributes.value(), Some(r#"{"segment_port":2}"#));
    assert_eq!(digest(&node), text("0.1.3/table-digest.txt"));
    assert_eq!(node.poll_direct(), Some((NodeId([2; 16]), DIRECT_MESSAGE.to_owned())));
}
