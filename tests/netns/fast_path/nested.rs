//! Pods that run a tunnel of their own.

use lab::LabConfig;

use super::{PATIENCE, PORT, RANGES, REQUIRED, server, start, until_cached, write};
use crate::common::service::{ask, udp_socket};
use crate::common::{require_programs, run, within};

#[test]
fn a_tunnel_to_a_service_keeps_valid_checksums() {
    require_programs(&[("ethtool", "ethtool")]);
    let extra = format!("{REQUIRED}bypass = \"never\"\n{RANGES}");
    let lab = start(LabConfig { nodes: 2, extra, ..LabConfig::new("nested") });
    // Without offloads, checksums are completed and verified, as on a real link.
    for node in ["n1", "n2"] {
        run(&lab.namespace(node).unwrap(), "ethtool -K eth0 tx off rx off");
    }
    let service = "{apiVersion: v1, kind: Service, metadata: {name: gateway, namespace: lab}, spec: \
        {clusterIP: 10.96.0.81, selector: {lab/pod: n2-p1}, ports: [{port: 8472, protocol: UDP}]}}";
    write(&lab, "gateway.yaml", service);
    for (number, remote) in [(1, [10, 96, 0, 81].into()), (2, server(&lab, "n1-p1", true).ip())] {
        let pod = lab.namespace(&format!("n{number}-p1")).unwrap();
        run(
            &pod,
            &format!(
                "ip link add vx up type vxlan id 5 remote {remote} dstport 8472 udpcsum nolearning"
            ),
        );
        run(&pod, &format!("ip address add 172.20.0.{number}/24 dev vx"));
    }
    let socket =
        udp_socket(&lab.namespace("n1-p1").unwrap(), ([172, 20, 0, 2], PORT).into()).unwrap();
    within(PATIENCE, || ask(&socket));
    until_cached(&lab, &["n1"], || drop(ask(&socket).unwrap()));
    lab.finish();
}
