//! The policies of a TFTP server.

use super::*;

const SWITCH: &str = "10.244.1.0";

#[test]
fn a_transfer_is_allowed_as_long_as_its_request_is() {
    for server in [B, REMOTE] {
        let allowing = |generation, clients: &str| {
            let rules = isolated(vec![allow(peers(&[], &[clients]), &[(Protocol::Udp, 69)])]);
            tables_of(
                policies(generation, ingress_of(server, rules)),
                Established::Recheck,
                &[server],
            )
        };
        let mut bench = Bench::with_tables(allowing(1, "203.0.113.0/28"));
        assert_eq!(datagram(&mut bench, ("203.0.113.99", 4001), (NODE, 30069)), INGRESS);
        assert_eq!(datagram(&mut bench, (EXTERNAL, 4000), (NODE, 30069)), None);
        assert_eq!(datagram(&mut bench, (server, 50_000), (SWITCH, 4000)), None);

        bench.tables = allowing(2, "203.0.113.0/24");
        assert_eq!(datagram(&mut bench, (EXTERNAL, 4000), (NODE, 50_000)), None);

        bench.tables = allowing(3, "198.51.100.0/24");
        assert_eq!(datagram(&mut bench, (EXTERNAL, 4000), (NODE, 50_000)), INGRESS);
        assert_eq!(datagram(&mut bench, (server, 50_000), (SWITCH, 4000)), INGRESS);
    }
}
