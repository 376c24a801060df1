//! The move from MetalLB, with the pools of `docs/migrate-from-metallb.md`.

use std::net::SocketAddr;
use std::time::Duration;

use lab::UNDERLAY;
use serde_json::json;

use super::{Cluster, service, slice};
use crate::common::place::pod;
use crate::common::service::{serve, tcp};
use crate::common::{NFT, eventually, require_labs, require_programs, unexpected_problems, within};

const GUIDE: &str = include_str!("../../../docs/migrate-from-metallb.md");

/// Each Service's name, port, annotation, and the address that MetalLB gave it.
const SERVICES: [(&str, u16, (&str, &str), &str); 5] = [
    ("plain", 80, ("metallb.io/ip-allocated-from-pool", "default"), "192.168.77.200"),
    ("dns", 53, ("metallb.universe.tf/allow-shared-ip", "edge"), "192.168.77.201"),
    ("mail", 25, ("metallb.io/allow-shared-ip", "edge"), "192.168.77.201"),
    ("chosen", 80, ("metallb.universe.tf/address-pool", "reserved"), "192.168.77.224"),
    ("pinned", 80, ("metallb.io/loadBalancerIPs", "192.168.77.230"), "192.168.77.230"),
];

#[test]
fn every_service_keeps_its_address() {
    require_labs();
    require_programs(&[NFT]);
    let pools = GUIDE.split("```toml\n").nth(1).unwrap().split("```").next().unwrap();
    let mut cluster = Cluster::new("metallb", 1, "");
    let store = cluster.store.clone();
    cluster.lab.add_nodes(1).unwrap();
    let backend = cluster.lab.add_pod("n1").unwrap();
    serve(&cluster.lab, &backend, 8080);
    for (number, (name, port, (annotation, value), address)) in (20..).zip(SERVICES) {
        let mut object = service(name, "LoadBalancer", &format!("10.96.0.{number}"));
        object["metadata"]["annotations"] = json!({annotation: value});
        object["spec"]["ports"][0]["port"] = port.into();
        object["status"]["loadBalancer"]["ingress"] = json!([{"ip": address}]);
        store.set("services", &object);
        let mut endpoints = slice(pod(&cluster.lab, &backend).addresses[0], 8080);
        endpoints["metadata"]["name"] = name.into();
        endpoints["metadata"]["labels"]["kubernetes.io/service-name"] = name.into();
        store.set("endpointslices", &endpoints);
    }
    let get = |name: &str| store.get("services", "default", name).unwrap();
    let ingress = |name: &str| get(name)["status"]["loadBalancer"]["ingress"].clone();

    // A mistyped range is reported, and costs no Service its address.
    cluster.lab.restart_with("n1", &pools.replace("77.224/28", "77.224/30")).unwrap();
    let problems = |cluster: &Cluster| unexpected_problems(&cluster.lab, "n1");
    eventually("the missing range is reported", || {
        problems(&cluster)
            .iter()
            .any(|problem| problem.text.contains("192.168.77.230 is in no pool"))
    });
    cluster.lab.restart_with("n1", pools).unwrap();
    let client = cluster.lab.namespace(UNDERLAY).unwrap();
    for (_, port, _, address) in SERVICES {
        let to = SocketAddr::new(address.parse().unwrap(), port);
        within(Duration::from_secs(30), || tcp(&client, to));
    }

    // The first write shows that this node leads, and has seen the other Services.
    let mut new = service("a-new", "LoadBalancer", "10.96.0.30");
    new["metadata"]["annotations"] = json!({"metallb.io/allow-shared-ip": "edge"});
    store.set("services", &new);
    within(Duration::from_secs(60), || ingress("a-new").as_array().map(drop).ok_or("no address"));
    assert_eq!(ingress("a-new")[0]["ip"], "192.168.77.201");
    for (name, _, _, address) in SERVICES {
        assert_eq!(ingress(name), json!([{"ip": address}]), "{name} was written");
    }
    eventually("the status is clean", || problems(&cluster).is_empty());

    let mut moved = get("plain");
    moved["metadata"]["annotations"]["metallb.io/address-pool"] = "reserved".into();
    store.set("services", &moved);
    let reserved: ipnetwork::IpNetwork = "192.168.77.224/28".parse().unwrap();
    within(Duration::from_secs(30), || {
        let address = ingress("plain")[0]["ip"].as_str().unwrap().parse()?;
        anyhow::ensure!(reserved.contains(address), "it still has {address}");
        Ok(tcp(&client, SocketAddr::new(address, 80))?)
    });
    cluster.lab.finish();
}
