//! The `[pools.NAME]` sections. Their struct is [`crate::cluster::PoolConfig`].

use crate::cluster::{AddressRange, names};
use crate::node::check::{check_interface, parses};
use crate::node::field::{Default as Omitted, Field, Kind, Section};

/// The table that holds the pools.
pub(crate) const TABLE: &str = "pools";

/// Maximum number of named pools.
pub(crate) const POOLS_MAX: usize = 64;

pub(crate) const SCHEMA: Section = Section {
    name: "pools.NAME",
    doc: "A named [pool of LoadBalancer IPs](load-balancers.md#named-pools). There can be 64. NAME consists of \
          lower-case letters, digits, `-` and `.`; put it in quotes if it has a dot. The pools must \
          be the same on all nodes.",
    fields: &[
        Field {
            name: "addresses",
            kind: Kind::List {
                form: "ranges like 192.168.10.240/28 or 192.168.10.200-192.168.10.220, or single addresses",
                check: parses::<AddressRange>,
                count_min: 1,
                count_max: 256,
            },
            default: Omitted::Required("[\"192.168.10.200-192.168.10.220\"]"),
            doc: "The pool's IPv4 and IPv6 addresses. They must be otherwise unused, and in no other \
                  pool. Automatic assignment uses the first 2^32 addresses of each range.",
        },
        Field {
            name: "namespaces",
            kind: Kind::List {
                form: "names of namespaces",
                check: names::dns1123_label,
                count_min: 0,
                count_max: 256,
            },
            default: Omitted::Fixed,
            doc: "The namespaces whose Services may use the pool. If the list is empty, all may.",
        },
        Field {
            name: "classes",
            kind: Kind::List {
                form: "names like example.com/internal",
                check: names::qualified_name,
                count_min: 0,
                count_max: 8,
            },
            default: Omitted::Fixed,
            doc: "Further values of `loadBalancerClass` that may use the pool. Services without a \
                  class or with `weft.io/layer2` always may.",
        },
        Field {
            name: "auto_assign",
            kind: Kind::Switch,
            default: Omitted::Fixed,
            doc: "With `false`, only Services that request the pool or one of its addresses use it.",
        },
        Field {
            name: "avoid_buggy_ips",
            kind: Kind::Switch,
            default: Omitted::Fixed,
            doc: "Do not assign IPv4 addresses that end in `.0` or `.255`.",
        },
        Field {
            name: "announce",
            kind: Kind::Choice(&["layer2", "bgp", "both"]),
            default: Omitted::Fixed,
            doc: "With `layer2`, one node answers ARP and neighbor discovery for each address. With \
                  `bgp`, all eligible nodes announce it to their routers, which requires `[bgp]`. \
                  `both` uses layer 2, and BGP if that is configured.",
        },
        Field {
            name: "interfaces",
            kind: Kind::List {
                form: "interface names like eth0.20",
                check: check_interface,
                count_min: 0,
                count_max: 8,
            },
            default: Omitted::Fixed,
            doc: "The interfaces for layer 2. Of those that are up, a node uses the one whose \
                  subnet contains the address, or else the first. A node without any does not \
                  announce the pool on a link. If the list is empty, a node uses the interface \
                  whose subnet contains the address, or else the underlay.",
        },
    ],
};

#[cfg(test)]
mod tests {
    use crate::cluster::Announce;

    fn parse(rest: &str) -> Result<crate::NodeConfig, String> {
        let text = format!("network = 'a'\nseeds = []\n{rest}");
        crate::parse("w".as_ref(), &text).map_err(|errors| errors.to_string())
    }

    #[test]
    fn pools_join_the_default_pool() {
        let settings = parse(
            "services.load_balancer_pool = ['192.0.2.0/28']\n[pools.'dmz.example']\n\
             addresses = ['192.0.2.16-192.0.2.18']\nannounce = 'layer2'\nnamespaces = ['shop']",
        );
        let state = settings.unwrap().cluster_state();
        let pools =
            state.pools().iter().map(|(name, pool)| (name, pool.announce, pool.auto_assign));
        assert_eq!(
            Vec::from_iter(pools),
            [("dmz.example", Announce::Layer2, true), ("default", Announce::Both, true)]
        );
        assert_eq!(state.config().load_balancer_pool.len(), 3);
    }

    #[test]
    fn mistakes_are_reported_once_with_the_line_and_the_field() {
        let valid = "[pools.a]\naddresses = ['192.0.2.1-192.0.2.9']\n";
        let many = (0..65).map(|ix| format!("pools.p{ix}.addresses = ['192.0.2.{ix}']\n"));
        for (text, expected) in [
            ("[pools.a]\naddresses = ['192.0.2.9-192.0.2.1']".into(), "w:4: pools.a.addresses[0] = \"192.0.2.9-192.0.2.1\", the first"),
            ("[pools.a]\nauto_assign = false".into(), "w:3: pools.a.addresses is missing"),
            ("[pools.a]\naddresses = []".into(), "w:4: pools.a.addresses has 0 entries"),
            ("[pools.A_]\naddresses = ['192.0.2.1']".into(), "w:3: the pool name \"A_\" is invalid"),
            ("[pools]\naddresses = ['192.0.2.1']".into(), "w:4: pools.addresses is a list, a pool is a section"),
            ("[[pools]]\nname = 'a'".into(), "w:3: pools is a list"),
            ("[pool.a]".into(), "did you mean pools?"),
            (format!("{valid}autoAssign = false"), "w:5: pools.a.autoAssign is unknown, [pools.a] has no such field, did you mean auto_assign?"),
            (format!("{valid}interface = 'eth1'"), "did you mean interfaces?"),
            (format!("{valid}interfaces = ['eth*']"), "w:5: pools.a.interfaces[0]"),
            (format!("{valid}interfaces = ['weft0']"), "w:5: pools.a.interfaces has weft0"),
            (format!("{valid}namespaces = ['Shop']"), "w:5: pools.a.namespaces[0]"),
            (format!("{valid}announce = 'l2'"), "expected one of layer2, bgp, both"),
            (format!("{valid}announce = 'bgp'"), "w:5: pools.a.announce is \"bgp\", but BGP is not configured"),
            (format!("bgp.kernel_table = 100\n{valid}announce = 'bgp'\ninterfaces = ['eth1']"), "w:7: pools.a.interfaces has no effect"),
            (format!("{valid}[pools.b]\naddresses = ['192.0.2.9']"), "w:6: pools.b.addresses[0] = 192.0.2.9/32 overlaps with pools.a.addresses[0]"),
            (format!("services.load_balancer_pool = ['192.0.2.8/30']\n{valid}"), "overlaps with services.load_balancer_pool[0]"),
            ("pools.a.addresses = ['10.244.3.1-10.244.3.9']".into(), "of the pods"),
            (format!("underlay.address = '192.0.2.5'\n{valid}"), "holds the underlay address"),
            ("services.load_balancer_pool = ['192.0.2.8/30']\npools.default.addresses = ['192.0.2.1']".into(), "both define the pool default"),
            (format!("secondary = true\noverlay.vni = 2\n{valid}"), "pools is set in the file of a secondary network"),
            (many.collect::<String>(), "pools has 65 entries"),
        ] {
            let error = parse(&text).unwrap_err();
            assert!(error.contains(expected) && error.lines().count() == 1, "{text}\n{error}");
        }
    }
}
