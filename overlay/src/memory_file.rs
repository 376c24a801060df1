//! The format of `gossip.json`, the gossip state that persists across restarts.
//!
//! It stores the reserved version, the highest epoch, the leases, former subnets that are still in use, the
//! origin, and up to eight peer addresses that serve as extra seeds.

use std::io;
use std::net::SocketAddr;
use std::path::Path;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::gossip::{COUNTER_MAX, PersistedState, RememberedLease};
use crate::node_id::NodeId;

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct State {
    node_id: NodeId,
    counter: u64,
    clock: u64,
    leases: Vec<LeaseLine>,
    #[serde(default)]
    retained: Vec<IpNetwork>,
    #[serde(default)]
    peers: Vec<SocketAddr>,
    #[serde(default)]
    origin: Option<NodeId>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct LeaseLine {
    prefix: IpNetwork,
    epoch: u64,
}

/// Serializes the state. `path` is used only in errors.
///
/// # Errors
///
/// Fails if JSON serialization fails.
pub fn encode(path: &Path, node_id: NodeId, memory: &PersistedState) -> Result<Vec<u8>, Error> {
    let leases = memory.leases.iter();
    let state = State {
        node_id,
        counter: memory.counter,
        clock: memory.clock,
        leases: leases
            .map(|lease| LeaseLine { prefix: lease.prefix, epoch: lease.epoch })
            .collect(),
        retained: memory.retained.clone(),
        peers: memory.peers.clone(),
        origin: memory.origin,
    };
    let mut text = serde_json::to_vec_pretty(&state).map_err(|error| Error::WriteState {
        path: path.to_owned(),
        cause: io::Error::other(error),
    })?;
    text.push(b'\n');
    Ok(text)
}

/// Parses the file into its node id and state. `path` is used only in errors.
///
/// # Errors
///
/// Fails if the text is not in the format of [`encode`], or a counter is implausibly large and
/// would leave no room to increment it.
pub fn decode(path: &Path, text: &[u8]) -> Result<(NodeId, PersistedState), Error> {
    let corrupt = |why: String| Error::CorruptState { path: path.to_owned(), why };
    let state: State = serde_json::from_slice(text).map_err(|error| corrupt(error.to_string()))?;
    let epochs = state.leases.iter().map(|lease| ("epoch", lease.epoch));
    let counters = [("counter", state.counter), ("clock", state.clock)];
    for (name, value) in counters.into_iter().chain(epochs) {
        if value >= COUNTER_MAX / 2 {
            return Err(corrupt(format!("{name} {value} is out of bounds: must be below 2^47")));
        }
    }
    let leases = state.leases.into_iter();
    let memory = PersistedState {
        counter: state.counter,
        clock: state.clock,
        leases: leases
            .map(|lease| RememberedLease { prefix: lease.prefix, epoch: lease.epoch })
            .collect(),
        retained: state.retained,
        peers: state.peers,
        origin: state.origin,
    };
    Ok((state.node_id, memory))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn memory() -> PersistedState {
        PersistedState {
            counter: 1024,
            clock: 7,
            leases: vec![RememberedLease { prefix: "10.244.3.0/24".parse().unwrap(), epoch: 7 }],
            retained: vec!["10.244.9.0/24".parse().unwrap()],
            peers: vec!["192.0.2.7:7946".parse().unwrap()],
            origin: Some(NodeId([9; 16])),
        }
    }

    #[test]
    fn state_round_trips() {
        let (path, id) = (Path::new("gossip.json"), NodeId([3; 16]));
        let text = encode(path, id, &memory()).unwrap();
        assert_eq!(decode(path, &text).unwrap(), (id, memory()));
    }

    #[test]
    fn oversized_counters_are_rejected_by_name() {
        let (path, id) = (Path::new("gossip.json"), NodeId([3; 16]));
        type Spoil = fn(&mut PersistedState);
        let cases: [(&str, Spoil); 3] = [
            ("counter", |memory| memory.counter = u64::MAX),
            ("clock", |memory| memory.clock = COUNTER_MAX / 2),
            ("epoch", |memory| memory.leases[0].epoch = COUNTER_MAX),
        ];
        for (name, spoil) in cases {
            let mut memory = memory();
            spoil(&mut memory);
            let text = encode(path, id, &memory).unwrap();
            let error = decode(path, &text).unwrap_err().to_string();
            assert!(error.contains("gossip.json") && error.contains(name), "{error}");
        }
    }
}
