//! Exports and imports without Kubernetes.

use std::collections::BTreeSet;
use std::net::IpAddr;

use lab::LabConfig;

use super::{DIG, PATIENCE, WEB, dig, linked, resolve, wait_for_endpoints};
use crate::common::links::{apply, exported, reached_at};
use crate::common::manual::shell;
use crate::common::place::pod;
use crate::common::service::{address, tcp};
use crate::common::{NFT, eventually, require_programs, wait_until_healthy, within};

#[test(costly)]
fn exports_are_merged_and_resolve_under_clusterset_local() {
    require_programs(&[NFT, DIG]);
    let extra = "[services]\nranges = ['10.96.0.0/12', 'fd00:10:96::/112']\n".to_owned();
    let mut lab = linked(LabConfig { extra, ..LabConfig::new("exports") }, &["n1", "n2"], &["n3"]);
    let more = "selector: {app: lab}, ports: [{name: http, port: 80}, {name: alt, port: 81, targetPort: 80}, {name: quic, port: 80, protocol: UDP}]";
    let headless = format!("clusterIP: None, {WEB}");
    let dual = format!("ipFamilyPolicy: PreferDualStack, {WEB}");
    let alias = "type: ExternalName, externalName: example.test";
    let of_west = [("web", more), ("peers", &headless), ("only", &dual), ("alias", alias)];
    apply(&lab, "n3", &of_west.map(|(name, spec)| exported(name, spec)).concat());
    apply(&lab, "n1", &exported("web", WEB));
    for node in ["n1", "n2", "n3"] {
        wait_for_endpoints(&lab, node, "web", &[("east", 2), ("west", 1)]);
    }

    // A port reaches only the clusters that export it, and `cluster.local` stays local.
    let (client, web) = (lab.namespace("n2-p1").unwrap(), resolve(&lab, "n2-p1", "web"));
    let servers = |to| BTreeSet::from_iter((0..60).map(|_| tcp(&client, to).unwrap().server));
    eventually("all pods serve", || servers(web).len() == 3);
    assert_eq!(servers((web.ip(), 81).into()), ["n3-p1".into()].into());
    let local = dig(&lab, "n2-p1", "web.lab.svc.cluster.local")[0].parse::<IpAddr>();
    assert_eq!(servers((local.unwrap(), 80).into()), ["n1-p1".into(), "n2-p1".into()].into());
    assert!(dig(&lab, "n2-p1", "only.lab.svc.cluster.local").is_empty());
    assert_eq!(resolve(&lab, "n1-p1", "web"), web);
    assert_eq!(
        dig(&lab, "n2-p1", "_alt._tcp.web.lab.svc.clusterset.local SRV"),
        ["0 100 81 web.lab.svc.clusterset.local."]
    );
    assert_eq!(
        dig(&lab, "n2-p1", "web.lab.svc.clusterset.local SRV").len(),
        2,
        "one for each number"
    );
    let only = dig(&lab, "n2-p1", "only.lab.svc.clusterset.local AAAA");
    let only = (only[0].parse::<IpAddr>().unwrap(), 80).into();
    assert_eq!(tcp(&client, only).unwrap().server, "n3-p1");

    let remote = reached_at(&lab, "n2", "west", address(&pod(&lab, "n3-p1").addresses, true));
    assert_eq!(resolve(&lab, "n2-p1", "peers").ip(), remote);
    let records = dig(&lab, "n2-p1", "_http._tcp.peers.lab.svc.clusterset.local SRV");
    let host = records[0].rsplit(' ').next().unwrap();
    let label = address(&pod(&lab, "n3-p1").addresses, true).to_string().replace('.', "-");
    assert_eq!(host, format!("{label}.west.peers.lab.svc.clusterset.local."));
    assert_eq!(dig(&lab, "n2-p1", host), [remote.to_string()]);
    assert_eq!(dig(&lab, "n2-p1", &format!("-x {remote}")), [host]);
    assert_eq!(dig(&lab, "n2-p1", &format!("-x {}", web.ip())), ["web.lab.svc.clusterset.local."]);
    // KEP-1645 forbids names that select a cluster.
    assert!(dig(&lab, "n2-p1", "west.peers.lab.svc.clusterset.local").is_empty());

    let listed = shell(&lab, "weft link services --node n3");
    assert!(listed.contains("PortConflict") && listed.contains("ExternalName"), "{listed}");
    assert!(dig(&lab, "n2-p1", "alias.lab.svc.clusterset.local").is_empty());
    wait_until_healthy(&lab, PATIENCE);

    // A `Local` import reaches only the client's own node.
    for node in ["n1", "n3"] {
        apply(&lab, node, &exported("near", &format!("internalTrafficPolicy: Local, {WEB}")));
    }
    wait_for_endpoints(&lab, "n2", "near", &[("east", 2), ("west", 1)]);
    assert_eq!(servers(resolve(&lab, "n2-p1", "near")), ["n2-p1".into()].into());

    // Pods and exports come and go.
    lab.add_pod("n3").unwrap();
    wait_for_endpoints(&lab, "n2", "web", &[("east", 2), ("west", 2)]);
    lab.remove_pod("n3-p2").unwrap();
    wait_for_endpoints(&lab, "n2", "web", &[("east", 2), ("west", 1)]);
    shell(&lab, "weft delete --node n3 -n lab serviceexport web");
    wait_for_endpoints(&lab, "n2", "web", &[("east", 2)]);
    assert_eq!(resolve(&lab, "n2-p1", "web"), web);
    shell(&lab, "weft link remove --node n1 west");
    within(PATIENCE, || match &dig(&lab, "n2-p1", "only.lab.svc.clusterset.local")[..] {
        [] => Ok(()),
        left => Err(format!("{left:?}")),
    });
    lab.finish();
}
