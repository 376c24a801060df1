//! Servers on the host that bind the wildcard address.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use lab::{Namespace, WORLD};

use super::{DNS, PORT, assert_no_problems, cluster, is_answer, query, resolves};
use crate::common::place::gateways;
use crate::common::service::{serve, udp, udp_socket};
use crate::common::{eventually, run};

fn resolves_over_tcp(from: &Namespace) -> bool {
    let mut stream = from.run(|| TcpStream::connect(DNS)).unwrap().unwrap();
    let query = query();
    stream
        .write_all(&[&u16::try_from(query.len()).unwrap().to_be_bytes(), &query[..]].concat())
        .unwrap();
    let mut len = [0; 2];
    stream.read_exact(&mut len).unwrap();
    let mut response = vec![0; u16::from_be_bytes(len).into()];
    stream.read_exact(&mut response).unwrap();
    is_answer(&response)
}

#[test]
fn cluster_dns_shares_port_53_with_a_host_server_in_either_start_order() {
    let mut lab = cluster("port-53", "");
    let bind = || (UdpSocket::bind("[::]:53").unwrap(), TcpListener::bind("[::]:53").unwrap());
    let (host_udp, _host_tcp) = lab.namespace("n1").unwrap().run(bind).unwrap();
    for order in ["weftd first", "host server first"] {
        for client in ["n1-p1", "n1"] {
            let client = lab.namespace(client).unwrap();
            eventually(order, || resolves(&client));
            assert!(resolves_over_tcp(&client), "{order}");
        }
        assert_no_problems(&lab);
        lab.stop("n1").unwrap();
        lab.start("n1").unwrap();
    }
    let outside =
        udp_socket(&lab.namespace(WORLD).unwrap(), "192.168.77.1:53".parse().unwrap()).unwrap();
    outside.send(b"for the host").unwrap();
    host_udp.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    assert_eq!(host_udp.recv(&mut [0; 512]).unwrap(), b"for the host".len());
    lab.finish();
}

#[test]
fn wildcard_udp_server_replies_from_the_address_that_the_client_used() {
    let lab = cluster("host-udp", "");
    serve(&lab, "n2", PORT);
    let mut addresses = gateways(&lab, "n2");
    addresses
        .extend(["192.168.77.2", "fd00:77::2"].map(|ip| ip.parse::<std::net::IpAddr>().unwrap()));
    for client in ["n1-p1", "n2-p1"] {
        for address in &addresses {
            let (from, to) = (lab.namespace(client).unwrap(), SocketAddr::new(*address, PORT));
            // The socket is connected, so it discards replies from any other address.
            eventually(&format!("{client} gets a reply from {to}"), || udp(&from, to).is_ok());
        }
    }

    // The daemon relies on the kernel's default limit.
    for clients in ["set inet weft udp_to_gateway4", "map inet weft udp_to_other6"] {
        let listing = super::on_node(&lab, &format!("nft list {clients}"));
        assert!(listing.contains("size 65535"), "{listing}");
    }
    lab.finish();
}

#[test]
fn a_client_port_that_is_used_again_gets_replies_from_its_new_destination() {
    let lab = cluster("host-udp-again", "");
    let [host, client] = ["n2", "n2-p1"].map(|place| lab.namespace(place).unwrap());
    run(&host, "ip address add 192.168.77.102/24 dev eth0");
    serve(&lab, "n2", PORT);

    for address in ["192.168.77.102", "192.168.77.2"] {
        let socket = client.run(|| UdpSocket::bind("0.0.0.0:40000")).unwrap().unwrap();
        socket.connect((address, PORT)).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();

        socket.send(b"?").unwrap();
        socket.recv(&mut [0; 512]).unwrap_or_else(|error| panic!("{address}: {error}"));
    }
    lab.finish();
}
