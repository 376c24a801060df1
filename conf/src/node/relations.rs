//! Cross-field validation: conflicts between fields that are individually valid.

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use overlay::config::{covers, overlaps};
use overlay::underlay::UnderlaySelector;

use crate::cluster::{AddressRange, Announce, Pools};
use crate::node::NodeConfig;
use crate::node::document::Findings;
use crate::node::schema::Section;
use crate::node::sections::encryption::EncryptionMode;
use crate::node::sections::objects::ObjectSource;
use crate::node::sections::sites::NatMode;

pub(crate) fn check(config: &NodeConfig, findings: &mut Findings) {
    advertise(config, findings);
    encryption(config, findings);
    sites(config, findings);
    bgp(config, findings);
    firewall(config, findings);
    static_peers(config, findings);
    ports(config, findings);
    ranges(config, findings);
    services(config, findings);
    pools(config, findings);
    leases(config, findings);
    mtu(config, findings);
    interface(config, findings);
    paths(config, findings);
    dns(config, findings);
    if config.secondary {
        secondary(config, findings);
    }
    // Finally, report anything else that the components' own validation rejects.
    for (section, problems) in
        [("overlay", config.overlay.validate()), ("lease", config.lease.validate())]
    {
        for (field, why) in problems {
            let path = format!("{section}.{field}");
            findings.contradiction(&[&path], format!("{path} cannot be used"), why, "change it");
        }
    }
}

fn firewall(config: &NodeConfig, findings: &mut Findings) {
    if !config.firewall.show_endpoints {
        let what = "firewall.show_endpoints cannot be false";
        let why = "the host's filter rules always see the endpoint of a NodePort or host port";
        let fix = "match such ports with `--ctorigdstport` in those rules, and remove the setting";
        findings.contradiction(&["firewall.show_endpoints"], what, why, fix);
    }
}

fn sites(config: &NodeConfig, findings: &mut Findings) {
    if config.sites.nat != NatMode::Always {
        return;
    }
    if config.encryption.mode != EncryptionMode::Require {
        let what = "sites.nat = \"always\" needs encryption.mode = \"require\"";
        let (why, fix) = ("traffic may pass through relays", "require encryption on all nodes");
        findings.contradiction(&["sites.nat", "encryption.mode"], what, why, fix);
    }
    if config.advertise.address.is_some() {
        let what = "sites.nat = \"always\" conflicts with advertise.address";
        let (why, fix) =
            ("a node advertises either its alias or a public address", "remove one of them");
        findings.contradiction(&["sites.nat", "advertise.address"], what, why, fix);
    }
}

fn encryption(config: &NodeConfig, findings: &mut Findings) {
    let conflicts = [
        ("overlay.insecure", config.overlay.insecure, "the nodes exchange their keys by gossip"),
        ("routing.direct", config.routing.direct, "the kernel fast path does not encrypt"),
    ];
    if config.encryption.mode == EncryptionMode::Require && !config.peers.vxlan.is_empty() {
        let what = "peers.vxlan conflicts with encryption.mode = \"require\"";
        let (why, fix) = ("static peers do not encrypt", "use \"prefer\", or remove the peers");
        findings.contradiction(&["peers.vxlan", "encryption.mode"], what, why, fix);
    }
    for (path, is_set, why) in conflicts {
        if is_set && config.encryption.mode.ignores_addresses() {
            let what = format!("{path} conflicts with encryption.mode");
            findings.contradiction(&[path, "encryption.mode"], what, why, format!("remove {path}"));
        }
    }
}

fn bgp(config: &NodeConfig, findings: &mut Findings) {
    let routers = &config.bgp.routers;
    if config.bgp.asn.is_none() && !routers.is_empty() {
        let (why, fix) = ("a session needs this node's AS number", "add asn = 64512");
        findings.contradiction(&["bgp.routers", "bgp.asn"], "bgp.asn is missing", why, fix);
    }
    for (ix, router) in routers.iter().enumerate() {
        if routers[..ix].iter().any(|other| other.repeats(router)) {
            let what = format!("bgp.routers has {} twice", router.address);
            let why = "a router accepts one session per node";
            findings.contradiction(&[&entry("bgp.routers", ix)], what, why, "remove one entry");
        }
    }
}

fn static_peers(config: &NodeConfig, findings: &mut Findings) {
    let peers = &config.peers.vxlan;
    for (ix, peer) in peers.iter().enumerate() {
        let is_in = |ranges: &[IpNetwork]| ranges.iter().any(|range| covers(*range, peer.subnet));
        let rival = peers[..ix].iter().find(|other| {
            let is_same = other.address == peer.address;
            overlaps(other.subnet, peer.subnet)
                || is_same != (other.mac == peer.mac)
                || (is_same && other.port != peer.port)
        });
        let (what, why, fix) = if !is_in(&config.lease.ranges) {
            (
                "is outside lease.ranges".into(),
                "only those are routed to the overlay",
                "add a range",
            )
        } else if !is_in(&config.lease.reserved) {
            ("is not reserved".into(), "a node could claim it", "add it to lease.reserved")
        } else if config.lease.ranges.iter().any(|range| range.contains(peer.address)) {
            (
                "has its endpoint in lease.ranges".into(),
                "that is a pod range",
                "use its underlay address",
            )
        } else if let Some(rival) = rival {
            let why =
                "subnets must not overlap, and each endpoint has its own MAC address and one port";
            (format!("conflicts with {rival}"), why, "correct one entry")
        } else {
            continue;
        };
        let what = format!("the static peer {} {what}", peer.subnet);
        findings.contradiction(
            &[&entry("peers.vxlan", ix), "lease.ranges", "lease.reserved"],
            what,
            why,
            fix,
        );
    }
}

fn advertise(config: &NodeConfig, findings: &mut Findings) {
    let Some(address) = config.advertise.address else { return };
    let underlay = match &config.underlay.address {
        UnderlaySelector::Address(underlay) => Some(*underlay),
        UnderlaySelector::Cidr(range) => Some(range.ip()),
        UnderlaySelector::Auto | UnderlaySelector::Interface(_) => None,
    };
    if underlay.is_some_and(|underlay| underlay.is_ipv4() != address.is_ipv4()) {
        findings.contradiction(
            &["advertise.address", "underlay.address"],
            "advertise.address and underlay.address are of different IP families",
            "NAT between IPv4 and IPv6 is not supported",
            "use addresses of the same family",
        );
    }
    let mut ranges = config.lease.ranges.iter().chain(&config.services.ranges);
    if let Some(range) = ranges.find(|range| range.contains(address)) {
        findings.contradiction(
            &["advertise.address"],
            format!("advertise.address is inside the cluster range {range}"),
            "other nodes route that range into the overlay",
            "use the public address of the node",
        );
    }
}

/// A secondary network has no host interface and cannot use the Kubernetes API as its source.
fn secondary(config: &NodeConfig, findings: &mut Findings) {
    if !findings.is_set("overlay.vni") {
        findings.contradiction(
            &["secondary", "overlay.vni"],
            "overlay.vni is missing in the file of a secondary network",
            "the VNI identifies the network and determines its default ports",
            "set a VNI that no other network uses, such as overlay.vni = 2",
        );
    }
    let of_host = ["host", "firewall", "link_local", "dns", "dns_recursion", "node_ports", "bgp"]
        .into_iter()
        .filter_map(Section::find);
    let of_host = of_host.flat_map(|section| {
        section.fields.iter().map(|field| section.path(field.name)).collect::<Vec<_>>()
    });
    for path in of_host.chain(["services.load_balancer_pool".into(), "pools".into()]) {
        if findings.is_set(&path) {
            findings.contradiction(
                &[&path],
                format!("{path} is set in the file of a secondary network"),
                "a secondary network has no host interface, so the setting has no effect",
                "remove it",
            );
        }
    }
    if config.objects.source == ObjectSource::Kubernetes {
        findings.contradiction(
            &["objects.source"],
            "objects.source is \"kubernetes\" in the file of a secondary network",
            "the API server only reports pod addresses in the primary network",
            "remove it and declare this network's objects in manifest files",
        );
    }
}

fn dns(config: &NodeConfig, findings: &mut Findings) {
    let addresses = &config.dns.addresses;
    for (ix, address) in addresses.iter().enumerate() {
        let same = addresses[..ix].iter().find(|other| other.is_ipv4() == address.is_ipv4());
        if let Some(other) = same {
            findings.contradiction(
                &[&entry("dns.addresses", ix)],
                format!("dns.addresses[{ix}] = {address} is of the same family as {other}"),
                "the DNS server has one address per family",
                "keep one of them",
            );
        }
        if let Some(range) = config.lease.ranges.iter().find(|range| range.contains(*address)) {
            findings.contradiction(
                &[&entry("dns.addresses", ix)],
                format!("dns.addresses[{ix}] = {address} is in {range}"),
                "that range is allocated to pods",
                "choose an address of the service range, such as 10.96.0.10",
            );
        }
    }
}

fn ports(config: &NodeConfig, findings: &mut Findings) {
    if config.overlay.vxlan_port == config.overlay.gossip_port {
        findings.contradiction(
            &["overlay.gossip_port", "overlay.vxlan_port"],
            format!(
                "overlay.gossip_port and overlay.vxlan_port are both {}",
                config.overlay.vxlan_port
            ),
            "gossip and VXLAN cannot share a UDP port",
            "change one of them",
        );
    }
}

fn ranges(config: &NodeConfig, findings: &mut Findings) {
    let ranges = &config.lease.ranges;
    let mut v6 = ranges.iter().enumerate().filter(|(_, range)| range.is_ipv6()).skip(1);
    if let Some((ix, range)) = v6.next() {
        findings.contradiction(
            &[&entry("lease.ranges", ix)],
            format!("lease.ranges[{ix}] = {range} is a second IPv6 range"),
            "only one IPv6 range is supported",
            "keep one of them",
        );
    }
    for (ix, range) in ranges.iter().enumerate() {
        if let Some(earlier) = ranges[..ix].iter().find(|earlier| overlaps(**earlier, *range)) {
            findings.contradiction(
                &[&entry("lease.ranges", ix)],
                format!("lease.ranges[{ix}] = {range} overlaps with {earlier}"),
                "an address would belong to two ranges",
                "keep the larger one, or separate them",
            );
        }
    }
    let holder = |address: IpAddr| ranges.iter().find(|range| range.contains(address));
    if let UnderlaySelector::Address(address) = config.underlay.address
        && let Some(range) = holder(address)
    {
        findings.contradiction(
            &["underlay.address", "lease.ranges"],
            format!("underlay.address = {address} lies in the range {range} of the pods"),
            "tunnel traffic would be routed into the tunnel",
            "choose a range that the underlay does not use",
        );
    }
    for (ix, seed) in config.seeds.iter().enumerate() {
        if let Some((address, range)) = seed.ip().and_then(|ip| Some((ip, holder(ip)?))) {
            findings.contradiction(
                &[&entry("seeds", ix), "lease.ranges"],
                format!("seeds[{ix}] = {address} lies in the range {range} of the pods"),
                "nodes are reached over the underlay",
                "give the seed's underlay address, or choose another range",
            );
        }
    }
}

/// Checks that Service ranges do not overlap each other, the pod ranges or the underlay address.
fn services(config: &NodeConfig, findings: &mut Findings) {
    let ranges = &config.services.ranges;
    if let [first, second] = ranges[..]
        && first.is_ipv4() == second.is_ipv4()
    {
        findings.contradiction(
            &["services.ranges[1]"],
            format!("services.ranges[1] = {second} is a second range of the same family"),
            "a Service has one ClusterIP per family",
            "keep one of them",
        );
    }
    let pool = config.services.load_balancer_pool.iter();
    let pool =
        pool.enumerate().map(|(ix, range)| (entry("services.load_balancer_pool", ix), range));
    let named = config.pools.iter().flat_map(|(name, pool)| {
        let ranges = pool.addresses.iter().enumerate();
        ranges.map(move |(ix, range)| (entry(&format!("pools.{name}.addresses"), ix), *range))
    });
    let own: Vec<_> = (ranges.iter().enumerate())
        .map(|(ix, range)| (entry("services.ranges", ix), range))
        .chain(pool)
        .map(|(path, range)| (path, AddressRange::from(*range)))
        .chain(named)
        .collect();
    for (ix, (path, range)) in own.iter().enumerate() {
        let pods = config.lease.ranges.iter().find(|pods| range.overlaps((**pods).into()));
        let other = own[..ix].iter().find(|(_, other)| range.overlaps(*other));
        if let Some(pods) = pods {
            findings.contradiction(
                &[path, "lease.ranges"],
                format!("{path} = {range} overlaps with the range {pods} of the pods"),
                "an address would belong to a Service and to a pod",
                "choose another range",
            );
        } else if let Some((other_path, other)) = other {
            findings.contradiction(
                &[path],
                format!("{path} = {range} overlaps with {other_path} = {other}"),
                "an address could be allocated twice",
                "choose another range",
            );
        }
        if let UnderlaySelector::Address(address) = config.underlay.address
            && range.contains(address)
        {
            findings.contradiction(
                &[path, "underlay.address"],
                format!("{path} = {range} holds the underlay address {address}"),
                "the node's address could be allocated to a Service",
                "choose another range",
            );
        }
    }
}

fn pools(config: &NodeConfig, findings: &mut Findings) {
    if config.pools.contains_key(Pools::DEFAULT) && !config.services.load_balancer_pool.is_empty() {
        findings.contradiction(
            &["services.load_balancer_pool"],
            "services.load_balancer_pool and [pools.default] both define the pool default",
            "a name belongs to one pool",
            "move the ranges to pools.default.addresses",
        );
    }
    for (name, pool) in &config.pools {
        let [announce, interfaces] =
            ["announce", "interfaces"].map(|key| format!("pools.{name}.{key}"));
        if pool.announce == Announce::Bgp && !config.bgp.is_enabled() {
            findings.contradiction(
                &[&announce, "bgp.routers", "bgp.kernel_table"],
                format!("{announce} is \"bgp\", but BGP is not configured"),
                "the addresses would be unreachable",
                "set routers or kernel_table under [bgp]",
            );
        }
        if pool.announce == Announce::Bgp && !pool.interfaces.is_empty() {
            let what = format!("{interfaces} has no effect");
            let (why, fix) =
                ("the pool is announced only over BGP", "remove it, or set announce = \"both\"");
            findings.contradiction(&[&interfaces], what, why, fix);
        }
        if pool.interfaces.contains(&config.host.interface) {
            let what = format!("{interfaces} has {}", config.host.interface);
            let (why, fix) =
                ("that is Weft's own interface", "name the interface that reaches the clients");
            findings.contradiction(&[&interfaces], what, why, fix);
        }
    }
}

fn leases(config: &NodeConfig, findings: &mut Findings) {
    let lease = &config.lease;
    for (path, len, is_v6, family) in [
        ("lease.prefix_len_v4", lease.prefix_len_v4, false, "IPv4"),
        ("lease.prefix_len_v6", lease.prefix_len_v6, true, "IPv6"),
    ] {
        let mut of_family = lease.ranges.iter().filter(|range| range.is_ipv6() == is_v6).peekable();
        if of_family.peek().is_none() && findings.is_set(path) {
            findings.contradiction(
                &[path, "lease.ranges"],
                format!("{path} is set without an {family} range"),
                "no node would lease such a subnet",
                format!("remove it, or add an {family} range to lease.ranges"),
            );
        } else if let Some(range) = of_family.find(|range| range.prefix() > len) {
            let range_len = range.prefix();
            findings.contradiction(
                &[path, "lease.ranges"],
                format!("{path} = {len} is larger than the range {range}"),
                "a node's subnet must fit inside the range",
                format!("write {range_len} or more, or a larger range"),
            );
        }
    }
}

/// Minimum MTU of an IPv6 link (RFC 8200 §5).
const IPV6_MTU_MIN: u16 = 1280;

/// VXLAN overhead: inner Ethernet 14, VXLAN 8, UDP 8, and 20 for IPv4 or 40 for IPv6 (RFC 7348 §5).
const OVERHEAD_V4: u16 = 50;
const OVERHEAD_V6: u16 = 70;

fn mtu(config: &NodeConfig, findings: &mut Findings) {
    let over_v6 = match &config.underlay.address {
        UnderlaySelector::Address(address) => address.is_ipv6(),
        UnderlaySelector::Cidr(range) => range.is_ipv6(),
        UnderlaySelector::Auto | UnderlaySelector::Interface(_) => false,
    };
    let overhead = if over_v6 { OVERHEAD_V6 } else { OVERHEAD_V4 };
    let is_plain = !config.encryption.mode.ignores_addresses();
    let overhead = overhead + if is_plain { 0 } else { overlay::wireguard::OVERHEAD };
    let Some(mtu) = config.underlay.mtu else { return };
    if over_v6 && mtu < IPV6_MTU_MIN {
        findings.contradiction(
            &["underlay.mtu", "underlay.address"],
            format!("underlay.mtu = {mtu} is too small for an IPv6 underlay"),
            format!("IPv6 requires an MTU of at least {IPV6_MTU_MIN} bytes"),
            format!("write {IPV6_MTU_MIN} or more"),
        );
    }
    let inner = mtu.saturating_sub(overhead);
    if inner < 576 && !is_plain {
        findings.contradiction(
            &["underlay.mtu", "encryption.mode"],
            format!("underlay.mtu = {mtu} leaves pods {inner} bytes with encryption"),
            "IPv4 needs 576",
            format!("write {} or more", 576 + overhead),
        );
    }
    if inner < IPV6_MTU_MIN && config.lease.ranges.iter().any(IpNetwork::is_ipv6) {
        findings.contradiction(
            &["underlay.mtu", "lease.ranges"],
            format!("underlay.mtu = {mtu} leaves pods {inner} bytes"),
            format!("IPv6 needs {IPV6_MTU_MIN}"),
            format!("write {} or more, or remove the IPv6 range", IPV6_MTU_MIN + overhead),
        );
    }
}

fn interface(config: &NodeConfig, findings: &mut Findings) {
    if config.underlay.address == UnderlaySelector::Interface(config.host.interface.clone()) {
        findings.contradiction(
            &["underlay.address", "host.interface"],
            format!("underlay.address and host.interface are both {}", config.host.interface),
            "tunnel traffic would be routed into the tunnel",
            "set underlay.address to the interface that reaches the other nodes",
        );
    }
}

fn paths(config: &NodeConfig, findings: &mut Findings) {
    if config.paths.state.components().eq(config.paths.run.components()) {
        findings.contradiction(
            &["paths.run", "paths.state"],
            format!("paths.run and paths.state are both {}", config.paths.run.display()),
            "one must survive a reboot and the other must not",
            "change one of them",
        );
    }
}

fn entry(path: &str, ix: usize) -> String {
    format!("{path}[{ix}]")
}

#[cfg(test)]
mod tests {
    /// Returns the line and text of the single expected problem.
    #[track_caller]
    fn only(text: &str) -> (Option<usize>, String) {
        let problems = crate::node::document::parse(text).unwrap_err();
        assert_eq!(problems.len(), 1, "{problems:?}");
        (problems[0].line, problems[0].what.clone())
    }

    #[track_caller]
    fn assert_problem(rest: &str, line: usize, what: &str) {
        let text = format!("network = \"prod\"\nseeds = [\n  \"10.0.0.1\" ]\n{rest}");
        assert_eq!(only(&text), (Some(line), what.into()));
    }

    #[test]
    fn rejects_shared_port() {
        let what = "overlay.gossip_port and overlay.vxlan_port are both 4789";
        assert_problem("overlay.gossip_port = 4789\n", 4, what);
        let what = "overlay.gossip_port and overlay.vxlan_port are both 7946";
        assert_problem("overlay.vxlan_port = 7946\n", 4, what);
    }

    #[test]
    fn rejects_conflicting_pod_ranges() {
        let ranges = "[lease]\nranges = [ \"10.244.0.0/16\",\n \"10.244.9.0/24\" ]\n";
        assert_problem(ranges, 6, "lease.ranges[1] = 10.244.9.0/24 overlaps with 10.244.0.0/16");
        let ranges = "[lease]\nranges = [ \"fd00::/56\",\n \"fd01::/56\" ]\n";
        assert_problem(ranges, 6, "lease.ranges[1] = fd01::/56 is a second IPv6 range");
        let text = "lease.ranges = [\"10.0.0.0/16\"]\n";
        assert_problem(text, 3, "seeds[0] = 10.0.0.1 lies in the range 10.0.0.0/16 of the pods");
        let text = "underlay.address = \"10.244.0.9\"\n";
        let what = "underlay.address = 10.244.0.9 lies in the range 10.244.0.0/16 of the pods";
        assert_problem(text, 4, what);
    }

    #[test]
    fn rejects_conflicting_service_ranges() {
        for (text, what) in [
            (
                "services.ranges = [\"10.96.0.0/12\", \"10.0.0.0/12\"]\n",
                "services.ranges[1] = 10.0.0.0/12 is a second range of the same family",
            ),
            (
                "services.ranges = [\"10.244.128.0/20\"]\n",
                "services.ranges[0] = 10.244.128.0/20 overlaps with the range 10.244.0.0/16 of the pods",
            ),
            (
                "services.load_balancer_pool = [\"10.96.1.0/24\"]\n",
                "services.load_balancer_pool[0] = 10.96.1.0/24 overlaps with services.ranges[0] = 10.96.0.0/12",
            ),
            (
                "services.load_balancer_pool = [\"192.0.2.0/28\"]\nunderlay.address = \"192.0.2.1\"\n",
                "services.load_balancer_pool[0] = 192.0.2.0/28 holds the underlay address 192.0.2.1",
            ),
        ] {
            assert_problem(text, 4, what);
        }
    }

    #[test]
    fn rejects_prefix_length_without_matching_range() {
        let text = "lease.prefix_len_v4 = 15\n";
        assert_problem(text, 4, "lease.prefix_len_v4 = 15 is larger than the range 10.244.0.0/16");
        let text = "lease.ranges = [\"10.244.0.0/25\"]\n";
        assert_problem(text, 4, "lease.prefix_len_v4 = 24 is larger than the range 10.244.0.0/25");
        let text = "lease.prefix_len_v6 = 64\n";
        assert_problem(text, 4, "lease.prefix_len_v6 is set without an IPv6 range");
        let text = "lease.ranges = [\"fd00::/56\"]\nlease.prefix_len_v4 = 24\n";
        assert_problem(text, 5, "lease.prefix_len_v4 is set without an IPv4 range");
    }

    #[test]
    fn rejects_mtu_too_small_for_ipv6() {
        let v6 = "lease.ranges = [\"fd00::/56\"]\n";
        let text = format!("{v6}underlay.mtu = 1329\n");
        assert_problem(&text, 5, "underlay.mtu = 1329 leaves pods 1279 bytes");
        let text = format!("{v6}underlay.mtu = 1349\nunderlay.address = \"2001:db8::1\"\n");
        assert_problem(&text, 5, "underlay.mtu = 1349 leaves pods 1279 bytes");
        let text = "underlay.mtu = 1279\nunderlay.address = \"2001:db8::/64\"\n";
        assert_problem(text, 4, "underlay.mtu = 1279 is too small for an IPv6 underlay");
        let right = format!("network = \"a\"\nseeds = []\n{v6}underlay.mtu = 1330\n");
        assert!(crate::node::document::parse(&right).is_ok());
    }

    #[test]
    fn secondary_network_has_own_defaults_and_no_host_settings() {
        let start = "network = \"blue\"\nsecondary = true\nseeds = []\n";
        let parse = |rest: &str| crate::node::document::parse(&format!("{start}{rest}"));
        let blue = parse("overlay.vni = 7\n").unwrap();
        assert_eq!((blue.overlay.vxlan_port, blue.overlay.gossip_port), (20_014, 20_015));
        assert_eq!(blue.metrics.listen, "127.0.0.1:20015".parse().unwrap());
        assert_eq!(blue.paths.socket().to_str(), Some("/run/weft-blue/weftd.sock"));
        assert_eq!(blue.paths.state.to_str(), Some("/var/lib/weft-blue"));
        assert_eq!(blue.objects.dir.to_str(), Some("/etc/weft/manifests-blue"));
        assert!(!blue.dns.enabled);
        let explicit =
            "overlay = { vni = 16777215, vxlan_port = 4790 }\nmetrics.listen = \"off\"\n";
        let explicit = parse(explicit).unwrap();
        assert_eq!((explicit.overlay.vxlan_port, explicit.overlay.gossip_port), (4790, 24_431));
        assert_eq!(explicit.metrics.listen, "off".parse().unwrap());

        let problem = |rest: &str| only(&format!("{start}overlay.vni = 7\n{rest}"));
        assert_eq!(only(start).1, "overlay.vni is missing in the file of a secondary network");
        for (path, value) in [
            ("host.interface", "\"weft1\""),
            ("dns.enabled", "true"),
            ("services.load_balancer_pool", "[]"),
        ] {
            let what = format!("{path} is set in the file of a secondary network");
            assert_eq!(problem(&format!("{path} = {value}\n")), (Some(5), what));
        }
        assert!(problem("objects.source = \"kubernetes\"\n").1.starts_with("objects.source is"));
    }

    #[test]
    fn rejects_shared_interface_or_directory() {
        let text = "underlay.address = \"weft0\"\n";
        assert_problem(text, 4, "underlay.address and host.interface are both weft0");
        let text = "paths.run = \"/var/lib/weft/\"\n";
        assert_problem(text, 4, "paths.run and paths.state are both /var/lib/weft/");
    }
}
