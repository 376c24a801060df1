//! The file format for cached API objects, which let a node start while the API server is
//! unreachable. Performs no I/O.
//!
//! ```text
//! {"format":2,"network":"prod","taken_unix_s":1800000000,"len":51234,"crc32c":305419896}
//! {"Node":{…}}
//! {"Service":{…}}
//! …
//! ```
//!
//! A JSON header line is followed by one line per active object. Rejected objects are validated
//! again by the next list. Data that differs from what [`Snapshot::encode`] wrote is rejected.
//! Secrets are not serializable and are never included.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::cluster::Object;

/// The format version. Increment it for any change to the serialized objects other than a new
/// optional field.
pub const FORMAT: u32 = 2;

/// Maximum snapshot size in bytes: about ten times that of a 1000-node cluster.
pub const LEN_MAX: usize = 256 << 20;

/// Maximum age of a usable snapshot in seconds. After a day, addresses have been reassigned to
/// other pods and the snapshot is likely to be wrong.
pub const AGE_MAX_S: u64 = 24 * 3600;

/// Tolerance for a clock that was set back after the snapshot was taken, in seconds.
const AHEAD_MAX_S: u64 = 600;

/// The active objects at a point in time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// The node's network name, which identifies the cluster.
    pub network: String,
    /// Creation time by the node's clock, in Unix seconds.
    pub taken_unix_s: u64,
    /// The active objects.
    pub objects: Vec<Object>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Header {
    format: u32,
    network: String,
    taken_unix_s: u64,
    len: usize,
    crc32c: u32,
}

impl Snapshot {
    /// Serializes the snapshot, omitting the kinds that it does not have.
    ///
    /// # Errors
    /// Returns a message if the objects exceed [`LEN_MAX`] bytes.
    pub fn encode(&self) -> Result<Vec<u8>, String> {
        let mut body = Vec::new();
        for object in &self.objects {
            if !object.key().kind.is_in_snapshot() {
                continue;
            }
            serde_json::to_writer(&mut body, object).map_err(|error| error.to_string())?;
            body.push(b'\n');
            if body.len() > LEN_MAX {
                return Err(format!("the cluster's objects exceed {} MB", LEN_MAX >> 20));
            }
        }
        let header = Header {
            format: FORMAT,
            network: self.network.clone(),
            taken_unix_s: self.taken_unix_s,
            len: body.len(),
            crc32c: crc32c::crc32c(&body),
        };
        let mut bytes = serde_json::to_vec(&header).map_err(|error| error.to_string())?;
        bytes.push(b'\n');
        bytes.append(&mut body);
        Ok(bytes)
    }

    /// Parses the output of [`Snapshot::encode`].
    ///
    /// # Errors
    /// Returns a message if the data is corrupt or has another format.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        let end = bytes.iter().position(|byte| *byte == b'\n').ok_or("missing header line")?;
        let (first, body) = (&bytes[..end], &bytes[end + 1..]);
        let format = serde_json::from_slice::<BTreeMap<String, serde_json::Value>>(first)
            .map_err(|error| format!("corrupt header: {error}"))?;
        if format.get("format").and_then(serde_json::Value::as_u64) != Some(u64::from(FORMAT)) {
            return Err(format!("written by another version of weftd; expected format {FORMAT}"));
        }
        let Header { network, taken_unix_s, len, crc32c, .. } =
            serde_json::from_slice(first).map_err(|error| format!("corrupt header: {error}"))?;
        if (body.len(), crc32c::crc32c(body)) != (len, crc32c) {
            return Err("corrupt data: length or checksum mismatch".to_owned());
        }
        let lines = body.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        let objects = lines.map(|line| {
            serde_json::from_slice(line).map_err(|error| format!("corrupt object: {error}"))
        });
        Ok(Self { network, taken_unix_s, objects: objects.collect::<Result<_, _>>()? })
    }

    /// Returns the age in seconds, or 0 if the timestamp is in the future.
    pub fn age_s(&self, now_unix_s: u64) -> u64 {
        now_unix_s.saturating_sub(self.taken_unix_s)
    }

    /// Checks whether this node can use the snapshot.
    ///
    /// # Errors
    /// Returns a message if it belongs to another network, is too old or is dated in the future.
    pub fn check(&self, network: &str, now_unix_s: u64) -> Result<(), String> {
        if self.network != network {
            return Err(format!(
                "written for the network {}, but this node is in {network}",
                self.network
            ));
        }
        let ahead_s = self.taken_unix_s.saturating_sub(now_unix_s);
        if ahead_s > AHEAD_MAX_S {
            return Err(format!("timestamp is {ahead_s} s in the future, so the age is unknown"));
        }
        match self.age_s(now_unix_s) {
            age_s if age_s > AGE_MAX_S => Err(format!("expired: {} h old", age_s / 3600)),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::cluster::ObjectKind;
    use crate::cluster::parse::parse;

    /// One fully populated object of each watched kind.
    const ALL: &str = include_str!("snapshot_objects.yaml");

    fn objects() -> Vec<Object> {
        let parsed = parse(ALL);
        assert!(parsed.refused.is_empty(), "{:?}", parsed.refused);
        parsed.accepted.into_iter().map(|found| found.object).collect()
    }

    fn snapshot() -> Snapshot {
        Snapshot { network: "prod".into(), taken_unix_s: 1_800_000_000, objects: objects() }
    }

    #[test]
    fn all_watched_kinds_round_trip() {
        let kinds: Vec<ObjectKind> = objects().iter().map(|object| object.key().kind).collect();
        for resource in super::super::resource::WATCHED.iter().filter(|it| it.kind.is_in_snapshot())
        {
            assert!(kinds.contains(&resource.kind), "{} is not covered", resource.kind);
        }
        let bytes = snapshot().encode().unwrap();
        assert_eq!(Snapshot::decode(&bytes).unwrap(), snapshot());
    }

    /// Release 0.1.3 rejects a whole snapshot that has one.
    #[test]
    fn egress_addresses_are_omitted() {
        let mut with_egress = snapshot();
        let egress = crate::cluster::EgressAddress::substitute("a".into());
        with_egress.objects.push(Object::EgressAddress(egress.into()));
        assert_eq!(with_egress.encode(), snapshot().encode());
    }

    /// An upgrade must not invalidate a node's snapshot.
    #[test]
    fn decodes_objects_from_earlier_version() {
        for object in objects() {
            let mut written = serde_json::to_value(&object).unwrap();
            let Object::Node(node) = &object else { continue };
            written["Node"].as_object_mut().unwrap().remove("has_network").unwrap();
            let Object::Node(read) = serde_json::from_value(written).unwrap() else { panic!() };
            assert_eq!(read.name, node.name);
        }
    }

    #[test]
    fn secrets_are_omitted() {
        let secret =
            "apiVersion: v1\nkind: Secret\nmetadata: {name: tls}\nstringData: {key: hidden}\n";
        let mut with = snapshot();
        with.objects.extend(parse(secret).accepted.into_iter().map(|found| found.object));
        assert_eq!(with.objects.len(), objects().len() + 1);
        let bytes = with.encode().unwrap();
        assert_eq!(Snapshot::decode(&bytes).unwrap(), snapshot());
        assert!(!String::from_utf8(bytes).unwrap().contains("hidden"));
    }

    #[test]
    fn rejects_foreign_or_expired_snapshot() {
        let (snapshot, taken) = (snapshot(), 1_800_000_000);
        assert!(snapshot.check("prod", taken + AGE_MAX_S).is_ok());
        assert!(snapshot.check("prod", taken - 500).is_ok(), "the clock was set back");
        assert!(snapshot.check("prod", taken + AGE_MAX_S + 1).unwrap_err().contains("24 h old"));
        let error = snapshot.check("prod", taken - 601).unwrap_err();
        assert!(error.contains("601 s in the future"), "{error}");
        assert!(snapshot.check("test", taken).unwrap_err().contains("the network prod"));
    }

    #[test]
    fn rejects_other_format_version() {
        let bytes = snapshot().encode().unwrap();
        let text = String::from_utf8(bytes).unwrap().replacen("\"format\":2", "\"format\":3", 1);
        let error = Snapshot::decode(text.as_bytes()).unwrap_err();
        assert!(error.contains("another version"), "{error}");
    }

    proptest! {
        /// Truncation or corruption never yields different objects.
        #[test]
        fn detects_truncation_and_corruption(cut: prop::sample::Index, at: prop::sample::Index, flip in 1u8..) {
            let bytes = snapshot().encode().unwrap();
            let torn = &bytes[..cut.index(bytes.len())];
            prop_assert!(Snapshot::decode(torn).is_err());
            let mut changed = bytes.clone();
            let at = at.index(bytes.len());
            changed[at] ^= flip;
            // The checksum does not cover the header, whose fields are checked separately.
            if let Ok(found) = Snapshot::decode(&changed) {
                prop_assert_eq!(found.objects, objects());
            }
        }

        #[test]
        fn decode_never_panics(bytes: Vec<u8>) {
            let _ = Snapshot::decode(&bytes);
        }
    }
}
