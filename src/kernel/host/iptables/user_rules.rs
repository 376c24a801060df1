//! The operator's rules in the chain `DOCKER-USER`. No I/O.

/// The output of `iptables -S DOCKER-USER`, for all families.
#[derive(Debug, Clone, Default)]
pub struct UserRules(pub(super) String);

impl UserRules {
    /// Returns a rule that restricts only the traffic to a bridge, or after DNAT. A rule that names Weft's
    /// `interface` shows that the operator has taken care of its ports.
    pub fn ineffective(&self, interface: &str) -> Option<&str> {
        if self.rules_for(interface).next().is_some() {
            return None;
        }
        self.0.lines().find(|rule| {
            let has_any = |parts: &[&str]| parts.iter().any(|part| rule.contains(part));
            has_any(&[" -o docker", " -o br-", "DNAT"])
                && !has_any(&["-j RETURN", "-j ACCEPT", "-j LOG "])
        })
    }

    /// Returns the destination ports and ranges in the rules for `interface`, in nft syntax. Up to
    /// release 0.1.2, such a rule was the way to restrict a published port.
    pub(in crate::host) fn ports_of(&self, interface: &str) -> Vec<String> {
        let lists = self.rules_for(interface).filter_map(|rule| {
            rule.split(' ').skip_while(|word| !["--dport", "--dports"].contains(word)).nth(1)
        });
        let is_range = |ports: &&str| ports.splitn(2, ':').all(|port| port.parse::<u16>().is_ok());
        let ranges = lists.flat_map(|list| list.split(',')).filter(is_range);
        ranges.map(|ports| ports.replace(':', "-")).collect()
    }

    fn rules_for(&self, interface: &str) -> impl Iterator<Item = &str> {
        let condition = format!(" -o {interface} ");
        self.0.lines().filter(move |rule| rule.contains(&condition))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_about_a_bridge_count_until_one_names_the_interface() {
        let counts = |rules: &str| UserRules(rules.to_owned()).ineffective("weft0").is_some();
        let by_bridge = "-A DOCKER-USER -i eth0 -o docker0 -j DROP";
        assert!(counts(by_bridge));
        assert!(!counts(&format!("{by_bridge}\n-A DOCKER-USER -o weft0 -j RETURN")));
        assert!(!counts("-A DOCKER-USER -d 10.0.0.0/8 -j ufw-docker-logging-deny"));
        assert!(!counts("-A DOCKER-USER -o docker0 -j RETURN"));
    }

    #[test]
    fn only_the_ports_of_rules_for_the_interface_are_kept() {
        let rules = "-A DOCKER-USER -i eth0 -p tcp -m tcp --dport 80 -j DROP\n\
                     -A DOCKER-USER -o weft0 -p tcp -m tcp --dport 8081 -j DROP\n\
                     -A DOCKER-USER -o weft0 -p udp -m multiport --dports 53,90:99 -j DROP\n\
                     -A DOCKER-USER -o weft0 -m comment --comment \"no --dport } here\" -j DROP";
        assert_eq!(UserRules(rules.to_owned()).ports_of("weft0"), ["8081", "53", "90-99"]);
    }
}
