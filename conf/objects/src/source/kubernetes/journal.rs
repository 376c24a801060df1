//! The format of the changes since a [`Snapshot`], which a crash must not undo. Performs no I/O.
//!
//! Each line is a JSON object with a time, and with an object or the key of a deleted one. The time keeps a
//! journal from overriding the newer snapshot of a release that has no journal.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::snapshot::Snapshot;
use crate::cluster::{Change, Object, ObjectKey, ObjectKind, ObjectName};

#[derive(Debug, Serialize, Deserialize)]
struct Line {
    unix_s: u64,
    edit: Edit,
}

#[derive(Debug, Serialize, Deserialize)]
enum Edit {
    Set(Object),
    Remove { kind: ObjectKind, id: ObjectName },
}

/// Returns the lines for the `changes` of the snapshot's kinds. Each begins with a line break, which ends a
/// torn one.
///
/// # Errors
/// Fails if an object cannot be serialized.
pub fn encode(changes: &[Change], unix_s: u64) -> serde_json::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    for change in changes {
        let edit = if let Change::Set(object) = change
            && object.key().kind.is_in_snapshot()
        {
            Edit::Set(object.clone())
        } else if let Change::Remove(key) = change
            && key.kind.is_in_snapshot()
        {
            Edit::Remove { kind: key.kind, id: key.id.clone() }
        } else {
            continue;
        };

        bytes.push(b'\n');
        serde_json::to_writer(&mut bytes, &Line { unix_s, edit })?;
    }
    Ok(bytes)
}

/// Applies a journal to its snapshot. Returns the number of damaged lines.
pub fn replay(snapshot: &mut Snapshot, journal: &[u8]) -> usize {
    let mut edits = BTreeMap::new();
    let mut damaged = 0;
    for line in journal.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
        match serde_json::from_slice::<Line>(line) {
            Ok(line) if line.unix_s < snapshot.taken_unix_s => {}
            Ok(Line { edit: Edit::Set(object), .. }) => {
                edits.insert(object.key(), Some(object));
            }
            Ok(Line { edit: Edit::Remove { kind, id }, .. }) => {
                edits.insert(ObjectKey { kind, id }, None);
            }
            Err(_) => damaged += 1,
        }
    }

    snapshot.objects.retain(|object| !edits.contains_key(&object.key()));
    snapshot.objects.extend(edits.into_values().flatten());
    damaged
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::parse::parse;

    fn namespace(name: &str, team: &str) -> Object {
        let text = format!(
            "{{apiVersion: v1, kind: Namespace, metadata: {{name: {name}, labels: {{team: {team}}}}}}}"
        );
        parse(&text).accepted.remove(0).object
    }

    #[test]
    fn the_last_change_since_the_snapshot_counts_despite_a_torn_line() {
        let objects = ["a", "b", "c"].map(|name| namespace(name, "old")).into();
        let mut snapshot = Snapshot { network: "prod".into(), taken_unix_s: 100, objects };
        let set =
            |name, team, unix_s| encode(&[Change::Set(namespace(name, team))], unix_s).unwrap();

        let journal = [
            set("a", "older", 99),
            set("b", "first", 100),
            set("d", "torn", 101)[..40].to_vec(),
            set("b", "second", 102),
            encode(&[Change::Remove(namespace("c", "old").key())], 102).unwrap(),
        ];
        assert_eq!(replay(&mut snapshot, &journal.concat()), 1);
        assert_eq!(snapshot.objects, [namespace("a", "old"), namespace("b", "second")]);
    }

    #[test]
    fn egress_addresses_are_omitted() {
        let egress = crate::cluster::EgressAddress::substitute("a".into());
        let object = Object::EgressAddress(egress.into());
        assert_eq!(encode(&[Change::Remove(object.key()), Change::Set(object)], 0).unwrap(), b"");
    }

    #[test]
    fn secrets_are_omitted() {
        let secret =
            "{apiVersion: v1, kind: Secret, metadata: {name: tls}, stringData: {key: hidden}}";
        let change = Change::Set(parse(secret).accepted.remove(0).object);
        assert_eq!(encode(&[change], 0).unwrap(), b"");
    }
}
