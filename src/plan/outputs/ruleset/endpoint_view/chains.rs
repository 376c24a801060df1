//! The chains that put a packet's endpoint in place of its frontend, and those that undo it.
//!
//! A packet shows its endpoint if it has an address in the pod ranges where conntrack has none, and no NAT
//! explains that. A label could not mark it, because entries that are older than the table have no room for one.

use ipnetwork::IpNetwork;

use super::unknown;
use crate::outputs::ruleset::steering::{self, DIVERT, STEERED_LABEL};
// A rule needs this condition before it can use conntrack's ports.
use crate::outputs::ruleset::syntax::{HAS_PORTS, any_of, texts};
use crate::outputs::ruleset::{Builder, Edge, Ip, Rule, stage, when};

/// Completes [`add`]. This has to precede the end of steering.
pub(in crate::outputs::ruleset) fn add_restoration(rules: &mut Builder, edge: &Edge<'_>) {
    if edge.shows_endpoints() {
        rules
            .stage(stage::SERVICES_BACK)
            .push(when!("ct state != untracked").jump("restore_original"));
    }
}

pub(super) fn add(rules: &mut Builder, edge: &Edge<'_>) {
    let Edge { host, weft, .. } = edge;
    rules.chain("restore_original").push(when!("ct direction reply").goto("restore_reply"));

    // No frontend has a pod's address.
    for range in &host.ranges {
        for field in ["daddr", "saddr"] {
            let of_pod = when!("{} {field} {range}", Ip::of(*range));
            rules.chain(format!("show_{field}")).push(of_pod.leave());
        }
    }

    for subnet in &host.subnets {
        for end in [End::Destination, End::Source] {
            // An entry begins with the server's packet if it was lost in the middle of a connection.
            for direction in ["original", "reply"] {
                let kind = Kind { edge, subnet: *subnet, end, direction };
                kind.show(rules);
                kind.restore(rules);
                if edge.support.conntrack_labels && kind.is_server() {
                    kind.show_deleted(rules);
                }
            }
        }

        let request = Kind { edge, subnet: *subnet, end: End::Destination, direction: "original" };
        request.steer_again(rules);
    }

    // Every packet passes `prerouting`, so only the first of a connection is shown there.
    let first = || when!("ct state new iifname != {weft}");
    rules.stage(stage::SHOW_FIRST).push(first().goto("show_daddr"));
    rules.stage(stage::PREROUTING_PASSED).extend([
        when!("ct state established tcp flags & syn == 0").accept(),
        first().goto("steer_again"),
    ]);

    rules.stage(stage::FORWARD_SEEN).extend([
        when!("oifname {weft}").jump("show_daddr"),
        when!("iifname {weft}").jump("show_saddr"),
    ]);

    // In `output`, a steered packet still has the interface of its first route.
    let own = rules.stage(stage::SHOW_OWN);
    own.push(when!("ct state untracked").accept());
    own.push(when!("oifname {weft}").goto("show_daddr"));
    for &ip in &edge.families {
        own.push(when!("{ip} daddr {}", steering::range(ip)).goto("show_daddr"));
    }
}

/// Where a packet has the frontend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Destination,
    Source,
}

/// The packets of one family and conntrack direction that have the frontend at one end.
struct Kind<'a> {
    edge: &'a Edge<'a>,
    subnet: IpNetwork,
    end: End,
    direction: &'static str,
}

impl Kind<'_> {
    /// Frontends with one of the host's `kept_ports` show that instead of their target port.
    fn show(&self, rules: &mut Builder) {
        let Names { chain, field, address, port, tracked_address, tracked_port } = self.names();
        let host = self.edge.host;
        let ip = Ip::of(self.subnet);
        let stand_in = self.subnet.network();

        let lookups = format!("show_{chain}");
        rules.chain(format!("show_{field}")).push(self.is_frontend().goto(&lookups));

        // Steering changes only the address, and the maps have only protocols with ports.
        let ports = format!("meta l4proto . th {port}");
        for (map, condition, key) in [
            ("frontend", Rule::always(), format!("{tracked_address} . {ports}")),
            ("node_port", when!("{tracked_address} @nodes{}", ip.version()), ports),
        ] {
            let name = format!("show_{map}_{chain}");
            let endpoint = format!("{key} map @{map}_hosts_{ip}");
            rules.chain(&lookups).push(condition.rewrite(&address, endpoint).goto(&name));

            let found = rules.chain(name);
            found.push(when!("{address} {}", unknown(ip)).rewrite(&address, stand_in));
            if let Some(kept) = any_of(&host.kept_ports) {
                found.push(when!("{HAS_PORTS} {tracked_port} {kept}").leave());
            }
            found.extend(self.set_port(&format!("{key} map @{map}_targets_{ip}")));
        }

        // Cluster IPs are too many for the maps.
        for range in ip.among(&host.service_ranges) {
            let to_service = when!("{HAS_PORTS} {tracked_address} {range}");
            rules.chain(&lookups).push(to_service.rewrite(&address, stand_in));
        }
    }

    /// A connection outlives its frontend, which the maps then lack. Rules for the pod ranges still apply to it.
    fn show_deleted(&self, rules: &mut Builder) {
        let Names { chain, address, tracked_address, tracked_port, .. } = self.names();
        let version = Ip::of(self.subnet).version();
        let ports = format!("ct {} protocol . {tracked_port}", self.direction);

        let name = format!("show_deleted_{chain}");
        rules.chain(format!("show_{chain}")).push(when!("ct label {STEERED_LABEL}").goto(&name));
        rules.chain(name).extend([
            when!("{HAS_PORTS} {tracked_address} . {ports} @ports{version}").leave(),
            when!("{HAS_PORTS} {tracked_address} @nodes{version} {ports} @node_ports{version}")
                .leave(),
            when!("{HAS_PORTS}").rewrite(address, self.subnet.network()),
        ]);
    }

    fn restore(&self, rules: &mut Builder) {
        let Names { chain, address, tracked_address, tracked_port, .. } = self.names();
        let leaving = format!("leaving_{chain}");
        let restore = format!("restore_{chain}");
        rules.chain(format!("restore_{}", self.direction)).push(self.is_shown().jump(&leaving));

        let loopback = if self.subnet.is_ipv4() { "127.0.0.1" } else { "::1" };
        let check = match self.end {
            // A routing rule of the host may have diverted the packet.
            End::Destination => when!("oifname != {}", self.edge.weft).drop(),
            // Steering gives such a client the gateway's address.
            End::Source => when!("{tracked_address} {loopback}").leave(),
        };
        rules.chain(leaving).extend([check, Rule::always().goto(&restore)]);

        let restore = rules.chain(restore);
        restore.push(Rule::always().rewrite(address, tracked_address));
        restore.extend(self.set_port(&tracked_port));
    }

    /// Restores a request before routing, and repeats its steering.
    fn steer_again(&self, rules: &mut Builder) {
        let chain = self.names().chain;
        let name = format!("steer_{chain}");

        rules.chain("steer_again").push(self.is_shown().goto(&name));
        let restore = Rule::always().jump(format!("restore_{chain}"));
        rules.chain(name).extend([restore, Rule::always().goto(DIVERT)]);
    }

    fn is_shown(&self) -> Rule {
        let address = self.names().address;
        when!("{address} {}", self.pod_ranges()).then(&self.is_frontend()).and(HAS_PORTS)
    }

    /// Returns the condition that conntrack may have a frontend at this end, and does not translate it.
    fn is_frontend(&self) -> Rule {
        let nat = if self.is_server() { "dnat" } else { "snat" };
        let tracked_address = self.names().tracked_address;

        when!("ct direction {} {tracked_address} != {}", self.direction, self.pod_ranges())
            .and(format!("ct status & {nat} == 0"))
    }

    /// Whether conntrack takes this end for the server.
    fn is_server(&self) -> bool {
        (self.end == End::Destination) == (self.direction == "original")
    }

    /// nft turns a set of one element into a comparison, which is faster.
    fn pod_ranges(&self) -> String {
        let mut ranges = Ip::of(self.subnet).among(&self.edge.host.ranges);
        if !ranges.iter().any(|range| range.contains(self.subnet.ip())) {
            ranges.push(self.subnet);
        }
        format!("{{ {} }}", texts(ranges).join(", "))
    }

    /// A reject rule needs TCP's checksum. The others are right again after the restoration, and nft would
    /// corrupt a datagram that has none.
    fn set_port(&self, value: &str) -> [Rule; 2] {
        let port = self.names().port;
        [
            Rule::always().rewrite(format!("tcp {port}"), value).leave(),
            when!("meta l4proto {{ udp, sctp }}").rewrite(format!("th {port}"), value),
        ]
    }

    fn names(&self) -> Names {
        let ip = Ip::of(self.subnet);
        let direction = self.direction;
        let (field, port, tracked_port) = match self.end {
            End::Destination => ("daddr", "dport", "proto-dst"),
            End::Source => ("saddr", "sport", "proto-src"),
        };

        Names {
            chain: format!("{direction}_{field}_{ip}"),
            field,
            address: format!("{ip} {field}"),
            port,
            tracked_address: format!("ct {direction} {ip} {field}"),
            tracked_port: format!("ct {direction} {tracked_port}"),
        }
    }
}

/// The words of nft for a [`Kind`].
struct Names {
    /// The suffix of its chains.
    chain: String,
    field: &'static str,
    address: String,
    port: &'static str,
    tracked_address: String,
    tracked_port: String,
}
