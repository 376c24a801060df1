//! The saved flow log of a large cluster.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;
use lab::Lab;
use serde_json::json;

/// How much each edge holds.
#[derive(Clone, Copy)]
pub enum Detail {
    /// Only names and one count, which a debug build reads quickly.
    Least,
    /// The labels of a Helm chart, and the counts of a busy week.
    Full,
}

/// Restarts a node with 10,000 edges among 500 workloads in 20 namespaces. The first workload is `first_name`.
pub fn restart_with_large_history(lab: &mut Lab, node: &str, first_name: &str, detail: Detail) {
    let (labels, buckets) = match detail {
        Detail::Least => (0, 1),
        Detail::Full => (4, 28),
    };
    let workload = |number: usize| {
        let name = if number == 0 { first_name.to_owned() } else { format!("app-{number}") };
        let keys = ["name", "instance", "component", "part-of"];
        let labels = BTreeMap::from_iter(
            keys.iter().take(labels).map(|key| (format!("app.kubernetes.io/{key}"), &name)),
        );
        json!({"kind": "workload", "namespace": format!("team-{}", number / 25), "labels": labels, "name": name})
    };
    let now_s = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let counts = json!({"connections": 3, "bytes_sent": 900, "bytes_received": 70_000});
    let series = Vec::from_iter((0..buckets).rev().map(|age| (now_s - age * 20_000, &counts)));
    let record = json!({"first": "2026-01-01T00:00:00Z", "series": series});
    lab.stop(node).unwrap();
    let mut file = GzEncoder::new(
        File::create(lab.dir().join(format!("nodes/{node}/state/flow-log.gz"))).unwrap(),
        Compression::fast(),
    );
    for number in 0..10_000 {
        let (client, turn, is_denied) = (number / 20, number % 20, number % 1999 == 19);
        let edge = json!({
            "client": workload(client), "server": workload((client + 1 + turn * turn / 8) % 500),
            "protocol": "TCP", "port": 8000 + turn, "verdict": if is_denied { "denied" } else { "allowed" },
        });
        file.write_all(
            format!(
                "{}\n",
                json!({"edge": {"answered": !is_denied, "edge": edge, "record": record}})
            )
            .as_bytes(),
        )
        .unwrap();
    }
    file.finish().unwrap();
    lab.start(node).unwrap();
}
