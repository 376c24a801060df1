//! The operator's rules in the chain `DOCKER-USER`. No I/O.

/// The output of `iptables -S DOCKER-USER`, for all families.
#[derive(Debug, Clone, Default)]
pub struct UserRules(pub(super) String);

impl UserRules {
    /// Returns a rule that restricts traffic by its destination on a bridge. A rule that names Weft's
    /// `interface` shows that the operator has taken care of its ports.
    pub fn ineffective(&self, interface: &str) -> Option<&str> {
        if self.0.contains(&format!(" -o {interface} ")) {
            return None;
        }
        self.0.lines().find(|rule| {
            let has_any = |parts: &[&str]| parts.iter().any(|part| rule.contains(part));
            has_any(&[" -d ", " --dport", " -o docker", " -o br-", "DNAT"])
                && !has_any(&["-j RETURN", "-j ACCEPT", "-j LOG "])
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_about_a_bridges_containers_count_until_one_names_the_interface() {
        let counts = |rules: &str| UserRules(rules.to_owned()).ineffective("weft0").is_some();
        assert!(counts("-A DOCKER-USER -d 10.0.0.0/8 -j ufw-docker-logging-deny"));
        let by_port = "-A DOCKER-USER -i eth0 -p tcp -m tcp --dport 80 -j DROP";
        assert!(
            counts(by_port) && !counts(&format!("{by_port}\n-A DOCKER-USER -o weft0 -j RETURN"))
        );
        assert!(!counts(
            "-A DOCKER-USER ! -s 192.0.2.2/32 -i eth0 -j DROP\n-A DOCKER-USER -d 10.0.0.0/8 -j RETURN"
        ));
    }
}
