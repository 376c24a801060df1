//! The chains that put a packet's endpoint in place of its frontend, and those that undo it.
//!
//! A packet shows its endpoint if it has an address in the pod ranges where conntrack has none, and no NAT
//! explains that. A label could not mark it, because entries that are older than the table have no room for one.

use ipnetwork::IpNetwork;
use plan::outputs::host::TableHost;

use crate::host::firewall_drops::{BEFORE_ROUTING, FORWARD_CHECKS};
use crate::host::nft::{family, list};
use crate::host::steering::{self, STEERED_LABEL};

/// A rule needs this condition before it can use conntrack's ports.
const HAS_PORTS: &str = "meta l4proto { tcp, udp, sctp }";

/// The priority in the hooks `prerouting` and `output`.
const AFTER_DNAT: i32 = -99;

/// Returns the chains, as part of a table's body. Frontends with one of its `kept_ports` show that
/// instead of their target port.
pub(in crate::host) fn rules(host: &TableHost, has_labels: bool) -> String {
    let interface = &host.interface;
    let [steering_v4, steering_v6] = steering::ranges();

    let mut text = String::from(
        "chain restore_reply {\n}\nchain restore_original {\nct direction reply goto restore_reply\n}\n",
    );

    // No frontend has a pod's address.
    for range in &host.ranges {
        for field in ["daddr", "saddr"] {
            text +=
                &format!("chain show_{field} {{\n{} {field} {range} return\n}}\n", family(range));
        }
    }

    for subnet in &host.subnets {
        for end in [End::Destination, End::Source] {
            // An entry begins with the server's packet if it was lost in the middle of a connection.
            for direction in ["original", "reply"] {
                let kind = Kind { host, subnet: *subnet, end, direction };
                text += &(kind.showing(&host.kept_ports) + &kind.restoring());
                if has_labels && kind.is_server() {
                    text += &kind.showing_deleted();
                }
            }
        }

        let request = Kind { host, subnet: *subnet, end: End::Destination, direction: "original" };
        text += &request.steering_again();
    }

    // Every packet passes `prerouting`, so only the first of a connection is shown there.
    text += &format!(
        "chain show_first {{\ntype filter hook prerouting priority {AFTER_DNAT}; policy accept;\n\
         ct state new iifname != \"{interface}\" goto show_daddr\n}}\n\
         chain {BEFORE_ROUTING} {{\n\
         ct state established tcp flags & syn == 0 accept\n\
         ct state new iifname != \"{interface}\" goto steer_again\n}}\n"
    );

    // In `output`, a steered packet still has the interface of its first route.
    text + &format!(
        "chain show_daddr {{\n}}\nchain show_saddr {{\n}}\nchain steer_again {{\n}}\n\
         chain {FORWARD_CHECKS} {{\n\
         oifname \"{interface}\" jump show_daddr\n\
         iifname \"{interface}\" jump show_saddr\n}}\n\
         chain show_own {{\ntype filter hook output priority {AFTER_DNAT}; policy accept;\n\
         ct state untracked accept\n\
         oifname \"{interface}\" goto show_daddr\n\
         ip daddr {steering_v4} goto show_daddr\n\
         ip6 daddr {steering_v6} goto show_daddr\n}}\n"
    )
}

/// Returns the command that completes the [`rules`] in the table `name`. It has to precede the end of steering.
pub(in crate::host) fn restoration(name: &str) -> String {
    format!("insert rule inet {name} services_back ct state != untracked jump restore_original\n")
}

/// Where a packet has the frontend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Destination,
    Source,
}

/// The packets of one family and conntrack direction that have the frontend at one end.
struct Kind<'a> {
    host: &'a TableHost,
    subnet: IpNetwork,
    end: End,
    direction: &'static str,
}

impl Kind<'_> {
    fn showing(&self, kept_ports: &[String]) -> String {
        let Names { chain, field, address, port, tracked_address, tracked_port } = self.names();
        let ip = family(&self.subnet);
        let (version, unknown) = if self.subnet.is_ipv4() { (4, "0.0.0.0") } else { (6, "::") };
        let stand_in = self.subnet.network();

        // Steering changes only the address, and the maps have only protocols with ports.
        let ports = format!("meta l4proto . th {port}");
        let keep = match kept_ports {
            [] => String::new(),
            kept => format!("{HAS_PORTS} {tracked_port} {{ {} }} return\n", list(kept)),
        };

        let mut text = String::new();
        let mut lookups = String::new();
        for (map, condition, key) in [
            ("frontend", String::new(), format!("{tracked_address} . {ports}")),
            ("node_port", format!("{tracked_address} @nodes{version} "), ports),
        ] {
            lookups += &format!(
                "{condition}{address} set {key} map @{map}_hosts_{ip} goto show_{map}_{chain}\n"
            );

            let target = self.set_port(&format!("{key} map @{map}_targets_{ip}"));
            text += &format!(
                "chain show_{map}_{chain} {{\n{address} {unknown} {address} set {stand_in}\n{keep}{target}}}\n"
            );
        }

        // Cluster IPs are too many for the maps.
        for range in self.host.service_ranges.iter().filter(|range| family(range) == ip) {
            lookups += &format!("{HAS_PORTS} {tracked_address} {range} {address} set {stand_in}\n");
        }

        let is_frontend = self.is_frontend();
        text + &format!(
            "chain show_{chain} {{\n{lookups}}}\n\
             chain show_{field} {{\n{is_frontend} goto show_{chain}\n}}\n"
        )
    }

    /// A connection outlives its frontend, which the maps then lack. Rules for the pod ranges still apply to it.
    fn showing_deleted(&self) -> String {
        let Names { chain, address, tracked_address, tracked_port, .. } = self.names();
        let version = if self.subnet.is_ipv4() { 4 } else { 6 };
        let stand_in = self.subnet.network();
        let ports = format!("ct {} protocol . {tracked_port}", self.direction);

        format!(
            "chain show_deleted_{chain} {{\n\
             {HAS_PORTS} {tracked_address} . {ports} @ports{version} return\n\
             {HAS_PORTS} {tracked_address} @nodes{version} {ports} @node_ports{version} return\n\
             {HAS_PORTS} {address} set {stand_in}\n}}\n\
             chain show_{chain} {{\nct label {STEERED_LABEL} goto show_deleted_{chain}\n}}\n"
        )
    }

    fn restoring(&self) -> String {
        let Names { chain, address, tracked_address, tracked_port, .. } = self.names();
        let is_shown = self.is_shown();
        let port = self.set_port(&tracked_port);

        let loopback = if self.subnet.is_ipv4() { "127.0.0.1" } else { "::1" };
        let check = match self.end {
            // A routing rule of the host may have diverted the packet.
            End::Destination => format!("oifname != \"{}\" counter drop", self.host.interface),
            // Steering gives such a client the gateway's address.
            End::Source => format!("{tracked_address} {loopback} return"),
        };
        format!(
            "chain restore_{chain} {{\n{address} set {tracked_address}\n{port}}}\n\
             chain leaving_{chain} {{\n{check}\ngoto restore_{chain}\n}}\n\
             chain restore_{direction} {{\n{is_shown} jump leaving_{chain}\n}}\n",
            direction = self.direction
        )
    }

    /// Returns the rules that restore a request before routing, and repeat its steering.
    fn steering_again(&self) -> String {
        let chain = self.names().chain;
        let is_shown = self.is_shown();
        format!(
            "chain steer_{chain} {{\njump restore_{chain}\ngoto divert\n}}\n\
             chain steer_again {{\n{is_shown} goto steer_{chain}\n}}\n"
        )
    }

    fn is_shown(&self) -> String {
        let address = self.names().address;
        format!("{address} {} {} {HAS_PORTS}", self.pod_ranges(), self.is_frontend())
    }

    /// Returns the condition that conntrack may have a frontend at this end, and does not translate it.
    fn is_frontend(&self) -> String {
        let nat = if self.is_server() { "dnat" } else { "snat" };
        let tracked_address = self.names().tracked_address;
        format!(
            "ct direction {} {tracked_address} != {} ct status & {nat} == 0",
            self.direction,
            self.pod_ranges()
        )
    }

    /// Whether conntrack takes this end for the server.
    fn is_server(&self) -> bool {
        (self.end == End::Destination) == (self.direction == "original")
    }

    /// nft turns a set of one element into a comparison, which is faster.
    fn pod_ranges(&self) -> String {
        let all = self.host.ranges.iter();
        let mut ranges =
            Vec::from_iter(all.filter(|range| range.is_ipv4() == self.subnet.is_ipv4()));
        if !ranges.iter().any(|range| range.contains(self.subnet.ip())) {
            ranges.push(&self.subnet);
        }
        format!("{{ {} }}", list(ranges))
    }

    /// A reject rule needs TCP's checksum. The others are right again after the restoration, and nft would
    /// corrupt a datagram that has none.
    fn set_port(&self, value: &str) -> String {
        let port = self.names().port;
        format!(
            "tcp {port} set {value} return\nmeta l4proto {{ udp, sctp }} th {port} set {value}\n"
        )
    }

    fn names(&self) -> Names {
        let ip = family(&self.subnet);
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
