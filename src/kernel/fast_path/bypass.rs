//! The decision whether packets between nodes may skip the host's IP stack.

use std::time::{Duration, Instant};

use anyhow::Result;
use conf::Bypass;
use ipnetwork::IpNetwork;

use super::abi::{Limits, clock_after};
use super::devices::Devices;
use crate::host::bypass::HostRules;
use crate::host::ipsec::IpsecPolicies;

/// How long a decision lasts unless it is renewed. Without a daemon, no new rule would be noticed.
const LEASE: Duration = Duration::from_secs(4);

/// How long unencapsulated packets are still accepted after the bypass has ended. Peers notice by
/// their unanswered probes.
const DRAIN_TIME: Duration = Duration::from_secs(5);

/// The interface that carries the tunnel.
#[derive(Debug, Clone)]
pub(super) struct UnderlayDevice {
    pub(super) name: String,
    pub(super) is_ipv4: bool,
    /// Whether it is a VPN device, which tunnel packets must not leave.
    pub(super) is_bound: bool,
    /// Why it has no program.
    pub(super) fault: Option<String>,
}

#[derive(Debug)]
pub(super) struct BypassCheck {
    pub(super) setting: Bypass,
    ipsec: IpsecPolicies,
    rules: HostRules,
    /// The families of unencapsulated packets, as whether each is IPv4.
    direct_families: Vec<bool>,
    /// Whether tunnel packets must come from the daemon's socket for the rules to apply.
    pub(super) needs_socket: bool,
}

impl BypassCheck {
    pub(super) fn new(setting: Bypass) -> Result<Self> {
        let (ipsec, rules) = (IpsecPolicies::open()?, HostRules::open()?);
        Ok(Self { setting, ipsec, rules, direct_families: Vec::new(), needs_socket: false })
    }

    /// Also checks the rules for packets from and to these subnets.
    pub(super) fn set_direct_subnets(&mut self, subnets: &[IpNetwork]) {
        self.direct_families = subnets.iter().map(IpNetwork::is_ipv4).collect();
    }

    /// Returns why packets must take the host's normal path. What cannot be checked counts too.
    pub(super) fn obstacle(
        &mut self,
        underlay: &UnderlayDevice,
        devices: &mut Devices,
        now: Instant,
    ) -> Option<String> {
        let found = self.find(underlay, devices, now);
        found.unwrap_or_else(|error| Some(format!("cannot check the host's rules: {error:#}")))
    }

    fn find(
        &mut self,
        underlay: &UnderlayDevice,
        devices: &mut Devices,
        now: Instant,
    ) -> Result<Option<String>> {
        let name = &underlay.name;
        self.needs_socket = self.setting != Bypass::Always && !underlay.is_bound;
        // An error leaves it set.
        self.needs_socket = self.needs_socket && self.rules.match_owners(underlay.is_ipv4, now)?;
        Ok(if self.needs_socket {
            Some("the firewall matches an owner or a cgroup".to_owned())
        } else if self.setting == Bypass::Never {
            Some("`bypass` under [fast_path] is \"never\"".to_owned())
        } else if underlay.is_bound {
            Some(format!("{name} is a VPN device"))
        } else if underlay.fault.is_some() {
            underlay.fault.clone()
        } else if self.ipsec.exist()? {
            Some("there are IPsec policies".to_owned())
        } else if self.setting == Bypass::Always {
            None
        } else if let Some(rule) = self.rules.find(underlay.is_ipv4, now)? {
            Some(rule)
        } else if self.direct_families.contains(&!underlay.is_ipv4)
            && let Some(rule) = self.rules.find(!underlay.is_ipv4, now)?
        {
            Some(rule)
        } else {
            devices.foreign_program(name)?.map(|found| format!("{name} has {found}"))
        })
    }

    /// Sets until when a decision made now holds, in the programs' clock.
    pub(super) fn set_deadlines(&self, limits: &mut Limits, may_bypass: bool) {
        (limits.bypass_until, limits.accept_until) = match (may_bypass, self.setting) {
            (false, _) => (0, limits.accept_until.min(clock_after(DRAIN_TIME))),
            (true, Bypass::Always) => (u64::MAX, u64::MAX),
            (true, _) => (clock_after(LEASE), clock_after(LEASE + DRAIN_TIME)),
        };
    }
}
