//! The nftables rules that drop what the host would route only because Weft has enabled forwarding.

use super::firewall_drops::FORWARD_CHECKS;
use super::forwarding::{Closed, Transit};
use super::nft::list;
use super::refused_clients::TRANSIT;

/// Returns the rules, as part of a table's body.
///
/// With `br_netfilter`, the frames that a bridge only switches pass this hook too, from the bridge to itself.
/// nft cannot compare two interfaces, so a set holds each input interface paired with itself. A packet that
/// would return to its own link is not reported: it is usually for an address that has left this host.
pub(super) fn rules(transit: &Transit, interface: &str) -> String {
    let mut jumps = String::new();
    for (family, closed) in [("ipv4", &transit.ipv4), ("ipv6", &transit.ipv6)] {
        let Some(arrival) = arrival(closed, interface) else { continue };
        jumps +=
            &format!("{arrival} oifname != \"{interface}\" meta nfproto {family} jump transit\n");
    }
    if jumps.is_empty() {
        return jumps;
    }

    format!(
        "counter {TRANSIT} {{ }}\n\
         set same_link {{ type ifname . ifname; flags dynamic,timeout; timeout 1m; }}\n\
         chain transit {{\n\
         update @same_link {{ iifname . iifname }}\n\
         iifname . oifname != @same_link counter name {TRANSIT} drop\n\
         meta iifkind \"bridge\" return\n\
         counter drop\n\
         }}\n\
         chain {FORWARD_CHECKS} {{\n{jumps}}}\n"
    )
}

/// Returns the match for the packets from the `closed` interfaces. nft cannot quote a quote.
fn arrival(closed: &Closed, own: &str) -> Option<String> {
    match closed {
        Closed::None => None,
        Closed::Only(name) => Some(format!("iifname \"{name}\"")),
        Closed::AllExcept(open) => {
            let others = open.iter().filter(|name| *name != own && !name.contains('"'));
            let names = std::iter::once(own).chain(others.map(String::as_str));
            Some(format!("iifname != {{ {} }}", list(names.map(|name| format!("\"{name}\"")))))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_router_gets_no_rule() {
        assert_eq!(rules(&Transit::default(), "weft0"), "");
    }

    #[test]
    fn each_family_closes_its_own_interfaces() {
        let transit = Transit {
            ipv4: Closed::Only("eth0".to_owned()),
            ipv6: Closed::AllExcept(["wg0".to_owned()].into()),
        };

        let script = rules(&transit, "weft0");
        let jumps = Vec::from_iter(script.lines().filter(|line| line.ends_with("jump transit")));
        assert_eq!(
            jumps,
            [
                r#"iifname "eth0" oifname != "weft0" meta nfproto ipv4 jump transit"#,
                r#"iifname != { "weft0", "wg0" } oifname != "weft0" meta nfproto ipv6 jump transit"#,
            ]
        );
    }
}
