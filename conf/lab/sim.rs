//! A test of a Service, a policy and DNS in one process: `cargo run --example sim`.

use weft::sim::Cluster;

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut cluster = Cluster::builder().nodes(2).seed(1).build();
    cluster.set_manifests(include_str!("web.yaml"))?;
    let nodes = cluster.nodes();
    let web = cluster.add_named_pod(nodes[1], "lab/web", &[("app", "web")]);
    let client = cluster.add_named_pod(nodes[0], "lab/client", &[("app", "client")]);
    let other = cluster.add_named_pod(nodes[0], "lab/other", &[]);

    let address = cluster.resolve(client, "web.lab.svc.cluster.local")[0];
    assert_eq!(cluster.connect(client, (address, 80), 8080), Some(web));
    assert_eq!(cluster.connect(other, (address, 80), 8080), None);
    Ok(())
}
