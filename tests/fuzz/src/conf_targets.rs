//! Fuzz targets for `weft.toml`, manifests and allocations.

use std::path::Path;

use conf::cluster::holding::{Edit, Holding};
use conf::cluster::parse::parse;
use conf::cluster::{ClusterState, ObjectName};
use conf::source::Directory;
use conf::source::kubernetes::journal;
use conf::source::kubernetes::snapshot::Snapshot;

/// Replays the journal of the Kubernetes objects. The result must be fit for the next snapshot.
pub fn journal(input: &[u8]) {
    let mut snapshot =
        Snapshot { network: "prod".to_owned(), taken_unix_s: 1, objects: Vec::new() };
    journal::replay(&mut snapshot, input);

    let bytes = snapshot.encode().expect("replayed objects encode");
    assert_eq!(Snapshot::decode(&bytes), Ok(snapshot));
}

/// Parses a configuration file. Every error must have a message and a position in the file.
pub fn node_file(input: &[u8]) {
    let Ok(text) = str::from_utf8(input) else {
        return;
    };
    if let Err(errors) = conf::parse(Path::new("weft.toml"), text) {
        assert!(!errors.problems().is_empty());
        assert!(errors.to_string().contains("weft.toml"), "{errors}");
    }
}

/// Parses the record of a Service's addresses. An accepted one must survive a round trip.
pub fn allocation(input: &[u8]) {
    let Ok(holding) = Holding::parse(&String::from_utf8_lossy(input)) else { return };
    let id = ObjectName::new("default", "web");
    assert_eq!(Holding::parse(&holding.text(&id)).expect("a record parses"), holding);

    let edits = [Some(holding), None].map(|holding| Edit { id: id.clone(), holding });
    assert!(ClusterState::default().edit_holdings(edits).is_empty());
}

/// Parses a manifest file. Every rejection must have a reason and a line in the file, and applying
/// and removing the accepted objects must leave no state.
pub fn manifests(input: &[u8]) {
    let Ok(text) = str::from_utf8(input) else {
        return;
    };
    let found = parse(text);
    let lines = text.lines().count().max(1);
    for refused in &found.refused {
        assert!(!refused.problems.is_empty(), "{refused:?}");
        for problem in &refused.problems {
            assert!((1..=lines).contains(&problem.line), "{problem:?} of {lines} lines");
            assert!(!problem.reason.is_empty(), "{problem:?}");
        }
    }
    let mut directory = Directory::new();
    let mut state = ClusterState::default();
    let objects = found.accepted.len() + found.delegated.len();
    state.apply(directory.set_file("a.yaml", found));
    let listing = directory.listing(&state);
    assert!(listing.accepted.len() <= objects);
    for view in state.services() {
        assert!(view.refused.is_none() || view.cluster_ips.is_empty(), "{view:?}");
        for port in &view.endpoints.ports {
            assert_eq!(view.endpoints.of_port(port).count(), port.targets.len(), "{view:?}");
        }
    }
    state.apply(directory.remove_file("a.yaml"));
    assert_eq!(state.services().count() + state.pods().count() + state.namespaces().count(), 0);
    assert_eq!(state.used(), ClusterState::default().used());
}
