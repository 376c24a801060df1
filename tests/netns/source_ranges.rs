//! `loadBalancerSourceRanges` for packets from the load balancer's own address.

use std::fs;
use std::net::{SocketAddr, UdpSocket};

use lab::LabConfig;
use socket2::{Domain, Socket, Type};
use vswitch::verdict::Reason;

use crate::common::{NFT, TestLab, eventually, require_labs, require_programs};

const BALANCER: [u8; 4] = [192, 168, 77, 240];

#[test]
fn load_balancer_ip_is_admitted_only_if_the_ranges_include_the_node() {
    require_labs();
    require_programs(&[NFT]);
    let extra = "[services]\nload_balancer_pool = [\"192.168.77.240/32\"]\n".to_owned();
    let mut lab =
        TestLab::up(LabConfig { nodes: 1, pods_per_node: 0, extra, ..LabConfig::new("lb-source") });
    let pod = lab.add_pod_as("n1", "lab", [("app".to_owned(), "web".to_owned())].into()).unwrap();
    let server =
        lab.namespace(&pod).unwrap().run(|| UdpSocket::bind("0.0.0.0:80")).unwrap().unwrap();
    server.set_nonblocking(true).unwrap();
    let open = || Socket::new(Domain::IPV4, Type::DGRAM, None);
    let client = lab.namespace("n1").unwrap().run(open).unwrap().unwrap();
    client.set_ip_transparent_v4(true).unwrap();
    client.bind(&SocketAddr::from((BALANCER, 0)).into()).unwrap();
    let send = || client.send_to(b"?", &SocketAddr::from((BALANCER, 80)).into()).is_ok();
    let allow = |range: &str| {
        let service = format!(
            "apiVersion: v1\nkind: Service\nmetadata: {{name: web, namespace: lab}}\n\
             spec: {{type: LoadBalancer, selector: {{app: web}}, ports: [{{port: 80, protocol: UDP}}], \
             loadBalancerSourceRanges: [{range}]}}\n"
        );
        fs::write(lab.manifests().join("web.yaml"), service).unwrap();
    };

    // The node's loopback address does not count.
    allow("192.168.77.2/32, 127.0.0.0/8");
    eventually("the source is denied", || !send() && lab.dropped("n1", Reason::SourceRange) > 0);
    assert!(server.recv(&mut [0]).is_err());
    allow("192.168.77.1/32");
    eventually("the source is admitted", || send() && server.recv(&mut [0]).is_ok());
    lab.finish();
}
