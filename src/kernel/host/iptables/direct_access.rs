//! The rules that let pods reply to the containers on the bridges of Docker 28 and later. No I/O.
//!
//! Docker drops every packet that arrives with such a container's address, before conntrack. Weft keeps
//! that address as the source for its policies, so the replies have it. They are exempted in the `raw`
//! table, and a rule in `mangle` drops the packets that turn out not to be replies. The exemption
//! covers only the bridges' subnets, because it also skips the operator's later rules.

use std::collections::BTreeSet;

use ipnetwork::IpNetwork;

use super::rule::{Comparison, Rule};
use crate::host::new_bridges::is_named_by_docker;

/// Whether this listing of the `FORWARD` chain shows such a version of Docker.
pub(super) fn may_be_filtered(forward: &str) -> bool {
    forward.lines().any(|line| line == "-A FORWARD -j DOCKER-FORWARD")
}

/// Whether these rules have to cover a device. Those with Docker's names are covered before their first container.
pub(super) fn is_bridge(device: &str, raw: &str) -> bool {
    is_named_by_docker(device) || raw.lines().any(|line| protected_bridge(line) == Some(device))
}

/// Returns the arguments that update `PREROUTING` in `raw` and `FORWARD` in `mangle`, given their
/// listings and the bridges' `subnets`. Without an `interface`, they remove Weft's rules.
pub(super) fn edits(
    interface: Option<&str>,
    is_ipv4: bool,
    subnets: &BTreeSet<IpNetwork>,
    raw: &str,
    mangle: &str,
) -> Vec<String> {
    let (mut exemptions, mut guards) = (Vec::new(), Vec::new());
    if let Some(interface) = interface {
        for subnet in subnets.iter().filter(|subnet| subnet.is_ipv4() == is_ipv4) {
            let matches = format!("-i {interface} -d {subnet}");
            exemptions.push(Rule { is_ipv4, chain: "PREROUTING", matches, target: "ACCEPT" });
        }
        for bridge in BTreeSet::from_iter(raw.lines().filter_map(protected_bridge)) {
            let matches = format!(
                "-i {interface} -o {bridge} -m conntrack ! --ctstate RELATED,ESTABLISHED,DNAT"
            );
            guards.push(Rule { is_ipv4, chain: "FORWARD", matches, target: "DROP" });
        }
    }
    let in_mangle = Comparison::new(guards.iter().collect(), mangle);
    let in_raw = Comparison::new(exemptions.iter().collect(), raw);
    // The operator's rules before Docker's stay effective. The listing begins with the policy.
    let position = raw.lines().take_while(|line| protected_bridge(line).is_none()).count();
    let mut edits = Vec::new();
    edits.extend(in_mangle.missing.iter().map(|rule| format!("-t mangle {}", rule.edit("-A"))));
    edits.extend(in_raw.missing.iter().map(|rule| format!("-t raw {}", rule.insertion(position))));
    edits.extend(in_raw.deletions.iter().map(|edit| format!("-t raw {edit}")));
    edits.extend(in_mangle.deletions.iter().map(|edit| format!("-t mangle {edit}")));
    edits
}

/// Returns the bridge in a rule that protects a container.
fn protected_bridge(rule: &str) -> Option<&str> {
    match Vec::from_iter(rule.split(' '))[..] {
        ["-A", "PREROUTING", "-d", _, "!", "-i", bridge, .., "-j", "DROP"] if bridge != "lo" => {
            Some(bridge)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RAW: &str = "\
-P PREROUTING ACCEPT
-A PREROUTING -s 192.0.2.1/32 -j DROP
-A PREROUTING -d 172.17.0.2/32 ! -i docker0 -j DROP
-A PREROUTING -d 127.0.0.1/32 ! -i lo -p tcp -m tcp --dport 80 -j DROP
-A PREROUTING -d 172.17.0.3/32 ! -i docker0 -j DROP
";

    fn subnets() -> BTreeSet<IpNetwork> {
        ["172.17.0.0/16", "fd00:17::/64"].map(|subnet| subnet.parse().unwrap()).into()
    }

    #[test]
    fn the_exemption_follows_its_guard_and_precedes_dockers_rules() {
        let edits = edits(Some("weft0"), true, &subnets(), RAW, "-P FORWARD ACCEPT\n");
        let starts = Vec::from_iter(edits.iter().map(|edit| edit.split(" -m ").next().unwrap()));
        assert_eq!(
            starts,
            [
                "-t mangle -A FORWARD -i weft0 -o docker0",
                "-t raw -I PREROUTING 2 -i weft0 -d 172.17.0.0/16"
            ]
        );
    }

    #[test]
    fn the_exemption_stays_for_the_next_container_until_weft_is_removed() {
        let rule = "PREROUTING -d 172.17.0.0/16 -i weft0 -m comment --comment weft:i,weft0,d,172.17.0.0/16 -j ACCEPT";
        let raw = format!("-P PREROUTING ACCEPT\n-A {rule}\n");
        assert!(edits(Some("weft0"), true, &subnets(), &raw, "").is_empty());
        assert_eq!(edits(None, true, &subnets(), &raw, ""), [format!("-t raw -D {rule}")]);
    }
}
